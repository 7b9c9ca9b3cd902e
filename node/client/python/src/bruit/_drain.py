"""Runs workers for the test fixture until their queues are empty. Nothing here waits by a clock that tests replace."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any, NamedTuple

from ._client import AsyncClient
from ._errors import Reject
from ._failure import describe, unwrapped
from ._message import Message
from ._rate import RateLimit
from ._requests import Request, batches, names
from ._spelling import check_name
from ._threads import now, sleep, spawn
from ._worker import Running, Worker
from ._wrapping import Outcome

POLL = 0.01
# Without `max_attempts`, a message that has failed so often would go on for ever.
HOPELESS = 25
# Further tracebacks of one repeat would bury the test's failure.
REPEATS_LOGGED = 3
BODY_SHOWN = 100


class Failure(NamedTuple):
    message: Message
    error: BaseException


class Drain:
    def __init__(self, client: AsyncClient, workers: Sequence[Worker[Any]], timeout: float) -> None:
        self._client = client
        self._timeout = timeout
        self._deadline = now() + timeout
        workers = [_with_durable_channel(each) for each in workers]
        self._queues = [
            _Queue(client, name, [each for each in workers if each._options.queue == name])
            for name in dict.fromkeys(each._options.queue for each in workers)
        ]

    async def run(self, promotions: Sequence[dict[str, str]], twice: bool) -> None:
        created = {queue.names["topic"] for queue in self._queues} - await self._topics()
        async with AsyncExitStack() as stack:
            for queue in self._queues:
                await queue.start(stack, promotions)
            await self._until_empty()

            # Only now, since one worker may publish to the topic of another.
            unused = created - {queue.names["topic"] for queue in self._queues if queue.ended}
            for topic in unused:
                check_name(topic, await self._topics() - created)

            if twice:
                # All choose first, or what a repeat publishes would be repeated in some runs only.
                for queue in self._queues:
                    queue.choose_repeats()
                for queue in self._queues:
                    await queue.repeat()
                await self._until_empty()
                for queue in self._queues:
                    queue.check_repeats()

    async def _until_empty(self) -> None:
        while True:
            ended = self._count_ended()
            busy = [queue for queue in self._queues if await queue.is_busy()]
            # A job that has ended between those questions may have left a retry behind, or a message in any queue.
            if not busy and ended == self._count_ended():
                return

            time_left = self._deadline - now()
            if any([await queue.rate.lift_if_too_slow(queue.depth, time_left) for queue in busy]):
                self._deadline = now() + self._timeout
            elif time_left < 0:
                late = (busy or self._queues)[0]
                late.check_repeats()
                raise AssertionError(f"{late.name} is not empty in time: does a handler hang?")
            # freezegun stops the event loop's timers.
            await asyncio.wrap_future(spawn(lambda: sleep(POLL)))

    def _count_ended(self) -> int:
        return sum(len(queue.ended) for queue in self._queues)

    async def _topics(self) -> set[str]:
        return set((await self._client._call(Request("/topics", {}, method="GET")))["topics"])


def _with_durable_channel(worker: Worker[Any]) -> Worker[Any]:
    """A broadcast worker has to get what the test has published before, and to go on there in the next drain."""
    options = worker._options
    if not options.broadcast:
        return worker
    queue = f"{options.queue}.{options.broadcast.worker_id}"
    return Worker(worker.handler, replace(options, queue=queue, broadcast=None), worker._client)


class _Queue:
    """A queue, its workers, and how their jobs have ended."""

    def __init__(self, client: AsyncClient, name: str, workers: Sequence[Worker[Any]]) -> None:
        self.name = name
        self.names = names(name)
        self.rate = RateLimit(client, name)
        self.depth = 0
        self.ended: list[tuple[Message, Outcome]] = []
        self._client = client
        self._has_max_attempts = any(each._options.policies.get("max_attempts") for each in workers)
        self._runs = [self._prepare(each) for each in workers]
        # By id, with their failures since they were last finished.
        self._repeats: dict[str, list[Failure]] = {}
        self._unlogged: set[int] = set()

    async def start(self, stack: AsyncExitStack, promotions: Sequence[dict[str, str]]) -> None:
        logger = logging.getLogger("bruit")
        logger.addFilter(self._is_logged)
        stack.callback(logger.removeFilter, self._is_logged)
        stack.push_async_callback(self.rate.restore)
        for running in self._runs:
            await stack.enter_async_context(running)
        for query in promotions:
            if all(query.get(key, name) == name for key, name in self.names.items()):
                await self._client._call(Request("/messages/promote", query | self.names))

    async def is_busy(self) -> bool:
        is_retrying = await self._hurry_retries()
        query = {**self.names, "format": "json", "include_mem": "false"}
        stats = await self._client._call(Request("/stats", query, method="GET"))
        channels = [channel for topic in stats["topics"] or [] for channel in topic["channels"]]
        self.depth = sum(channel["depth"] for channel in channels)
        has_messages = self.depth > 0 or any(channel["in_flight_count"] for channel in channels)
        return is_retrying or has_messages or any(running._consumer.is_busy for running in self._runs)

    def choose_repeats(self) -> None:
        self._repeats = {message.id: [] for message, error in self.ended if error is None}

    async def repeat(self) -> None:
        for ids in batches(list(self._repeats)):
            # A replay gives a promoted message its schedule back.
            for path in ("/messages/give", "/messages/promote"):
                await self._client._call(Request(path, {**self.names, "id": ",".join(ids)}))

    def check_repeats(self) -> None:
        """A repeat that a retry has finished is fine: tests make handlers fail on purpose."""
        for failures in self._repeats.values():
            if failures:
                message, error = failures[0]
                raise AssertionError(
                    f"{self.name} finished a message, but failed when it came again\n"
                    f"  message: {message.id} {message.body[:BODY_SHOWN].decode(errors='replace')}\n"
                    f"  error: {describe(error).splitlines()[0]}\n"
                    "  usual fix: recognise a repeat by message.key and return, as with ON CONFLICT DO NOTHING"
                ) from error

    def _prepare(self, worker: Worker[Any]) -> Running:
        options = replace(
            worker._options,
            wait=POLL,
            schedule=None,
            fail_fast=True,
            stop_timeout=0,
            observe=self._observe,
            longest_uncounted_delay=POLL,
        )
        return Running(worker.handler, options, self._client)

    def _observe(self, message: Message, error: Outcome) -> None:
        if message.id in self._repeats:
            # A handler that rejects a repeat has recognised it.
            is_rejected = error is not None and isinstance(unwrapped(error), Reject)
            failures = [] if error is None or is_rejected else [*self._repeats[message.id], Failure(message, error)]
            self._repeats[message.id] = failures
            if len(failures) > REPEATS_LOGGED:
                self._unlogged.add(id(error))
        self.ended.append((message, error))

    def _is_logged(self, record: logging.LogRecord) -> bool:
        return not record.exc_info or id(record.exc_info[1]) not in self._unlogged

    async def _hurry_retries(self) -> bool:
        """Promote the messages that have failed, and return whether any of them is unfinished."""
        failed = {message.id: Failure(message, error) for message, error in self.ended if error is not None}
        for message, error in failed.values():
            if message.attempts >= HOPELESS and not self._has_max_attempts:
                self.check_repeats()
                raise AssertionError(f"message {message.id} keeps failing, without max_attempts: {describe(error)}")

        is_retrying = False
        for ids in batches(list(failed)):
            query = {**self.names, "id": ",".join(ids)}
            listed = await self._client._call(Request("/messages", {**query, "n": str(len(ids))}, method="GET"))
            if any(message["state"] != "done" for message in listed["messages"]):
                is_retrying = True
                await self._client._call(Request("/messages/promote", query))
        return is_retrying
