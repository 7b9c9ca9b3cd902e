"""A small client for AMQP 0-9-1, written from the specification. It checks nothing that it sends, and hides nothing that it gets."""

from __future__ import annotations

import contextlib
import decimal
import io
import select
import socket
import ssl
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

from .waiting import TIMEOUT, Failed

GREETING = b"AMQP\0\0\x09\x01"
METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
# Seconds for which a test watches that something does not happen.
QUIET = 0.3

# The types are those of `struct` for numbers, `?` for a bit, `s` and `S` for a short and a long string, and `F` for a table.
CLOSE = "code:H text:s class_id:H method_id:H"
TUNE = "channel_max:H frame_max:I heartbeat:H"
BIND_EXCHANGE = "_:H destination:s source:s key:s no_wait:? arguments:F"
METHODS = {
    "connection.start": (10, 10, "major:B minor:B server:F mechanisms:S locales:S"),
    "connection.start-ok": (10, 11, "client:F mechanism:s response:S locale:s"),
    "connection.tune": (10, 30, TUNE),
    "connection.tune-ok": (10, 31, TUNE),
    "connection.open": (10, 40, "vhost:s _:s _:?"),
    "connection.open-ok": (10, 41, ""),
    "connection.close": (10, 50, CLOSE),
    "connection.close-ok": (10, 51, ""),
    "connection.blocked": (10, 60, "reason:s"),
    "connection.unblocked": (10, 61, ""),
    "channel.open": (20, 10, "_:s"),
    "channel.open-ok": (20, 11, ""),
    "channel.flow": (20, 20, "active:?"),
    "channel.flow-ok": (20, 21, "active:?"),
    "channel.close": (20, 40, CLOSE),
    "channel.close-ok": (20, 41, ""),
    "exchange.declare": (40, 10, "_:H exchange:s type:s passive:? durable:? auto_delete:? internal:? no_wait:? arguments:F"),
    "exchange.declare-ok": (40, 11, ""),
    "exchange.delete": (40, 20, "_:H exchange:s if_unused:? no_wait:?"),
    "exchange.delete-ok": (40, 21, ""),
    "exchange.bind": (40, 30, BIND_EXCHANGE),
    "exchange.bind-ok": (40, 31, ""),
    "exchange.unbind": (40, 40, BIND_EXCHANGE),
    "exchange.unbind-ok": (40, 51, ""),
    "queue.declare": (50, 10, "_:H queue:s passive:? durable:? exclusive:? auto_delete:? no_wait:? arguments:F"),
    "queue.declare-ok": (50, 11, "queue:s messages:I consumers:I"),
    "queue.bind": (50, 20, "_:H queue:s exchange:s key:s no_wait:? arguments:F"),
    "queue.bind-ok": (50, 21, ""),
    "queue.purge": (50, 30, "_:H queue:s no_wait:?"),
    "queue.purge-ok": (50, 31, "messages:I"),
    "queue.delete": (50, 40, "_:H queue:s if_unused:? if_empty:? no_wait:?"),
    "queue.delete-ok": (50, 41, "messages:I"),
    "queue.unbind": (50, 50, "_:H queue:s exchange:s key:s arguments:F"),
    "queue.unbind-ok": (50, 51, ""),
    "basic.qos": (60, 10, "size:I count:H is_global:?"),
    "basic.qos-ok": (60, 11, ""),
    "basic.consume": (60, 20, "_:H queue:s consumer:s no_local:? no_ack:? exclusive:? no_wait:? arguments:F"),
    "basic.consume-ok": (60, 21, "consumer:s"),
    "basic.cancel": (60, 30, "consumer:s no_wait:?"),
    "basic.cancel-ok": (60, 31, "consumer:s"),
    "basic.publish": (60, 40, "_:H exchange:s key:s mandatory:? immediate:?"),
    "basic.return": (60, 50, "code:H text:s exchange:s key:s"),
    "basic.deliver": (60, 60, "consumer:s tag:Q redelivered:? exchange:s key:s"),
    "basic.get": (60, 70, "_:H queue:s no_ack:?"),
    "basic.get-ok": (60, 71, "tag:Q redelivered:? exchange:s key:s messages:I"),
    "basic.get-empty": (60, 72, ""),
    "basic.ack": (60, 80, "tag:Q multiple:?"),
    "basic.reject": (60, 90, "tag:Q requeue:?"),
    "basic.recover": (60, 110, "requeue:?"),
    "basic.recover-ok": (60, 111, ""),
    "basic.nack": (60, 120, "tag:Q multiple:? requeue:?"),
    "confirm.select": (85, 10, "no_wait:?"),
    "confirm.select-ok": (85, 11, ""),
    "tx.select": (90, 10, ""),
    "tx.select-ok": (90, 11, ""),
}
NAMES = {(class_id, method_id): name for name, (class_id, method_id, _) in METHODS.items()}
PROPERTIES = """content_type:s content_encoding:s headers:F delivery_mode:B priority:B correlation_id:s reply_to:s expiration:s
    message_id:s timestamp:Q type:s user_id:s app_id:s"""
