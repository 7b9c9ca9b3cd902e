"""How much of the machine a benchmark had."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path


def ticks() -> tuple[int, int]:
    """The CPU time that the hypervisor has withheld since the machine started, and all of it."""
    fields = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return fields[7], sum(fields)


@contextlib.contextmanager
def telling_withheld_cpu() -> Iterator[None]:
    """Print the share of CPU time that was withheld. Above a twentieth, times mean little."""
    before = ticks()
    yield
    withheld, total = (now - then for now, then in zip(ticks(), before))
    print(f"the host withheld {withheld / max(total, 1):.1%} of the CPU time", file=sys.stderr)
