"""The parts in which messages flow."""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import time
from collections.abc import Callable, Iterator

from harness import Failed, Process, scaled

from .clients import Clients, Role
from .members import Bruit
from .mesh import IDLE_SECONDS, Fleet, Rows, Usage, Verdicts

# Messages a second, of all hosts together.
FIRST_RATE, STEADY_RATE = scaled(2, 100), scaled(5, 100)
STEADY_SECONDS, STARVED_SECONDS = scaled(15, 0.05), scaled(30, 0.05)
# What messages cause goes on after their delivery.
AFTERMATH = scaled(8, 0)
# For each core. The first number makes nodes slow, and the second makes them miss their timeouts.
BUSY_LOOPS = scaled([8, 48], [1])
LOWEST_PRIORITY = 19


def all_to_all(count: int) -> list[Role]:
    return [Role("events", "events")] * count


def ring(count: int) -> list[Role]:
    return [Role(f"jobs{index}", f"jobs{(index + 1) % count}") for index in range(count)]


def ending_with(rows: Rows, last: Callable[[], Rows]) -> Rows:
    """The `last` rows also follow a wait that has failed, since they tell how bad it was."""
    try:
        yield from rows
    except Failed:
        yield from last()
        raise
    yield from last()


def delivery(clients: Clients, title: str, since: float) -> Rows:
    def wait() -> Rows:
        yield f"{title}: from the end until all is delivered, s", f"{clients.wait(since):.1f}"

    return ending_with(wait(), lambda: clients.rows(title))


def under_load(fleet: Fleet[Bruit], roles: list[Role], work: Callable[[Clients, Usage], Rows]) -> Rows:
    """Have clients `work`, which also gets what an idle host uses."""
    idle, verdicts = fleet.settle(), Verdicts(fleet.members)
    clients = Clients(fleet, roles)
    yield "all subscribe at once, s", f"{clients.subscribed_in:.1f}"
    time.sleep(scaled(3, 0))
    yield from ending_with(work(clients, idle), lambda: iter([("hosts called down", str(verdicts.count()))]))


def footprint(fleet: Fleet[Bruit]) -> Rows:
    stats = [member.ask("/mesh/stats") for member in fleet.members]
    medians = (statistics.median_high(it[key] for it in stats) for key in ("quic_connections", "tcp_connections"))
    yield "connections of a host: QUIC; TCP", "; ".join(map(str, medians))
    yield "private memory, MB", f"{fleet.megabytes():.1f}"


def first_messages(clients: Clients, idle: Usage, rate: float) -> Rows:
    def cost() -> Rows:
        time.sleep(AFTERMATH)
        used = clients.fleet.usage().since(before).beyond(idle)
        yield "first messages: kB that a host sends", f"{used.sent / 1000:,.0f}"
        yield "first messages: CPU of a host, ms", f"{used.cpu * 1000:,.0f}"

    before = clients.fleet.usage()
    clients.publish(len(clients.all), rate)
    yield from ending_with(delivery(clients, "first messages", time.monotonic()), cost)


def first(fleet: Fleet[Bruit]) -> Rows:
    yield from under_load(fleet, all_to_all(len(fleet.members)), lambda clients, idle: first_messages(clients, idle, FIRST_RATE))
    yield from footprint(fleet)


def fanout(fleet: Fleet[Bruit]) -> Rows:
    def work(clients: Clients, idle: Usage) -> Rows:
        yield from first_messages(clients, idle, STEADY_RATE)
        # In a steady flow, each host has published one turn ago.
        clients.publish(len(clients.all), STEADY_RATE)
        clients.wait(time.monotonic())

        before = fleet.usage()
        clients.publish(round(STEADY_RATE * STEADY_SECONDS), STEADY_RATE)
        yield from delivery(clients, "steady", time.monotonic())
        used, each_host = fleet.usage().since(before).beyond(idle), len(clients.expected) / len(clients.all)
        yield "steady: CPU for a delivery, µs", f"{used.cpu / each_host * 1e6:,.0f}"
        yield "steady: bytes for a delivery", f"{used.sent / each_host:,.0f}"

    yield from under_load(fleet, all_to_all(len(fleet.members)), work)
    yield from footprint(fleet)


@contextlib.contextmanager
def starving(fleet: Fleet[Bruit], loops: int) -> Iterator[None]:
    """Busy loops outrank the nodes. At equal priority, the scheduler would still give a node the little that it needs."""
    # In a tiny run, the tests beside it would starve the nodes for good.
    for member in scaled(fleet.members, []):
        for thread in member.process.cpu():
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread), LOWEST_PRIORITY)
    # In one process group, so that one signal ends them at the same moment. They also end if this script is killed.
    script = f"while kill -0 {os.getpid()}; do :; done & " * loops * scaled(len(os.sched_getaffinity(0)), 1)
    # Not in a session of their own: priorities count only within one.
    shell = Process(["sh", "-c", f"{script} wait"], fleet.members[0].setup.folder, preexec_fn=os.setpgrp)
    try:
        yield
    finally:
        os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()


def starvation(fleet: Fleet[Bruit], roles: list[Role], rate: float) -> Rows:
    def work(clients: Clients, idle: Usage) -> Rows:
        yield from first_messages(clients, idle, STEADY_RATE)
        before = fleet.usage()
        clients.publish(scaled(round(rate * IDLE_SECONDS), 1), rate)
        clients.wait(time.monotonic())
        yield "% of a core that a host takes: idle; with the load", f"{idle.percent():.2f}; {fleet.usage().since(before).percent():.2f}"
        for loops in BUSY_LOOPS:
            yield from starve_and_recover(clients, idle, rate, loops)

    return under_load(fleet, roles, work)


def starve_and_recover(clients: Clients, idle: Usage, rate: float, loops: int) -> Rows:
    fleet, title = clients.fleet, f"{loops} busy loops a core"
    before = fleet.usage()
    with starving(fleet, loops):
        clients.publish(round(rate * STARVED_SECONDS), rate)
        end = fleet.usage()
    yield f"{title}: % of a core that a host gets", f"{end.since(before).percent():.2f}"

    def recovery() -> Rows:
        yield from delivery(clients, title, end.seconds)
        fleet.wait_until_whole(end.seconds)
        yield f"{title}: from the end until idle, s", f"{fleet.wait_until_idle(idle, end.seconds):.0f}"

    def cost() -> Rows:
        yield f"{title}: kB that a host sends, with the recovery", f"{fleet.usage().since(before).beyond(idle).sent / 1000:,.0f}"

    yield from ending_with(recovery(), cost)


def starved(fleet: Fleet[Bruit]) -> Rows:
    return starvation(fleet, ring(len(fleet.members)), scaled(len(fleet.members), STEADY_RATE))


def starved_fanout(fleet: Fleet[Bruit]) -> Rows:
    return starvation(fleet, all_to_all(len(fleet.members)), STEADY_RATE)
