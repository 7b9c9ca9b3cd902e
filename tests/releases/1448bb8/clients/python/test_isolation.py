"""A job pays only for itself."""

import asyncio
import decimal
import sys
import threading
from contextvars import ContextVar

import pytest
from conftest import QUEUE, TIMEOUT, Programs, received, until

import bruit
from bruit._leases import Leases
from bruit._requests import Request, names
from bruit.testing import Node

TENANT: ContextVar[str] = ContextVar("tenant")


def vanish_with(node: Node, queue: str, count: int) -> None:
    """Take messages as a worker would that dies."""
    pulled = node.client._call(Request("/pull", {**names(queue), "n": str(count), "lease": "1h"}))["messages"]
    assert len(pulled) == count
    receipts = ",".join(message["receipt"] for message in pulled)
    node.client._call(Request("/extend", {**names(queue), "receipt": receipts, "lease": "1ms"}))
    stats = Request("/stats", {**names(queue), "format": "json"}, method="GET")
    until(lambda: node.client._call(stats)["topics"][0]["channels"][0]["depth"] == count)


CRASHING = """
import os, time, bruit

@bruit.worker("orders/billing", concurrency=8, max_attempts=3, backoff="1ms", lease=2)
def handle(message):
    if message.text() == "bad":
        os._exit(9)
    time.sleep(0.1)

handle.run()
"""


