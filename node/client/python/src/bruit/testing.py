"""A real node for a test. Under pytest, the fixture `bruit_node` makes one."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from ._client import AsyncClient, Client
from ._drain import Drain
from ._errors import InvalidRequestError
from ._message import Message, parse_message
from ._process import NodeProcess
from ._requests import Request, names, queue_names
from ._spelling import check_name, warn_of_name
from ._threads import now, sleep
from ._worker import Worker, is_in_event_loop

__all__ = ["Node"]

# With history, messages can be delivered twice, and a channel also gets what the test has published before it existed.
FLAGS = ("--policy=*: keep=1h", "--policy=*/*: start=first", "--min-free-disk=0")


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
                warn_of_name(f"there is no queue {queue}: check the name, or run its worker first")
            return []
        response = self.client._call(Request("/messages", {**query, "n": "1000"}, method="GET"))
        return [parse_message(fields) for fields in response["messages"]]

    def promote(self, name: str | None = None, *, retrying: bool = False) -> None:
        """Make scheduled messages and waiting retries due now: all, or those of `TOPIC` or `TOPIC/CHANNEL`.

        With `retrying`, scheduled messages stay.
        """
        topics = self.client._call(Request("/topics", {}, method="GET"))["topics"]
        for each in [name] if name else topics:
            query = names(each)
            topic = query["topic"]
            check_name(topic, topics)
            if topic not in topics:
                continue
            queues = [f"{topic}/{it['channel_name']}" for it in _channels(self.client._call(_stats(names(topic))))]
            check_name(each, [topic, *queues])

            # A channel that `drain` creates later needs the same promotion, but not of later messages.
            if retrying:
                query["retrying"] = "true"
            elif until_ms := self._time_after_last(topic):
                query["to"] = str(until_ms)
                self._promotions.append(query)
            if queues and each in (topic, *queues):
                self.client._call(Request("/messages/promote", query))

    def drain(self, worker: Worker[Any], *others: Worker[Any], twice: bool = False, timeout: float = 60) -> None:
        """Run workers against this node until all their queues are empty.

        Retries do not wait, and scheduled messages stay. With `twice`, each finished message is then delivered again,
        and has to be finished again or rejected.
        """
        __tracebackhide__ = True
        if is_in_event_loop():
            raise InvalidRequestError("drain() would block the event loop: write `await drain_async()`")

        async def run() -> None:
            # freezegun would stop the timers of async handlers. uvloop refuses this, and does not need it.
            with suppress(AttributeError):
                asyncio.get_running_loop().time = now  # type: ignore[method-assign]
            await self.drain_async(worker, *others, twice=twice, timeout=timeout)

        try:
            asyncio.run(run())
        except AssertionError as failure:
            # The test's line and the handler's error matter, and not the frames between them.
            raise failure.with_traceback(None) from failure.__cause__

    async def drain_async(
        self, worker: Worker[Any], *others: Worker[Any], twice: bool = False, timeout: float = 60
    ) -> None:
        """`drain` for an async test. An async handler runs on the test's event loop."""
        __tracebackhide__ = True
        try:
            await Drain(self._async_client, (worker, *others), timeout).run(self._promotions, twice)
        except AssertionError as failure:
            raise failure.with_traceback(None) from failure.__cause__

    def _time_after_last(self, topic: str) -> int | None:
        """A time between the topic's last message and its next. It comes from the node: a test may set the date."""
        last = self.client._call(Request("/mesh/messages", {"topic": topic, "last": "1"}, method="GET"))["messages"]
        # Times are whole milliseconds, hence the gap on either side.
        sleep(0.004)
        return last[0]["timestamp"] // 10**6 + 2 if last else None


def _stats(queue: dict[str, str]) -> Request:
    return Request("/stats", {**queue, "format": "json", "include_mem": "false"}, method="GET")


def _channels(stats: dict[str, Any]) -> list[dict[str, Any]]:
    return [channel for topic in stats["topics"] or [] for channel in topic["channels"]]
