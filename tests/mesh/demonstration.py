"""Tells the story of three hosts: found, cut off, healed, killed, given another key; nothing acknowledged is lost.

Runs in the network namespace of the clients. For the arguments, see stage.py.
"""

import json
import signal
import subprocess
import time

import stage
from nodes import Failed, Publisher, spread, wait_until
from stage import LIBRARIES, TOPIC, binary, say

RATE = 100


def wait_for_producers(asked, expected, patience=60.0):
    """Waits until every node in `asked` finds exactly `expected`; returns the seconds."""
    hosts = {(node.host, 4150) for node in expected}
    started = time.monotonic()
    for node in asked:
        wait_until(f"{node.name} finds {sorted(hosts)}", lambda: node.found(TOPIC) == hosts, patience=patience)
    return time.monotonic() - started


def first_publish(nodes, count):
    """From the first PUB of a new topic on the last node until lookups on the first name it."""
    first, last = nodes[0], nodes[-1]
    publisher, times = Publisher(last.host, last.tcp), []
    for number in range(count):
        topic, started = f"new{number}", time.monotonic()
        publisher.publish(topic, b"x")
        wait_until(f"{topic} is found", lambda: (last.host, 4150) in (first.found(topic) or ()), every=0.001)
        times.append(time.monotonic() - started)
    return times


def key(secret, *words, stdin=None):
    command = [binary, "key", *words, "--http-address=10.77.0.1:4151", f"--cluster-secret-file={secret}"]
    ended = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60)
    if ended.returncode != 0:
        raise Failed(f"bruit key {words[0]} ended with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def rotate(old, new):
    with open(new) as file:
        text = file.read()
    stale = json.loads(key(old, "list"))["nodes"][0]["keys"][0]["fingerprint"]
    fresh = json.loads(key(old, "install", "-", stdin=text))["fingerprint"]
    for secret, words in [(old, ["install", "-"]), (old, ["use", fresh]), (new, ["remove", stale])]:
        say(f"bruit key {words[0]}: " + key(secret, *words, "-o", "table", stdin=text).strip())


def story(cable):
    secrets = [stage.new_secret(name) for name in ("secret", "next")]
    started = time.monotonic()
    one, two, three = nodes = [stage.Host(number, secrets[0], [1]).start() for number in (1, 2, 3)]
    stage.wait_until_all_meet()
    say(f"three nodes see each other, {time.monotonic() - started:.2f} s after the first was started")

    one.post(f"/topic/create?topic={TOPIC}")
    for library in LIBRARIES:
        one.post(f"/channel/create?topic={TOPIC}&channel={library}")
    for node in nodes:
        wait_until(f"{node.name} knows both channels", lambda: node.channels(TOPIC) == set(LIBRARIES))
    say("a topic with two channels was made on node 1; the others have it with the first message there")

    stage.start_consumers(9, "clients/{}_lookup", "10.77.0.1:4151", "0")
    stage.start_publishers(RATE)
    wait_for_producers(nodes, nodes)
    stage.news_from(1, 2, 3)
    say(f"pynsq and nsqjs, told of node 1 only, get what is published on all three ({RATE}/s each)")
    say(f"new topic on node 3 until lookup on node 1: {spread(first_publish(nodes, 50))}")

    cable.tell("cut w3")
    gone = wait_for_producers([one, two], [one, two])
    say(f"node 3 is cut off: gone from the lookups of the others after {gone:.2f} s")
    time.sleep(5)
    cable.tell("heal w3")
    back = wait_for_producers(nodes, nodes)
    say(f"healed: all three are in every lookup again after {back:.2f} s")
    stage.news_from(3)
    say("what was published on node 3 meanwhile is coming in")

    two.kill(signal.SIGKILL)
    gone = wait_for_producers([one, three], [one, three])
    say(f"node 2 was killed with -9: gone from the lookups of the others after {gone:.2f} s")
    two.start()
    back = wait_for_producers(nodes, nodes)
    stage.news_from(2)
    say(f"started again: in every lookup {back:.2f} s after it served, and its messages come")

    rotate(*secrets)
    stage.wait_until_all_meet()
    stage.news_from(1, 2, 3)
    say("the key is another one; all nodes are there and messages flow")

    stage.deliver_the_rest()
    stage.count()


stage.tell(story, (1, 2, 3, 9), delay_ms=5, loss=0.01)
