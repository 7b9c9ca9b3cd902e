"""The servers that benches/versus compares: how to start them on loopback, and how to give them a queue."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import Failed, Mesh, Process, die_with_parent, reserved_port, until


class System:
    """Running servers. They end with the `ExitStack` that they were started with."""

    protocol = "nsq"
    nodes: Sequence[Process]
    publish_at: str
    consume_at: str

    def create(self, topic: str, channel: str) -> None:
        self.nodes[0].post_all([f"/topic/create?topic={topic}", f"/channel/create?topic={topic}&channel={channel}"])

    def backlog(self, topic: str) -> int:
        """Messages whose ack has not been applied."""
        channel = self.nodes[0].channel(topic)
        return int(channel["depth"] + channel["in_flight_count"])

    def lone_oks(self) -> int | None:
        """Messages that were acknowledged on fewer disks than wanted, where that can happen."""
        return None

    def cpu(self) -> float:
        """Seconds of CPU time of all nodes. Unlike /proc, a process's clock is exact and includes threads that have ended."""
        # This is the id that clock_getcpuclockid(3) returns, which Python lacks.
        return sum(time.clock_gettime((~node.pid << 3) | 2) for node in self.nodes)


def start(stack: contextlib.ExitStack, command: list[str], config: object = None) -> Process:
    """Run a server in a new folder, which has `config` as config.json."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bruit-versus-"))
    if config:
        Path(folder, "config.json").write_text(json.dumps(config, indent=2))
    process = Process(command, folder, preexec_fn=die_with_parent)
    stack.callback(process.crash)
    return process


class Bruit(System):
    """Consumers are at another node than publishers, and at one without a copy, as far as there are such nodes."""

    def __init__(self, stack: contextlib.ExitStack, nodes: int, copies: int) -> None:
        mesh = stack.enter_context(Mesh(nodes, f"--copies={copies}"))
        self.nodes, owner = mesh.nodes, mesh.nodes[0]
        self.publish_at = self.consume_at = owner.tcp
        if nodes > 1:
            owner.wait_for_copies()
            replicas = [holder["node"] for holder in owner.get("/mesh/copies?nodes=here")["holders"]]
            self.consume_at = min(mesh.nodes[1:], key=lambda node: node.get("/info")["node_id"] in replicas).tcp

    def lone_oks(self) -> int | None:
        if len(self.nodes) == 1:
            return None
        return int(re.findall(r"(?m)^bruit_copies_lone_oks\S* (\d+)", self.nodes[0].get("/metrics"))[0])


class Nsqd(System):
    def __init__(self, stack: contextlib.ExitStack, program: str, *flags: str) -> None:
        # By default, the last messages of a run would wait 250 ms in a buffer. 25 ms is the least that a client may ask for.
        fixed = ["-tcp-address=127.0.0.1:0", "-http-address=127.0.0.1:0", "-output-buffer-timeout=25ms"]
        self.nodes = [start(stack, [program, *fixed, *flags])]
        self.publish_at = self.consume_at = self.nodes[0].address("TCP")


class JetStream(System):
    """Three nodes. Publishers are at the first, which leads every stream and consumer."""

    protocol = "nats"
    NAMES = ("first", "second", "third")

    def __init__(self, stack: contextlib.ExitStack, program: str, **settings: str) -> None:
        routes = [f"127.0.0.1:{reserved_port()}" for _ in self.NAMES]
        ports = [reserved_port() for _ in self.NAMES]
        configs = [
            {
                "server_name": name,
                "listen": f"127.0.0.1:{port}",
                "jetstream": {"store_dir": "data", **settings},
                "cluster": {"name": "versus", "listen": route, "routes": [f"nats://{each}" for each in routes]},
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
