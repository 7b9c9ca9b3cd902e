"""A real node for a test. Under pytest, the fixture `bruit_node` makes one."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from typing import Any

from ._client import AsyncClient, Client
from ._errors import InvalidRequestError
from ._failure import describe
from ._message import Message, parse_message
from ._process import NodeProcess
from ._requests import Request, batches, names, queue_names
from ._worker import Running, Worker, is_in_event_loop
from ._wrapping import Outcome

__all__ = ["Node"]

# With history, messages can be delivered twice, and a channel also gets what the test has published before it existed.
FLAGS = ("--policy=*: keep=1h", "--policy=*/*: start=first", "--min-free-disk=0")
POLL = 0.01
# Without `max_attempts`, a message that has failed so often would go on for ever.
HOPELESS = 25


class Node:
    """A node on loopback with a temporary data directory, until `close` or the end of a `with`.

    `flags` are further ones for `bruit serve`.
    """

    def __init__(self, *flags: str) -> None:
        self._process = NodeProcess([*FLAGS, *flags])
        self.address = self._process.http
        self.client = Client(self.address, token="", timeout=60, discover=False)
        self._async_client = AsyncClient(self.address, token="", timeout=60, discover=False)
        self._promotions: list[dict[str, str]] = []
        self.environment = {
            "BRUIT_NODE": self.address,
            "BRUIT_NODES": self.address,
            "NSQD_HTTP_ADDRESS": self.address,
            "NSQLOOKUPD_HTTP_ADDRESS": self.address,
            "NSQD_TCP_ADDRESS": self._process.tcp,
            "NSQD_TCP_ADDRESSES": self._process.tcp,
            "AWS_ENDPOINT_URL_SQS": f"http://{self.address}",
        }

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._process.remove()

    def crash(self) -> None:
        """Kill the node, and start it again with the same data and address. A handler may call this."""
        self._process.kill()
        self._process.start()

    def dead(self, queue: str) -> list[Message]:
        """The first 1,000 dead letters of `TOPIC/CHANNEL`, each with its `error`."""
        query = queue_names(f"{queue}.dead")
        if not _channels(self.client._call(_stats(query))):
            if not _channels(self.client._call(_stats(names(queue)))):
                raise InvalidRequestError(f"there is no queue {queue}: check the name, or run its worker first")
            return []
        response = self.client._call(Request("/messages", {**query, "n": "1000"}, method="GET"))
        return [parse_message(fields) for fields in response["messages"]]

    def promote(self, name: str | None = None, *, retrying: bool = False) -> None:
        """Make scheduled messages and waiting retries due now: all, or those of `TOPIC` or `TOPIC/CHANNEL`.

        With `retrying`, scheduled messages stay.
        """
        # A channel that `drain` creates later needs the same promotion, but not of later messages. The node tells
        # them apart by the millisecond, hence the gap on either side.
        until_ms = time.time_ns() // 10**6 + 2
        time.sleep(0.004)

        for each in [name] if name else self.client._call(Request("/topics", {}, method="GET"))["topics"]:
            query = {**names(each), "to": str(until_ms)}
            if retrying:
                query["retrying"] = "true"
            else:
                self._promotions.append(query)
            if _channels(self.client._call(_stats(names(each)))):
                self.client._call(Request("/messages/promote", query))

    def drain(self, worker: Worker[Any], *, twice: bool = False, timeout: float = 60) -> None:
        """Run a worker against this node until its queue is empty. Retries do not wait, and scheduled messages stay.

        With `twice`, each message that it has finished is then delivered again.
        """
        if is_in_event_loop():
            raise InvalidRequestError("drain() would block the event loop: write `await drain_async()`")
        asyncio.run(self.drain_async(worker, twice=twice, timeout=timeout))

    async def drain_async(self, worker: Worker[Any], *, twice: bool = False, timeout: float = 60) -> None:
        """`drain` for an async test. An async handler runs on the test's event loop."""
        await _Drain(self._async_client, worker, timeout).run(self._promotions, twice)


class _Drain:
    def __init__(self, client: AsyncClient, worker: Worker[Any], timeout: float) -> None:
        self._client = client
        self._handler = worker.handler
        self._ended: list[tuple[Message, Outcome]] = []
        self._options = replace(
            worker._options,
            wait=POLL,
            schedule=None,
            stop_timeout=0,
            observe=lambda *it: self._ended.append(it),
            longest_uncounted_delay=POLL,
        )
        self._names = names(self._options.queue)
        self._deadline = time.monotonic() + timeout

    async def run(self, promotions: list[dict[str, str]], twice: bool) -> None:
        running = Running(self._handler, self._options, self._client)
        async with running:
            for query in promotions:
                if all(query.get(key, name) == name for key, name in self._names.items()):
                    await self._client._call(Request("/messages/promote", query | self._names))
            await self._until_empty(running)
            if twice:
                for ids in batches([message.id for message, error in self._ended if error is None]):
                    # A replay gives a promoted message its schedule back.
                    for path in ("/messages/give", "/messages/promote"):
                        await self._client._call(Request(path, {**self._names, "id": ",".join(ids)}))
                await self._until_empty(running)

    async def _until_empty(self, running: Running) -> None:
        while True:
            ended = len(self._ended)
            is_busy = await self._hurry_retries() or await self._has_messages() or running._consumer.is_busy
            # A job that has ended between those questions may have left a retry behind.
            if not is_busy and ended == len(self._ended):
                return
            if time.monotonic() > self._deadline:
                raise AssertionError(f"{self._options.queue} is not empty in time: does a handler hang?")
            await asyncio.sleep(POLL)

    async def _hurry_retries(self) -> bool:
        """Promote the messages that have failed, and return whether any of them is unfinished."""
        failed = {message.id: (message, error) for message, error in self._ended if error is not None}
        for message, error in failed.values():
            if message.attempts >= HOPELESS and not self._options.policies.get("max_attempts"):
                raise AssertionError(f"message {message.id} keeps failing, without max_attempts: {describe(error)}")

        is_retrying = False
        for ids in batches(list(failed)):
            query = {**self._names, "id": ",".join(ids)}
            listed = await self._client._call(Request("/messages", {**query, "n": str(len(ids))}, method="GET"))
            if any(message["state"] != "done" for message in listed["messages"]):
                is_retrying = True
                await self._client._call(Request("/messages/promote", query))
        return is_retrying

    async def _has_messages(self) -> bool:
        stats = await self._client._call(_stats(self._names))
        return any(channel["depth"] or channel["in_flight_count"] for channel in _channels(stats))


def _stats(queue: dict[str, str]) -> Request:
    return Request("/stats", {**queue, "format": "json", "include_mem": "false"}, method="GET")


def _channels(stats: dict[str, Any]) -> list[dict[str, Any]]:
    return [channel for topic in stats["topics"] or [] for channel in topic["channels"]]
