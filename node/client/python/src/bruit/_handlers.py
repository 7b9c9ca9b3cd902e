"""Runs a handler away from the background thread: a plain one on threads, an async one on the program's event loop."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from queue import SimpleQueue

from ._message import Message
from ._wrapping import Outcome, Wrapped


def conclude(job: asyncio.Future[Outcome], outcome: Outcome) -> None:
    """The first outcome counts: a handler may return long after its time is up."""
    if not job.done():
        job.set_result(outcome)


class Threads:
    """Unlike in `ThreadPoolExecutor`, a thread that hangs takes no other's place and does not hold up the exit."""

    def __init__(self, queue: str, handler: Wrapped) -> None:
        self._queue = queue
        self._handler = handler
        self._inbox: SimpleQueue[tuple[Message, asyncio.Future[Outcome]] | None] = SimpleQueue()
        self._count = 0
        self._busy = 0

    def start(self, message: Message, job: asyncio.Future[Outcome]) -> None:
        if self._busy == self._count:
            threading.Thread(target=self._serve, name=f"bruit-{self._queue}", daemon=True).start()
            self._count += 1
        self._busy += 1
        self._inbox.put((message, job))

    def cancel(self, job: asyncio.Future[Outcome]) -> None:
        """Python cannot stop a thread."""

    def close(self) -> None:
        for _ in range(self._count):
            self._inbox.put(None)

    def _serve(self) -> None:
        while work := self._inbox.get():
            message, job = work
            job.get_loop().call_soon_threadsafe(self._returned, job, self._handler.call(message))

    def _returned(self, job: asyncio.Future[Outcome], outcome: Outcome) -> None:
        self._busy -= 1
        conclude(job, outcome)


class Tasks:
    """A task for each job. The private methods run on the program's loop."""

    def __init__(self, queue: str, handler: Wrapped, loop: asyncio.AbstractEventLoop) -> None:
        self._queue = queue
        self._handler = handler
        self._loop = loop
        self._tasks: dict[asyncio.Future[Outcome], asyncio.Task[Outcome]] = {}

    def start(self, message: Message, job: asyncio.Future[Outcome]) -> None:
        self._loop.call_soon_threadsafe(self._spawn, message, job)

    def cancel(self, job: asyncio.Future[Outcome]) -> None:
        with suppress(RuntimeError):  # The loop is closed, and its tasks are gone.
            self._loop.call_soon_threadsafe(lambda: job in self._tasks and self._tasks[job].cancel())

    def close(self) -> None:
        """The loop is the program's, and stays."""

    def _spawn(self, message: Message, job: asyncio.Future[Outcome]) -> None:
        self._tasks[job] = self._loop.create_task(self._handler.call_async(message))
        self._tasks[job].add_done_callback(lambda _: self._returned(job))

    def _returned(self, job: asyncio.Future[Outcome]) -> None:
        task = self._tasks.pop(job)
        outcome = asyncio.CancelledError() if task.cancelled() else task.result()
        job.get_loop().call_soon_threadsafe(conclude, job, outcome)
