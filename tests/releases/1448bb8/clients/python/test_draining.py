"""The fixture fails wrong programs, and passes right ones under any clock and rate."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from unittest.mock import Mock
from urllib.request import urlopen

import freezegun
import pytest
import time_machine
from conftest import QUEUE, causes, received

import bruit
from bruit._requests import Request, names
from bruit.testing import Node


def rates(node: Node) -> list[str]:
    policies = node.client._call(Request("/policies", names(QUEUE), method="GET"))["policies"]
    return [it["value"] for it in policies if it["key"].endswith("rate")]


@pytest.mark.parametrize("max_attempts", [2, None])
def test_a_failing_repeat_fails_the_drain(
    bruit_node: Node, caplog: pytest.LogCaptureFixture, max_attempts: int | None
) -> None:
    keys: set[str] = set()

    @bruit.worker(QUEUE, max_attempts=max_attempts)
    def bill(message: bruit.Message) -> None:
        if message.key in keys:
            raise ValueError("not unique")
        keys.add(message.key)

    bruit_node.client.publish("orders", "tea")
    with pytest.raises(AssertionError, match=r"came again\n.* tea\n.*not unique\n.*message.key.*$") as failure:
        bruit_node.drain(bill, twice=True)
    assert isinstance(failure.value.__cause__, ValueError)
    assert caplog.text.count("Traceback") <= 3


def test_a_retry_may_finish_a_repeat(bruit_node: Node) -> None:
    divisors = [1, 0, 1, 0]
    bruit_node.client.publish("orders", "tea")
    bruit_node.drain(bruit.worker(QUEUE)(lambda _: 1 / divisors.pop()), twice=True)
    assert divisors == []


def test_a_repeat_may_be_rejected(bruit_node: Node) -> None:
    bill = Mock(side_effect=[None, ValueError(), bruit.Reject("charged already")])
    bruit_node.client.publish("orders", "tea")
    bruit_node.drain(bruit.worker(QUEUE)(lambda _: bill()), twice=True)
    assert causes(bruit_node) == ["charged already"]


def test_a_similar_name_is_only_a_warning_by_default(bruit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    bruit_node.client.publish("cart", 1)
    bruit_node.promote("chart")
    assert "spelling" in caplog.text
    assert bruit_node.dead(QUEUE) == []
    assert f"there is no queue {QUEUE}" in caplog.text


def test_a_misspelt_name_is_an_error_and_an_unused_one_is_not(
    bruit_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BRUIT_STRICT_NAMES", "1")
    bruit_node.client.declare(QUEUE)
    for name in ("ordres", "orderrs/billing", "orders/biling"):
        with pytest.raises(bruit.InvalidRequestError, match="spelling"):
            bruit_node.promote(name)
    with pytest.raises(bruit.InvalidRequestError, match="ordres is not in use, but orders is"):
        received(bruit_node, "ordres/billing")
    with pytest.raises(bruit.InvalidRequestError, match="there is no queue"):
        bruit_node.dead("orders/biling")

    bruit_node.client.declare("odrers")
    for name in ("refunds/billing", "order/billing", "orders2/billing", "orders/mail", "odrers/billing"):
        bruit_node.promote(name)
        assert received(bruit_node, name) == []


@pytest.mark.parametrize("date", ["2001-03-01", "2101-03-01"])
@pytest.mark.parametrize("clock", [freezegun.freeze_time, time_machine.travel])
def test_the_date_may_be_set(
    bruit_node: Node, clock: Callable[[str], AbstractContextManager[object]], date: str
) -> None:
    seen = []
    release = threading.Event()

    @bruit.worker(QUEUE)
    async def bill(message: bruit.Message) -> None:
        await asyncio.sleep(0.05)
        seen.append(message.text())

    with clock(date):
        bruit_node.client.publish("orders", "promoted", delay=3600)
        bruit_node.crash()
        bruit_node.promote()
        bruit_node.client.publish("orders", "later", delay=3600)
        bruit_node.drain(bill, twice=True)
        with pytest.raises(AssertionError, match="hang"):
            asyncio.run(bruit_node.drain_async(bruit.worker("orders/mail")(lambda _: release.wait()), timeout=0.1))
    release.set()
    assert seen == ["promoted", "promoted"]


@pytest.mark.parametrize("source", ["worker", "flag", "operator"])
def test_a_slow_rate_is_lifted_for_the_drain(source: str) -> None:
    seen: list[bruit.Message] = []
    with Node(*[f"--policy={QUEUE}: rate=100/h"] if source == "flag" else []) as node:
        if source == "operator":
            urlopen(f"http://{node.address}/policies/set?pattern={QUEUE}&key=rate&value=100/h", b"").close()
        for _ in range(2):
            node.client.publish_many("orders", range(5))
            node.drain(bruit.worker(QUEUE, rate="100/h" if source == "worker" else None)(seen.append), twice=True)
        assert (len(seen), rates(node)) == (20, ["100/h"])


def test_a_rate_that_fits_is_obeyed(bruit_node: Node) -> None:
    seen: list[str] = []
    bruit_node.client.publish_many("orders", range(4))
    bruit_node.drain(bruit.worker(QUEUE, rate="3/s")(lambda _: seen.extend(rates(bruit_node))))
    assert seen == ["3/s"] * 4


def test_workers_may_feed_each_other(bruit_node: Node) -> None:
    seen: list[int] = []

    def relay(source: str, target: str) -> bruit.Worker[None]:
        def handle(message: bruit.Message) -> None:
            seen.append(number := message.json())
            if number < 9 and seen.count(number) == 1:
                bruit_node.client.publish(target, number + 1)

        return bruit.worker(f"{source}/relay")(handle)

    bruit_node.client.publish("ping", 0)
    bruit_node.drain(relay("pong", "ping"), relay("ping", "pong"), relay("ping", "pong"), twice=True)
    assert sorted(seen) == sorted([*range(10)] * 2)
