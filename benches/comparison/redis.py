"""Redis or Valkey with a stream and a consumer group. The consumer is in Python, which may limit its rate."""

from __future__ import annotations

import contextlib
import socket
import time
from typing import Any

from harness import TIMEOUT, Failed, reserved_port

from .servers import QUEUE, Server, report_of, start


class Redis(Server):
    protocol = "redis"

    def __init__(self, stack: contextlib.ExitStack, program: str, *flags: str) -> None:
        port = reserved_port()
        self.nodes = [start(stack, [program, "--bind", "127.0.0.1", "--port", str(port), *flags])]
        self.nodes[0].says("Ready to accept")
        self.publish_at = f"127.0.0.1:{port}"
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT))
        self.input = stack.enter_context(self.socket.makefile("rb"))

    def ask(self, command: str) -> Any:
        self.socket.sendall(f"{command}\r\n".encode())
        return self.reply()

    def reply(self) -> Any:
        line = self.input.readline()
        kind, rest = line[:1], line[1:]
        if kind == b"$":
            return self.input.read(int(rest) + 2)[:-2] if int(rest) >= 0 else None
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        if kind not in (b"+", b":"):
            raise Failed(f"Redis has replied {line!r}")
        return rest

    def create(self, topic: str, channel: str) -> None:
        self.ask(f"XGROUP CREATE {topic} {channel} 0 MKSTREAM")

    def consume(self, count: int, in_flight: int) -> Any:
        began, done = time.monotonic(), 0
        while streams := self.ask(f"XREADGROUP GROUP {QUEUE} worker COUNT {in_flight} STREAMS {QUEUE} >"):
            done += int(self.ask(f"XACK {QUEUE} {QUEUE} " + " ".join(entry[0].decode() for entry in streams[0][1])))
        if done != count:
            raise Failed(f"{done} of {count} messages have come")
        return report_of(count, began)

    def clear(self, count: int) -> None:
        self.ask(f"XTRIM {QUEUE} MAXLEN 0")

    def backlog(self, topic: str) -> int:
        return int(self.ask(f"XPENDING {topic} {QUEUE}")[0])
