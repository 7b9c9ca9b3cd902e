"""Finds a task by the name in a message. Any publisher can write that name, so it is never imported."""

from __future__ import annotations

import inspect
import sys
from typing import Any

from django.tasks import Task
from django.tasks.exceptions import InvalidTask

_tasks: dict[str, Task[..., Any]] = {}


def register(task: Task[..., Any]) -> None:
    if task.name == "<lambda>":
        raise InvalidTask("A lambda has no name by which a worker could find it: write the task with def.")
    _tasks[task.module_path] = task


def find(name: str) -> Task[..., Any] | None:
    if name in _tasks:
        return _tasks[name]

    # A task of another backend, enqueued with `using(backend=...)`, has registered only in its publisher.
    # Both `getattr` and `isinstance` would run the code of lazy modules and objects.
    module, _, attribute = name.rpartition(".")
    found = inspect.getattr_static(sys.modules.get(module), attribute, None)
    return found if issubclass(type(found), Task) else None
