"""The backend for `TASKS`: its options, enqueueing, and the worker of a queue."""

from __future__ import annotations

import re
import uuid
from collections.abc import Collection
from functools import partial
from typing import Any, ParamSpec, TypeVar

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.tasks import Task, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

import bruit

from . import _names
from ._call import PRIORITY_HEADER, Call
from ._commit import after_commit
from ._running import run_task

P = ParamSpec("P")
R = TypeVar("R")

CHANNEL = "django"
TOPIC_NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")


class Backend(BaseTaskBackend):
    """Django makes one for each thread or context, so it holds only its options."""

    supports_defer = True
    supports_async_task = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._worker_options = dict(self.options)
        self._prefix = self._worker_options.pop("prefix", "tasks.")
        self._on_commit = self._worker_options.pop("enqueue_on_commit", False)

        # A channel is sorted in only one way.
        self.supports_priority = not (self.options.get("order") or self.options.get("fair"))
        if self._worker_options.pop("declare_priority", True) and self.supports_priority:
            self._worker_options.setdefault("priority", f"by header:{PRIORITY_HEADER}")

    def validate_task(self, task: Task[..., Any]) -> None:
        """Django calls this when a task is defined, which is how a worker learns of it."""
        super().validate_task(task)
        _names.register(task)

    def enqueue(self, task: Task[P, R], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[P, R]:
        """Return once the message is durable, unless it waits for a commit. The result's id is the message's key."""
        self.validate_task(task)
        result = TaskResult(
            task=task,
            id=uuid.uuid4().hex,
            status=TaskResultStatus.READY,
            enqueued_at=timezone.now(),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )

        at = task.run_after
        if at and timezone.is_naive(at):
            at = timezone.make_aware(at, timezone.get_default_timezone())
        call = Call(task.module_path, result.args, result.kwargs, int(task.priority), at)
        # What can fail without a node does so now, while the caller can still roll back.
        client, topic, body = self._client(), self._topic(task.queue_name), call.body()

        def publish() -> None:
            client.publish(topic, body, headers=call.headers(), key=result.id, at=at)
            task_enqueued.send(type(self), task_result=result)

        after_commit(self._awaited_databases(), publish)
        return result

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Asks no node, so that `migrate` and `collectstatic` work without one."""
        found: list[checks.CheckMessage] = []
        where = f"TASKS[{self.alias!r}]"
        for queue_name in sorted(self.queues) or ["default"]:
            try:
                self._awaited_databases()
                self._worker(queue_name, {})
            except (ImproperlyConfigured, bruit.BruitError, TypeError) as error:
                if (problem := checks.Error(str(error), obj=where, id="bruit.E001")) not in found:
                    found.append(problem)

        if not apps.is_installed("bruit.django"):
            hint = "Add 'bruit.django' to INSTALLED_APPS."
            found.append(checks.Warning("The command bruit_worker is missing.", hint, where, "bruit.W001"))
        return found

    def _awaited_databases(self) -> Collection[str]:
        chosen = list(connections) if self._on_commit is True else self._on_commit or []
        if not isinstance(chosen, list | tuple | set) or any(alias not in connections for alias in chosen):
            raise ImproperlyConfigured(f"enqueue_on_commit={chosen!r} is invalid: pass True, or a list of DATABASES")
        return chosen

    def _client(self) -> bruit.Client:
        client = self.options.get("client") or bruit.Client()
        # The publish of an AsyncClient would never be awaited.
        if not isinstance(client, bruit.Client):
            raise ImproperlyConfigured(f"the option client is a {type(client).__name__}: pass a bruit.Client")
        return client

    def _topic(self, queue_name: str) -> str:
        topic = f"{self._prefix}{queue_name}"
        if not TOPIC_NAME.fullmatch(topic):
            raise ImproperlyConfigured(f"{topic!r} cannot name a topic: use 1 to 64 of a-z A-Z 0-9 . _ -")
        return topic

    def _worker(self, queue_name: str, options: dict[str, Any]) -> bruit.Worker[None]:
        if self.queues and queue_name not in self.queues:
            raise ImproperlyConfigured(f"the queue {queue_name!r} is not among the QUEUES {sorted(self.queues)}")
        options = {**self._worker_options, "client": self._client(), **options}
        return bruit.worker(f"{self._topic(queue_name)}/{CHANNEL}", **options)(partial(run_task, self, queue_name))


def worker(queue_name: str = "default", *, backend: str = "default", **options: Any) -> bruit.Worker[None]:
    """The worker for one queue of tasks. This imports the module `tasks` of each installed app.

    `options` are those of `bruit.worker`, and take the place of the same ones in the backend's `OPTIONS`.
    """
    chosen = task_backends[backend]
    if not isinstance(chosen, Backend):
        raise ImproperlyConfigured(f"the BACKEND of TASKS[{backend!r}] must be 'bruit.django.Backend'")
    autodiscover_modules("tasks")
    return chosen._worker(queue_name, options)
