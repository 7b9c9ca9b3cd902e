import asyncio
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from select import select
from typing import Any

import pytest
from conftest import QUEUE, TIMEOUT, Programs, received

import bruit
from bruit._process import find_binary
from bruit.testing import Node


@pytest.mark.parametrize("in_batch", [False, True])
def test_values_and_headers_arrive_as_they_were(bruit_node: Node, in_batch: bool) -> None:
    client, headers = bruit.Client(), {"City": " Zürich\r\n"}
    values = [{"a": [1, "ü"]}, None, "text", b"\xff\0" * 400_000]
    if in_batch:
        ids = client.publish_many("orders", (bruit.Outgoing(value, headers=headers) for value in values))
    else:
        ids = [client.publish("orders", value, headers=headers) for value in values]

    messages = received(bruit_node)
    assert [it.id for it in messages] == ids
    assert [messages[0].json(), messages[1].json(), messages[2].text(), messages[3].body] == values
    assert [it.headers.get("content-type") for it in messages] == ["application/json"] * 2 + [None] * 2
    assert {it.headers["city"] for it in messages} == {" Zürich\r\n"}
    assert len({it.key for it in messages}) == 4


def test_a_publish_keeps_its_key_when_its_response_is_lost(bruit_node: Node) -> None:
    host, port = bruit_node.address.split(":")
    with socket.create_server((host, 0)) as proxy, ThreadPoolExecutor() as pool:
        proxy.settimeout(TIMEOUT)
        client = bruit.Client([f"{host}:{proxy.getsockname()[1]}", bruit_node.address], timeout=TIMEOUT)
        pool.submit(client.publish, "orders", "a")
        with proxy.accept()[0] as inbound, socket.create_connection((host, int(port))) as outbound:
            while select([inbound, outbound], [], [], TIMEOUT)[0] == [inbound]:
                outbound.sendall(inbound.recv(4096))

    first, second = received(bruit_node)
    assert first.key == second.key and first.id != second.id


def test_a_duplicate_has_no_id(bruit_node: Node) -> None:
    client = bruit.Client()
    client.declare("orders", dedupe="5m by header:idempotency-key")
    assert client.publish("orders", 1, key="a")
    assert client.publish("orders", 2, key="a") is None
    assert client.publish_many("orders", [bruit.Outgoing(3, key="a"), 4])[0] is None
    assert [it.json() for it in received(bruit_node)] == [1, 4]


def test_a_time_counts_in_its_zone(bruit_node: Node) -> None:
    east, west = (datetime.now(timezone(timedelta(hours=hours))) for hours in (9, -9))
    bruit.Client().publish("orders", "past", at=east - timedelta(hours=1))
    bruit.Client().publish_many("orders", [bruit.Outgoing("future", at=west + timedelta(hours=1))])
    assert [it.text() for it in received(bruit_node)] == ["past"]


def test_an_operator_overrides_what_is_declared(bruit_node: Node, programs: Programs) -> None:
    client = bruit.Client()
    assert client.declare(QUEUE, max_attempts=3, backoff=timedelta(minutes=1)) == bruit.Declared(True, {})
    programs.run(find_binary(), "policy", "set", QUEUE, "max-attempts=10")
    assert client.declare(QUEUE, max_attempts=3) == bruit.Declared(False, {"max-attempts": "10"})
    assert client.declare(QUEUE, backoff=None).changed


@pytest.mark.parametrize("value", [{1, 2}, float("nan"), datetime.min, "", "\ud800"], ids=ascii)
def test_a_bad_value_is_refused_before_it_is_sent(value: object) -> None:
    with pytest.raises(bruit.InvalidMessageError):
        bruit.Client().publish("orders", value)
    with pytest.raises(bruit.InvalidMessageError):
        bruit.Client().publish_many("orders", ["good", value])


@pytest.mark.parametrize(
    "options", [{"delay": -1}, {"delay": "5s"}, {"at": datetime.max}, {"headers": {"a b": "c"}}, {"key": 17}]
)
def test_a_bad_option_is_refused_before_it_is_sent(options: dict[str, Any]) -> None:
    with pytest.raises((bruit.InvalidRequestError, bruit.InvalidMessageError), match="pass "):
        bruit.Client().publish("orders", "a", **options)


def test_what_is_too_much_is_refused_whole(bruit_node: Node) -> None:
    client = bruit.Client()
    for size in (2 << 20, 20 << 20):
        with pytest.raises(bruit.InvalidMessageError, match="max-msg-size"):
            client.publish("orders", bytes(size))
    with pytest.raises(bruit.InvalidRequestError, match=r"1,?000"):
        client.publish_many("orders", range(1001))
    with pytest.raises(bruit.InvalidMessageError, match="pass a list"):
        client.publish_many("orders", "text")
    assert client.publish_many("orders", []) == []
    assert received(bruit_node) == []


def test_one_async_client_serves_several_loops(bruit_node: Node) -> None:
    client = bruit.AsyncClient(timeout=TIMEOUT)

    async def burst() -> list[str | None]:
        return await asyncio.gather(*(client.publish("orders", number) for number in range(150)))

    assert len({*asyncio.run(burst()), *asyncio.run(burst())}) == 300


FORKING = """
import os, sys
sys.modules["opentelemetry"] = None  # As if it were not installed.
import bruit

client = bruit.Client()
client.publish("orders", "before")
if os.fork() == 0:
    client.publish("orders", "child")
else:
    os.wait()
    client.publish("orders", "after")
"""


def test_a_client_survives_a_fork_and_exits_silently(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "-Wignore::DeprecationWarning", "-c", FORKING)
    assert programs.log() == ""
    assert [it.text() for it in received(bruit_node)] == ["before", "child", "after"]
