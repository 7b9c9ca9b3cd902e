"""The thread on which all requests of a process run, and their connections.

Because of it a client belongs to no event loop and needs no closing, and leases are extended whatever handlers do.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import selectors
import threading
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

import aiohttp

from ._resolver import Resolver

T = TypeVar("T")

CALLS_MAX = 100


class Background:
    def __init__(self) -> None:
        # Not epoll: a forked child shares that with its parent, and would unregister the parent's sockets.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)
        self.loop = asyncio.SelectorEventLoop(selector())
        self._sessions: dict[str | None, aiohttp.ClientSession] = {}
        # A burst of publishes must not use up the process's file descriptors. Workers do not wait for this.
        self.calls = asyncio.Semaphore(CALLS_MAX)
        threading.Thread(target=self._run, name="bruit-io", daemon=True).start()

    def _run(self) -> None:
        # This frame keeps the sessions alive in a forked child, whose finalizers would close the parent's connections.
        self.loop.run_forever()

    def session(self, unix_socket: str | None) -> aiohttp.ClientSession:
        if unix_socket not in self._sessions:
            # With a limit here, acks could queue behind pulls that wait.
            connector = (
                aiohttp.UnixConnector(unix_socket, limit=0)
                if unix_socket
                else aiohttp.TCPConnector(limit=0, resolver=Resolver())
            )
            self._sessions[unix_socket] = aiohttp.ClientSession(
                connector=connector,
                cookie_jar=aiohttp.DummyCookieJar(),
                skip_auto_headers=["Content-Type"],  # The node would store it with the message.
            )
        return self._sessions[unix_socket]

    async def close(self) -> None:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        while self._sessions:
            await self._sessions.popitem()[1].close()


# By process id, since a thread does not survive a fork. A child leaves its parent's entry alone.
_backgrounds: dict[int, Background] = {}
_locks: dict[int, threading.Lock] = {}


def background() -> Background:
    process = os.getpid()
    if process not in _backgrounds:
        with _locks.setdefault(process, threading.Lock()):
            if process not in _backgrounds:
                _backgrounds[process] = Background()
    return _backgrounds[process]


def submit(coroutine: Coroutine[Any, Any, T]) -> Future[T]:
    return asyncio.run_coroutine_threadsafe(coroutine, background().loop)


@atexit.register
def _close() -> None:
    if os.getpid() in _backgrounds:
        submit(background().close()).result()
