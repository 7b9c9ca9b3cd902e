"""A client on each host, which publishes and consumes at that host's node."""

from __future__ import annotations

import contextlib
import itertools
import struct
import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from harness import Connection
from harness.clients import MESSAGE_ID, sized

from .lan import Host
from .members import TCP, Bruit
from .mesh import Fleet, Rows

SIZE, READY = 200, 200
# A body begins with the time at which it was due, which also tells it from all others.
DUE = struct.Struct("d")


class Role(NamedTuple):
    """A client's topics. Its channel has the name of its host."""

    publishes: str
    consumes: str


class Client:
    """It never waits for a response, so a slow mesh gets the same load as a quick one. It ends with its node."""

    def __init__(self, host: Host, role: Role) -> None:
        self.role, self.is_subscribed = role, False
        # The delays of a message's deliveries, by the time at which it was due.
        self.delays: dict[float, list[float]] = {}
        self.errors: list[str] = []
        with host.entered():
            self.connection = Connection(TCP)
        threading.Thread(target=self.run, args=[host.name], daemon=True).start()

    def run(self, channel: str) -> None:
        with contextlib.closing(self.connection):
            try:
                self.connection.subscribe(self.role.consumes, channel, READY)
                self.is_subscribed = True
                while True:
                    self.receive()
            except OSError as error:
                self.errors.append(str(error))

    def receive(self) -> None:
        try:
            frame = self.connection.frame()
        except ConnectionError as error:
            if not str(error).startswith("E_"):
                raise
            # The node hangs up if this one is fatal.
            return self.errors.append(str(error).split()[0])
        if frame != b"OK":
            due, = DUE.unpack_from(frame, MESSAGE_ID.stop)
            self.delays[due] = [*self.delays.get(due, []), time.monotonic() - due]
            self.connection.socket.sendall(b"FIN %s\n" % frame[MESSAGE_ID])

    def publish(self, due: float) -> None:
        # The other thread notes a broken connection, and the message counts as missing.
        with contextlib.suppress(OSError):
            self.connection.socket.sendall(f"PUB {self.role.publishes}\n".encode() + sized(DUE.pack(due).ljust(SIZE)))


class Clients:
    """They subscribe at once, and publish in turn."""

    def __init__(self, fleet: Fleet[Bruit], roles: Sequence[Role]) -> None:
        began, self.fleet = time.monotonic(), fleet
        self.all = [Client(member.host, role) for member, role in zip(fleet.members, roles)]
        self.turns = itertools.cycle(self.all)
        # The deliveries that the latest `publish` calls for.
        self.expected: list[tuple[Client, float]] = []
        self.subscribed_in = fleet.wait("all have subscribed", lambda: all(it.is_subscribed for it in self.all), began)

    def publish(self, count: int, rate: float) -> None:
        began, self.expected = time.monotonic(), []
        for number in range(count):
            publisher, due = next(self.turns), began + number / rate
            publisher.publish(due)
            self.expected += [(it, due) for it in self.all if it.role.consumes == publisher.role.publishes]
            time.sleep(max(0, due + 1 / rate - time.monotonic()))

    def wait(self, since: float) -> float:
        return self.fleet.wait("all is delivered", lambda: all(due in it.delays for it, due in self.expected), since)

    def rows(self, title: str) -> Rows:
        """What has come of the latest `publish` so far."""
        arrived = [client.delays[due] for client, due in self.expected if due in client.delays]
        yield f"{title}: delivered", f"{len(arrived):,} of {len(self.expected):,}"
        yield f"{title}: delivered again", f"{sum(map(len, arrived)) - len(arrived):,}"
        if delays := sorted(1000 * it[0] for it in arrived):
            yield f"{title}: p50; p99, ms", "; ".join(f"{delays[len(delays) * percent // 100]:,.0f}" for percent in (50, 99))
        if errors := Counter(error for client in self.all for error in client.errors):
            yield f"{title}: clients' errors so far", "; ".join(f"{error} ({count})" for error, count in errors.items())
