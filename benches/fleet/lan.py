"""Hosts in network namespaces on a bridge, which leads to no other network.

The kernel carries their packets. The process that does so in `harness.network` could not keep up with a hundred hosts.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import subprocess
from collections.abc import Iterable, Sequence

from harness import sh
from harness.network import Namespace

# For `isolate`.
NEEDS = "ip link add type bridge && ip link add type veth"
# A bridge has no more ports.
HOSTS_MAX = 1023
FIRST_ADDRESS = ipaddress.IPv4Address("10.77.0.1")


def configure(namespace: Namespace, commands: Iterable[str]) -> None:
    """Run commands of `ip` in one process, so that they take effect at almost the same moment."""
    with namespace.entered():
        subprocess.run(["ip", "-batch", "-"], input="".join(f"{it}\n" for it in commands), text=True, check=True)


class Host(Namespace):
    def __init__(self, index: int) -> None:
        super().__init__()
        self.name, self.ip = f"host{index}", str(FIRST_ADDRESS + index)
        self.mac = "02:00:" + (FIRST_ADDRESS + index).packed.hex(":")

    def sent(self) -> int:
        """The bytes of its Ethernet frames so far. Clients use loopback, so theirs do not count."""
        with self.entered(), open("/proc/thread-self/net/dev") as devices:
            return int(devices.read().split("eth0:")[1].split()[8])


class Lan:
    """So many hosts, until the `stack` ends."""

    def __init__(self, stack: contextlib.ExitStack, count: int) -> None:
        self.switch, self.hosts = Namespace(), [Host(index) for index in range(count)]
        for it in (self.switch, *self.hosts):
            stack.callback(os.close, it.namespace)

        commands = ["link add main up type bridge", "link add island up type bridge"]
        for host in self.hosts:
            commands.append(f"link add {host.name} type veth peer eth0 address {host.mac} netns /proc/{os.getpid()}/fd/{host.namespace}")
            commands.append(f"link set {host.name} master main up")
        configure(self.switch, commands)

        for host in self.hosts:
            commands = ["link set lo up", f"address add {host.ip}/16 dev eth0", "link set eth0 up"]
            # All namespaces share one ARP cache, which holds 1,024 entries apart from permanent ones.
            commands += [f"neighbour add {it.ip} lladdr {it.mac} dev eth0" for it in self.hosts if it is not host]
            without_ipv6(host)
            configure(host, commands)

    def unplug(self, host: Host) -> None:
        configure(self.switch, [f"link set {host.name} nomaster"])

    def cut_off(self, hosts: Sequence[Host]) -> None:
        """These hosts reach only each other."""
        configure(self.switch, (f"link set {host.name} master island" for host in hosts))

    def reconnect(self, hosts: Sequence[Host]) -> None:
        configure(self.switch, (f"link set {host.name} master main" for host in hosts))

    def lose(self, percent: int) -> None:
        """Drop so many of the packets at random, as they arrive. This needs `nft`."""
        rule = f"iif eth0 numgen random mod 100 < {percent} drop;" if percent else ""
        for host in self.hosts:
            with host.entered():
                sh(f"nft 'flush ruleset; table ip loss {{ chain arriving {{ type filter hook input priority 0; {rule} }}; }}'")


def without_ipv6(host: Host) -> None:
    """Its search for routers would count as traffic. A kernel may lack IPv6, and a container may forbid the change."""
    with host.entered(), contextlib.suppress(OSError), open("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "w") as setting:
        setting.write("1")
