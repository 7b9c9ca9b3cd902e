"""Hosts in network namespaces, with distance and thin lines between them.

Each host has a tun device, and one process carries their packets and counts the bytes. So this needs no netem, which many
kernels lack. Nothing leads to any other network.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import heapq
import multiprocessing
import os
import select
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from .processes import die_with_parent, sh

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
# The last byte of an IPv4 packet's destination.
DESTINATION = 19
# In seconds: the round trips, and how much a thin line queues before it drops packets.
BETWEEN_ZONES, BETWEEN_REGIONS, QUEUE = 0.002, 0.070, 0.2
libc = ctypes.CDLL(None, use_errno=True)


def isolate(needs: str = "ip tuntap add mode tun") -> bool:
    """Start this script again in namespaces of its own, unless it is there.

    Return False if the system does not allow that, or if the shell command that it `needs` fails there.
    """
    if "IN_NAMESPACES" in os.environ:
        return True
    unshare = ["unshare", "--map-root-user", "--net"]
    env = os.environ | {"IN_NAMESPACES": "1", "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
    if subprocess.run([*unshare, "sh", "-c", needs], env=env, check=False).returncode:
        return False
    os.execvpe("unshare", [*unshare, sys.executable, "-B", *sys.argv], env)


def succeed(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), "cannot change the network namespace")


@contextlib.contextmanager
def returning() -> Iterator[None]:
    """Take this thread back to its present network afterwards."""
    with open("/proc/thread-self/ns/net") as here:
        try:
            yield
        finally:
            succeed(libc.setns(here.fileno(), CLONE_NEWNET))


def with_hostname(name: str) -> list[str]:
    """A command that runs another one under this host name."""
    return ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name]


class Namespace:
    """A host's network, which has no devices yet."""

    def __init__(self) -> None:
        with returning():
            succeed(libc.unshare(CLONE_NEWNET))
            self.namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets, threads and processes that this thread makes meanwhile belong to the host, and stay there."""
        with returning():
            succeed(libc.setns(self.namespace, CLONE_NEWNET))
            yield


class Line(ctypes.Structure):
    """A host's own connection, in shared memory: the seconds that it adds to a round trip, and bytes a second unless 0."""

    _fields_ = (("round_trip", ctypes.c_double), ("rate", ctypes.c_double), ("is_cut", ctypes.c_bool))


class Host(Namespace):
    """Host `index` of a network, at a place such as `eu/a`."""

    def __init__(self, index: int, place: str) -> None:
        super().__init__()
        self.index, self.ip = index, f"10.77.0.{index + 1}"
        self.region, self.zone = place.split("/")[0], place.replace("/", "-")
        self.line = multiprocessing.RawValue(Line)
        self.sent_to = multiprocessing.RawArray(ctypes.c_uint64, 256)
        with self.entered():
            self.device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN | IFF_NO_PI))
            sh(f"ip link set lo up; ip address add {self.ip}/24 dev eth0; ip link set eth0 up")
            # What most distributions use, whatever this kernel's default is.
            sh(f"ip route replace 10.77.0.0/24 dev eth0 src {self.ip} congctl cubic", check=False)

    def round_trip(self, other: Host) -> float:
        distance = BETWEEN_REGIONS if self.region != other.region else BETWEEN_ZONES if self.zone != other.zone else 0
        return float(distance + self.line.round_trip + other.line.round_trip)


@dataclass
class Direction:
    """One direction of a line."""

    line: Line
    busy_until: float = 0

    def send(self, size: int, now: float) -> float | None:
        """When a packet has passed, unless it is dropped."""
        if self.line.is_cut or self.busy_until > now + QUEUE:
            return None
        if not self.line.rate:
            return now
        self.busy_until = max(now, self.busy_until) + size / float(self.line.rate)
        return self.busy_until


def carry(hosts: Sequence[Host]) -> None:
    die_with_parent()
    by_device = {host.device: host for host in hosts}
    up, down = ([Direction(host.line) for host in hosts] for _ in range(2))
    under_way: list[tuple[float, int, bytes]] = []
    while True:
        timeout = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        for device in select.select(by_device, [], [], timeout)[0]:
            packet = os.read(device, 65536)
            if packet[0] >> 4 != 4 or not 0 < packet[DESTINATION] <= len(hosts):
                continue
            source, target = by_device[device], hosts[packet[DESTINATION] - 1]
            left = up[source.index].send(len(packet), time.monotonic())
            if left and (passed := down[target.index].send(len(packet), left)):
                source.sent_to[target.index] += len(packet)
                heapq.heappush(under_way, (passed + source.round_trip(target) / 2, target.device, packet))

        while under_way and under_way[0][0] <= time.monotonic():
            os.write(*heapq.heappop(under_way)[1:])


@contextlib.contextmanager
def network(places: Sequence[str]) -> Iterator[list[Host]]:
    """A host at each place, for the length of a `with`. Call `isolate` first."""
    hosts = [Host(index, place) for index, place in enumerate(places)]
    carrier = multiprocessing.get_context("fork").Process(target=carry, args=[hosts], daemon=True)
    carrier.start()
    try:
        yield hosts
    finally:
        carrier.kill()
        carrier.join()
        for host in hosts:
            os.close(host.device)
            os.close(host.namespace)


def carried(hosts: Sequence[Host], between: Callable[[Host, Host], bool]) -> int:
    """The bytes of all IP packets so far whose source and target are such a pair."""
    return sum(source.sent_to[target.index] for source in hosts for target in hosts if between(source, target))
