"""Publishes jobs and works on them over one protocol, and writes into `diary` what it sees. Usage: life_worker.py nsq|http|sqs|amqp

It tries each publish once, without a key, and after SIGTERM begins no job but publishes for another second.
"""

import json
import os
import signal
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.request import Request, urlopen

import pika

DIARY = os.open("diary", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
QUEUE = "topic=orders&channel=billing"
stopping = threading.Event()


def note(event: str, job: str) -> None:
    os.write(DIARY, f"{json.dumps([event, job, os.getpid(), time.time()])}\n".encode())


def work(body: str | bytes) -> None:
    if stopping.is_set():
        raise InterruptedError
    order = json.loads(body)
    job = order.get("name") or str(order["number"])
    note("got", job)
    time.sleep(0.1)


def post(path: str, body: str = "", **headers: str) -> bytes:
    with urlopen(Request(f"http://{os.environ['BRUIT_NODE']}/{path}", body.encode(), headers), timeout=10) as response:
        return bytes(response.read())


def sqs(action: str, **fields: object) -> Any:
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    return json.loads(post("", json.dumps({"QueueUrl": "/000000000000/orders", **fields}), **headers))


def nsq() -> socket.socket:
    host, port = os.environ["NSQD_TCP_ADDRESS"].split(":")
    return socket.create_connection((host, int(port)))


def amqp() -> Any:
    return pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"]))


def publish_nsq(body: str) -> None:
    with nsq() as node:
        node.sendall(b"  V2PUB orders\n" + len(body).to_bytes(4, "big") + body.encode())
        if not node.recv(1024).endswith(b"OK"):
            raise ConnectionError


def publish_amqp(body: str) -> None:
    with amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "orders", body)


def consume_nsq() -> None:
    def handle(frame: bytes) -> None:
        with suppress(OSError):
            work(frame[30:])
            node.sendall(b"FIN %s\n" % frame[14:30])

    with nsq() as node, node.makefile("rb") as frames:
        node.sendall(b"  V2SUB orders billing\nRDY 2\n")
        while (size := int.from_bytes(frames.read(4), "big")) and (frame := frames.read(size)):
            if frame.startswith(b"\0\0\0\2"):
                threading.Thread(target=handle, args=[frame]).start()
            else:
                node.sendall(b"NOP\n")


def consume_http() -> None:
    for message in json.loads(post(f"pull?{QUEUE}&wait=1s&lease=5s"))["messages"]:
        work(message["body"])
        post(f"ack?{QUEUE}&receipt={message['receipt']}")


def consume_sqs() -> None:
    for message in sqs("ReceiveMessage", WaitTimeSeconds=1, VisibilityTimeout=5).get("Messages", []):
        work(message["Body"])
        sqs("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])


def consume_amqp() -> None:
    with amqp() as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        for method, _, body in channel.consume("orders"):
            work(body)
            channel.basic_ack(method.delivery_tag)


WAYS: dict[str, tuple[Callable[[str], object], Callable[[], None]]] = {
    "nsq": (publish_nsq, consume_nsq),
    "http": (lambda body: post("pub?topic=orders", body), consume_http),
    "sqs": (lambda body: sqs("SendMessage", MessageBody=body), consume_sqs),
    "amqp": (publish_amqp, consume_amqp),
}
publish, consume = WAYS[sys.argv[1]]


def keep_publishing() -> None:
    while True:
        name = uuid.uuid4().hex
        note("sent", name)
        try:
            publish(json.dumps({"name": name}))
            note("ok", name)
        except Exception:
            note("given up", name)
        time.sleep(0.25)


def keep_consuming() -> None:
    while not stopping.is_set():
        try:
            consume()
        except Exception:
            time.sleep(0.1)


signal.signal(signal.SIGTERM, lambda *_: stopping.set())
for loop in [keep_consuming] * 8 + [keep_publishing]:
    threading.Thread(target=loop, daemon=True).start()
stopping.wait()
time.sleep(1)
