import pytest
from conftest import QUEUE
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import bruit
from bruit.testing import Node


@pytest.fixture(scope="module")
def exporter() -> InMemorySpanExporter:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    return exporter


@pytest.mark.parametrize("is_async", [False, True])
def test_trace_and_baggage_reach_the_handler(bruit_node: Node, exporter: InMemorySpanExporter, is_async: bool) -> None:
    seen = []

    def handle(message: bruit.Message) -> None:
        seen.append((trace.get_current_span().get_span_context().trace_id, baggage.get_baggage("tenant")))
        message.json()

    async def handle_async(message: bruit.Message) -> None:
        handle(message)

    exporter.clear()
    previous = context.attach(baggage.set_baggage("tenant", "north"))
    with trace.get_tracer("shop").start_as_current_span("checkout") as checkout:
        bruit.Client().publish("orders", 1)
        bruit.Client().publish_many("orders", ["no JSON"])
    context.detach(previous)
    bruit_node.drain(bruit.worker(QUEUE, max_attempts=1)(handle_async if is_async else handle))

    assert seen == [(checkout.get_span_context().trace_id, "north")] * 2
    sent, _, _, processed, failed = exporter.get_finished_spans()
    assert (sent.name, processed.name) == ("send orders", "process orders/billing")
    assert processed.parent and processed.parent.span_id == sent.context.span_id
    assert processed.status.is_ok and not failed.status.is_ok
