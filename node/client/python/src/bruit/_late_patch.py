"""gunicorn's gevent worker patches just after its fork. Threads that run by then would hang without a word."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from ._threads import sleep, spawn, try_start

T = TypeVar("T")

# In seconds. A program may import gevent, and never patch.
PATIENCE = 3.0


def spawn_after_patch(work: Callable[[], T]) -> Future[T]:
    """Like `spawn`, but wait for gevent's patch if one is to be expected."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or monkey.is_module_patched("threading"):
        return spawn(work)

    events = importlib.import_module("gevent.events")
    result: Future[T] = Future()
    # A lock would not survive the patch, and `setdefault` needs none.
    race: dict[str, str] = {}

    def on_event(event: object) -> None:
        if isinstance(event, events.GeventWillPatchAllEvent):
            race.setdefault("winner", "patch")
        elif isinstance(event, events.GeventDidPatchAllEvent) and race.get("winner") == "patch":
            race["winner"] = "started"
            spawn(work, result)

    def on_timeout() -> None:
        sleep(PATIENCE)
        if race.setdefault("winner", "timeout") == "timeout":
            spawn(work, result)

    events.subscribers.append(on_event)
    try_start(on_timeout)
    return result
