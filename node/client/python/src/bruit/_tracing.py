"""Carries a trace from the publisher to the handler, if OpenTelemetry is installed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ._message import Message

try:
    from opentelemetry import context, propagate, trace

    _tracer: trace.Tracer | None = trace.get_tracer("bruit")
except ImportError:
    _tracer = None


def current_headers() -> dict[str, str]:
    headers: dict[str, str] = {}
    if _tracer:
        propagate.inject(headers)
    return headers


@contextmanager
def sending(topic: str) -> Iterator[None]:
    if not _tracer:
        yield
        return

    with _tracer.start_as_current_span(f"send {topic}", None, trace.SpanKind.PRODUCER, _attributes("send", topic)):
        yield


@contextmanager
def processing(queue: str, message: Message) -> Iterator[None]:
    if not _tracer:
        yield
        return

    topic, _, channel = queue.partition("/")
    attributes = _attributes("process", topic)
    attributes |= {"messaging.consumer.group.name": channel, "messaging.message.id": message.id}
    # Naming it only as the span's parent would leave the baggage behind.
    previous = context.attach(propagate.extract(message.headers, context.Context()))
    try:
        with _tracer.start_as_current_span(f"process {queue}", None, trace.SpanKind.CONSUMER, attributes):
            yield
    finally:
        context.detach(previous)


def _attributes(operation: str, topic: str) -> dict[str, str]:
    return {
        "messaging.system": "bruit",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }
