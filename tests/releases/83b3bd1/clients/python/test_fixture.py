import threading

import pytest
from conftest import QUEUE, causes, received, until

import bruit
from bruit.testing import Node

MADE_AT_IMPORT = bruit.Client()


def test_clients_and_workers_use_the_tests_node(bruit_node: Node, unused_address: str) -> None:
    seen: list[bruit.Message] = []
    MADE_AT_IMPORT.publish("orders", "a")
    bruit_node.drain(bruit.worker(QUEUE, client=bruit.Client(unused_address))(seen.append))
    assert len(seen) == len(received(bruit_node, "orders/mail")) == 1
    assert bruit_node.dead(QUEUE) == []


def test_twice_repeats_what_this_drain_has_finished(bruit_node: Node) -> None:
    seen = []

    @bruit.worker(QUEUE, concurrency=8)
    def handle(message: bruit.Message) -> None:
        seen.append(message.json())
        if message.json() < 0:
            raise bruit.Reject("negative")

    bruit_node.client.publish("orders", 999)
    bruit_node.drain(handle)
    bruit_node.client.publish_many("orders", range(-1, 150))
    bruit_node.drain(handle, twice=True)
    assert sorted(seen) == sorted([999, -1, *range(150), *range(150)])
    assert causes(bruit_node) == ["negative"]


def test_retries_hurry_and_schedules_wait(bruit_node: Node) -> None:
    bruit_node.client.publish("orders", "tomorrow", delay=24 * 3600)
    bruit_node.client.publish("orders", "no JSON")
    bruit_node.drain(bruit.worker(QUEUE, max_attempts=3, backoff="30m")(bruit.Message.json))
    assert [letter.text() for letter in bruit_node.dead(QUEUE)] == ["no JSON"]

    bruit_node.promote()
    assert [message.text() for message in received(bruit_node)] == ["tomorrow"]


def test_a_message_can_be_promoted_before_its_channel_exists(bruit_node: Node) -> None:
    bruit_node.client.publish("orders", "today", delay=3600)
    bruit_node.promote()
    bruit_node.client.publish("orders", "tomorrow", delay=24 * 3600)
    assert [message.text() for message in received(bruit_node)] == ["today"]


def test_a_promoted_message_comes_twice_too(bruit_node: Node) -> None:
    seen: list[bruit.Message] = []
    bruit_node.client.publish("orders", "tomorrow", delay=24 * 3600)
    bruit_node.promote()
    bruit_node.drain(bruit.worker(QUEUE)(seen.append), twice=True)
    assert len(seen) == 2


def test_a_handler_may_crash_the_node(bruit_node: Node) -> None:
    seen = []

    @bruit.worker(QUEUE)
    def handle(message: bruit.Message) -> None:
        seen.append(message.text())
        if len(seen) == 1:
            bruit_node.crash()

    bruit_node.client.publish_many("orders", ["a", "b"])
    bruit_node.drain(handle)
    assert set(seen) == {"a", "b"}


def test_a_drain_that_cannot_end_says_why(bruit_node: Node) -> None:
    bruit_node.client.publish("orders", "a")
    with pytest.raises(AssertionError, match=r"keeps failing.*not JSON"):
        bruit_node.drain(bruit.worker(QUEUE)(bruit.Message.json))

    release = threading.Event()
    with pytest.raises(AssertionError, match="hang"):
        bruit_node.drain(bruit.worker("orders/mail")(lambda _: release.wait()), timeout=0.1)
    release.set()


def test_the_developers_settings_do_not_reach_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BRUIT_MAX_MSG_SIZE", "1")
    with Node() as node:
        assert node.client.publish("orders", "longer than that")


def test_a_node_that_cannot_start_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(bruit.UnavailableError, match="no-such-flag"):
        Node("--no-such-flag")
    monkeypatch.setenv("BRUIT_BIN", "no-such-binary")
    with pytest.raises(bruit.UnavailableError, match="BRUIT_BIN"):
        Node()


def test_retries_can_be_promoted_without_scheduled_messages(bruit_node: Node) -> None:
    seen: list[str] = []

    @bruit.worker(QUEUE, backoff="1h")
    def fail_once(message: bruit.Message) -> None:
        seen.append(message.text())
        assert message.attempts > 1

    def is_retried() -> bool:
        bruit_node.promote(retrying=True)
        return len(seen) > 1

    bruit_node.client.publish("orders", "scheduled", delay=86400)
    bruit_node.client.publish("orders", "failed")
    with fail_once.running():
        until(is_retried)
    assert (seen, received(bruit_node)) == (["failed", "failed"], [])
