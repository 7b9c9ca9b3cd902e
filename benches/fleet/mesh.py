"""A member on each host of a LAN: what they use, and how long it takes until all agree."""

from __future__ import annotations

import collections
import contextlib
import http.client
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Generic, NamedTuple, TypeVar

from harness import Failed, cpu_time, scaled

from .lan import Lan
from .members import Member, Setup

M = TypeVar("M", bound=Member)
# What was measured, and its value.
Rows = Iterator[tuple[str, str]]

SEEDS = 3
# After a start, nodes choose their replicas and finish their exchanges.
SETTLING = scaled(20, 0)
# A mesh is idle again once it takes at most this multiple of its idle CPU time, for so many seconds.
IDLE_FACTOR, IDLE_SECONDS = 1.6, 5


class TooSlow(Failed):
    """A wait has outlasted the patience."""


class Usage(NamedTuple):
    """The seconds of CPU time and the bytes sent of the mean host, in so many `seconds`."""

    cpu: float
    sent: float
    seconds: float

    def since(self, earlier: Usage) -> Usage:
        return Usage(self.cpu - earlier.cpu, self.sent - earlier.sent, self.seconds - earlier.seconds)

    def beyond(self, idle: Usage) -> Usage:
        """Without what an idle host would have used in the same time."""
        times = self.seconds / idle.seconds
        return Usage(self.cpu - idle.cpu * times, self.sent - idle.sent * times, self.seconds)

    def percent(self) -> float:
        """Of a core."""
        return 100 * self.cpu / self.seconds


def usage_of(members: Sequence[Member]) -> Usage:
    """A reading of their counters, for `Usage.since`."""
    cpu, sent = cpu_time(it.process.pid for it in members), sum(it.host.sent() for it in members)
    return Usage(cpu / len(members), sent / len(members), time.monotonic())


class Fleet(Generic[M]):
    """So many members, which start at once and end with the `stack`. A wait fails after `patience` seconds."""

    def __init__(self, stack: contextlib.ExitStack, kind: type[M], program: str, count: int, patience: float) -> None:
        self.patience, self.lan = patience, Lan(stack, count)
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bruit-large-mesh-"))
        setup = Setup(program, folder, kind.new_secret(program), self.lan.hosts[:SEEDS])
        self.members: list[M] = []
        stack.callback(self.end)
        self.started = time.monotonic()
        for host in self.lan.hosts:
            self.members.append(kind(host, setup))

    def end(self) -> None:
        # All at once, or the last would be busy with the failovers of the first.
        for member in self.members:
            member.process.kill()
        for member in self.members:
            member.process.wait()

    def wait(self, what: str, condition: Callable[[], bool], since: float) -> float:
        """Return the seconds `since` a moment until the condition holds."""
        while (waited := time.monotonic() - since) < self.patience:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if condition():
                    return time.monotonic() - since
            for member in self.members:
                if member.process.poll() is not None:
                    raise Failed(f"{member.host.name} has ended: {member.process.log()[-200:]!r}")
            # Asking takes CPU time from the mesh, so long waits ask seldom.
            time.sleep(max(0.005, waited / 50))
        raise TooSlow(f"more than {self.patience:g} s until {what}")

    def wait_for_each(self, what: str, condition: Callable[[M], bool], since: float) -> float:
        return max(self.wait(what, lambda: condition(member), since) for member in self.members)

    def wait_until_whole(self, since: float) -> float:
        return self.wait_for_each("all see all", lambda member: member.sees(self.members, "alive"), since)

    def wait_until_idle(self, idle: Usage, since: float) -> float:
        """Return the seconds until the first idle stretch began."""
        readings = collections.deque([self.usage()], IDLE_SECONDS + 1)

        def is_idle() -> bool:
            time.sleep(max(0, readings[-1].seconds + scaled(1, 0) - time.monotonic()))
            readings.append(self.usage())
            stretch = readings[-1].since(readings[0])
            return scaled(len(readings) > IDLE_SECONDS and stretch.percent() <= IDLE_FACTOR * idle.percent(), True)

        self.wait("it is idle", is_idle, since)
        return readings[0].seconds - since

    def settle(self) -> Usage:
        """Wait until the start is over, and return what an idle host uses."""
        self.wait_until_whole(self.started)
        time.sleep(SETTLING)
        return self.usage_in(scaled(IDLE_SECONDS, 0))

    def usage(self) -> Usage:
        return usage_of(self.members)

    def usage_in(self, seconds: float) -> Usage:
        before = self.usage()
        time.sleep(seconds)
        return self.usage().since(before)

    def megabytes(self) -> float:
        """The private memory of the median member."""
        return statistics.median(member.process.memory("RssAnon") for member in self.members) / 1e6


class Verdicts:
    """Counts the hosts that members declare down from now on."""

    def __init__(self, members: Sequence[Member]) -> None:
        self.earlier = {member: len(member.called_down()) for member in members}

    def count(self) -> int:
        return len({address for member, earlier in self.earlier.items() for address in member.called_down()[earlier:]})
