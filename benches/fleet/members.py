"""A bruit node or a Serf agent on a host. Both encrypt, and have their default settings otherwise."""

from __future__ import annotations

import abc
import base64
import os
import re
import shlex
import time
from collections.abc import Iterable
from typing import Any, NamedTuple

from harness import Process, request, sh
from harness.network import with_hostname

from .lan import Host

# On each host's own loopback.
TCP, HTTP = "127.0.0.1:4150", "127.0.0.1:4151"


class Setup(NamedTuple):
    """What the members of a mesh have in common."""

    program: str
    folder: str
    secret: str
    seeds: list[Host]
    env: dict[str, str] | None = None


class Member(abc.ABC):
    # Finds the address in a log line about a member that is down.
    DOWN: str

    def __init__(self, host: Host, setup: Setup) -> None:
        self.host, self.setup = host, setup
        with host.entered():
            command = [*with_hostname(host.name), setup.program, *self.arguments()]
            env = {"BRUIT_CLUSTER_SECRET": setup.secret, **(setup.env or {})}
            self.process = Process(command, setup.folder, env, name=host.name)

    def called_down(self) -> list[str]:
        """The address of each member that it has declared down so far, in order."""
        return re.findall(self.DOWN, self.process.log())

    def sees(self, others: Iterable[Member], state: str) -> bool:
        """Whether it holds them all to be `alive`, or `down`."""
        states = self.states()
        return all(states.get(other.host.ip) == state for other in others)

    @staticmethod
    @abc.abstractmethod
    def new_secret(program: str) -> str: ...

    @abc.abstractmethod
    def arguments(self) -> list[str]: ...

    @abc.abstractmethod
    def states(self) -> dict[str, str]:
        """How it sees each member, itself included, by address."""

    @abc.abstractmethod
    def announce(self, news: str) -> float:
        """Start to spread a word, and return when that was."""

    @abc.abstractmethod
    def has_heard(self, news: str) -> bool: ...


class Bruit(Member):
    """Its news is a topic."""

    DOWN = r" at (\S+):4160 is down"

    @staticmethod
    def new_secret(program: str) -> str:
        return sh(shlex.join([program, "key", "generate"]))

    def arguments(self) -> list[str]:
        return [f"--data-path={self.host.name}", *(f"--join={seed.ip}" for seed in self.setup.seeds)]

    def ask(self, target: str, body: str | None = None) -> Any:
        with self.host.entered():
            status, answer = request(HTTP, target, "POST" if body else "GET", body)
        if status != 200:
            raise ConnectionError(f"{target} at {self.host.name}: {status} {answer}")
        return answer

    def states(self) -> dict[str, str]:
        return {it["gossip_address"].split(":")[0]: it["state"] for it in self.ask("/mesh/members")["members"]}

    def announce(self, news: str) -> float:
        began = time.monotonic()
        self.ask(f"/pub?topic={news}", news)
        return began

    def has_heard(self, news: str) -> bool:
        return bool(self.ask(f"/lookup?topic={news}")["producers"])


class Serf(Member):
    """Its news is a user event. What it knows is read from its log, which costs it nothing."""

    DOWN = r"EventMemberFailed: \S+ (\S+)\n"

    @staticmethod
    def new_secret(program: str) -> str:
        return base64.b64encode(os.urandom(32)).decode()

    def arguments(self) -> list[str]:
        joins = [f"-retry-join={seed.ip}" for seed in self.setup.seeds if seed is not self.host]
        # A seed may not listen yet, and by default the next try would come after 30 s.
        return ["agent", f"-bind={self.host.ip}", f"-encrypt={self.setup.secret}", f"-snapshot={self.host.name}", "-retry-interval=1s", *joins]

    def states(self) -> dict[str, str]:
        events = re.findall(r"EventMember(Join|Failed): \S+ (\S+)\n", self.process.log())
        return {address: "alive" if event == "Join" else "down" for event, address in events}

    def announce(self, news: str) -> float:
        with self.host.entered():
            # Agents would hold an event back for a second to coalesce it.
            sh(shlex.join([self.setup.program, "event", "-coalesce=false", news]))
        # Afterwards, so that the start of this command does not count against Serf.
        return time.monotonic()

    def has_heard(self, news: str) -> bool:
        return f"user-event: {news}\n" in self.process.log()
