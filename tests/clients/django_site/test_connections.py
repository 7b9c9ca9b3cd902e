"""What plain workers do with Django's connections."""

import asyncio
import sys
import threading

import bruit
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from bruit.testing import Node
from django.db import connection, connections, transaction
from processes import TIMEOUT, Postgres, until
from shop.models import Order

QUEUE = "jobs/work"


@pytest.fixture(autouse=True)
def jobs(node: Node, database: Postgres) -> None:
    node.client.publish_many("jobs", [0, 1, 2])


def select(expression: str) -> object:
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {expression}")
        return cursor.fetchone()[0]


def failed(node: Node) -> list[int]:
    return [letter.json() for letter in node.dead(QUEUE)]


@pytest.mark.parametrize(("is_async", "max_age", "expected"), [(False, 0, 3), (False, None, 1), (True, None, 3)])
def test_connections_last_as_long_as_the_settings_and_their_thread_allow(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_async: bool, max_age: int | None, expected: int
) -> None:
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    sessions = {}

    def work(message: bruit.Message) -> None:
        pid = select("pg_backend_pid()")
        # The reference keeps the garbage collector from closing it.
        sessions[pid] = connection.connection

    node.drain(bruit.worker(QUEUE)(sync_to_async(work) if is_async else work))
    assert len(sessions) == expected
    until(lambda: all(session.closed for session in sessions.values()))


def test_without_the_app_async_jobs_share_a_connection_until_it_breaks(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "bruit.django")
    sessions = []

    def work(message: bruit.Message) -> None:
        sessions.append(select("pg_backend_pid()"))
        if message.json() == 1:
            select("pg_terminate_backend(pg_backend_pid())")

    node.drain(bruit.worker(QUEUE, max_attempts=1)(sync_to_async(work)))
    asyncio.run(sync_to_async(connections.close_all)())
    assert failed(node) == [1]
    assert sessions[0] == sessions[1] != sessions[2]


def test_a_broken_connection_is_replaced_while_another_async_job_runs(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(connection.settings_dict, "CONN_HEALTH_CHECKS", False)
    done = asyncio.Event()

    @bruit.worker(QUEUE, concurrency=2, max_attempts=1)
    async def work(message: bruit.Message) -> None:
        if message.json() == 0:
            await done.wait()
        elif message.json() == 1:
            await sync_to_async(select)("pg_terminate_backend(pg_backend_pid())")
        else:
            try:
                await Order.objects.acount()
            finally:
                done.set()

    node.drain(work)
    assert failed(node) == [1]


def test_async_jobs_neither_close_the_cursor_of_another_nor_wait_for_its_query(node: Node) -> None:
    Order.objects.bulk_create(Order() for _ in range(300))
    reading, done = asyncio.Event(), threading.Event()

    @bruit.worker(QUEUE, concurrency=2, max_attempts=1)
    async def work(message: bruit.Message) -> None:
        if message.json() == 0:
            async for _ in Order.objects.aiterator(chunk_size=100):
                if not reading.is_set():
                    reading.set()
                    assert await sync_to_async(done.wait)(TIMEOUT)
        elif message.json() == 1:
            await reading.wait()
        else:
            done.set()

    node.drain(work)
    assert failed(node) == []


def test_an_async_job_that_waits_for_a_row_fails_alone_and_counts_as_abandoned(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    orders = Order.objects.bulk_create(Order() for _ in range(3))

    @bruit.worker(QUEUE, concurrency=3, timeout=3, max_attempts=1, max_abandoned=1)
    async def work(message: bruit.Message) -> None:
        await orders[message.json()].asave()

    async def work_until_stuck() -> None:
        async with work.running():
            await asyncio.to_thread(until, lambda: "no other jobs left" in caplog.text or len(failed(node)) > 1)

    # The loop ends after the transaction, since it waits for the job.
    with asyncio.Runner() as runner, transaction.atomic():
        orders[0].save()
        runner.run(work_until_stuck())
    assert failed(node) == [0]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_transaction_that_a_job_leaves_open_does_not_swallow_later_jobs(node: Node, is_async: bool) -> None:
    def work(message: bruit.Message) -> None:
        if message.json() == 0:
            transaction.atomic().__enter__()
        Order.objects.create()

    node.drain(bruit.worker(QUEUE, max_attempts=1)(sync_to_async(work) if is_async else work))
    assert (Order.objects.count(), failed(node)) == (2, [0])


def test_the_transaction_of_an_async_test_survives(node: Node) -> None:
    @bruit.worker(QUEUE, max_attempts=1)
    async def work(message: bruit.Message) -> None:
        await Order.objects.acreate()

    # This is how Django's TestCase runs an async test.
    with transaction.atomic():
        async_to_sync(node.drain_async)(work)
        assert Order.objects.count() == 3
        transaction.set_rollback(True)
    assert Order.objects.count() == 0


def test_a_connection_that_a_test_lends_to_jobs_stays_open(node: Node, request: pytest.FixtureRequest) -> None:
    lent = connections["default"]
    lent.inc_thread_sharing()
    request.addfinalizer(lent.dec_thread_sharing)

    @bruit.worker(QUEUE, max_attempts=1)
    def work(message: bruit.Message) -> None:
        connections["default"] = lent
        Order.objects.create()

    with transaction.atomic():
        node.drain(work)
        assert Order.objects.count() == 3
