"""Nodes and meshes of them, and `bruit bench` to put load on them."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from .clients import request
from .environment import BRUIT, ENV
from .processes import Process, Word
from .sizes import TINY
from .waiting import TIMEOUT, WORK_TIMEOUT, Failed, until


class Node(Process):
    """A node with the data directory FOLDER/DATA. It listens where the system picks, on loopback unless told otherwise.

    `inside` is a command that runs it, such as `ip netns exec NAME`.
    """

    def __init__(
        self,
        folder: Word,
        *flags: str,
        data: str = "data",
        binary: Word = BRUIT,
        inside: Sequence[str] = (),
        env: dict[str, str] | None = None,
    ) -> None:
        self.data = Path(folder, data)
        # Starts another process like this one, once this one has ended.
        self.again: Callable[[], Node] = lambda: Node(folder, *flags, data=data, binary=binary, inside=inside, env=env)

        named = {flag.split("=")[0] for flag in flags}
        addresses = [f"{flag}=127.0.0.1:0" for flag in ("--tcp-address", "--http-address", "--gossip-address") if flag not in named]
        super().__init__([*inside, binary, *addresses, f"--data-path={data}", *flags], folder, env)

    def serving(self) -> Node:
        """Wait until it serves. It looks often, because benchmarks time this."""
        self.says(r"(?m)^data: ", every=0.005)
        return self

    @cached_property
    def tcp(self) -> str:
        return super().address("TCP")

    @cached_property
    def http(self) -> str:
        return super().address("HTTP")

    @cached_property
    def gossip(self) -> str:
        return super().address("gossip")

    def address(self, protocol: str = "HTTP") -> str:
        # Otherwise each request would read the log again.
        return self.http if protocol == "HTTP" else super().address(protocol)

    def create(self, topic: str, channel: str = "bench") -> None:
        self.post_all([f"/topic/create?topic={topic}", f"/channel/create?topic={topic}&channel={channel}"])

    def alive(self) -> int:
        """How many members it sees alive, itself included."""
        return sum(member["state"] == "alive" for member in self.get("/mesh/members")["members"])

    def producers(self, topic: str) -> set[str]:
        """The TCP addresses that a lookup of the topic names."""
        status, answer = request(self.http, f"/lookup?topic={topic}")
        return {f"{it['broadcast_address']}:{it['tcp_port']}" for it in answer["producers"]} if status == 200 else set()

    def channels(self, topic: str) -> set[str]:
        """The channels that it knows the topic to have, on any node."""
        return set(self.get(f"/channels?topic={topic}")["channels"])

    def wait_for_copies(self) -> None:
        """Wait until its replicas have all that it has."""
        def is_safe() -> bool:
            copies = self.get("/mesh/copies?nodes=here")
            return bool(copies["have"] >= copies["wanted"] and not copies["at_risk"] and not copies.get("history_at_risk"))

        until(f"{self.data.name} has all its copies", is_safe)


class Mesh:
    """Nodes on loopback that know each other, for the length of a `with`.

    With `fill`, nodes join after that was called with them: many names cost less when they spread all at once.
    """

    def __init__(
        self,
        count: int,
        *flags: str,
        fill: Callable[[list[Node]], None] | None = None,
        binary: Word = BRUIT,
        env: dict[str, str] | None = None,
    ) -> None:
        self.count, self.flags = count, flags
        self.fill = fill
        self.binary, self.env = binary, env
        self.nodes: list[Node] = []

    def __enter__(self) -> Mesh:
        self.folder = tempfile.TemporaryDirectory(prefix="bruit-mesh-")
        try:
            for _ in range(self.count):
                self.add(join=not self.fill)
            if self.fill:
                self.fill(self.nodes)
                for node in self.nodes[1:]:
                    node.post(f"/mesh/join?peer={self.nodes[0].gossip}")
            for node in self.nodes:
                until("the nodes see each other", lambda: node.alive() == self.count, timeout=TIMEOUT + self.count)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # Their data goes anyway, so there is nothing to shut down in order.
        for node in self.nodes:
            node.crash()
        self.folder.cleanup()

    def add(self, *flags: str, join: bool = True) -> Node:
        """Start one more node, with `flags` beside those of the mesh."""
        seeds = [f"--join={self.nodes[0].gossip}"] if join and self.nodes else []
        data = f"node{len(self.nodes)}"
        # Another mesh may get the port of a node that was killed, and the two must not merge.
        cluster = f"--cluster-name={Path(self.folder.name).name}"
        self.nodes.append(Node(self.folder.name, cluster, *self.flags, *flags, *seeds, data=data, binary=self.binary, env=self.env))
        return self.nodes[-1].serving()

    def wait_for_channel(self, topic: str, channel: str) -> None:
        until(f"all nodes know {topic}/{channel}", lambda: all(channel in node.channels(topic) for node in self.nodes))

    def bench(self, what: str, *arguments: object) -> Any:
        """Run `bruit bench` against the first node, and count the CPU time of all."""
        pids = [f"--pid={node.pid}" for node in self.nodes]
        return bench(what, f"--nsqd-tcp-address={self.nodes[0].tcp}", *pids, *arguments)


def bench(what: str, *arguments: object, binary: Word = BRUIT) -> Any:
    """Run `bruit bench`, and return its report. It fails if a message was lost, repeated or damaged."""
    command = [str(binary), "bench", what, "--json", *map(str, arguments)]
    if TINY and what in ("sub", "flow", "e2e"):
        # Beside the tests, some seconds without a message do not mean that it is lost.
        command.append(f"--idle-timeout={TIMEOUT}s")
    try:
        ended = subprocess.run(command, env=ENV, capture_output=True, text=True, timeout=WORK_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise Failed(f"took more than {WORK_TIMEOUT} s: {' '.join(command)}") from None

    report = json.loads(ended.stdout) if ended.stdout.startswith("{") else {}
    if report.get("faults") or ended.returncode != 0:
        why = "; ".join(report.get("faults", [])) or (ended.stderr or ended.stdout).strip() or f"ended with {ended.returncode}"
        raise Failed(f"{why}\n{' '.join(command)}")
    return report