NUMBERS_IN_TABLES = {"t": "?", "b": "b", "B": "B", "s": "h", "u": "H", "I": "i", "i": "I", "l": "q", "f": "f", "d": "d"}
CAPABILITIES = dict.fromkeys(["authentication_failure_close", "basic.nack", "connection.blocked", "consumer_cancel_notify"], True)


class Timestamp(int):
    """A time in a table."""


class Closed(Exception):
    """The node has closed a `channel` or a `connection`. The code is 0 if it has only hung up."""

    def __init__(self, what: str, code: int, text: str) -> None:
        super().__init__(what, code, text)
        self.what, self.code, self.text = what, code, text


def fields(listed: str) -> list[list[str]]:
    return [field.split(":") for field in listed.split()]


def encoded(kind: str, value: Any) -> bytes:
    """A table may also be given as the bytes of its entries."""
    if kind == "F" and not isinstance(value, bytes):
        value = b"".join(encoded("s", name) + tagged(entry) for name, entry in (value or {}).items())
    if kind not in "sSF":
        return struct.pack(f">{kind}", value or 0)
    content: bytes = value.encode() if isinstance(value, str) else value or b""
    return encoded("B" if kind == "s" else "I", len(content)) + content


def tagged(value: Any) -> bytes:
    if value is None:
        return b"V"
    if isinstance(value, list):
        return b"A" + encoded("S", b"".join(map(tagged, value)))
    if isinstance(value, decimal.Decimal):
        scale = -int(value.as_tuple().exponent)
        return b"D" + struct.pack(">BI", scale, int(value.scaleb(scale)))
    tag = {bool: "t", int: "l", float: "d", str: "S", bytes: "x", dict: "F", Timestamp: "T"}[type(value)]
    return tag.encode() + encoded({**NUMBERS_IN_TABLES, "x": "S", "T": "Q"}.get(tag, tag), value)


def decoded(kind: str, source: io.BytesIO) -> Any:
    if kind not in "sSFAx":
        return struct.unpack(f">{kind}", source.read(struct.calcsize(f">{kind}")))[0]
    content = source.read(decoded("B" if kind == "s" else "I", source))
    if kind not in "FA":
        return content if kind == "x" else content.decode()
    inside, entries = io.BytesIO(content), []
    while inside.tell() < len(content):
        entries.append((decoded("s", inside), untagged(inside)) if kind == "F" else untagged(inside))
    return dict(entries) if kind == "F" else entries


def untagged(source: io.BytesIO) -> Any:
    tag = source.read(1).decode()
    if tag == "V":
        return None
    if tag == "T":
        return Timestamp(decoded("Q", source))
    if tag == "D":
        scale = decoded("B", source)
        return decimal.Decimal(decoded("I", source)).scaleb(-scale)
    return decoded(NUMBERS_IN_TABLES.get(tag, tag), source)


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method_frame(channel: int, name: str, **values: Any) -> bytes:
    class_id, method_id, listed = METHODS[name]
    payload, bits = bytearray(struct.pack(">HH", class_id, method_id)), 0
    for field, kind in fields(listed):
        value = values.pop(field, None)
        if kind == "?":
            payload += b"" if bits else b"\0"
            payload[-1] |= bool(value) << bits
        else:
            payload += encoded(kind, value)
        bits = bits + 1 if kind == "?" else 0
    assert not values, f"{name} has no {values}"
    return frame(METHOD, channel, bytes(payload))


def header_frame(channel: int, size: int, **properties: Any) -> bytes:
    present = [(at, encoded(kind, properties.pop(name))) for at, (name, kind) in enumerate(fields(PROPERTIES)) if name in properties]
    assert not properties, f"there is no property {properties}"
    flags = sum(0x8000 >> at for at, _ in present)
    return frame(HEADER, channel, struct.pack(">HHQH", 60, 0, size, flags) + b"".join(value for _, value in present))


