"""NATS JetStream, 2.11 or later: a work-queue stream on files with three replicas, and a durable pull consumer."""

from __future__ import annotations

import contextlib
import json
import socket
import time
from typing import Any

from harness import Failed, reserved_port, until

from .servers import Server, start


class JetStream(Server):
    """Three nodes. Publishers are at the first, which leads every stream and consumer."""

    protocol = "nats"
    NAMES = ("first", "second", "third")

    def __init__(self, stack: contextlib.ExitStack, program: str, settings: dict[str, str]) -> None:
        routes = [f"127.0.0.1:{reserved_port()}" for _ in self.NAMES]
        ports = [reserved_port() for _ in self.NAMES]
        configs = [
            {
                "server_name": name,
                "listen": f"127.0.0.1:{port}",
                "jetstream": {"store_dir": "data", **settings},
                "cluster": {"name": "bench", "listen": route, "routes": [f"nats://{each}" for each in routes]},
            }
            for name, port, route in zip(self.NAMES, ports, routes)
        ]
        self.nodes = [start(stack, [program, "-c", "config.json"], config) for config in configs]
        self.port = ports[0]
        self.publish_at, self.consume_at = f"127.0.0.1:{ports[0]}", f"127.0.0.1:{ports[-1]}"
        for node in self.nodes:
            node.says("Server is ready")

    def ask(self, subject: str, body: object = None) -> Any:
        """The answer of JetStream's API, or None if it refuses or is silent, as during an election."""
        text = json.dumps(body) if body else ""
        inbox = f"_INBOX.{time.monotonic_ns()}"
        with socket.create_connection(("127.0.0.1", self.port), timeout=1) as connection, contextlib.suppress(socket.timeout):
            connection.sendall(f"CONNECT {{}}\r\nSUB {inbox} 1\r\nPUB $JS.API.{subject} {inbox} {len(text)}\r\n{text}\r\n".encode())
            with connection.makefile("rb") as lines:
                for line in lines:
                    if line.startswith(b"MSG "):
                        answer = json.loads(lines.read(int(line.split()[-1])))
                        return None if "error" in answer else answer
        return None

    def insist(self, subject: str, body: object = None) -> Any:
        return until(f"JetStream accepts {subject}", lambda: self.ask(subject, body))

    def create(self, topic: str, channel: str) -> None:
        stream = {"name": topic, "subjects": [topic], "storage": "file", "retention": "workqueue", "num_replicas": 3}
        # Only the client's pulls limit what is in flight, so deliveries never wait for acks to be replicated.
        consumer = {"durable_name": channel, "ack_policy": "explicit", "max_ack_pending": -1}
        self.insist(f"STREAM.CREATE.{topic}", stream)
        until("the first node leads the stream", lambda: self.take_lead("STREAM", topic))
        self.insist(f"CONSUMER.CREATE.{topic}.{channel}", {"stream_name": topic, "config": consumer})
        until("the first node leads the consumer", lambda: self.take_lead("CONSUMER", f"{topic}.{channel}"))

    def take_lead(self, kind: str, name: str) -> bool:
        """Whether the first node leads. If another does, it is asked to hand over."""
        leader = self.insist(f"{kind}.INFO.{name}").get("cluster", {}).get("leader")
        if leader and leader != self.NAMES[0]:
            self.ask(f"{kind}.LEADER.STEPDOWN.{name}", {"placement": {"preferred": self.NAMES[0]}})
        return bool(leader == self.NAMES[0])

    def backlog(self, topic: str) -> int:
        info = self.insist(f"STREAM.INFO.{topic}")
        if info["cluster"].get("leader") != self.NAMES[0]:
            raise Failed("JetStream has elected another leader: the machine is too busy to measure on")
        return int(info["state"]["messages"])
