"""The results as Markdown: a row for each figure of a workload, and a column for each server."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator
from typing import Any

from .columns import Column
from .workloads import WORKLOADS

# Each figure's unit, and the factor that converts to it.
UNITS = {
    "per_second": ("a second", 1),
    "cpu_us": ("CPU, µs", 1),
    "p50_us": ("p50, ms", 1e-3),
    "p99_us": ("p99, ms", 1e-3),
    "cores": ("% of a core", 100),
    "private_bytes": ("private memory, MB", 1e-6),
    "bytes_each": ("memory, bytes", 1),
    "of": ("count", 1),
    "ready_s": ("ready, s", 1),
    "first_message_s": ("first message, s", 1),
}
# Has `load_average`, `disk` by the way of writing, and `cells`: the figures by WORKLOAD/SERVER, or why it has `failed`.
Round = dict[str, Any]


def shown(value: float) -> str:
    """Three significant digits, or two below 1."""
    return f"{float(f'{value:.3g}'):,.0f}" if abs(value) >= 100 else f"{value:.{3 if abs(value) >= 1 else 2}g}"


def median(values: list[float]) -> str:
    return shown(statistics.median(values))


def spread(values: list[float]) -> str:
    low, high = shown(min(values)), shown(max(values))
    return low if low == high else f"{median(values)} ({low}-{high})"


def table(rows: dict[str, tuple[str, ...]], columns: dict[str, Column], rounds: list[Round], show: Callable[[list[float]], str]) -> Iterator[str]:
    def text(key: str, figure: str) -> str:
        cells = [played["cells"].get(key, {}) for played in rounds]
        values = [cell[figure] * UNITS[figure][1] for cell in cells if cell.get(figure) is not None]
        return (show(values) if values else "") + (" **failed**" if any("failed" in cell for cell in cells) else "")

    yield f"| | | {' | '.join(column.title for column in columns.values())} |"
    yield "|---" * (len(columns) + 2) + "|"
    for work, figures in rows.items():
        for figure in figures:
            title = WORKLOADS[work].title if figure == figures[0] else ""
            yield f"| {title} | {UNITS[figure][0]} | {' | '.join(text(f'{work}/{name}', figure) for name in columns)} |"
    yield ""


def markdown(works: list[str], columns: dict[str, Column], rounds: list[Round], facts: dict[str, str]) -> Iterator[str]:
    """The medians of the main figures, then all figures with their ranges, and then the conditions."""
    yield from table({work: WORKLOADS[work].main for work in works}, columns, rounds, median)
    yield from table({work: WORKLOADS[work].main + WORKLOADS[work].more for work in works}, columns, rounds, spread)
    yield from (f"- {key}: {value}" for key, value in facts.items())
    yield f"- rounds: {len(rounds)}, begun at a load average of {spread([played['load_average'][0] for played in rounds])}"
    for mode in rounds[0]["disk"]:
        yield f"- writing and syncing 64 KiB, {mode}: {spread([played['disk'][mode]['latency']['p50_us'] / 1000 for played in rounds])} ms"
    for played in rounds:
        for key, cell in played["cells"].items():
            if cell.get("lone_oks"):
                yield f"- {key}: {cell['lone_oks']:,} messages were acknowledged on one disk"
            if "failed" in cell:
                yield f"- FAILED: {key}: {cell['failed']}"
