"""The option `enqueue_on_commit`."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import bruit
import pytest
from asgiref.sync import async_to_sync
from bruit.testing import Node
from django.db import transaction
from django.test import override_settings
from processes import TIMEOUT, Postgres, Programs
from shop.models import Order
from shop.tasks import charge


def configured(choice: object, **options: object) -> override_settings:
    backend = {"BACKEND": "bruit.django.Backend", "OPTIONS": {"enqueue_on_commit": choice, **options}}
    return override_settings(TASKS={"default": backend})


@pytest.fixture(autouse=True)
def option(database: Postgres) -> Iterator[None]:
    with configured(True):
        yield


@contextmanager
def rolled_back(database: str = "default") -> Iterator[None]:
    with transaction.atomic(database):
        yield
        transaction.set_rollback(True, database)


def published(node: Node) -> list[str]:
    """The ids of the tasks since the last call."""
    ids: list[str] = []
    node.drain(bruit.worker("tasks.default/django")(lambda message: ids.append(message.key)))
    return ids


def test_only_what_commits_is_published(node: Node) -> None:
    with rolled_back(), transaction.atomic():
        charge.enqueue(1)
    with transaction.atomic():
        with transaction.atomic():
            first = charge.enqueue(2)
        with rolled_back():
            charge.enqueue(3)
        second = async_to_sync(charge.aenqueue)(4)
        assert published(node) == []
    assert published(node) == [first.id, second.id]


def test_a_task_waits_for_all_databases_or_for_the_named_ones(node: Node) -> None:
    with rolled_back("archive"), transaction.atomic():
        charge.enqueue(1)
    with transaction.atomic():
        with transaction.atomic("archive"):
            first = charge.enqueue(2)
        assert published(node) == []
    with configured(["default"]), rolled_back("archive"), transaction.atomic():
        second = charge.enqueue(3)
    assert published(node) == [first.id, second.id]


def test_nothing_waits_without_a_transaction_of_django(node: Node) -> None:
    results = [charge.enqueue(1), async_to_sync(charge.aenqueue)(2)]
    with transaction.atomic():
        transaction.on_commit(lambda: results.append(charge.enqueue(3)))
    transaction.set_autocommit(False)
    try:
        with transaction.atomic():
            results.append(charge.enqueue(4))
        assert published(node) == [result.id for result in results]
    finally:
        transaction.get_connection().close()


def test_a_wrong_argument_fails_before_the_commit_and_a_missing_node_after_it(tmp_path: Path) -> None:
    with pytest.raises(bruit.InvalidMessageError), transaction.atomic():
        Order.objects.create()
        charge.enqueue(math.nan)
    assert not Order.objects.exists()

    client = bruit.Client(str(tmp_path / "socket"), timeout=0.05)
    with configured(True, client=client), pytest.raises(bruit.UnavailableError), transaction.atomic():
        charge.enqueue(Order.objects.create().id)
    assert Order.objects.exists()


def test_the_search_of_wagtail_is_stale_without_the_option(programs: Programs) -> None:
    assert programs.start("wagtail_search.py").wait(TIMEOUT) == 0
