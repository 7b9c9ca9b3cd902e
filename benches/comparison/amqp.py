"""One client for every server that speaks AMQP: persistent messages, publisher confirms, and an ack for each delivery.

It sends prepared frames and parses no more than it needs, since a library in Python would limit the rates.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from typing import Any

from harness import TIMEOUT, Failed

from .servers import QUEUE, Bruit, Server, report_of

METHOD, HEADER, BODY = 1, 2, 3
# The ids of a method's class and of itself. Its response has the next number.
START_OK, TUNE_OK, OPEN, OPEN_CHANNEL, DECLARE, QOS, CONSUME, CANCEL, PUBLISH, DELIVER, ACK, CONFIRM = (
    struct.pack(">HH", *ids)
    for ids in [(10, 11), (10, 31), (10, 40), (20, 10), (50, 10), (60, 10), (60, 20), (60, 30), (60, 40), (60, 60), (60, 80), (85, 10)]
)
PASSIVE, DURABLE = b"\1", b"\2"


def short(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


def long(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def table(fields: dict[str, str]) -> bytes:
    return long(b"".join(short(name) + b"S" + long(value.encode()) for name, value in fields.items()))


def frame(payload: bytes, kind: int = METHOD, channel: int = 1) -> bytes:
    return struct.pack(">BH", kind, channel) + long(payload) + b"\xce"


class Channel(contextlib.ExitStack):
    """A connection with one channel."""

    def __init__(self, address: str) -> None:
        super().__init__()
        host, port = address.rsplit(":", 1)
        self.socket = self.enter_context(socket.create_connection((host, int(port)), TIMEOUT))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = b""

        self.socket.sendall(b"AMQP\0\0\x09\x01")
        self.methods()
        self.call(START_OK + table({}) + short("PLAIN") + long(b"\0guest\0guest") + short("en_US"), channel=0)
        self.socket.sendall(frame(TUNE_OK + struct.pack(">HIH", 1, 131072, 0), channel=0))
        self.call(OPEN + short("/") + b"\0\0", channel=0)
        self.call(OPEN_CHANNEL + b"\0")

    def methods(self) -> list[bytes]:
        """Wait for the next methods, and skip the contents between them."""
        found: list[bytes] = []
        while not found:
            if not (more := self.socket.recv(1 << 18)):
                raise Failed("the server has closed an AMQP connection")
            data, at = self.input + more, 0
            while at + 7 <= len(data) and (end := at + 8 + int.from_bytes(data[at + 3 : at + 7], "big")) <= len(data):
                if data[at] == METHOD:
                    found.append(data[at + 7 : end - 1])
                at = end
            self.input = data[at:]
        return found

    def call(self, method: bytes, channel: int = 1) -> bytes:
        self.socket.sendall(frame(method, channel=channel))
        return self.methods()[0]

    def declare(self, queue: str, flags: bytes, arguments: dict[str, str]) -> int:
        """Return how many messages wait."""
        response = self.call(DECLARE + b"\0\0" + short(queue) + flags + table(arguments))
        if not response.startswith(struct.pack(">HH", 50, 11)):
            raise Failed(f"the queue is refused: {response!r}")
        return int.from_bytes(response[-8:-4], "big")


class Amqp(Server):
    protocol = "amqp"
    # Those of the queue.
    arguments: dict[str, str]
    consumer: Channel | None = None

    def create(self, topic: str, channel: str) -> None:
        with Channel(self.publish_at) as client:
            client.declare(topic, DURABLE, self.arguments)

    def publish(self, seconds: float, pipeline: int, **shape: object) -> Any:
        persistent = struct.pack(">HHQHB", 60, 0, 200, 0x1000, 2)
        message = frame(PUBLISH + b"\0\0" + short("") + short(QUEUE) + b"\0") + frame(persistent, HEADER) + frame(b"x" * 200, BODY)
        with Channel(self.publish_at) as client:
            client.call(CONFIRM + b"\0")
            began, sent, confirmed = time.monotonic(), 0, 0
            while (goes_on := not sent or time.monotonic() < began + seconds) or confirmed < sent:
                if goes_on:
                    client.socket.sendall(message * (confirmed + pipeline - sent))
                    sent = confirmed + pipeline
                for method in client.methods():
                    if not method.startswith(ACK):
                        raise Failed(f"a publish is not confirmed: {method!r}")
                    # One queue confirms in order.
                    confirmed = int.from_bytes(method[4:12], "big")
            return report_of(sent, began)

    def consume(self, count: int, in_flight: int) -> Any:
        before, after = frame(ACK + bytes(9))[:11], b"\0\xce"
        # It stays open, since RabbitMQ drops the acks that a quorum queue has yet to apply when their connection closes.
        client = self.consumer = self.consumer or Channel(self.consume_at)
        client.call(QOS + struct.pack(">IHB", 0, in_flight, 0))
        began, done = time.monotonic(), 0
        client.socket.sendall(frame(CONSUME + b"\0\0" + short(QUEUE) + short("c") + b"\0" + table({})))
        while done < count:
            acks = [before + method[6:14] + after for method in client.methods() if method.startswith(DELIVER)]
            client.socket.sendall(b"".join(acks))
            done += len(acks)
        report = report_of(count, began)
        client.call(CANCEL + short("c") + b"\0")
        return report

    def backlog(self, topic: str) -> int:
        with Channel(self.publish_at) as client:
            return client.declare(topic, PASSIVE, {})


class BruitOverAmqp(Amqp, Bruit):
    def __init__(self, stack: contextlib.ExitStack, program: str, nodes: int, *flags: str) -> None:
        super().__init__(stack, program, nodes, *flags)
        self.arguments = {}