def test_only_the_job_that_kills_its_process_dies(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish_many("orders", [1, 2, 3, "bad", 4, 5, 6, 7])
    for _ in range(3):
        assert programs.start(sys.executable, "-c", CRASHING).wait(TIMEOUT) == 9
    received(bruit_node)
    assert [letter.text() for letter in bruit_node.dead(QUEUE)] == ["bad"]


@pytest.mark.parametrize(("deaths", "isolate", "at_once"), [(1, True, 2), (2, True, 1), (2, False, 4)])
def test_the_workers_of_a_process_share_the_room(bruit_node: Node, deaths: int, isolate: bool, at_once: int) -> None:
    release, attempts = threading.Event(), []

    def handle(message: bruit.Message) -> None:
        attempts.append(message.attempts)
        release.wait()

    queues = [QUEUE, "orders/mail"]
    bruit_node.client.publish_many("orders", [1, 2])
    for queue in queues * deaths:
        vanish_with(bruit_node, queue, 2)
    first, second = (bruit.worker(it, concurrency=16, isolate=isolate, stop_timeout=0)(handle) for it in queues)
    with first.running(), second.running():
        bruit_node.client.publish("orders", "ordinary")
        until(lambda: attempts.count(1) == 2 and len(attempts) >= 2 + at_once)
        assert len(attempts) == 2 + at_once
        release.set()
        until(lambda: attempts.count(deaths + 1) == 4)


def test_no_pull_waits_beside_a_suspect(bruit_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """If that held the GIL until its crash, what the pull takes could not go back."""
    release, waits, pull = threading.Event(), [], Leases.pull

    def record(leases: Leases, room: int, wait: float, give_up: threading.Event) -> object:
        waits.append(wait)
        return pull(leases, room, wait, give_up)

    monkeypatch.setattr(Leases, "pull", record)
    bruit_node.client.publish("orders", 1)
    vanish_with(bruit_node, QUEUE, 1)
    with bruit.worker(QUEUE, concurrency=2, stop_timeout=0)(lambda _: release.wait()).running():
        until(lambda: len(waits) >= 3)
        assert not any(waits)
        release.set()
        until(lambda: any(waits))


def test_jobs_that_block_the_loop_do_not_add_up(bruit_node: Node) -> None:
    done = []

    @bruit.worker(QUEUE, concurrency=30, timeout=2, max_attempts=1)
    async def handle(message: bruit.Message) -> None:
        threading.Event().wait(0.1)
        await asyncio.sleep(0)
        done.append(message.json())

    bruit_node.client.publish_many("orders", range(30))
    bruit_node.drain(handle)
    assert (sorted(done), bruit_node.dead(QUEUE)) == (list(range(30)), [])


@pytest.mark.parametrize(("inherit", "contexts"), [(None, 5), (True, 1)])
def test_plain_jobs_share_a_decimal_context_only_if_asked(
    bruit_node: Node, inherit: bool | None, contexts: int
) -> None:
    decimals = []

    @bruit.worker(QUEUE, concurrency=2, inherit_context=inherit)
    def handle(_: bruit.Message) -> None:
        decimals.append(decimal.getcontext())

    bruit_node.client.publish_many("orders", range(4))
    with decimal.localcontext(decimal.Context(prec=6)) as main:
        bruit_node.drain(handle)
    assert len({id(it) for it in [main, *decimals]}) == contexts
    assert [it.prec for it in decimals] == [6] * 4


@pytest.mark.parametrize(
    ("is_async", "inherit", "tenant"),
    [(False, None, "before"), (False, False, None), (False, True, "before"), (True, None, "before")],
)
def test_each_job_starts_from_the_same_context(
    bruit_node: Node, is_async: bool, inherit: bool | None, tenant: str | None
) -> None:
    seen = []

    def handle(message: bruit.Message) -> None:
        seen.append((TENANT.get(None), threading.get_ident()))
        TENANT.set(message.text())

    async def handle_async(message: bruit.Message) -> None:
        handle(message)

    TENANT.set("before")
    bruit_node.client.publish_many("orders", range(20))
    bruit_node.drain(bruit.worker(QUEUE, inherit_context=inherit)(handle_async if is_async else handle))
    assert seen == [(tenant, seen[0][1])] * 20


HOLDING = """
import ctypes, time, bruit

@bruit.worker("orders/billing", client=bruit.Client(timeout=3), concurrency=4, max_attempts=1, lease=600)
def handle(message):
    if message.text() == "hold":
        time.sleep(0.1)
        bruit.Client().publish("orders", "meanwhile", delay=0.3)
        ctypes.PyDLL(None).sleep(3)
    print(message.text(), flush=True)

handle.run()
"""


def test_a_message_that_comes_while_a_job_holds_the_gil_runs(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "hold")
    programs.start(sys.executable, "-c", HOLDING)
    programs.wait_for("meanwhile")


def test_abandoned_handlers_are_bounded(bruit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    release, seen = threading.Event(), []

    @bruit.worker(QUEUE, timeout=0.02, max_attempts=1)
    def hang(message: bruit.Message) -> None:
        seen.append(message)
        release.wait()

    caplog.set_level("INFO")
    bruit_node.client.publish_many("orders", range(12))
    with hang.running():
        until(lambda: "no other jobs left" in caplog.text or len(seen) > 8)
        assert len(seen) == 8
        release.set()
        until(lambda: len(seen) == 12 and "pulls again" in caplog.text)
    assert caplog.text.count(f"{QUEUE}: working at http://{bruit_node.address}") == 1


STUCK = """
import time, bruit

@bruit.worker("orders/billing", timeout=0.05, stop_timeout=600, max_abandoned=1, exit_when_stuck={})
{} handle(message):
    time.sleep(600)

bruit.run(handle, bruit.worker("other/idle")(print))
"""


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_stuck_worker_can_exit(bruit_node: Node, programs: Programs, kind: str) -> None:
    bruit_node.client.publish("orders", "a")
    assert programs.start(sys.executable, "-c", STUCK.format(0.1, kind)).wait(TIMEOUT) == 1
    assert "StuckError" in programs.log()
    assert "exit_when_stuck can" not in programs.log()


def test_a_stuck_worker_obeys_a_signal(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "a")
    process = programs.start(sys.executable, "-c", STUCK.format(None, "def"))
    programs.wait_for("no other jobs left")
    process.terminate()
    assert process.wait(TIMEOUT) == 0


IN_A_THREAD = """
import asyncio, concurrent.futures, time, bruit

def pool(message):
    with concurrent.futures.ThreadPoolExecutor() as threads:
        threads.submit(time.sleep, 600)

async def to_thread(message):
    await asyncio.to_thread(time.sleep, 600)

bruit.worker("orders/billing", timeout=0.5, max_abandoned=1, exit_when_stuck={})({}).run()
"""


@pytest.mark.parametrize(("handler", "patience"), [("pool", 0), ("to_thread", 0), ("to_thread", None)])
def test_the_thread_of_a_stuck_handler_does_not_keep_the_process(
    bruit_node: Node, programs: Programs, handler: str, patience: int | None
) -> None:
    bruit_node.client.publish("orders", "a")
    process = programs.start(sys.executable, "-c", IN_A_THREAD.format(patience, handler))
    programs.wait_for("no other jobs left")
    if patience is None:
        process.terminate()
    assert process.wait(TIMEOUT) == 1


CLEANING_UP = """
import atexit, time, bruit, bruit._exit

def clean_up():
    time.sleep(1.2)
    print("clean")

bruit._exit.GRACE = 1
atexit.register(clean_up)
try:
    bruit.worker("orders/billing", timeout=0.05, max_abandoned=1, exit_when_stuck=0)(lambda _: time.sleep(600)).run()
except bruit.StuckError:
    clean_up()
"""


def test_a_program_may_take_its_time_after_a_stuck_worker(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "a")
    programs.run(sys.executable, "-c", CLEANING_UP)
    assert programs.log().count("clean\n") == 2
