"""A task as a message. Releases read each other's, so fields can only be added, and must be optional."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.tasks.base import TASK_MAX_PRIORITY, TASK_MIN_PRIORITY

from .. import InvalidMessageError, Message, Reject
from .._bodies import to_json

PRIORITY_HEADER = "priority"


@dataclass(frozen=True)
class Call:
    name: str
    args: list[Any]
    kwargs: dict[str, Any]
    priority: int
    run_after: datetime | None
    """Has a time zone, whatever `USE_TZ` says."""

    def body(self) -> bytes:
        schedule = {"run_after": self.run_after.isoformat()} if self.run_after else {}
        return to_json({"task": self.name, "args": self.args, "kwargs": self.kwargs, **schedule})

    def headers(self) -> dict[str, str]:
        return {"content-type": "application/json", PRIORITY_HEADER: str(self.priority)}


def read(message: Message) -> Call:
    try:
        return _parse(message.json(), message.headers)
    except (InvalidMessageError, TypeError, ValueError) as error:
        raise Reject(f"the message is not a task: {error}") from None


def _parse(body: object, headers: dict[str, str]) -> Call:
    if not isinstance(body, dict) or not isinstance(body.get("task"), str):
        raise ValueError("its body must be an object with a name in `task`")

    args, kwargs = body.get("args", []), body.get("kwargs", {})
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        raise ValueError("`args` must be a list, and `kwargs` an object")

    priority = int(headers.get(PRIORITY_HEADER, 0))
    if not TASK_MIN_PRIORITY <= priority <= TASK_MAX_PRIORITY:
        raise ValueError(f"its priority must be from {TASK_MIN_PRIORITY} to {TASK_MAX_PRIORITY}")

    run_after = datetime.fromisoformat(body["run_after"]) if body.get("run_after") else None
    if run_after and run_after.utcoffset() is None:
        raise ValueError("`run_after` must have a time zone")
    return Call(body["task"], args, kwargs, priority, run_after)
