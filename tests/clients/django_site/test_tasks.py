"""The backend, by Django's tasks API."""

import asyncio
import builtins
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from datetime import timedelta
from typing import Any

import bruit
import pytest
from bruit.django import TaskContext, worker
from bruit.testing import Node
from django.core import checks
from django.core.management import CommandError, call_command
from django.tasks import TaskResult, signals, task
from django.tasks.exceptions import InvalidTask
from django.test import override_settings
from django.utils import timezone
from django.utils.functional import SimpleLazyObject
from processes import until

QUEUE = "tasks.default/django"
seen: list[Any] = []


@task
def note(*args: object, **kwargs: object) -> int:
    seen.append([*args, *kwargs.items()])
    return 42


@task(takes_context=True)
async def note_context(context: TaskContext) -> object:
    seen.append(context)
    return object()


@task(takes_context=True)
def stumble(context: TaskContext) -> None:
    grouped = builtins.ExceptionGroup("calls", [bruit.Retry(after=600)])
    raise [KeyError("total"), grouped, bruit.Reject("no such card")][context.attempt - 1]


@task
async def hang() -> None:
    try:
        await asyncio.Event().wait()
    finally:
        seen.append("cancelled")


@task
def generate() -> Iterator[None]:
    yield


@task(backend="dummy")
def foreign() -> None:
    seen.append("foreign")


def plain() -> None:
    seen.append("plain")


def late() -> None:
    seen.append("late")


nameless = lambda: None


@pytest.fixture(autouse=True)
def events() -> Iterator[list[TaskResult]]:
    """The result as it was at each signal."""
    events = []

    def receive(sender: type, task_result: TaskResult, **_: object) -> None:
        assert sender is bruit.django.Backend
        events.append(copy(task_result))

    seen.clear()
    every = (signals.task_enqueued, signals.task_started, signals.task_finished)
    for signal in every:
        signal.connect(receive)
    yield events
    for signal in every:
        signal.disconnect(receive)


def configured(queues: tuple[str, ...] = ("default", "mail"), **options: object) -> override_settings:
    return override_settings(
        TASKS={"default": {"BACKEND": "bruit.django.Backend", "QUEUES": queues, "OPTIONS": options}}
    )


def test_a_task_runs_with_its_arguments_between_signals(node: Node, events: list[TaskResult]) -> None:
    result = note.enqueue(1, ("ä", None), task=b"text")
    assert (result.status, result.attempts, seen) == ("READY", 0, [])
    with pytest.raises(NotImplementedError):
        result.refresh()

    node.drain(worker())
    assert seen == [[1, ["ä", None], ("task", "text")]]
    assert [(it.id, it.status) for it in events] == [(result.id, it) for it in ("READY", "RUNNING", "SUCCESSFUL")]
    assert (events[-1].task, events[-1].return_value) == (note, 42)


def test_what_cannot_be_enqueued_raises(node: Node, events: list[TaskResult]) -> None:
    with pytest.raises(TypeError):
        note.enqueue(object())
    with pytest.raises(bruit.BruitError):
        note.using(run_after=timezone.now() + timedelta(days=4000)).enqueue()
    with pytest.raises(InvalidTask):
        note.using(queue_name="other")
    with pytest.raises(InvalidTask):
        task(nameless)
    with configured(fair="by json:/task"), pytest.raises(InvalidTask):
        note.using(priority=1)
    node.drain(worker())
    assert events == []


def test_priorities_hold_within_a_queue(node: Node) -> None:
    node.drain(worker())
    for priority in (0, -100, 100, -1, 9):
        note.using(priority=priority).enqueue(priority)
    note.using(queue_name="mail", priority=50).enqueue("mail")
    node.drain(worker())
    node.drain(worker("mail"))
    assert seen == [[100], [9], [0], [-1], [-100], ["mail"]]


@pytest.mark.parametrize("use_tz", [True, False])
def test_an_async_task_waits_for_its_time_and_gets_a_context(node: Node, use_tz: bool) -> None:
    with override_settings(USE_TZ=use_tz):
        later = note_context.using(run_after=timezone.now() + timedelta(hours=1), priority=3)
        result = asyncio.run(later.aenqueue())
        note.using(run_after=timezone.now() - timedelta(hours=1)).enqueue("overdue")
        node.drain(worker())
        assert seen == [["overdue"]]
        node.promote()
        node.drain(worker())

    [_, context] = seen
    assert (context.attempt, context.message.key, context.task_result.task) == (1, result.id, later)
    assert timezone.is_aware(context.task_result.enqueued_at) == use_tz
    assert node.dead(QUEUE) == []


def test_a_task_fails_retries_and_rejects(
    node: Node, events: list[TaskResult], caplog: pytest.LogCaptureFixture
) -> None:
    stumble.enqueue()
    node.drain(worker(max_attempts=9))
    assert [it.status for it in events[2::2]] == ["FAILED", "READY", "FAILED"]
    assert events[2].errors[0].exception_class is KeyError
    assert [it.exc_info[0] for it in caplog.records if it.name == "django.tasks" and it.exc_info] == [
        KeyError,
        bruit.Reject,
    ]
    assert [letter.error for letter in node.dead(QUEUE)] == ["no such card"]


