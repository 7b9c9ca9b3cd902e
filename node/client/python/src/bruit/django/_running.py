"""Runs the task of one message, between the signals that Django expects."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import socket
import time
import traceback
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from asgiref.sync import async_to_sync
from django import tasks
from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .. import Message, Retry
from .._failure import unwrapped
from .._wrapping import check_done
from . import _call, _names

log = logging.getLogger("bruit")

# For how many seconds an unknown task keeps its attempts, and how often it looks for a newer worker.
DEPLOY_TIME = 3600
UNKNOWN_DELAY = 10
# Seconds between looks at whether an async task has to be cancelled.
CANCEL_POLL = 0.1


# The stubs call the base generic and not frozen. At run time it is the other way round.
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext(tasks.TaskContext):  # type: ignore[misc, type-arg]
    """What a task with `takes_context` gets."""

    message: Message


def run_task(backend: BaseTaskBackend, queue_name: str, message: Message) -> None:
    call = _call.read(message)
    task = replace(
        _known_task(call, message),
        backend=backend.alias,
        queue_name=queue_name,
        priority=call.priority if backend.supports_priority else 0,
        run_after=_project_time(call.run_after) if call.run_after else None,
    )
    result = _started(task, call, message)

    # A receiver that raises is logged, and does not decide whether the task runs again.
    task_started.send_robust(type(backend), task_result=result)
    try:
        retry = _attempt(result, message)
    except BaseException as error:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(TaskError(exception_class_path=path, traceback=traceback.format_exc()))
        _update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
        # Receivers take the exception from `sys.exc_info()`.
        task_finished.send_robust(type(backend), task_result=result)
        raise

    task_finished.send_robust(type(backend), task_result=result)
    if retry:
        raise retry


def _known_task(call: _call.Call, message: Message) -> Task[..., Any]:
    if task := _names.find(call.name):
        return task

    reason = f"the task {call.name[:200]!r} is unknown"
    log.warning("%s: unless a deploy is under way, import its module in an app's tasks.py", reason)
    due = max(message.timestamp, call.run_after or message.timestamp)
    raise Retry(reason, after=UNKNOWN_DELAY, count=time.time() - due.timestamp() > DEPLOY_TIME)


def _started(task: Task[..., Any], call: _call.Call, message: Message) -> TaskResult[..., Any]:
    now = timezone.now()
    return TaskResult(
        task=task,
        id=message.key,
        status=TaskResultStatus.RUNNING,
        enqueued_at=_project_time(message.timestamp),
        started_at=now,
        last_attempted_at=now,
        finished_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        errors=[],
        # Django counts attempts by the length of this list.
        worker_ids=["unknown"] * (message.attempts - 1) + [f"{socket.gethostname()}-{os.getpid()}"],
    )


def _attempt(result: TaskResult[..., Any], message: Message) -> Retry | None:
    """Call the task. A `Retry` is returned, since Django would mail it to the admins as a failure."""
    task = result.task
    args = [TaskContext(task_result=result, message=message), *result.args] if task.takes_context else result.args
    try:
        if inspect.iscoroutinefunction(task.func):
            # This brings the task's queries back to the job's thread, whose connections are recycled.
            value = async_to_sync(_until_lost)(task, args, result.kwargs, message)
        else:
            value = task.call(*args, **result.kwargs)
    except Exception as error:
        if not isinstance(retry := unwrapped(error), Retry):
            raise
        _update(result, status=TaskResultStatus.READY)
        return retry

    check_done(value)
    # Nothing stores the value, so one that is not JSON is no reason to do the work again.
    with suppress(TypeError, ValueError, RecursionError):
        _update(result, _return_value=normalize_json(value))
    _update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
    return None


async def _until_lost(task: Task[..., Any], args: list[Any], kwargs: dict[str, Any], message: Message) -> object:
    """Cancel the task after its timeout. Python would not exit while the thread of its event loop runs."""
    running = asyncio.current_task()
    assert running

    async def watch() -> None:
        while not message.lost.is_set():  # noqa: ASYNC110 (a threading.Event cannot be awaited)
            await asyncio.sleep(CANCEL_POLL)
        running.cancel()

    watching = asyncio.create_task(watch())
    try:
        return await task.acall(*args, **kwargs)
    finally:
        watching.cancel()


def _update(result: TaskResult[..., Any], **fields: object) -> None:
    """A result is frozen. Django's own backends change it like this too."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _project_time(moment: datetime) -> datetime:
    return moment if settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())
