"""Where handlers run: a plain one on threads, an async one on the program's event loop.

Each job gets its own copy of the context in which the worker was started. `_context` has the exceptions for threads.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Sequence
from concurrent import futures
from contextlib import suppress
from functools import partial

from . import _django
from ._context import JobContexts
from ._executor import track_calls
from ._jobs import Jobs
from ._leases import Lease
from ._threads import Pool, spawn
from ._wrapping import Outcome, Wrapped


class Threads:
    def __init__(self, handler: Wrapped, jobs: Jobs, inherit_context: bool | None) -> None:
        self._handler = handler
        self._jobs = jobs
        self._contexts = JobContexts(inherit_context)
        self._pool = Pool(f"bruit-{handler.queue}", at_thread_end=_django.close_connections)

    def start(self, leases: Sequence[Lease]) -> None:
        for lease in leases:
            self._pool.submit(partial(self._handle, lease), then=partial(self._jobs.returned, lease))

    def cancel(self, lease: Lease) -> None:
        """Python cannot stop a thread."""

    def close(self) -> None:
        self._pool.close()

    def _handle(self, lease: Lease) -> Outcome:
        return self._contexts.create().run(self._handler.call, lease.message) if self._jobs.begin(lease) else None


class Tasks:
    """A task for each job. The private methods run on the program's loop."""

    def __init__(self, handler: Wrapped, jobs: Jobs) -> None:
        self._handler = handler
        self._jobs = jobs
        self._context = contextvars.copy_context()
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[Lease, asyncio.Task[None]] = {}

    def start(self, leases: Sequence[Lease]) -> None:
        self._loop.call_soon_threadsafe(self._spawn, leases, context=self._context)

    def cancel(self, lease: Lease) -> None:
        with suppress(RuntimeError):  # The loop is closed, and its tasks are gone.
            self._loop.call_soon_threadsafe(lambda: lease in self._tasks and self._tasks[lease].cancel())

    def close(self) -> None:
        """The loop is the program's, and stays."""

    def _spawn(self, leases: Sequence[Lease]) -> None:
        """One in each turn of the loop, so that a job that has begun does not wait for a whole batch that blocks."""
        lease, *later = leases
        self._tasks[lease] = self._loop.create_task(self._handle(lease))
        self._tasks[lease].add_done_callback(lambda _: self._forget(lease))
        if later:
            self._loop.call_soon(self._spawn, later)

    async def _handle(self, lease: Lease) -> None:
        calls = track_calls()
        outcome = await self._handler.call_async(lease.message) if self._jobs.begin(lease) else None
        if calls and lease in self._jobs.abandoned:
            # It stays abandoned while its threads run, even if the loop ends.
            spawn(partial(futures.wait, calls.copy())).add_done_callback(lambda _: self._jobs.returned(lease, outcome))
        else:
            # Not in a callback, before which the next job might block the loop.
            self._jobs.returned(lease, outcome)

    def _forget(self, lease: Lease) -> None:
        # A task that is cancelled before its first step runs none of its code.
        if self._tasks.pop(lease).cancelled():
            self._jobs.returned(lease, asyncio.CancelledError())