def parsed_method(payload: bytes) -> SimpleNamespace:
    source = io.BytesIO(payload)
    method = SimpleNamespace(name=NAMES[decoded("H", source), decoded("H", source)])
    bits: list[bool] = []
    for field, kind in fields(METHODS[method.name][2]):
        if kind != "?":
            bits = []
        elif not bits:
            octet = decoded("B", source)
            bits = [bool(octet >> at & 1) for at in range(8)]
        setattr(method, field, bits.pop(0) if bits else decoded(kind, source))
    return method


class Channel:
    """What the node sends by itself is collected in lists, whenever the connection waits for anything."""

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection, self.number = connection, number
        self.closed: Closed | None = None
        self.responses: deque[SimpleNamespace] = deque()
        self.deliveries: dict[str, list[SimpleNamespace]] = {}
        self.cancelled: list[str] = []
        # Returns and confirms, in the order in which they came.
        self.outcomes: list[SimpleNamespace] = []
        self.published = 0

    def send(self, name: str, **values: Any) -> None:
        self.connection.write(method_frame(self.number, name, **values))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        self.connection.wait(what, lambda: condition() or self.closed)
        if self.closed and not condition():
            raise self.closed

    def response(self) -> SimpleNamespace:
        self.wait("the node responds", lambda: self.responses)
        return self.responses.popleft()

    def call(self, name: str, **values: Any) -> SimpleNamespace:
        self.send(name, **values)
        response = self.response()
        assert response.name in (f"{name}-ok", f"{name}-empty"), f"{name}: {response}"
        return response

    def frames(self, key: str, body: bytes, exchange: str = "", mandatory: bool = False, **properties: Any) -> list[bytes]:
        step = self.connection.frame_max - 8
        return [
            method_frame(self.number, "basic.publish", exchange=exchange, key=key, mandatory=mandatory),
            header_frame(self.number, len(body), **properties),
            *(frame(BODY, self.number, body[at:at + step]) for at in range(0, len(body), step)),
        ]

    def post(self, key: str, body: bytes = b"x", exchange: str = "", mandatory: bool = False, **properties: Any) -> None:
        """Publish, and wait for nothing."""
        self.published += 1
        self.connection.write(b"".join(self.frames(key, body, exchange, mandatory, **properties)))

    def outcome(self, key: str, body: bytes = b"x", exchange: str = "", **properties: Any) -> str:
        """Publish with `mandatory`, and say what came of it: `ack`, `nack` or `return`."""
        self.outcomes.clear()
        self.post(key, body, exchange, True, **properties)
        self.wait("it is confirmed", lambda: any(getattr(it, "tag", 0) == self.published for it in self.outcomes))
        return str(self.outcomes[0].name.removeprefix("basic."))

    def publish(self, key: str, *bodies: bytes, exchange: str = "", **properties: Any) -> None:
        """Publish one at a time. Each has to be routed and confirmed."""
        for body in bodies:
            outcome = self.outcome(key, body, exchange, **properties)
            assert outcome == "ack", f"{exchange!r}, {key!r}: {outcome}"

    def get(self, queue: str, no_ack: bool = False) -> SimpleNamespace | None:
        response = self.call("basic.get", queue=queue, no_ack=no_ack)
        return response if response.name == "basic.get-ok" else None

    def take_all(self, queue: str) -> list[SimpleNamespace]:
        """Get messages until the node says that there are none."""
        return list(iter(lambda: self.get(queue, no_ack=True), None))

    def consume(self, queue: str, **options: Any) -> list[SimpleNamespace]:
        """Return the list that the deliveries will be added to."""
        return self.deliveries[self.call("basic.consume", queue=queue, **options).consumer]

    def receive(self, deliveries: list[SimpleNamespace], count: int) -> list[SimpleNamespace]:
        """Wait until a consumer has got this many in all."""
        self.wait(f"{count} messages have come", lambda: len(deliveries) >= count)
        return deliveries

    def counts(self, queue: str) -> tuple[int, int]:
        """Messages that are ready, and consumers."""
        response = self.call("queue.declare", queue=queue, passive=True)
        return response.messages, response.consumers

    def close(self) -> None:
        self.call("channel.close", code=200)

    def file(self, method: SimpleNamespace) -> None:
        if method.name == "basic.deliver":
            self.deliveries[method.consumer].append(method)
        elif method.name == "basic.cancel":
            self.cancelled.append(method.consumer)
        elif method.name in ("basic.return", "basic.ack", "basic.nack"):
            self.outcomes.append(method)
        elif method.name in ("connection.blocked", "connection.unblocked"):
            self.connection.blocks.append(method)
        elif method.name in ("channel.close", "connection.close"):
            self.closed = Closed(method.name.split(".")[0], method.code, method.text)
            with contextlib.suppress(OSError):
                self.send(f"{method.name}-ok")
        else:
            if method.name == "basic.consume-ok":
                self.deliveries[method.consumer] = []
            self.responses.append(method)


