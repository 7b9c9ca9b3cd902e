"""The tiny size at which benches/smoke runs the benchmarks, and what they leave out."""

from __future__ import annotations

import os
import shutil
from typing import TypeVar

T = TypeVar("T")

TINY = os.environ.get("BENCH_TINY") == "1"


def scaled(real: T, tiny: T) -> T:
    """A count or a duration. The tiny one only has to make the code run: its figures mean nothing."""
    return tiny if TINY else real


def left_out(what: str) -> None:
    """Print a line that benches/smoke passes on."""
    print(f"left out: {what}", flush=True)


def peer(program: str) -> str | None:
    """The path of another server. A tiny run takes none, so that its result does not depend on their versions."""
    path = None if TINY else shutil.which(program)
    if not path:
        left_out(os.path.basename(program))
    return path
