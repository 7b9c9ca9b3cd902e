"""Nodes are cut off, killed, destroyed and given another key, and nothing that was acknowledged is missing.

`demonstrate` runs this. Arguments: a scratch directory, and the seconds of random trouble.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import stage
from harness import BRUIT, ENV, Failed, Node, Process, until
from stage import HOSTS, TOPIC, bodies

# The consumers know only this host's node.
ENTRY = 1
# Two nodes have each message. So the next trouble has to wait until what was on a lost disk has two copies again,
# history included, which a node checks about this often.
RECOVERY_SECONDS = 20
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"[{time.monotonic() - BEGAN:6.1f} s] {text}", flush=True)


class Demonstration:
    def __init__(self) -> None:
        self.cable = stage.Cable()
        self.secret = stage.new_secret("secret")
        self.nodes: dict[int, Node] = {}
        self.publishers: dict[int, Process] = {}
        self.consumers: dict[str, Process] = {}

    def operate(self, *words: str, stdin: str = "", show: bool = True) -> str:
        """Run an operator's command, and return what it prints."""
        command = [BRUIT, *words, f"--node={self.nodes[ENTRY].http}"]
        ended = subprocess.run(command, input=stdin, env=ENV, capture_output=True, text=True, check=False)
        if show or ended.returncode != 0:
            say(f"bruit {' '.join(words)}\n{(ended.stdout + ended.stderr).rstrip()}")
        if ended.returncode != 0:
            raise Failed(f"the command ended with {ended.returncode}")
        return ended.stdout

    def wait_for_lookups(self, hosts: Iterable[int]) -> None:
        """Wait until a lookup on each of these hosts names exactly them."""
        nodes = [self.nodes[host] for host in hosts]
        expected = {node.tcp for node in nodes}
        for node in nodes:
            until(f"{node.data} finds {sorted(expected)}", lambda: node.producers(TOPIC) == expected)

    def wait_for_news(self) -> None:
        """Wait until every consumer has a message of every host that was acknowledged after this call."""
        old = self.acknowledged()
        for channel, consumer in self.consumers.items():
            for host, publisher in self.publishers.items():
                until(f"{channel} gets news of node {host}", lambda: set(bodies(publisher)).intersection(bodies(consumer)) - old, 0.3)

    def acknowledged(self) -> set[str]:
        return {body for publisher in self.publishers.values() for body in bodies(publisher)}

    def start(self) -> None:
        for host in HOSTS:
            self.nodes[host] = stage.start_node(host, self.secret)
        for node in self.nodes.values():
            until(f"{node.data} sees all nodes", lambda: node.alive() == len(HOSTS))
        say(f"{len(HOSTS)} nodes see each other")

        entry = self.nodes[ENTRY]
        self.operate("policy", "set", TOPIC, "keep=7d")
        self.consumers = stage.start_consumers(entry)
        # A channel gets only what is published after it is made, and a consumer may be slow to subscribe.
        for channel in self.consumers:
            entry.create(TOPIC, channel)
        for node in self.nodes.values():
            until(f"{node.data} knows the channels", lambda: node.channels(TOPIC) == set(self.consumers))

        self.publishers = {host: stage.start_publisher(host, node) for host, node in self.nodes.items()}
        self.wait_for_lookups(HOSTS)
        self.wait_for_news()
        say(f"pynsq and nsqjs know node {ENTRY} only, and get what is published on all ({stage.RATE} a second each)")

    def cut_off(self, host: int, seconds: float) -> None:
        say(f"node {host} is cut off, and its publisher goes on")
        self.cable.tell(f"cut w{host}")
        self.absence(host, seconds)
        self.cable.tell(f"heal w{host}")

    def kill(self, host: int, seconds: float) -> None:
        say(f"node {host} is killed with -9")
        self.nodes[host].crash()
        self.absence(host, seconds)
        self.nodes[host] = self.nodes[host].again().serving()

    def destroy(self, host: int, seconds: float) -> None:
        # What a node has acknowledged while it was alone is on one disk until a replica has caught up.
        for node in self.nodes.values():
            node.wait_for_copies()

        say(f"node {host} is destroyed with its disk, and an empty one takes its place")
        self.nodes[host].crash()
        shutil.rmtree(self.nodes[host].data)
        self.absence(host, seconds)
        self.nodes[host] = self.nodes[host].again().serving()
        time.sleep(RECOVERY_SECONDS)

    def absence(self, host: int, seconds: float) -> None:
        """Let the host stay away for `seconds`, or with 0 until the others have noticed."""
        if seconds:
            time.sleep(seconds)
        else:
            self.wait_for_lookups(other for other in HOSTS if other != host)
            say("  it is gone from the lookups of the others")

    def each_trouble_once(self) -> None:
        for trouble, host in [(self.cut_off, 3), (self.kill, 2), (self.destroy, 4), (self.kill, ENTRY)]:
            trouble(host, 0)
            self.wait_for_lookups(HOSTS)
            self.wait_for_news()
            say("  it is in every lookup again, and messages come from everywhere")

    def random_trouble(self, seconds: int, chance: random.Random) -> None:
        others = [host for host in HOSTS if host != ENTRY]
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            trouble = chance.choices([self.cut_off, self.kill, self.destroy], weights=[3, 3, 1])[0]
            # The consumers' node is mostly spared, so that the others' trouble is seen from a node that has links.
            spared = trouble == self.destroy or chance.random() < 0.9
            trouble(chance.choice(others) if spared else ENTRY, chance.uniform(0.1, 10))
            time.sleep(chance.uniform(0, 3))
        self.wait_for_lookups(HOSTS)

    def rotate_key(self) -> None:
        old, new = self.secret, stage.new_secret("next")
        text = Path(new).read_text()

        def key(secret: str, *words: str, show: bool = True) -> str:
            return self.operate("key", *words, f"--cluster-secret-file={secret}", stdin=text, show=show)

        stale = json.loads(key(old, "list", show=False))["nodes"][0]["keys"][0]["fingerprint"]
        fresh = json.loads(key(old, "install", "-", show=False))["fingerprint"]
        key(old, "use", fresh, "-o", "table")
        key(new, "remove", stale, "-o", "table")

        self.wait_for_lookups(HOSTS)
        self.wait_for_news()
        say("the mesh has another key, and messages come from everywhere")

    def count(self) -> None:
        """Stop publishing, and compare what was acknowledged with what each consumer has received."""
        for publisher in self.publishers.values():
            publisher.stop()
        acknowledged = self.acknowledged()

        for channel, consumer in self.consumers.items():
            try:
                until(f"{channel} has every message", lambda: acknowledged <= set(bodies(consumer)), every=0.5, timeout=180)
            finally:
                received = bodies(consumer)
                missing = sorted(acknowledged - set(received))
                repeated = len(received) - len(set(received))
                say(f"{channel}: {len(acknowledged)} acknowledged, {len(missing)} missing, {repeated} repeated {' '.join(missing[:20])}")

    def replay(self) -> None:
        """Replay the whole history, including that of destroyed nodes."""
        self.operate("usage", TOPIC, "-o", "table")
        self.operate("peek", TOPIC, "-n", "3", "-o", "table")

        acknowledged = self.acknowledged()
        consumer = self.consumers["pynsq_direct"]
        before = len(bodies(consumer))
        self.operate("replay", f"{TOPIC}/pynsq_direct", "--from", "-7d")
        until("the replay is complete", lambda: acknowledged <= set(bodies(consumer)[before:]), every=0.5)
        say(f"the replay brought all {len(acknowledged)} messages")
        self.operate("channels", "-o", "table")


def main(scratch: str, seconds: int) -> None:
    os.chdir(scratch)
    show = Demonstration()
    try:
        show.start()
        show.each_trouble_once()
        show.random_trouble(seconds, random.Random(int(os.environ.get("SEED", "1"))))
        show.rotate_key()
        show.count()
        show.replay()
    except (Failed, OSError) as error:
        for host, node in show.nodes.items():
            print(f"--- node {host}", *node.log().splitlines()[-15:], sep="\n", file=sys.stderr)
        sys.exit(f"failed: {error}")

    carried, lost = show.cable.tell("end")
    say(f"the cable ({stage.DELAY_MS} ms, {stage.LOSS:.1%} loss) carried {carried} frames and lost {lost}")
    print("nothing that was acknowledged is missing")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
