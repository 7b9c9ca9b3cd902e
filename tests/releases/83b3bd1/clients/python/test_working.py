import asyncio
import signal
import sys
import threading
from typing import Any

import pytest
from conftest import QUEUE, TIMEOUT, Programs, causes, received, until

import bruit
from bruit.testing import Node


@pytest.mark.parametrize("is_async", [False, True])
def test_whatever_a_handler_raises_costs_only_an_attempt(bruit_node: Node, is_async: bool) -> None:
    errors = [KeyError("vat_id"), SystemExit(1), asyncio.CancelledError(), ValueError("\ud800" + "€" * 100_000)]
    attempts = []

    def handle(message: bruit.Message) -> None:
        attempts.append(message.attempts)
        if message.json() is not None:
            raise errors[message.json()]

    async def handle_async(message: bruit.Message) -> None:
        handle(message)

    bruit_node.client.publish_many("orders", [0, 1, 2, 3, b"\xff", None])
    bruit_node.drain(bruit.worker(QUEUE, max_attempts=2)(handle_async if is_async else handle))
    assert sorted(attempts) == [1] * 6 + [2] * 5
    kinds = [cause.split(":")[0].split(".")[-1] for cause in causes(bruit_node)]
    assert kinds == ["KeyError", "SystemExit", "CancelledError", "ValueError", "InvalidMessageError"]


def test_a_thread_that_hangs_gives_up_its_place(bruit_node: Node) -> None:
    release, seen = threading.Event(), []

    @bruit.worker(QUEUE, timeout=0.1, max_attempts=1)
    def hang(message: bruit.Message) -> None:
        seen.append(message)
        release.wait()

    bruit_node.client.publish_many("orders", ["a", "b"])
    bruit_node.drain(hang)
    until(lambda: len(seen) == 2)
    assert all(message.lost.is_set() for message in seen)
    assert causes(bruit_node) == ["TimeoutError: the job took longer than its timeout of 0.1 s"] * 2

    release.set()
    until(lambda: all(thread.name != f"bruit-{QUEUE}" for thread in threading.enumerate()))


def test_a_task_that_hangs_is_cancelled(bruit_node: Node) -> None:
    cancelled = asyncio.Event()

    @bruit.worker(QUEUE, timeout=0.1)
    async def hang(_: bruit.Message) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def main() -> None:
        async with hang.running():
            assert await asyncio.wait_for(cancelled.wait(), TIMEOUT)

    bruit_node.client.publish("orders", "a")
    asyncio.run(main())


def test_work_that_never_started_is_not_acknowledged(bruit_node: Node) -> None:
    bruit_node.client.publish("orders", "a")
    bruit_node.drain(bruit.worker(QUEUE, max_attempts=1)(lambda _: asyncio.sleep(0)))
    assert "async def" in causes(bruit_node)[0]


def test_a_job_that_outlasts_the_stop_uses_no_attempt(bruit_node: Node) -> None:
    release = threading.Event()
    started = threading.Event()

    @bruit.worker(QUEUE, stop_timeout=0, max_attempts=1)
    def hang(_: bruit.Message) -> None:
        started.set()
        release.wait()

    with hang.running():
        bruit_node.client.publish("orders", "a")
        assert started.wait(TIMEOUT)
    release.set()
    assert [message.attempts for message in received(bruit_node)] == [1]


# Its job blocks even the event loop, until the file `go` exists.
BLOCKING = """
import os, signal, time, bruit

@bruit.worker("orders/billing", stop_timeout=600)
{} handle(message):
    while not os.path.exists("go"):
        print("stopping" if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL else "working", flush=True)
        time.sleep(0.05)

bruit.run(handle, bruit.worker("other/idle")(print))
"""


@pytest.mark.parametrize(("kind", "number"), [("def", signal.SIGTERM), ("async def", signal.SIGINT)])
def test_a_signal_lets_the_job_finish(bruit_node: Node, programs: Programs, kind: str, number: int) -> None:
    bruit_node.client.publish_many("orders", ["a", "b"])
    process = programs.start(sys.executable, "-c", BLOCKING.format(kind))
    programs.wait_for("working")
    process.send_signal(number)
    programs.wait_for("stopping")
    (programs.folder / "go").touch()

    assert process.wait(TIMEOUT) == 0
    assert set(programs.log().split()) == {"working", "stopping"}
    assert [(message.text(), message.attempts) for message in received(bruit_node)] == [("b", 1)]


def test_a_second_signal_ends_the_process(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "a")
    process = programs.start(sys.executable, "-c", BLOCKING.format("def"))
    for state in ("working", "stopping"):
        programs.wait_for(state)
        process.terminate()
    assert process.wait(TIMEOUT) == -signal.SIGTERM


def test_a_worker_that_cannot_start_says_why_and_stops_the_others(bruit_node: Node, unused_address: str) -> None:
    with pytest.raises(bruit.InvalidRequestError, match="max-atempts"):
        bruit.run(bruit.worker("other/idle")(print), bruit.worker(QUEUE, max_atempts=3)(print))

    worker = bruit.worker(QUEUE, client=bruit.Client(unused_address, timeout=1))(print)
    with pytest.raises(bruit.UnavailableError, match="BRUIT_NODE"), worker.running():
        pass


@pytest.mark.parametrize("options", [{"queue": "orders"}, {"concurrency": 0}, {"lease": 0}, {"timeout": "1m"}])
def test_a_bad_option_is_refused_at_once(options: dict[str, Any]) -> None:
    with pytest.raises(bruit.InvalidRequestError, match=next(iter(options))):
        bruit.worker(**{"queue": QUEUE, **options})


def test_a_worker_can_be_called_like_its_handler() -> None:
    assert bruit.worker(QUEUE)(bruit.Message.json)(bruit.Message(b"17")) == 17
