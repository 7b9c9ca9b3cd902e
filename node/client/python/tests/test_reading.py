"""What the shared behaviours leave out: arguments, and how a reader lives beside the rest of a program."""

import asyncio
import sys
import traceback
from collections.abc import Iterable
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest
from conftest import until

import bruit
from bruit import _calls, _reading
from bruit.testing import Node


def bodies(batches: Iterable[bruit.Batch]) -> list[bytes]:
    return [message.body for batch in batches for message in batch.messages]


def test_a_time_is_a_start(bruit_node: Node) -> None:
    client = bruit.Client()
    client.publish("orders", b"\xff")
    [message] = next(client.read("orders", "first")).messages
    published = message.timestamp.astimezone(timezone(timedelta(hours=2)))

    assert bodies(client.read("orders", "-1h")) == [b"\xff"]
    assert bodies(client.read("orders", published - timedelta(seconds=1))) == [b"\xff"]
    assert bodies(client.read("orders", published + timedelta(seconds=1))) == []


@pytest.mark.parametrize("start", [None, "", 17, b"first", datetime(2026, 1, 1)])
def test_a_lost_position_or_an_ambiguous_time_fails_at_the_call(start: Any) -> None:
    for client in (bruit.Client(), bruit.AsyncClient()):
        with pytest.raises(bruit.InvalidRequestError, match="start="):
            client.read("orders", start)


@pytest.mark.parametrize("size", [0, 1001, 1.5])
def test_a_wrong_batch_size_fails_at_the_call(size: Any) -> None:
    with pytest.raises(bruit.InvalidRequestError, match="from 1 to 1000"):
        bruit.Client().read("orders", "first", batch_size=size)


def test_a_program_may_take_the_messages_out_of_a_batch(bruit_node: Node) -> None:
    bruit_node.client.publish_many("orders", [1, 2, 3])
    batches = bruit_node.client.read("orders", "first", batch_size=1)
    assert [batch.messages.pop().json() for batch in batches if batch.messages] == [1, 2, 3]


def test_a_waiting_reader_holds_up_no_publish(bruit_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_calls, "CALLS_MAX", 1)
    monkeypatch.setattr(_reading, "WAIT", 60)

    async def main() -> bruit.Batch:
        client = bruit.AsyncClient()
        await client.declare("orders")
        batches = client.read("orders", "first", follow=True)
        await anext(batches)
        waiting = asyncio.ensure_future(anext(batches))
        await asyncio.sleep(0.3)
        await client.publish("orders", "a")
        return await waiting

    assert bodies([asyncio.run(main())]) == [b"a"]


def test_a_cancelled_reader_stops_trying(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        with Node() as node:
            node.client.publish("orders", "a")
            batches = bruit.AsyncClient(node.address, timeout=2).read("orders", "first", follow=True)
            await anext(batches)

        waiting = asyncio.ensure_future(anext(batches))
        await asyncio.to_thread(until, lambda: "will try again" in caplog.text)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting

    def is_reading() -> bool:
        stacks = map(traceback.extract_stack, sys._current_frames().values())
        return any(frame.filename == _reading.__file__ for stack in stacks for frame in stack)

    asyncio.run(main())
    until(lambda: not is_reading())
