"""Measures failover with two nodes on loopback. Usage: figures.py BINARY [MESSAGES [TOPICS]]"""

import os
import socket
import struct
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "mesh"))
from nodes import Node, wait_until  # noqa: E402

binary = sys.argv[1]
messages = int(sys.argv[2]) if len(sys.argv) > 2 else 10_000_000
topics = int(sys.argv[3]) if len(sys.argv) > 3 else 40_000
BATCH = 1_000


def connect(node, commands=b""):
    stream = socket.create_connection((node.host, node.tcp), timeout=60).makefile("rwb")
    send(stream, b"  V2" + commands)
    return stream


def send(stream, commands):
    stream.write(commands)
    stream.flush()


def receive(stream, wanted=0):
    """Reads up to the next response (0) or message (2)."""
    while True:
        size, kind = struct.unpack(">II", stream.read(8))
        content = stream.read(size - 4)
        assert kind != 1, content
        if content == b"_heartbeat_":
            send(stream, b"NOP\n")
        elif kind == wanted:
            return


def sized(content):
    return struct.pack(">I", len(content)) + content


def copies(node):
    return node.json("/mesh/copies?nodes=here") or {"holders": [], "owners": []}


def wait_until_replicated(owner):
    wait_until("the replica is complete", lambda: any(one["complete"] for one in copies(owner)["holders"]), every=0.2)


def failover(owner, replica):
    consumer = connect(replica, b"SUB t c\n")
    receive(connect(owner, b"PUB t\n" + sized(b"x")))
    time.sleep(1)
    owner.kill()
    killed = time.monotonic()
    send(consumer, b"RDY 1\n")
    receive(consumer, 2)
    print(f"from kill -9 to the first message from the replica: {time.monotonic() - killed:.2f} s")


def replay(owner, replica):
    for target in ("/policies/set?pattern=t&key=keep&value=7d", "/topic/create?topic=t",
                   "/channel/create?topic=t&channel=c"):
        owner.post(target)
    publisher = connect(owner)
    for _ in range(messages // BATCH):
        send(publisher, b"MPUB t\n" + sized(struct.pack(">I", BATCH) + sized(b"x" * 32) * BATCH))
        receive(publisher)
    wait_until_replicated(owner)
    owner.post("/channel/empty?topic=t&channel=c")
    time.sleep(6)
    usage = owner.json("/usage?topic=t")
    print("bytes of history at the owner and at the replica:", *(usage[key][0]["bytes"] for key in ("usage", "replicas")))
    owner.kill()
    wait_until("the replica takes over", lambda: any(one["handed_out"] for one in copies(replica)["owners"]), every=0.2)
    consumer = connect(replica, b"SUB t c\nRDY 1\n")
    asked = time.monotonic()
    replica.post("/messages/give?topic=t&channel=c&from=-7d")
    receive(consumer, 2)
    print(f"first of {replica.backlog('t')['c']:,} replayed messages: {time.monotonic() - asked:.2f} s")


def memory(owner, replica):
    publisher, sizes = connect(owner), []
    for first in range(0, topics, 100):
        send(publisher, b"".join(b"PUB topic-%d\n" % number + sized(b"x") for number in range(first, first + 100)))
        for _ in range(100):
            receive(publisher)
        with open(f"/proc/{replica.process.pid}/statm") as file:
            sizes.append(int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE"))
    print(f"the replica grows by {(sizes[-1] - sizes[len(sizes) // 2]) * 2 // topics} bytes per topic, gossip included")


for measure in (failover, failover, failover, replay, memory):
    with tempfile.TemporaryDirectory() as directory:
        with open(f"{directory}/secret", "w") as secret:
            subprocess.run([binary, "key", "generate"], stdout=secret, check=True)
        args = [f"--{what}-address=127.0.0.1:0" for what in ("tcp", "http", "gossip", "mesh")]
        nodes = [Node(binary, directory, name, [*args, f"--cluster-secret-file={secret.name}"]) for name in "ab"]
        try:
            nodes[1].start(f"--join=127.0.0.1:{nodes[0].start().gossip}")
            wait_until_replicated(nodes[0])
            measure(*nodes)
        finally:
            for node in nodes:
                node.stop()
