"""What a workload needs of a server, and the servers that speak NSQ's protocol. All listen on loopback."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import BRUIT, ENV, Mesh, Process, bench, cpu_time, die_with_parent, reserved_port

# The name of the topic and of its channel, which is the default of `bruit bench`.
QUEUE = "bench"


class Server:
    """The running nodes of one broker. They end with the `ExitStack` that they were started with."""

    protocol = "nsq"
    # The binary whose `bruit bench` makes the load.
    client = BRUIT
    nodes: Sequence[Process]
    publish_at: str
    consume_at: str

    @staticmethod
    def version(program: str) -> str:
        return subprocess.check_output([program, "--version"], env=ENV, text=True).strip()

    def create(self, topic: str, channel: str) -> None:
        self.nodes[0].post_all([f"/topic/create?topic={topic}", f"/channel/create?topic={topic}&channel={channel}"])

    def bench(self, what: str, address: str, **options: object) -> Any:
        """Run `bruit bench` with these options as flags, and return its report."""
        flags = [f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}") for name, value in options.items()]
        if self.protocol in ("nats", "redis"):
            flags.append(f"--protocol={self.protocol}")
        return bench(what, f"--nsqd-tcp-address={address}", *(f"--pid={pid}" for pid in self.pids()), *flags, binary=self.client)

    def publish(self, seconds: float, pipeline: int, **shape: object) -> Any:
        """Like `consume`, this returns a report that has at least `count` and `per_second`."""
        length = {} if "count" in shape else {"duration": f"{round(1000 * seconds)}ms"}
        return self.bench("pub", self.publish_at, pipeline=pipeline, **{"connections": 1, **length, **shape})

    def consume(self, count: int, in_flight: int) -> Any:
        return self.bench("sub", self.consume_at, count=count, rdy=in_flight)

    def clear(self, count: int) -> None:
        """Remove what was published. Consuming it also checks it."""
        self.consume(count, 2500)

    def backlog(self, topic: str) -> int:
        """Messages whose ack has not been applied."""
        channel = self.nodes[0].channel(topic)
        return int(channel["depth"] + channel["in_flight_count"])

    def lone_oks(self) -> int:
        """Messages that were acknowledged on fewer disks than wanted."""
        return 0

    def pids(self) -> list[int]:
        return [node.pid for node in self.nodes]

    def cpu(self) -> float:
        """Seconds of CPU time of all nodes."""
        return cpu_time(self.pids())


def report_of(count: int, began: float) -> dict[str, float]:
    """The report of a client in Python."""
    return {"count": count, "per_second": count / (time.monotonic() - began)}


def start(stack: contextlib.ExitStack, command: list[str], config: object = None) -> Process:
    """Run a program in a new folder, which has `config` as config.json."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bruit-throughput-"))
    if config:
        Path(folder, "config.json").write_text(json.dumps(config, indent=2))
    process = Process(command, folder, preexec_fn=die_with_parent)
    stack.callback(process.crash)
    return process


class Bruit(Server):
    """Consumers are at another node than publishers, and at one without a copy, as far as there are such nodes."""

    def __init__(self, stack: contextlib.ExitStack, program: str, nodes: int, *flags: str) -> None:
        self.mesh = stack.enter_context(Mesh(nodes, *flags, binary=program))
        self.nodes, owner = self.mesh.nodes, self.mesh.nodes[0]
        self.publish_at = self.consume_at = owner.tcp
        if nodes > 1:
            owner.wait_for_copies()
            replicas = [holder["node"] for holder in owner.get("/mesh/copies?nodes=here")["holders"]]
            self.consume_at = min(self.mesh.nodes[1:], key=lambda node: node.get("/mesh/members")["node"] in replicas).tcp

    def lone_oks(self) -> int:
        return sum(map(int, re.findall(r"(?m)^bruit_copies_lone_oks\S* (\d+)", self.nodes[0].get("/metrics"))))


class Nsqd(Server):
    def __init__(self, stack: contextlib.ExitStack, program: str, *flags: str) -> None:
        # By default, the last messages of a run would wait 250 ms in a buffer. 25 ms is the least that a client may ask for.
        fixed = ["-tcp-address=127.0.0.1:0", "-http-address=127.0.0.1:0", "-output-buffer-timeout=25ms"]
        self.nodes = [start(stack, [program, *fixed, *flags])]
        self.publish_at = self.consume_at = self.nodes[0].address("TCP")


class Null(Server):
    """Acknowledges publishes and keeps nothing, which shows the most that the client and the machine can do."""

    protocol = "null"

    def __init__(self, stack: contextlib.ExitStack, program: str) -> None:
        self.publish_at = f"127.0.0.1:{reserved_port()}"
        self.nodes = [start(stack, [program, "bench", "null", f"--listen={self.publish_at}"])]
        self.nodes[0].says(self.publish_at)

    def create(self, topic: str, channel: str) -> None:
        pass

    def clear(self, count: int) -> None:
        pass

    def backlog(self, topic: str) -> int:
        return 0
