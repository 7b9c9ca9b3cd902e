"""Turns a caller's arguments into HTTP requests, without sending anything."""

from __future__ import annotations

import json
import math
import re
import uuid
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta

from . import _tracing
from ._bodies import to_json
from ._errors import InvalidMessageError, InvalidRequestError
from ._message import KEY_HEADER

Duration = float | timedelta
Key = str | uuid.UUID
Policy = str | int | timedelta | None

# The most messages in a pull, and receipts in a request.
BATCH_MAX = 100
HEADER_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
TRACE_HEADERS = ("traceparent", "tracestate", "baggage")


@dataclass
class Request:
    path: str
    query: Mapping[str, str]
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    method: str = "POST"
    wait: float = 0
    """For how many seconds the node is asked to hold its response back."""


@dataclass(frozen=True)
class Outgoing:
    """A value for `publish_many`, with the options that `publish` takes."""

    value: object
    _: KW_ONLY
    headers: Mapping[str, str] | None = None
    key: Key | None = None
    delay: Duration | None = None
    at: datetime | None = None


def publish(topic: str, message: Outgoing) -> Request:
    body, headers = _content(message)
    lines = {}
    for name, value in headers.items():
        # Under their own names, a proxy that traces can continue the trace.
        if name in TRACE_HEADERS and value.isascii() and value.isprintable():
            lines[name] = value
        else:
            lines[f"Bruit-Base64-{name}"] = b64encode(_utf8(value)).decode()
    return Request("/publish", {"topic": topic, **_schedule(message)}, body, lines)


def publish_batch(topic: str, values: Sequence[object]) -> Request:
    entries = []
    for value in values:
        message = value if isinstance(value, Outgoing) else Outgoing(value)
        body, headers = _content(message)
        entries.append({"body_base64": b64encode(body).decode(), "headers": headers, **_schedule(message)})
    document = json.dumps({"messages": entries}).encode()
    return Request("/publish/batch", {"topic": topic}, document, {"Content-Type": "application/json"})


def declare(name: str, policies: Mapping[str, Policy]) -> Request:
    query = {}
    for key, value in policies.items():
        if isinstance(value, timedelta):
            value = duration(seconds(key, value))
        query[key.replace("_", "-")] = "" if value is None else str(value)
    # `force` is no policy, so `None` has nothing to remove.
    if query.get("force") == "":
        del query["force"]
    return Request("/declare", query | names(name))


def read(topic: str, start: str, count: int, wait: float) -> Request:
    """`start` is the body, since a position can outgrow the URLs that proxies take."""
    query = {"topic": topic, "n": str(count), "wait": duration(wait)}
    return Request("/read", query, start.encode(errors="replace"), wait=wait)


def names(name: str) -> dict[str, str]:
    """The parameters for `TOPIC` or `TOPIC/CHANNEL`."""
    topic, slash, channel = name.partition("/")
    return {"topic": topic, "channel": channel} if slash else {"topic": topic}


def queue_names(queue: str) -> dict[str, str]:
    """The same where a topic alone is not enough."""
    if not isinstance(queue, str) or not re.fullmatch("[^/]+/[^/]+", queue):
        raise InvalidRequestError(f"{queue!r} names no queue: write TOPIC/CHANNEL, such as 'orders/billing'")
    return names(queue)


def seconds(option: str, time: Duration, least: float = 0) -> float:
    value = time.total_seconds() if isinstance(time, timedelta) else time
    if not isinstance(value, int | float) or not least <= value < math.inf:
        raise InvalidRequestError(f"{option}={time!r} is invalid: pass seconds or a timedelta, at least {least:g} s")
    return value


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def instant(option: str, time: datetime) -> str:
    if not isinstance(time, datetime) or time.utcoffset() is None:
        raise InvalidRequestError(f"{option}={time!r} is ambiguous: pass a datetime with a time zone")
    return time.isoformat(timespec="milliseconds")


def batches(items: Sequence[str]) -> Iterator[Sequence[str]]:
    return (items[start : start + BATCH_MAX] for start in range(0, len(items), BATCH_MAX))


def _content(message: Outgoing) -> tuple[bytes, dict[str, str]]:
    """The body and the headers. The key is drawn here, once, so that every retry has the same."""
    headers = {KEY_HEADER: uuid.uuid4().hex, **_tracing.current_headers()}
    if isinstance(message.value, bytes | bytearray | memoryview):
        body = bytes(message.value)
    elif isinstance(message.value, str):
        body = _utf8(message.value)
    else:
        body = to_json(message.value)
        headers["content-type"] = "application/json"

    given = dict(message.headers or {})
    if message.key is not None:
        if not isinstance(message.key, Key):
            raise InvalidMessageError(f"key={message.key!r} is invalid: pass a str or a UUID")
        given[KEY_HEADER] = message.key if isinstance(message.key, str) else str(message.key)
    for name, value in given.items():
        if not (isinstance(name, str) and HEADER_NAME.fullmatch(name.lower()) and isinstance(value, str)):
            raise InvalidMessageError(f"the header {name!r} is invalid: pass a name that HTTP allows, and a str")
        headers[name.lower()] = value

    if not body and "ce-specversion" not in headers:
        raise InvalidMessageError("the message is empty: publish at least one byte")
    return body, headers


def _utf8(text: str) -> bytes:
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeError as error:
        raise InvalidMessageError(f"the text is not valid Unicode ({error}): remove that character") from None


def _schedule(message: Outgoing) -> dict[str, str]:
    schedule = {}
    if message.delay is not None:
        schedule["delay"] = duration(seconds("delay", message.delay))
    if message.at is not None:
        schedule["at"] = instant("at", message.at)
    return schedule