def test_a_failing_receiver_does_not_fail_the_task(node: Node, request: pytest.FixtureRequest) -> None:
    def receive(**_: object) -> None:
        raise ValueError

    signals.task_finished.connect(receive)
    request.addfinalizer(lambda: signals.task_finished.disconnect(receive))
    note.enqueue()
    node.drain(worker())
    assert (seen, node.dead(QUEUE)) == ([[]], [])


def test_a_timeout_cancels_an_async_task(node: Node, events: list[TaskResult]) -> None:
    hang.enqueue()
    node.drain(worker(timeout=0.2))
    assert "TimeoutError" in node.dead(QUEUE)[0].error
    until(lambda: events[-1].is_finished)
    assert seen == ["cancelled"]


def test_a_generator_is_not_taken_for_done(node: Node) -> None:
    generate.enqueue()
    node.drain(worker())
    assert "generator" in node.dead(QUEUE)[0].error


def test_an_unknown_task_keeps_its_attempts_for_a_newer_worker(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.client.publish("tasks.default", {"task": "test_tasks.late", "of_a_later_release": 1})

    @contextmanager
    def deploy(message: bruit.Message) -> Iterator[None]:
        if caplog.text.count("'test_tasks.late' is unknown") >= 3:
            task(late)
        yield

    node.drain(worker(around=deploy))
    assert (seen, node.dead(QUEUE)) == (["late"], [])


def test_an_unknown_task_uses_attempts_once_it_is_long_overdue() -> None:
    now = timezone.now()
    for run_after, counts in [("null", True), (f'"{now.isoformat()}"', False)]:
        body = f'{{"task": "gone", "run_after": {run_after}}}'.encode()
        with pytest.raises(bruit.Retry) as raised:
            worker()(bruit.Message(body, timestamp=now - timedelta(hours=2)))
        assert raised.value.count == counts


def test_a_message_can_name_only_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    handle = worker()
    monkeypatch.setitem(globals(), "lazy", SimpleLazyObject(plain))
    monkeypatch.setitem(globals(), "__getattr__", seen.append)
    for name in ["this.s", "os.getpid", "", ".", *(f"test_tasks.{it}" for it in ("plain", "lazy", "note.func", "x"))]:
        with pytest.raises(bruit.Retry):
            handle(bruit.Message(f'{{"task": "{name}"}}'.encode()))
    assert seen == [] and "this" not in sys.modules

    handle(bruit.Message(b'{"task": "test_tasks.foreign"}'))
    assert seen == ["foreign"]


def test_a_malformed_message_is_a_dead_letter_at_once(node: Node) -> None:
    call = {"task": "test_tasks.note"}
    fields = [{"task": 1}, {"args": "ab"}, {"kwargs": []}, {"run_after": 1}, {"run_after": "2020-01-01"}]
    priorities = [bruit.Outgoing(call, headers={"priority": it}) for it in ("high", "101")]
    values = [b"\xff", [], *(call | it for it in fields), *priorities]
    node.client.publish_many("tasks.default", values)
    node.drain(worker(max_attempts=None))
    assert [letter.error.split(":")[0] for letter in node.dead(QUEUE)] == ["the message is not a task"] * len(values)


def test_options_choose_the_node_the_topic_and_the_policies() -> None:
    with Node() as other, configured(client=other.client, prefix="shop-", declare_priority=False):
        note_context.enqueue()
        with worker().running():
            until(lambda: seen)
        declared = other.client.declare("shop-default/django")
        assert (declared.changed, declared.inherited) == (False, {})


def test_checks_find_wrong_settings() -> None:
    assert checks.run_checks() == []
    for settings, expected in [
        (configured(("default", "two words")), "(bruit.E001) 'tasks.two words'"),
        (configured(concurrency=0), "(bruit.E001) concurrency=0"),
        (configured(enqueue_on_commit=["other"]), "a list of DATABASES"),
        (configured(enqueue_on_commit="default"), "a list of DATABASES"),
        (configured(client=bruit.AsyncClient()), "pass a bruit.Client"),
        (override_settings(INSTALLED_APPS=["shop"]), "bruit.W001"),
    ]:
        with settings:
            [problem] = checks.run_checks()
        assert expected in str(problem)


def test_the_command_says_why_it_cannot_start() -> None:
    for flag, expected in [
        ("--queue=other", "not among the QUEUES"),
        ("--backend=other", "doesn't exist"),
        ("--backend=dummy", "must be 'bruit.django.Backend'"),
        ("--concurrency=0", "at least 1"),
        ("--no-tasks", "nothing to run"),
        ("--worker=shop.tasks.other", "cannot import"),
        ("--worker=shop.tasks.charge", "not a worker"),
    ]:
        with pytest.raises(CommandError, match=expected):
            call_command("bruit_worker", flag)
    for settings, expected in [(configured(()), "pass --queue"), (configured(retries=3), "retries")]:
        with settings, pytest.raises(CommandError, match=expected):
            call_command("bruit_worker")
