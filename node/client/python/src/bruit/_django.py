"""Does around each job what Django does around each request: sets the URL prefix, and recycles database connections.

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


def set_url_prefix() -> None:
    """`django.setup()` sets it only for its own thread and context, so `reverse()` would leave it out in a job."""
    if not _is_configured():
        return
    urls, prefix = sys.modules.get("django.urls"), sys.modules["django.conf"].settings.FORCE_SCRIPT_NAME
    # One that the job has inherited stays.
    if urls and prefix and urls.get_script_prefix() == "/":
        urls.set_script_prefix(prefix)


def recycling() -> AbstractContextManager[None]:
    """Goes around a plain handler, on its thread."""
    return _recycling() if _is_configured() else nullcontext()


def recycling_async() -> AbstractAsyncContextManager[None]:
    """Goes around an async handler, in its task."""
    if not _is_configured():
        return nullcontext()
    # A project without our app may count on one connection for all its async jobs.
    return _with_own_thread() if "bruit.django" in sys.modules else _with_shared_thread()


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
        _check_committed()
    finally:
        _recycle_thread()


def _check_committed() -> None:
    if any(connection.in_atomic_block for connection in _own_connections()):
        raise RuntimeError("the job has left a transaction open, so its work is rolled back")


def _recycle_thread() -> None:
    for connection in _own_connections():
        with _logging_errors():
            if connection.in_atomic_block:
                # Only jobs run on this thread. Later ones would join the transaction, and never commit.
                del sys.modules["django.db"].connections[connection.alias]
                connection.close()
            else:
                connection.close_if_unusable_or_obsolete()


@asynccontextmanager
async def _with_shared_thread() -> AsyncIterator[None]:
    """Closes only broken connections, since another job may be reading from a cursor."""
    from asgiref.sync import sync_to_async

    try:
        yield
    except Exception:
        await sync_to_async(_close_broken)()
        raise


def _close_broken() -> None:
    for connection in _own_connections():
        with _logging_errors():
            if connection.errors_occurred and not connection.in_atomic_block and not connection.is_usable():
                connection.close()


@asynccontextmanager
async def _with_own_thread() -> AsyncIterator[None]:
    """Gives the job its own thread for `sync_to_async`, so that a query that waits holds up no other job."""
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext() as context:  # type: ignore[no-untyped-call, unused-ignore]
        # The first call makes the thread. Under `async_to_sync`, as in an async `TestCase`, none does: calls go to the
        # caller's thread, whose connections are not ours to close.
        threads = SyncToAsync.context_to_thread_executor
        try:
            yield
            if context in threads:
                await sync_to_async(_check_committed)()
        finally:
            if context in threads:
                # This waits behind a query that has outlasted the timeout, and so long the job counts as abandoned.
                closing = asyncio.create_task(sync_to_async(close_connections)())
                try:
                    await asyncio.shield(closing)
                finally:
                    # Also if the timeout comes only now: an older asgiref would block the loop to wait for the thread.
                    await closing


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
