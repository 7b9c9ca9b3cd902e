"""Charges orders and sends their receipts, over any protocol. Usage: payments.py WAY BUG wrong|right|check

WAY is pull, sqs, nsq, or the port that nodes push to. The wrong twin has the BUG, which is a key of `BUGS`.
"""

import http.server
import json
import os
import signal
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

BUGS = {
    "sigterm": "acknowledges a job that SIGTERM has interrupted",
    "short-memory": "remembers an order for 25 s",
    "acks-first": "acknowledges before it works",
    "marks-first": "remembers an order before it charges it",
    "dual-write": "sends no receipt for an order that it has charged before",
    "swallows": "ignores a publish that has failed",
    "partial-batch": "ignores the failed entries of a batch",
}
WAY, KIND, MODE = sys.argv[1:]
BUG = KIND if MODE == "wrong" else None
SENDS_RECEIPTS = KIND in ("dual-write", "swallows", "partial-batch")
PAYMENT_SECONDS = 0.04
MEMORY_SECONDS = 25
ERRORS = (OSError, HTTPException)
stopping, busy = threading.Event(), threading.Lock()


def rows(table: str) -> list[list[float]]:
    """A file stands for a table, and one write for a transaction."""
    return [json.loads(line) for line in Path(table).read_text().splitlines()]


def insert(table: str, order: int) -> None:
    with open(table, "a") as file:
        file.write(f"{json.dumps([order, time.time()])}\n")


def post(path: str, body: str = "", **headers: str) -> Any:
    with urlopen(Request(f"http://{os.environ['BRUIT_NODE']}/{path}", body.encode(), headers), timeout=10) as response:
        return json.load(response)


def sqs(action: str, queue: str, **fields: object) -> Any:
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    return post("", json.dumps({"QueueUrl": f"/000000000000/{queue}", **fields}), **headers)


def send_receipt(order: int) -> None:
    if KIND != "partial-batch":
        post("publish?topic=receipts", str(order))
        return
    entries = [{"Id": "note", "MessageBody": f"note {order}"}, {"Id": "receipt", "MessageBody": str(order)}]
    while entries and not (BUG and len(entries) == 1):
        failed = sqs("SendMessageBatch", "receipts", Entries=entries).get("Failed", [])
        assert not any(it["SenderFault"] for it in failed), failed
        entries = [entry for entry in entries if entry["Id"] in (it["Id"] for it in failed)]


def charge(order: int) -> None:
    since = time.time() - MEMORY_SECONDS if BUG == "short-memory" else 0
    is_known = any(it == order and at > since for it, at in rows("marks" if BUG == "marks-first" else "charges"))
    if not is_known:
        insert("marks", order)
        time.sleep(PAYMENT_SECONDS)
        if BUG == "sigterm" and stopping.is_set():
            return
        insert("charges", order)
    if SENDS_RECEIPTS and not (is_known and BUG == "dual-write"):
        with suppress(*(ERRORS if BUG == "swallows" else ())):
            send_receipt(order)


def handle(body: str | bytes, ack: Callable[[], object]) -> None:
    with busy:
        if BUG == "acks-first":
            ack()
        charge(json.loads(body)["number"])
        if BUG != "acks-first":
            ack()


def pull() -> None:
    queue = "topic=orders&channel=billing"
    for message in post(f"pull?{queue}&wait=1s&lease=5s")["messages"]:
        handle(message["body"], partial(post, f"ack?{queue}&receipt={message['receipt']}"))


def receive() -> None:
    for message in sqs("ReceiveMessage", "orders/billing", WaitTimeSeconds=1, VisibilityTimeout=5).get("Messages", []):
        handle(message["Body"], partial(sqs, "DeleteMessage", "orders/billing", ReceiptHandle=message["ReceiptHandle"]))


def subscribe() -> None:
    host, port = os.environ["NSQD_TCP_ADDRESS"].split(":")
    with socket.create_connection((host, int(port))) as node, node.makefile("rb") as frames:
        node.sendall(b"  V2SUB orders billing\nRDY 8\n")
        while (size := int.from_bytes(frames.read(4), "big")) and len(frame := frames.read(size)) == size and not stopping.is_set():
            if not frame.startswith(b"\0\0\0\2"):
                node.sendall(b"NOP\n")
                continue
            try:
                handle(frame[30:], partial(node.sendall, b"FIN %s\n" % frame[14:30]))
            except ERRORS:
                # The default of go-nsq and pynsq.
                node.sendall(b"REQ %s 90000\n" % frame[14:30])


class Application(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with suppress(*ERRORS):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if not stopping.is_set():
                handle(body, partial(self.wfile.write, b"HTTP/1.0 204 No Content\r\n\r\n"))


def work() -> None:
    if WAY.isdigit():
        http.server.ThreadingHTTPServer.request_queue_size = 128
        http.server.ThreadingHTTPServer(("127.0.0.1", int(WAY)), Application).serve_forever()
    while not stopping.is_set():
        try:
            {"pull": pull, "sqs": receive, "nsq": subscribe}[WAY]()
        except ERRORS:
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
    for name in "marks", "charges":
        Path(name).touch()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    threading.Thread(target=work, daemon=True).start()
    stopping.wait()
    # Let the running job end.
    busy.acquire()
