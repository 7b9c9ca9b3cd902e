"""Waiting for a condition, and summing up how long such waits took."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterable
from typing import TypeVar

T = TypeVar("T")

TIMEOUT = 90
# A simulation takes as long as a busy machine makes it. Like the limit above, this only turns a hang into a failure.
WORK_TIMEOUT = 600


class Failed(AssertionError):
    """What a script expected did not happen."""


def until(what: str, condition: Callable[[], T | None], every: float = 0.1, timeout: float = TIMEOUT) -> T:
    """Return the first true result of `condition`."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Failed(f"timed out waiting until {what}")
        time.sleep(every)
    return result


def quantiles(seconds: Iterable[float]) -> str:
    """The median and the 99th percentile as text. With up to 100 values, the latter is their maximum."""
    times = sorted(1000 * each for each in seconds)
    return f"p50 {statistics.median(times):.1f} ms, p99 {times[len(times) * 99 // 100]:.1f} ms"
