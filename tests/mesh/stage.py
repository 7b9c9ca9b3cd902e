"""What the demonstration plays on: hosts in network namespaces, a cable between them, and clients.

Host N has the address 10.77.0.N in the namespace `hostN`. This script and the consumers are on one more host, which is
never cut off. All of it lies within the namespaces that `demonstrate` has made, and ends with them.
"""

import re
import subprocess
import sys
from pathlib import Path

from harness import BRUIT, LIBRARIES, ROOT, Node, Process, sh

HERE = Path(__file__).resolve().parent
TOPIC = "orders"
HOSTS = (1, 2, 3, 4, 5)
CLIENTS_HOST = 9
RATE = 20
DELAY_MS, LOSS = 2, 0.005


def inside(host: int) -> list[str]:
    return ["ip", "netns", "exec", f"host{host}"]


class Cable:
    """Makes the hosts, and runs the switch between them (`cable.py`), where host N is at the interface wN."""

    def __init__(self) -> None:
        switch = ["ip", "netns", "exec", "wire", sys.executable, str(HERE / "cable.py")]
        ends = [*HOSTS, CLIENTS_HOST]
        # `ip netns` keeps its names in /run.
        sh(f"mount -t tmpfs tmpfs /run; ip netns add wire; ip netns attach host{CLIENTS_HOST} $$")
        for host in HOSTS:
            sh(f"ip netns add host{host}")
        for end in ends:
            sh(f"ip -n wire link add w{end} type veth peer name eth0")
            subprocess.run([*switch, "plain", f"w{end}", "eth0"], check=True)
            sh(f"ip -n wire link set eth0 netns host{end}; ip -n wire link set w{end} up")
            sh(f"ip link set lo up; ip address add 10.77.0.{end}/24 dev eth0; ip link set eth0 up", inside(end))

        command = [*switch, *(f"w{end}" for end in ends), f"--delay-ms={DELAY_MS}", f"--loss={LOSS}"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdin and self.process.stdout
        self.orders, self.answers = self.process.stdin, self.process.stdout
        assert self.answers.readline() == "ready\n", "the cable has not started"

    def tell(self, order: str) -> tuple[int, int]:
        """Give an order; return how many frames were carried so far, and how many were lost."""
        print(order, file=self.orders, flush=True)
        carried, lost = map(int, self.answers.readline().split())
        return carried, lost


def new_secret(name: str) -> str:
    subprocess.run(["sh", "-ec", f'umask 077; "$0" key generate > {name}', BRUIT], check=True)
    return name


def start_node(host: int, secret: str) -> Node:
    ports = {"tcp": 4150, "http": 4151, "gossip": 4160}
    addresses = [f"--{kind}-address=10.77.0.{host}:{port}" for kind, port in ports.items()]
    seeds = [f"--join=10.77.0.{seed}" for seed in HOSTS[:2] if seed != host]
    flags = [*addresses, *seeds, f"--cluster-secret-file={secret}", "--trust=10.77.0.0/24", f"--topology-zone=zone{host}"]
    return Node(".", *flags, data=f"node{host}", inside=inside(host)).serving()


def start_publisher(host: int, node: Node) -> Process:
    """On the node's own host, so that it goes on publishing while that is cut off."""
    return Process([*inside(host), sys.executable, "-B", HERE / "publisher.py", node.tcp, TOPIC, f"p{host}", str(RATE)])


def start_consumers(node: Node) -> dict[str, Process]:
    """Consumers that know only `node`, by their channels: each library connects to it, and looks producers up there."""
    consumers = {}
    for library, program, ending in [("pynsq", str(LIBRARIES / "py/bin/python"), "py"), ("nsqjs", "node", "js")]:
        # A count of 0 keeps the one that looks up running.
        for way, address, more in [("direct", node.tcp, []), ("lookup", node.http, ["0"])]:
            channel = f"{library}_{way}"
            words = [program, f"{ROOT}/tests/clients/{channel}.{ending}", address, TOPIC, channel, *more]
            consumers[channel] = Process(words, env={"NODE_PATH": LIBRARIES / "js/node_modules"})
    return consumers


def bodies(client: Process) -> list[str]:
    """What a publisher has had acknowledged, or a consumer has received. Its other lines are errors."""
    return re.findall(r"(?m)^(p\d+-\d+)\n", client.log())
