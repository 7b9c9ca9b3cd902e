"""What a handler raises, and the hook around it."""

import builtins
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import Any

import pytest
from conftest import QUEUE, causes, received, until

import bruit
from bruit.testing import Node


def raising(error: BaseException, **options: Any) -> bruit.Worker[None]:
    def handle(_: bruit.Message) -> None:
        raise error

    return bruit.worker(QUEUE, **options)(handle)


def chain(error: Exception, *below: Exception) -> Exception:
    error.__cause__ = chain(*below) if below else None
    return error


def group(*members: Exception) -> Any:
    kind = getattr(builtins, "ExceptionGroup", None) or pytest.importorskip("exceptiongroup").ExceptionGroup
    return kind("tasks", members)


@pytest.mark.parametrize("count", [True, False])
def test_a_retry_waits_as_long_as_it_says(bruit_node: Node, caplog: pytest.LogCaptureFixture, count: bool) -> None:
    caplog.set_level("INFO")
    bruit_node.client.publish("orders", "a")
    with raising(group(bruit.Retry("busy", after=timedelta(minutes=30), count=count)), backoff="1ms").running():
        until(lambda: "busy" in caplog.text)
    assert "Traceback" not in caplog.text
    assert received(bruit_node) == []
    if count:
        bruit_node.promote()
    else:
        bruit_node.crash()  # Only this ends such a delay.
    assert [message.attempts for message in received(bruit_node)] == [1 + count]


def test_a_delay_beyond_the_limit_is_shortened_and_logged(bruit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    bruit_node.client.publish("orders", "a")
    with raising(bruit.Retry(after=timedelta(days=1), count=False)).running():
        until(lambda: "after 2700 s instead of 86400 s" in caplog.text)
    assert "--max-req-timeout" in caplog.text


def test_a_drain_hurries_a_retry_that_does_not_count(bruit_node: Node) -> None:
    attempts = []

    @bruit.worker(QUEUE, max_attempts=1)
    def handle(message: bruit.Message) -> None:
        attempts.append(message.attempts)
        if len(attempts) < 3:
            raise bruit.Retry(after=1800, count=False)

    bruit_node.client.publish("orders", "a")
    bruit_node.drain(handle)
    assert attempts == [1, 1, 1]


def test_a_dead_letter_keeps_the_causes(bruit_node: Node) -> None:
    cycle = KeyError("a")
    cycle.__cause__ = cycle
    errors = {
        "OSError: failed, caused by OSError: 503": chain(OSError("failed"), KeyError("between"), OSError(503)),
        f"OSError: {'x' * 71}, caused by OSError: 404": chain(OSError("x" * 999), OSError(404)),
        "(2 sub-exceptions), caused by OSError: 1": group(OSError(1), bruit.Reject("second")),
        "busy, caused by OSError: 429": chain(bruit.Retry("busy", after=1), OSError(429)),
        "KeyError: 'a'": cycle,
    }
    for line, error in errors.items():
        bruit_node.client.publish("orders", "a")
        bruit_node.drain(raising(error, max_attempts=1))
        assert causes(bruit_node)[-1].endswith(line)
    texts = [str(letter.error) for letter in bruit_node.dead(QUEUE)]
    assert "between" in texts[0] and "in handle" in texts[0] and "second" in texts[2]


def test_a_reject_counts_inside_a_group(bruit_node: Node) -> None:
    bruit_node.client.publish("orders", "a")
    bruit_node.drain(raising(group(group(bruit.Reject("no VAT")), bruit.Reject("no name"))))
    assert causes(bruit_node) == ["no VAT"]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_hook_async", [False, True])
def test_the_hook_sees_how_a_job_ends(bruit_node: Node, is_async: bool, is_hook_async: bool) -> None:
    @contextmanager
    def hook(message: bruit.Message) -> Iterator[None]:
        try:
            yield
        except bruit.InvalidMessageError as error:
            raise bruit.Reject(message.text()) from error

    @asynccontextmanager
    async def hook_async(message: bruit.Message) -> AsyncIterator[None]:
        with hook(message):
            yield

    async def handle(message: bruit.Message) -> None:
        message.json()

    bruit_node.client.publish_many("orders", [1, "no JSON"])
    worker = bruit.worker(QUEUE, max_attempts=1, around=hook_async if is_hook_async else hook)
    bruit_node.drain(worker(handle if is_async else bruit.Message.json))
    if is_hook_async and not is_async:
        assert "needs an async handler" in causes(bruit_node)[0]
    else:
        assert causes(bruit_node) == ["no JSON"]
