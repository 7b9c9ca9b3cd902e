"""Charges orders and sends their receipts, with pika. Usage: invoices.py BUG wrong|right|check

The wrong twin has the BUG, which is a key of `BUGS`.
"""

import json
import os
import signal
import sys
import time
import warnings
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

BUGS = {
    "sigterm": "acknowledges a job that SIGTERM has interrupted",
    "short-memory": "remembers an order for 25 s",
    "acks-first": "acknowledges before it works",
    "auto-ack": "has the node acknowledge what it sends",
    "marks-first": "remembers an order before it charges it",
    "dual-write": "sends no receipt for an order that it has charged before",
    "forgets": "remembers nothing, which its log of the work shows too",
    "stays-away": "does not reconnect",
}
KIND, MODE = sys.argv[1:]
BUG = KIND if MODE == "wrong" else None
SENDS_RECEIPTS = KIND == "dual-write"
PAYMENT_SECONDS = 0.04
MEMORY_SECONDS = {"short-memory": 25, "forgets": 0}.get(BUG or "", float("inf"))
signals: list[int] = []


def rows(table: str) -> list[list[float]]:
    """A file stands for a table, and one write for a transaction."""
    return [json.loads(line) for line in Path(table).read_text().splitlines()]


def append(path: str, line: str) -> None:
    with open(path, "a") as file:
        file.write(f"{line}\n")


def charge(channel: Any, order: int, key: str) -> None:
    since = time.time() - MEMORY_SECONDS
    is_known = any(it == order and at > since for it, at in rows("marks" if BUG == "marks-first" else "charges"))
    if not is_known:
        append("marks", json.dumps([order, time.time()]))
        time.sleep(PAYMENT_SECONDS)
        if BUG == "sigterm" and signals:
            return
        append("charges", json.dumps([order, time.time()]))
        if KIND == "forgets":
            append(os.environ["CHAOS_DONE_FILE"], f"orders/amqp {key}")
    if SENDS_RECEIPTS and not (is_known and BUG == "dual-write"):
        channel.basic_publish("shop", "order.charged", str(order))


def consume(channel: Any) -> None:
    channel.confirm_delivery()
    channel.exchange_declare("shop", "topic", durable=True)
    channel.queue_declare("orders", durable=True)
    channel.queue_declare("receipts", durable=True)
    channel.queue_bind("receipts", "shop", "order.*")
    # Nobody reads what this queue gets, and it goes with the connection.
    channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, "shop", "#")
    channel.basic_qos(prefetch_count=1)

    for method, properties, body in channel.consume("orders", auto_ack=BUG == "auto-ack", inactivity_timeout=0.2):
        if signals:
            return
        if method is None:
            continue
        if BUG == "acks-first":
            channel.basic_ack(method.delivery_tag)
        charge(channel, json.loads(body)["number"], properties.message_id or properties.headers["idempotency-key"])
        if BUG not in ("acks-first", "auto-ack"):
            channel.basic_ack(method.delivery_tag)


def work() -> None:
    import pika  # noqa: PLC0415

    # Most programs that exist use this adapter.
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    for name in "marks", "charges":
        Path(name).touch()
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    parameters = pika.URLParameters(os.environ["AMQP_URL"])
    while not signals:
        with suppress(pika.exceptions.AMQPConnectionError, OSError), pika.BlockingConnection(parameters) as connection:
            consume(connection.channel())
        time.sleep(0.1)
        while BUG == "stays-away" and not signals:
            time.sleep(0.1)


def check() -> None:
    with open(os.environ["CHAOS_PUBLISHED_FILE"]) as file:
        published = [json.loads(line) for line in file]
    orders = {json.loads(it["body"])["number"]: it["history"] for it in published if it["topic"] == "orders"}
    receipts = {it["body"] for it in published if it["topic"] == "receipts"}
    charges = Counter(order for order, _ in rows("charges"))
    assert orders
    if harmed := [it for it in orders if charges[it] != 1 or (SENDS_RECEIPTS and str(it) not in receipts)]:
        history = ", ".join(entry["event"] for entry in orders[harmed[0]])
        sys.exit(f"{len(harmed)} of {len(orders)} orders are wrong: {harmed}. The first: {history}")


if MODE == "check":
    check()
else:
    work()
