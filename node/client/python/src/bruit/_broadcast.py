"""A channel that belongs to one run of a worker, and the bookmark from which any node can make it again."""

from __future__ import annotations

import asyncio
import inspect
import os
import re
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field

from . import _django
from ._errors import BruitError
from ._log import Log
from ._requests import BATCH_MAX, Request, names
from ._threads import fulfil, is_done_within, start
from ._transport import Response, Transport
from ._wrapping import check_done

# With this, a name has at most 64 characters.
HOST_MAX = 24
# In place of a bookmark, this asks for the first.
NEW = "new"
# In seconds. A channel that is not given up within this time goes a minute later.
LEAVE_TIMEOUT = 2.0
# Between two looks for a stop, while `on_reset` runs:
STOP_POLL = 0.25
# The work in a batch. What has been pulled is beyond the reach of a pause, a removal or `expire`.
BATCH_TIME = 0.1


def _random_hex() -> str:
    return os.urandom(4).hex()


@dataclass(frozen=True)
class Broadcast:
    """What a worker's options say of it."""

    on_reset: Callable[[], object] | None
    bookmark: str = NEW
    """Where to begin. A forked child has its parent's state, and so goes on where that was."""
    worker_id: str = field(default_factory=_random_hex)
    """For the test fixture, which gives each worker a durable channel."""


class OwnChannel:
    """`loop` is that of an async handler. `on_reset` runs there too, since the two share their state."""

    def __init__(self, queue: str, options: Broadcast, log: Log, loop: asyncio.AbstractEventLoop | None) -> None:
        host = re.sub(r"[^a-zA-Z0-9_-]", "-", socket.gethostname().partition(".")[0])[:HOST_MAX] or "host"
        self.queue = f"{queue}.{host}.{os.getpid()}.{_random_hex()}#ephemeral"
        self.bookmark = options.bookmark
        self._on_reset = options.on_reset
        self._log = log
        self._loop = loop
        self._needs_reset = True
        self._has_warned = False
        # A moving average. A handler counts as slow until it has proved quick.
        self._job_time = BATCH_TIME

    def batch_size(self, concurrency: int) -> int:
        jobs_per_slot = BATCH_TIME / max(self._job_time, 1e-6)
        return min(int(concurrency * max(jobs_per_slot, 1)), BATCH_MAX)

    def note_job(self, seconds: float) -> None:
        self._job_time = (3 * self._job_time + seconds) / 4

    def note(self, pulled: Response) -> None:
        if "bookmark" in pulled:
            self.bookmark = pulled["bookmark"]
        elif not self._has_warned:
            self._has_warned = True
            self._log.warning("messages may be missed without notice: let the header Bruit-Bookmark through the proxy")
        if missed := pulled.get("missed"):
            self._log.warning("this process has missed %d messages", missed)
            self._needs_reset = True

    def reset_if_needed(self, stopping: threading.Event) -> None:
        """Wait for `on_reset`, unless the worker stops."""
        if not (self._needs_reset and self._on_reset) or stopping.is_set():
            return
        reset = _call_on_loop(self._on_reset, self._loop) if self._loop else _call_on_thread(self._on_reset)
        while not is_done_within(reset, STOP_POLL):
            if stopping.is_set():
                reset.cancel()
                return

        try:
            reset.result()
            self._needs_reset = False
        except Exception as error:
            self._log.error("on_reset has failed, and will be called again", cause=error)

    def leave(self, transport: Transport) -> None:
        if self.bookmark != NEW:
            with suppress(BruitError):
                transport.send(Request("/unsubscribe", names(self.queue)), timeout=LEAVE_TIMEOUT)


def _call_on_loop(function: Callable[[], object], loop: asyncio.AbstractEventLoop) -> Future[None]:
    async def call() -> None:
        if inspect.isawaitable(result := function()):
            await result

    return asyncio.run_coroutine_threadsafe(call(), loop)


def _call_on_thread(function: Callable[[], object]) -> Future[None]:
    def call() -> None:
        try:
            check_done(function())
        finally:
            _django.close_connections()

    called: Future[None] = Future()
    start("bruit-reset", lambda: fulfil(called, call))
    return called