class Connection:
    """A connection to HOST:PORT that has sent nothing yet. It sends no heartbeats."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None, source: str | None = None) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), TIMEOUT, (source, 0) if source else None)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.control = Channel(self, 0)
        self.channels = {0: self.control}
        self.frame_max, self.heartbeats = 131072, 0
        self.blocks: list[SimpleNamespace] = []
        self.input = bytearray()
        # For each channel, a method whose content has not all come yet.
        self.begun: dict[int, SimpleNamespace] = {}

    def open(
        self, user: str = "guest", password: str = "guest", vhost: str = "/", mechanism: str = "PLAIN", product: str = "test", **tuning: int
    ) -> Connection:
        self.write(GREETING)
        self.start = self.control.response()
        login = f"\0{user}\0{password}" if mechanism == "PLAIN" else encoded("F", {"LOGIN": user, "PASSWORD": password})[4:]
        client = {"product": product, "capabilities": CAPABILITIES}
        self.control.send("connection.start-ok", client=client, mechanism=mechanism, response=login, locale="en_US")
        self.tune = self.control.response()
        chosen = {"channel_max": self.tune.channel_max, "frame_max": self.tune.frame_max, **tuning}
        self.frame_max = chosen["frame_max"]
        self.control.send("connection.tune-ok", **chosen)
        self.control.call("connection.open", vhost=vhost)
        return self

    def channel(self, confirms: bool = True, number: int = 0) -> Channel:
        number = number or max(self.channels) + 1
        channel = self.channels[number] = Channel(self, number)
        channel.call("channel.open")
        if confirms:
            channel.call("confirm.select")
        return channel

    def close(self) -> None:
        self.control.call("connection.close", code=200)
        self.socket.close()

    def write(self, data: bytes) -> None:
        # The node may have said why before it hung up, and the next read finds that.
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(data)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            if self.control.closed:
                raise self.control.closed
            if time.monotonic() > deadline:
                raise Failed(f"timed out waiting until {what}")
            self.read(0.05)

    def idle(self, seconds: float = QUIET) -> None:
        deadline = time.monotonic() + seconds
        self.wait("the time has passed", lambda: time.monotonic() >= deadline)

    def end(self) -> Closed:
        """Wait until the node closes the connection."""
        self.wait("the node closes the connection", lambda: self.control.closed)
        assert self.control.closed
        return self.control.closed

    def read(self, seconds: float) -> None:
        if not select.select([self.socket], [], [], seconds)[0]:
            return
        try:
            data = self.socket.recv(1 << 20)
        except (ConnectionError, ssl.SSLError):
            data = b""
        if not data:
            self.control.closed = self.control.closed or Closed("connection", 0, repr(bytes(self.input)))
        self.input += data
        for kind, number, payload in self.whole_frames():
            self.file(kind, number, payload)

    def whole_frames(self) -> Iterator[tuple[int, int, bytes]]:
        while len(self.input) >= 8:
            kind, number, size = struct.unpack_from(">BHI", self.input)
            if len(self.input) < size + 8:
                return
            assert size + 8 <= self.frame_max and self.input[size + 7] == 0xCE, f"a bad frame of {size} bytes"
            payload = bytes(self.input[7:size + 7])
            del self.input[:size + 8]
            yield kind, number, payload

    def file(self, kind: int, number: int, payload: bytes) -> None:
        if kind == HEARTBEAT:
            self.heartbeats += 1
            return
        if kind == METHOD:
            assert number not in self.begun, "a method amid the content of another"
            method = self.begun[number] = parsed_method(payload)
            if method.name in ("basic.deliver", "basic.get-ok", "basic.return"):
                return
        elif kind == HEADER:
            method, source = self.begun[number], io.BytesIO(payload[14:])
            method.size, flags = struct.unpack_from(">QH", payload, 4)
            method.properties = {name: decoded(of, source) for at, (name, of) in enumerate(fields(PROPERTIES)) if flags & 0x8000 >> at}
            method.headers, method.body = method.properties.get("headers", {}), b""
        else:
            method = self.begun[number]
            method.body += payload
        if kind == METHOD or len(method.body) == method.size:
            self.channels[number].file(self.begun.pop(number))
