"""Recycles Django's database connections around each job, as Django does around each request.

A connection belongs to one thread, and only that thread may close it. Django is never imported from here.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper as Connection

log = logging.getLogger("bruit")

# The running async jobs of all workers. They share the thread of `sync_to_async`, and so its connections.
_async_jobs: set[object] = set()
# What waits for that thread, by event loop and `only_broken`.
_queued: dict[tuple[asyncio.AbstractEventLoop, bool], asyncio.Task[None]] = {}


def recycling() -> AbstractContextManager[None]:
    """Goes around a plain handler, on its thread."""
    return _recycling() if _is_configured() else nullcontext()


def recycling_async() -> AbstractAsyncContextManager[None]:
    """Goes around an async handler, in its task."""
    return _recycling_async() if _is_configured() else nullcontext()


def close_connections() -> None:
    """For a thread that ends. Its persistent connections would keep a test's database from being dropped."""
    if _is_configured():
        for connection in _own_connections():
            with _logging_errors():
                connection.close()


def _is_configured() -> bool:
    # Another thread may be halfway through importing it.
    return hasattr(sys.modules.get("django.db"), "connections") and sys.modules["django.conf"].settings.configured


@contextmanager
def _recycling() -> Iterator[None]:
    _recycle_thread()
    try:
        yield
        if any(connection.in_atomic_block for connection in _own_connections()):
            raise RuntimeError("the job has left a transaction open, so its work is rolled back")
    finally:
        _recycle_thread()


def _recycle_thread() -> None:
    for connection in _own_connections():
        with _logging_errors():
            if connection.in_atomic_block:
                # Only jobs run on this thread. Later ones would join the transaction, and never commit.
                del sys.modules["django.db"].connections[connection.alias]
                connection.close()
            else:
                _recycle(connection, only_broken=False)


@asynccontextmanager
async def _recycling_async() -> AsyncIterator[None]:
    job = object()
    _queue_recycling()
    _async_jobs.add(job)
    try:
        await asyncio.sleep(0)  # The recycling gets in line before the job's first query.
        yield
    finally:
        _async_jobs.remove(job)
        _queue_recycling()


def _queue_recycling() -> None:
    """The shared thread works in order, so no job has to wait for this, behind the slow query of another."""
    loop = asyncio.get_running_loop()
    # A running job may be reading from a cursor, as with `aiterator()`.
    only_broken = bool(_async_jobs)
    key = (loop, only_broken)
    if key not in _queued or _queued[key].done():
        _queued[key] = loop.create_task(_recycle_shared_thread(only_broken))


async def _recycle_shared_thread(only_broken: bool) -> None:
    from asgiref.sync import sync_to_async

    def recycle() -> None:
        for connection in _own_connections():
            # In an async `TestCase`, this is the test's own thread, inside its transaction.
            if not connection.in_atomic_block:
                with _logging_errors():
                    _recycle(connection, only_broken)

    key = (asyncio.get_running_loop(), only_broken)
    try:
        with _logging_errors():
            await sync_to_async(recycle)()
    finally:
        del _queued[key]


def _recycle(connection: Connection, only_broken: bool) -> None:
    if not only_broken:
        connection.close_if_unusable_or_obsolete()
    elif connection.connection is not None:
        connection.health_check_done = False
        if connection.errors_occurred and not connection.is_usable():
            connection.close()
        connection.errors_occurred = False


def _own_connections() -> list[Connection]:
    """Those of this thread, without any that a test has lent to it."""
    connections = sys.modules["django.db"].connections
    is_recent = sys.modules["django"].VERSION >= (4, 1)
    used = connections.all(initialized_only=True) if is_recent else connections.all()
    return [connection for connection in used if not connection.allow_thread_sharing]


@contextmanager
def _logging_errors() -> Iterator[None]:
    """A job that has done its work must not run again because a connection would not close."""
    try:
        yield
    except Exception:
        log.exception("cannot recycle a database connection of Django")
