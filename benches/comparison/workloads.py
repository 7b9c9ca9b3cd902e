"""What is done to a server, and which figures come of it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from harness import Connection, scaled, until

from .columns import Column
from .servers import QUEUE, Bruit, Server

Figures = dict[str, Any]


class Amount(NamedTuple):
    seconds: float
    backlog: int


def measured(server: Server, work: Callable[[], Any], consumed: str | None = None) -> Figures:
    """If `work` consumes a topic, the CPU time runs until the last ack is applied."""
    lone_oks = server.lone_oks()
    before = server.cpu()
    report = work()
    if consumed:
        settle(server, consumed)
    # Like the CPU time, a channel's count includes a warm-up.
    count = report["channels"][0]["distinct"] if report.get("channels") else report["count"]
    return {
        "cpu_us": (server.cpu() - before) * 1e6 / count,
        "lone_oks": server.lone_oks() - lone_oks,
        **{key: report.get(key) for key in ("per_second", "client_cpu_us")},
        **{key: (report.get("latency") or {}).get(key) for key in ("p50_us", "p99_us")},
        "report": report,
    }


def settle(server: Server, topic: str) -> None:
    until("all acks are applied", lambda: server.backlog(topic) == 0, every=0.05)


def produce(server: Server, seconds: float, pipeline: int, **shape: object) -> Any:
    return server.publish(seconds, pipeline, **scaled(shape, {**shape, "count": 20, "connections": 1}))


def publish(server: Server, amount: Amount, pipeline: int = 1, times: float = 1, **shape: object) -> Figures:
    figures = measured(server, lambda: produce(server, amount.seconds * times, pipeline, **shape))
    server.clear(figures["report"]["count"])
    settle(server, QUEUE)
    return figures


def drain(server: Server, amount: Amount, in_flight: int, pipeline: int = 200, times: float = 1, **shape: object) -> Figures:
    """Rates differ a hundredfold between servers, so the backlog is what each takes in the same time."""
    count = produce(server, amount.seconds * times, pipeline, **shape)["count"]
    return measured(server, lambda: server.consume(count, in_flight), QUEUE)


def both(server: Server, what: str, topic: str, **shape: object) -> Figures:
    work = partial(server.bench, what, server.publish_at, topic=topic, consume_from=server.consume_at, connections=1, **shape)
    return measured(server, work, topic)


def flow(server: Server, amount: Amount, channels: int = 1, batch: int = 1, pipeline: int = 1) -> Figures:
    topic = f"flow{channels}"
    for number in range(channels):
        server.create(topic, f"{QUEUE}-{number}")
    run = partial(both, server, "flow", topic, channels=channels, batch=batch, pipeline=pipeline)
    # A short run finds the count.
    rate = run(count=scaled(2000 * batch, 20))["per_second"]
    return run(count=scaled(max(2000, round(rate * amount.seconds)), 20))


def end_to_end(server: Server, amount: Amount, rate: int) -> Figures:
    return both(server, "e2e", QUEUE, rate=rate, warm_up=scaled("200ms", "10ms"), duration=f"{scaled(round(3000 * amount.seconds), 20)}ms")


def idle_node(server: Server, _: Amount) -> Figures:
    time.sleep(scaled(2, 0))
    before, began, nodes = server.cpu(), time.monotonic(), len(server.nodes)
    time.sleep(scaled(3, 0.01))
    return {
        "cores": (server.cpu() - before) / (time.monotonic() - began) / nodes,
        "private_bytes": sum(node.memory("RssAnon") for node in server.nodes) / nodes,
    }


def idle_consumers(server: Server, _: Amount) -> Figures:
    count = scaled(2000, 10)
    report = server.bench("idle", server.consume_at, connections=count, duration=scaled("3s", "10ms"))
    return {"bytes_each": report["server_rss_growth"], "of": count, "report": report}


def fill(server: Server, amount: Amount) -> Figures:
    # The others keep whole messages in memory.
    count = scaled(amount.backlog // (1 if isinstance(server, Bruit) else 10), 200)
    report = server.publish(0, 4, count=count, batch=200, connections=2) if server.protocol == "nsq" else server.publish(0, 256, count=count)
    return {"bytes_each": report["server_rss_growth"], "of": count, "report": report}


def crash(server: Server, amount: Amount, restarts: bool) -> Figures:
    assert isinstance(server, Bruit)
    nodes, address, figures = server.mesh.nodes, server.consume_at, fill(server, amount)
    if len(nodes) > 1:
        nodes[0].wait_for_copies()
    nodes[0].crash()
    began = time.monotonic()
    if restarts:
        nodes[0] = nodes[0].again()
        address = nodes[0].serving().tcp
        figures["ready_s"] = time.monotonic() - began
    with contextlib.closing(Connection(address)) as consumer:
        consumer.subscribe(QUEUE, QUEUE, 1).frame()
        return {**figures, "first_message_s": time.monotonic() - began}


def speaks(*protocols: str) -> Callable[[Column], bool]:
    return lambda column: column.server.protocol in protocols


def has_replica(column: Column) -> bool:
    return column.server is Bruit and "--copies=1" not in column.arguments


ANY = speaks("nsq", "nats", "redis", "amqp", "null")
KEEPS = speaks("nsq", "nats", "redis", "amqp")
BENCH_PUBLISHES = speaks("nsq", "nats", "redis", "null")
BENCH_CONSUMES = speaks("nsq", "nats")
BATCHES = speaks("nsq", "null")
NSQ = speaks("nsq")
LATENCIES = ("p50_us", "p99_us")


class Workload(NamedTuple):
    title: str
    suits: Callable[[Column], bool]
    run: Callable[[Server, Amount], Figures]
    # The figures for the summary, and the others. With a full pipeline, latencies would only tell its length.
    main: tuple[str, ...] = ("per_second",)
    more: tuple[str, ...] = ("cpu_us",)
    # It needs an unused server, or leaves one that is of no more use.
    is_apart: bool = False


WORKLOADS = {
    "pub1": Workload("publish, one at a time", ANY, publish, more=("cpu_us", *LATENCIES)),
    "pub200": Workload("publish, 200 in flight", ANY, partial(publish, pipeline=200)),
    "pub256": Workload("publish, 256 in flight", ANY, partial(publish, pipeline=256)),
    "pub100": Workload("publish, 2 x 100 in flight", BENCH_PUBLISHES, partial(publish, pipeline=100, connections=2)),
    "pub100_each": Workload("publish, 2 x 100 in flight, a write for each", BENCH_PUBLISHES, partial(publish, pipeline=100, connections=2, write_each=True)),
    "connections": Workload("publish, 64 connections", BENCH_PUBLISHES, partial(publish, connections=64), more=("cpu_us", *LATENCIES)),
    "mpub100": Workload("publish batches of 100", BATCHES, partial(publish, batch=100, connections=2, times=0.5)),
    "mpub200": Workload("publish batches of 200", BATCHES, partial(publish, batch=200, connections=2, times=0.5)),
    "mpub_pipelined": Workload("publish batches of 200, 2 x 100 in flight", BATCHES, partial(publish, batch=200, connections=2, pipeline=100, times=0.5)),
    "pub_large": Workload("publish 64 KB, 16 in flight", BENCH_PUBLISHES, partial(publish, size=65536, pipeline=16, times=0.5)),
    "sub1": Workload("consume, one at a time", KEEPS, partial(drain, in_flight=1, pipeline=1)),
    "sub100": Workload("consume, 100 in flight", KEEPS, partial(drain, in_flight=100)),
    "drain": Workload("drain a backlog", KEEPS, partial(drain, in_flight=2500)),
    "drain_large": Workload("drain 64 KB", BENCH_CONSUMES, partial(drain, in_flight=100, size=65536, pipeline=16, times=0.5)),
    "flow": Workload("publish and consume, 200 in flight", BENCH_CONSUMES, partial(flow, pipeline=200)),
    "flow1": Workload("publish and consume batches of 100", NSQ, partial(flow, batch=100)),
    "flow4": Workload("publish and consume batches of 100, 4 channels", NSQ, partial(flow, batch=100, channels=4)),
    "flow_pipelined": Workload("publish and consume batches of 100, 10 in flight", NSQ, partial(flow, batch=100, pipeline=10)),
    **{
        f"e2e{name}": Workload(f"end to end at {rate:,} a second", BENCH_CONSUMES, partial(end_to_end, rate=rate), LATENCIES)
        for name, rate in {"200": 200, "1k": 1000, "2k": 2000, "20k": 20_000}.items()
    },
    "idle_node": Workload("an idle node", BENCH_PUBLISHES, idle_node, ("cores", "private_bytes"), (), is_apart=True),
    "idle": Workload("an idle consumer", NSQ, idle_consumers, ("bytes_each",), ("of",), is_apart=True),
    "memory": Workload("a queued message", speaks("nsq", "nats", "redis"), fill, ("bytes_each",), ("of",), is_apart=True),
    "restart": Workload("restart after kill -9", lambda it: it.server is Bruit, partial(crash, restarts=True), ("first_message_s",), ("ready_s", "of"), is_apart=True),
    "failover": Workload("failover after kill -9", has_replica, partial(crash, restarts=False), ("first_message_s",), ("of",), is_apart=True),
}
