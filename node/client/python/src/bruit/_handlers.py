"""Runs a handler away from the background thread: a plain one on threads, an async one on the program's event loop."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

from . import _tracing
from ._message import Message

Handler = Callable[[Message], Any]
# What a handler has raised, if anything. Even SystemExit only fails its job.
Outcome = BaseException | None


def is_async(handler: Handler) -> bool:
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)


def conclude(job: asyncio.Future[Outcome], outcome: Outcome) -> None:
    """The first outcome counts: a handler may return long after its time is up."""
    if not job.done():
        job.set_result(outcome)


class Threads:
    """Unlike in `ThreadPoolExecutor`, a thread that hangs takes no other's place and does not hold up the exit."""

    def __init__(self, queue: str, handler: Handler) -> None:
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
            job.get_loop().call_soon_threadsafe(self._returned, job, self._handle(message))

    def _handle(self, message: Message) -> Outcome:
        try:
            with _tracing.processing(self._queue, message):
                _check_done(self._handler(message))
        except BaseException as error:
            return error
        return None

    def _returned(self, job: asyncio.Future[Outcome], outcome: Outcome) -> None:
        self._busy -= 1
        conclude(job, outcome)


class Tasks:
    """A task for each job. The private methods run on the program's loop."""

    def __init__(self, queue: str, handler: Handler, loop: asyncio.AbstractEventLoop) -> None:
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
        self._tasks[job] = self._loop.create_task(self._handle(message))
        self._tasks[job].add_done_callback(lambda _: self._returned(job))

    def _returned(self, job: asyncio.Future[Outcome]) -> None:
        task = self._tasks.pop(job)
        outcome = asyncio.CancelledError() if task.cancelled() else task.result()
        job.get_loop().call_soon_threadsafe(conclude, job, outcome)

    async def _handle(self, message: Message) -> Outcome:
        try:
            with _tracing.processing(self._queue, message):
                _check_done(await self._handler(message))
        except BaseException as error:
            return error
        return None


def _check_done(result: object) -> None:
    """An ack for work that has never started would lose the message."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the handler has returned a coroutine: write it with `async def`, and await that")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler is a generator, so it has not run: remove its `yield`")
