"""The release under test. Each test gets its directory and a scratch directory as arguments, and runs in the latter."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import harness

MANUAL = harness.ROOT / "node/manual"
SHIP, SCRATCH = map(Path, sys.argv[1:3])


def until(what: str, condition: Callable[[], object]) -> None:
    """Wait long enough for an emulator or a boot. The logs go with the scratch directory, so a failure shows their ends."""
    try:
        harness.until(what, condition, every=0.25, timeout=240)
    except harness.Failed:
        print(harness.sh("tail -n 15 *.log | cut -c -300", check=False), file=sys.stderr)
        raise


os.chdir(SCRATCH)
# urllib would use a proxy that the variables name.
os.environ.clear()
os.environ.update(harness.ENV)
harness.sh("ip link set lo up; mount -t tmpfs tmpfs /run")
