"""Acks share requests. No test lets their timer run while it acks, so none depends on the speed of its host."""

import threading
from typing import Any, cast

import pytest
from conftest import QUEUE, until

import bruit
from bruit._leases import Lease, Leases
from bruit._log import Log
from bruit._requests import Request
from bruit._transport import Transport


class FakeTransport:
    """It gives a pull as many messages as it asks for, and notes the acks that arrive."""

    def __init__(self) -> None:
        self.is_down = False
        self.delivered = 0
        self.acks: list[tuple[str, list[int]]] = []

    def send(self, request: Request, **_: object) -> dict[str, Any]:
        if self.is_down:
            raise bruit.UnavailableError("the node is down")
        if receipts := request.query.get("receipt" if request.path == "/ack" else "ack"):
            self.acks.append((request.path, sorted(map(int, receipts.split(",")))))

        first = self.delivered
        self.delivered += int(request.query.get("n", 0))
        fields = {"body": "", "id": "a", "attempts": 1, "timestamp": 0}
        return {"messages": [{**fields, "receipt": str(it)} for it in range(first, self.delivered)]}


@pytest.fixture
def transport() -> FakeTransport:
    return FakeTransport()


@pytest.fixture
def leases(transport: FakeTransport) -> Leases:
    return Leases(cast(Transport, transport), QUEUE, length=3600, log=Log(QUEUE), on_deletion=None, own_channel=None)


def pull(leases: Leases, count: int) -> list[Lease]:
    return leases.pull(count, wait=0, give_up=threading.Event())


def test_the_next_pull_carries_the_acks(transport: FakeTransport, leases: Leases) -> None:
    for lease in pull(leases, 3):
        leases.ack(lease)
    pull(leases, 3)
    leases.confirm_acks()
    assert transport.acks == [("/pull", [0, 1, 2])]


def test_without_a_pull_acks_are_sent_in_batches(transport: FakeTransport, leases: Leases) -> None:
    for lease in pull(leases, 100) + pull(leases, 50):
        leases.ack(lease)
    with leases:
        until(lambda: len(transport.acks) >= 2)
        assert transport.acks == [("/ack", list(range(100))), ("/ack", list(range(100, 150)))]


def test_the_acks_of_a_failed_pull_are_sent_again(transport: FakeTransport, leases: Leases) -> None:
    for lease in pull(leases, 2):
        leases.ack(lease)
    transport.is_down = True
    with pytest.raises(bruit.UnavailableError):
        pull(leases, 2)

    transport.is_down = False
    pull(leases, 2)
    assert transport.acks == [("/pull", [0, 1])]


def test_a_stop_sends_the_acks_that_wait(
    transport: FakeTransport, leases: Leases, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bruit._leases.ACK_LINGER", 3600)
    with leases:
        for lease in pull(leases, 2):
            leases.ack(lease)
    assert transport.acks == [("/ack", [0, 1])]
