"""Lets the program's own requests take turns, so that a burst does not use up connections. Workers do not wait here."""

from __future__ import annotations

import asyncio
import contextvars
import math
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from weakref import WeakKeyDictionary

from ._errors import BruitError, UnavailableError
from ._nodes import Nodes
from ._requests import Request
from ._threads import Pool, fulfil, now, per_process
from ._transport import Response, Transport

CALLS_MAX = 100
# Seconds after which an unused thread ends.
IDLE_MAX = 15


class Line:
    """The calls to one mesh. Waiting here counts towards a timeout only while the nodes answer nobody."""

    def __init__(self) -> None:
        self._turns = threading.Semaphore(CALLS_MAX)
        self._answered_at = -math.inf
        self.threads = Pool("bruit-call", limit=CALLS_MAX, idle_max=IDLE_MAX)

    def call(self, transport: Transport, request: Request, since: float, give_up: threading.Event | None) -> Response:
        def time_left() -> float:
            return max(max(since, self._answered_at) + transport.timeout - now(), 0)

        while not self._turns.acquire(timeout=time_left()):
            if not time_left():
                raise UnavailableError(f"no node has served the calls before {request.path}. Check that one is running")
        try:
            response = transport.send(request, timeout=time_left(), give_up=give_up)
            self._answered_at = now()
            return response
        except BruitError as error:
            if not isinstance(error, UnavailableError):
                self._answered_at = now()
            raise
        finally:
            self._turns.release()


_lines: Callable[[], WeakKeyDictionary[Nodes, Line]] = per_process(WeakKeyDictionary)


def _line(nodes: Nodes) -> Line:
    return _lines().get(nodes) or _lines().setdefault(nodes, Line())


def call(transport: Transport, request: Request) -> Response:
    return _line(transport.nodes).call(transport, request, now(), None)


async def call_async(transport: Transport, request: Request) -> Response:
    line, give_up = _line(transport.nodes), threading.Event()
    response: Future[Response] = Future()
    work = partial(line.call, transport, request, now(), give_up)
    line.threads.submit(partial(contextvars.copy_context().run, fulfil, response, work))
    try:
        return await asyncio.wrap_future(response)
    finally:
        give_up.set()  # After a cancellation, the retries must not go on.
