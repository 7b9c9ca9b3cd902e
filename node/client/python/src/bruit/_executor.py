"""Tells which calls of `asyncio.to_thread` belong to a job. Cancelling the job does not end them."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any, TypeVar

T = TypeVar("T")

_calls: ContextVar[set[Future[Any]]] = ContextVar("bruit_calls")


def track_calls() -> set[Future[Any]]:
    """The unfinished calls of this task and its children, from now on. Other threads change the set."""
    _calls.set(set())
    return _calls.get()


class TrackingExecutor(ThreadPoolExecutor):
    """The default executor of the loop that `run()` makes."""

    def __init__(self, spare_threads: int) -> None:
        usual_threads = min(32, (os.cpu_count() or 1) + 4)
        super().__init__(usual_threads + spare_threads, thread_name_prefix="asyncio")

    def submit(self, work: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        call = super().submit(work, *args, **kwargs)
        if (calls := _calls.get(None)) is not None:
            calls.add(call)
            call.add_done_callback(calls.discard)
        return call
