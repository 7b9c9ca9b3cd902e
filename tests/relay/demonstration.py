"""Tells the story of five hosts and consumers that know one of them: nothing acknowledged is lost.

Arguments: prefix of the namespaces, binary, directory with the client libraries, scratch directory, seconds, and
`--lose-disks` if nodes are to lose their data directories too.
Node N has the address 10.77.0.N in namespace PREFIX-N. What is asked of a node is asked from its own namespace,
so that a cable which is cut hides it from the other nodes and from nobody else.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "mesh"))

import stage
from nodes import Failed, lines, wait_until
from stage import LIBRARIES, TOPIC, binary, directory, inside, say

seconds, loses_disks = float(sys.argv[5]), sys.argv[6] == "--lose-disks"
RATE, ENDS = 20, (1, 2, 3, 4, 5)
# The consumers' node is spared in two of three rounds, so that the others' misfortunes are seen from a node
# that has links.
VICTIMS = (2, 3, 4, 5, 2, 3, 4, 5, 1)
# Two nodes have each message, so the next disk may go only when what was on the last one has two copies again.
RECOVERED = 20


class Host(stage.Host):
    """A node that is asked from its own namespace, with a new connection each time."""

    def get(self, target):
        script = ("import sys, urllib.request\n"
                  "try:\n    print(urllib.request.urlopen(sys.argv[1], timeout=5).read().decode())\n"
                  "except OSError as error:\n    sys.exit(str(error))")
        command = [*inside(self.number), sys.executable, "-c", script]
        ended = subprocess.run([*command, f"http://{self.host}:4151{target}"], capture_output=True, text=True)
        return (200, ended.stdout) if ended.returncode == 0 else None


def lose_disks(nodes, cable):
    """Every 20 seconds kills a node, cuts it off, or destroys it with its disk; an empty one takes its place."""
    done = {"killed": 0, "cut off": 0, "destroyed with its disk": 0}
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        victim, what = chance.choice((2, 3, 4, 5)), chance.choice(list(done))
        done[what] += 1
        node = nodes[victim - 1]
        say(f"{node.name} is {what}")
        if what == "cut off":
            cable.tell(f"cut w{victim}")
            time.sleep(chance.uniform(1, 10))
            cable.tell(f"heal w{victim}")
        else:
            node.kill()
            if what != "killed":
                shutil.rmtree(f"{directory}/{node.name}")
            time.sleep(chance.uniform(0.1, 10))
            node.start()
        time.sleep(RECOVERED)
    say(", ".join(f"{count} times a node was {what}" for what, count in done.items()))


def trouble(nodes, cable):
    """Kills nodes and cuts cables, one at a time, until the time is up. Returns how often it did which."""
    kills = cuts = 0
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        victim = chance.choice(VICTIMS)
        if chance.random() < 0.5:
            nodes[victim - 1].kill()
            time.sleep(chance.uniform(0.1, 2))
            nodes[victim - 1].start()
            kills += 1
        else:
            cable.tell(f"cut w{victim}")
            time.sleep(chance.uniform(0.1, 6))
            cable.tell(f"heal w{victim}")
            cuts += 1
        time.sleep(chance.uniform(0, 3))
    return kills, cuts


def operate(*words):
    """Runs an operator's command against node 1, and shows what it prints."""
    command = [*inside(1), binary, *words, "--node=10.77.0.1:4151"]
    ended = subprocess.run(command, capture_output=True, text=True)
    say(f"bruit {' '.join(words)}\n{(ended.stdout + ended.stderr).rstrip()}")
    if ended.returncode != 0:
        raise Failed(f"the command ended with {ended.returncode}")


def replay_everything():
    """Replays the whole history, including that of destroyed nodes."""
    operate("usage", TOPIC, "-o", "table")
    operate("peek", TOPIC, "-n", "3", "-o", "table")
    acknowledged = stage.all_acknowledged()
    received = f"{directory}/pynsq.received"
    before = len(lines(received))
    operate("replay", f"{TOPIC}/pynsq", "--from", "-7d")
    wait_until("the replay is complete", lambda: acknowledged <= set(lines(received)[before:]), every=0.5)
    replayed = lines(received)[before:]
    say(f"the replay brought all {len(acknowledged)} messages, {len(replayed) - len(set(replayed))} of them twice")
    operate("channels", "-o", "table")


def links(node):
    """The channel's links on a node, by library."""
    stats = node.json(f"/stats?format=json&topic={TOPIC}")
    topics = stats["topics"] if stats else []
    return {channel["channel_name"]: channel.get("relays", []) for topic in topics for channel in topic["channels"]}


def story(cable):
    secret = stage.new_secret("secret")
    nodes = [Host(number, secret, ENDS[:2]).start() for number in ENDS]
    stage.wait_until_all_meet(every=0.2)
    say(f"{len(ENDS)} nodes see each other")
    if loses_disks:
        operate("policy", "set", TOPIC, "keep=7d")
    stage.start_consumers(1, "relay/{}_direct", "10.77.0.1:4150")
    for node in nodes:
        wait_until(f"{node.name} knows the channels", lambda: node.channels(TOPIC) == set(LIBRARIES), every=0.2)
    stage.start_publishers(RATE)
    stage.news_from(*ENDS)
    say(f"pynsq and nsqjs, told of 10.77.0.1:4150 only, get what is published on all ({RATE}/s each)")
    open_links = [link for one in links(nodes[0]).values() for link in one if link["state"] == "open"]
    say(f"node 1 has {len(open_links)} open links, such as {json.dumps(open_links[:1])}")
    if loses_disks:
        lose_disks(nodes, cable)
    else:
        kills, cuts = trouble(nodes, cable)
        say(f"{kills} times a node was killed with -9 and started again, {cuts} times its cable cut and healed")
    stage.news_from(*ENDS)
    say("messages come from everywhere again")
    stage.deliver_the_rest()
    if loses_disks:
        time.sleep(RECOVERED)
    stage.count()
    if loses_disks:
        replay_everything()


chance = random.Random(int(os.environ.get("SEED", "1")))
stage.tell(story, ENDS, delay_ms=2, loss=0.005)
