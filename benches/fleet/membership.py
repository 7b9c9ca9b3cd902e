"""The parts without clients, which Serf can run too."""

from __future__ import annotations

import statistics
import time

from harness import peer, scaled

from .members import Member
from .mesh import SETTLING, Fleet, Rows, TooSlow, Verdicts, usage_of

CUT_SECONDS = scaled(25, 0)
LOSS_PERCENT, LOSS_SECONDS = 20, 20


def idle(fleet: Fleet[Member]) -> Rows:
    yield "all start at once: until all see all, s", f"{fleet.wait_until_whole(fleet.started):.1f}"
    time.sleep(SETTLING)
    before = {member: usage_of([member]) for member in fleet.members}
    time.sleep(scaled(10, 0))
    used = [usage_of([member]).since(reading) for member, reading in before.items()]
    yield "idle: bytes that a host sends a second", f"{statistics.median(it.sent / it.seconds for it in used):,.0f}"
    yield "idle: % of a core", f"{statistics.median(it.percent() for it in used):.2f}"
    yield "idle: private memory, MB", f"{fleet.megabytes():.1f}"


def spread(seconds: list[float], digits: int) -> str:
    return f"{statistics.median(seconds):.{digits}f} ({min(seconds):.{digits}f}-{max(seconds):.{digits}f})"


def news(fleet: Fleet[Member]) -> Rows:
    seconds = []
    for source in fleet.members[-scaled(7, 1):]:
        word = f"from-{source.host.name}"
        seconds.append(fleet.wait_for_each("all have the news", lambda member: member.has_heard(word), source.announce(word)))
        time.sleep(scaled(1, 0))
    yield "news reaches all, s", spread(seconds, 2)


def misses(member: Member, others: list[Member]) -> bool:
    # Reading its log costs it nothing, but that may tell of an earlier time.
    return {it.host.ip for it in others} <= set(member.called_down()) and member.sees(others, "down")


def vanishing(fleet: Fleet[Member]) -> Rows:
    seconds = []
    for _ in range(scaled(3, 1)):
        # First, or its kernel would tell the others that the ports are closed.
        fleet.lan.unplug(fleet.members[-1].host)
        began, gone = time.monotonic(), fleet.members.pop()
        gone.process.crash()
        seconds.append(fleet.wait_for_each("all miss a host", lambda member: misses(member, [gone]), began))
    yield "a host vanishes: until all know, s", spread(seconds, 1)


def loss(fleet: Fleet[Member]) -> Rows:
    if not peer("nft"):
        return
    verdicts = Verdicts(fleet.members)
    fleet.lan.lose(LOSS_PERCENT)
    time.sleep(LOSS_SECONDS)
    fleet.lan.lose(0)
    yield f"{LOSS_PERCENT} % of packets are lost for {LOSS_SECONDS} s: hosts called down", str(verdicts.count())
    fleet.wait_until_whole(time.monotonic())


def sides(fleet: Fleet[Member]) -> tuple[list[Member], list[Member]]:
    """Two thirds of the members, and the rest."""
    border = 2 * len(fleet.members) // 3
    return fleet.members[:border], fleet.members[border:]


def split(fleet: Fleet[Member]) -> Rows:
    """A partition that lasts until both sides know all of it, or the patience ends."""
    larger, smaller = sides(fleet)
    began = time.monotonic()
    fleet.lan.cut_off([member.host for member in smaller])
    for who, side, others in (("the other two thirds", larger, smaller), ("all", smaller, larger)):
        row = f"a third is cut off: until {who} know, s"
        try:
            seconds = fleet.wait_for_each(f"{who} know", lambda member: member not in side or misses(member, others), began)
            yield row, f"{seconds:.1f}"
        except TooSlow:
            # Serf's smaller side can take minutes, which is no collapse.
            yield row, f"over {fleet.patience:g}"
    began = time.monotonic()
    fleet.lan.reconnect([member.host for member in smaller])
    yield "it is back: until all see all, s", f"{fleet.wait_until_whole(began):.1f}"


def membership(fleet: Fleet[Member]) -> Rows:
    for step in (idle, news, vanishing, loss, split):
        yield from step(fleet)


def partition(fleet: Fleet[Member]) -> Rows:
    at_rest, third = fleet.settle(), [member.host for member in sides(fleet)[1]]
    fleet.lan.cut_off(third)
    cut = fleet.usage_in(CUT_SECONDS).beyond(at_rest)
    yield f"a third is cut off for {CUT_SECONDS} s: kB that a host sends", f"{cut.sent / 1000:,.0f}"
    yield f"a third is cut off for {CUT_SECONDS} s: CPU of a host, ms", f"{cut.cpu * 1000:,.0f}"

    before = fleet.usage()
    fleet.lan.reconnect(third)
    yield "healing: until all see all, s", f"{fleet.wait_until_whole(before.seconds):.1f}"
    verdicts = Verdicts(fleet.members)
    yield "healing: until idle, s", f"{fleet.wait_until_idle(at_rest, before.seconds):.0f}"
    healing = fleet.usage().since(before).beyond(at_rest)
    yield "healing: kB that a host sends", f"{healing.sent / 1000:,.0f}"
    yield "healing: CPU of a host, ms", f"{healing.cpu * 1000:,.0f}"
    yield "hosts called down after all saw all", str(verdicts.count())
