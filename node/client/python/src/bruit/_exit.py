"""Ends a process that abandoned handlers keep alive after its workers have ended."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

from ._threads import start

# Seconds for which they may hold up the end of the event loop, or of the process.
GRACE = 3.0


def force(held: str) -> None:
    with suppress(OSError, ValueError):
        print(f"bruit: exiting, since handlers that have timed out hold {held}", file=sys.stderr, flush=True)
        sys.stdout.flush()
    os._exit(1)


def limit_wait_for_threads(has_abandoned: Callable[[], bool]) -> None:
    """Once the program has ended, Python waits for threads such as those of a handler's `ThreadPoolExecutor`."""
    wait_began, wait_ended = threading.Event(), threading.Event()

    def before_wait() -> None:
        # Registered last, so it runs before the program's own functions, which may take their time.
        atexit.register(wait_ended.set)
        wait_began.set()

    def watch() -> None:
        wait_began.wait()
        if not wait_ended.wait(GRACE) and has_abandoned():
            force("threads")

    # `atexit` comes only after that wait. This is the hook of `concurrent.futures` itself, and the latest runs first.
    with suppress(AttributeError, RuntimeError):
        threading._register_atexit(before_wait)  # type: ignore[attr-defined]
        start("bruit-exit", watch)
