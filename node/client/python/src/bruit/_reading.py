"""Reads a topic from a position that the program keeps."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from dataclasses import dataclass, field
from datetime import datetime

from . import _requests
from ._errors import InvalidRequestError, UnavailableError
from ._log import log
from ._message import Message, parse_message
from ._threads import spawn
from ._transport import Transport

BATCH_MAX = 1000
# In seconds. How long a node waits for a message:
WAIT = 2.0
# After an empty response. A node that is stopping, or has too many readers, does not wait.
EMPTY_PAUSE = 0.1
# After no node has served a request:
FAILURE_PAUSE = 1.0


@dataclass(frozen=True)
class Batch:
    """One response to a reader."""

    messages: list[Message]
    """It may be empty."""
    position: str
    """Where to go on after all of `messages`. Store it as text of any length."""
    missing: list[dict[str, str]] = field(default_factory=list)
    """The nodes whose messages come later, each with `node`, `host` and `why`."""
    gone: list[dict[str, str]] = field(default_factory=list)
    """The nodes whose messages were deleted unread. `position` is behind that gap, so no later batch reports it."""


class Reader:
    """One call of `read`. It takes no turn among the program's calls, since its waiting would hold up publishes."""

    def __init__(
        self, transport: Callable[[], Transport], topic: str, start: str | datetime, follow: bool, batch_size: int
    ) -> None:
        if not isinstance(start, str | datetime) or not start:
            raise InvalidRequestError(f"start={start!r} is invalid: pass 'first', a time, or the position of a batch")
        if not isinstance(batch_size, int) or not 1 <= batch_size <= BATCH_MAX:
            raise InvalidRequestError(f"batch_size={batch_size!r} is invalid: pass a number from 1 to {BATCH_MAX}")
        self._transport = transport
        self._topic = topic
        self._start = start if isinstance(start, str) else _requests.instant("start", start)
        self._follow = follow
        self._batch_size = batch_size
        self._give_up = threading.Event()

    def batches(self) -> Generator[Batch]:
        # This does not wait: a start such as `now` has to become a position before a retry can move it.
        batch = self._ask(self._start, wait=0)
        missing: set[str] = set()
        while True:
            for node in batch.gone + [it for it in batch.missing if it["node"] not in missing]:
                log.warning("%s: %s", self._topic, _described(node))
            missing = {it["node"] for it in batch.missing}
            # Decided here, since the program may change the batch's lists.
            is_empty = not (batch.messages or batch.gone)
            yield batch

            if is_empty and not self._follow:
                break
            if is_empty:
                self._give_up.wait(EMPTY_PAUSE)
            batch = self._next(batch.position)

        if missing:
            nodes = "; ".join(map(_described, batch.missing))
            advice = "Read on from the last position later, or wait for it with follow=True"
            raise UnavailableError(f"a part of {self._topic} cannot be read now: {nodes}. {advice}")

    async def batches_async(self) -> AsyncGenerator[Batch]:
        batches = self.batches()
        try:
            while batch := await asyncio.wrap_future(spawn(lambda: next(batches, None))):
                yield batch
        finally:
            self._give_up.set()  # After a cancellation, the retries must not go on.

    def _next(self, position: str) -> Batch:
        while True:
            try:
                return self._ask(position, WAIT if self._follow else 0)
            except UnavailableError as error:
                if not self._follow or self._give_up.is_set():
                    raise
                log.warning("%s: cannot read, and will try again: %s", self._topic, error)
                self._give_up.wait(FAILURE_PAUSE)

    def _ask(self, start: str, wait: float) -> Batch:
        request = _requests.read(self._topic, start, self._batch_size, wait)
        transport = self._transport()
        response = transport.send(request, timeout=wait + transport.timeout, give_up=self._give_up)
        # These have no lease to lose, and an event for each would double the work.
        never = threading.Event()
        messages = [parse_message(fields, lost=never) for fields in response["messages"]]
        return Batch(messages, response["position"], response["missing"], response["gone"])


def _described(node: dict[str, str]) -> str:
    return f"{node['host'] or 'a former node'} ({node['node']}) {node['why']}"
