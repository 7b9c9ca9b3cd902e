"""The smallest clients that will do: for HTTP, and for NSQ's protocol."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Any

from .waiting import TIMEOUT

ERROR_FRAME = 1
# A message is a timestamp, a count of attempts, an id and the body.
MESSAGE_ID = slice(10, 26)


def request(
    address: str,
    target: str,
    method: str = "GET",
    body: dict[str, Any] | str | bytes | None = None,
    headers: dict[str, str] | None = None,
) -> tuple[int, Any]:
    """Return the status and the JSON, text or Location of the answer."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request(method, target, json.dumps(body) if isinstance(body, dict) else body, headers or {})
        answer = connection.getresponse()
        text = answer.getheader("Location") or answer.read().decode()
    return answer.status, json.loads(text) if text[:1] in ("{", "[") else text


def sized(content: bytes) -> bytes:
    return struct.pack(">I", len(content)) + content


class Connection:
    """A TCP connection to a node at HOST:PORT. An error frame raises `ConnectionError`, as a hang-up does."""

    def __init__(self, address: str, timeout: float = TIMEOUT) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host.strip("[]"), int(port)), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(b"  V2")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def read(self, count: int) -> bytes:
        data = self.input.read(count)
        if len(data) < count:
            raise ConnectionError("the node has hung up")
        return data

    def frame(self) -> bytes:
        """The next response or message. Heartbeats are answered on the way."""
        while True:
            size, kind = struct.unpack(">II", self.read(8))
            data = self.read(size - 4)
            if kind == ERROR_FRAME:
                raise ConnectionError(data.decode())
            if data != b"_heartbeat_":
                return data
            self.socket.sendall(b"NOP\n")

    def command(self, line: str, body: bytes | None = None) -> None:
        """Send a command, and wait for its OK."""
        self.socket.sendall(f"{line}\n".encode() + (b"" if body is None else sized(body)))
        answer = self.frame()
        assert answer == b"OK", f"{line}: {answer!r}"

    def publish(self, topic: str, body: bytes) -> None:
        self.command(f"PUB {topic}", body)

    def publish_batch(self, topic: str, bodies: Sequence[bytes]) -> None:
        self.command(f"MPUB {topic}", struct.pack(">I", len(bodies)) + b"".join(map(sized, bodies)))

    def subscribe(self, topic: str, channel: str, ready: int) -> Connection:
        self.command(f"SUB {topic} {channel}")
        self.socket.sendall(b"RDY %d\n" % ready)
        return self

    def messages(self) -> Iterator[bytes]:
        """The bodies of the messages. Each is finished only when the next is asked for, so none is finished unseen."""
        while True:
            message = self.frame()
            yield message[MESSAGE_ID.stop:]
            self.socket.sendall(b"FIN %s\n" % message[MESSAGE_ID])
