"""What the demonstrations share: producers, consumers of two libraries, and the count of what went in and came out.

The first arguments are the prefix of the namespaces, the binary, the directory with the client libraries, and a scratch
directory. Node N has the address 10.77.0.N in namespace PREFIX-N.
"""

import os
import subprocess
import sys
import time

from nodes import Cable, Failed, Node, lines, wait_until

prefix, binary, clients, directory = sys.argv[1:5]
HERE = os.path.dirname(os.path.abspath(__file__))
TOPIC, LIBRARIES = "orders", ("pynsq", "nsqjs")
began = time.monotonic()
hosts, publishers, consumers = [], [], []


def say(text):
    print(f"[{time.monotonic() - began:6.1f} s] {text}", flush=True)


def inside(number):
    return ["ip", "netns", "exec", f"{prefix}-{number}"]


def new_secret(name):
    with open(f"{directory}/{name}", "w") as file:
        subprocess.run([binary, "key", "generate"], stdout=file, check=True)
    return file.name


class Host(Node):
    def __init__(self, number, secret, seeds):
        self.number, host = number, f"10.77.0.{number}"
        args = [f"--tcp-address={host}:4150", f"--http-address={host}:4151", f"--gossip-address={host}:4160",
                f"--cluster-secret-file={secret}", f"--topology-zone=zone{number}"]
        args += [f"--join=10.77.0.{other}:4160" for other in seeds if other != number]
        super().__init__(binary, directory, f"node{number}", args, f"{prefix}-{number}", host)
        hosts.append(self)


def wait_until_all_meet(every=0.01):
    for node in hosts:
        wait_until(f"{node.name} sees {len(hosts)} nodes", lambda: len(node.alive()) == len(hosts), every)


def start_publishers(rate):
    for node in hosts:
        command = [*inside(node.number), sys.executable, f"{HERE}/publisher.py", node.host, "4150", TOPIC]
        publishers.append(subprocess.Popen([*command, f"p{node.number}", str(rate), f"{directory}/acknowledged{node.number}"]))


def start_consumers(number, script, address, *more):
    """Starts a consumer of each library on a host. In `script`, {} stands for the library."""
    environment = {**os.environ, "NODE_PATH": f"{clients}/js/node_modules"}
    for library, program, ending in zip(LIBRARIES, (f"{clients}/py/bin/python", "node"), ("py", "js")):
        command = [*inside(number), program, f"{HERE}/../{script.format(library)}.{ending}", address, TOPIC, library, *more]
        out, err = open(f"{directory}/{library}.received", "wb"), open(f"{directory}/{library}.log", "wb")
        consumers.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err, env=environment))


def news_from(*numbers):
    """Waits until messages that are newer than now have come from these producers to every consumer."""
    for number in numbers:
        have = len(lines(f"{directory}/acknowledged{number}"))
        for library in LIBRARIES:
            last = lambda: max((int(body.split("-")[1]) for body in lines(f"{directory}/{library}.received")
                                if body.startswith(f"p{number}-")), default=-1)
            wait_until(f"{library} gets news of node {number}", lambda: last() >= have, every=0.2)


def deliver_the_rest():
    for publisher in publishers:
        publisher.terminate()
        publisher.wait()
    for node in hosts:
        wait_until(f"{node.name} has delivered everything",
                   lambda: [*node.backlog(TOPIC).values()] == [0] * len(LIBRARIES), every=0.5, patience=180)


def all_acknowledged():
    return {body for node in hosts for body in lines(f"{directory}/acknowledged{node.number}")}


def count():
    """Compares what was acknowledged with what came out.

    A consumer writes down a message before it finishes it, so all of them are in the files by now.
    """
    acknowledged = all_acknowledged()
    lost = not acknowledged
    for library in LIBRARIES:
        received = lines(f"{directory}/{library}.received")
        missing = acknowledged - set(received)
        again = len(received) - len(set(received))
        say(f"channel {library}: {len(acknowledged)} acknowledged, {len(acknowledged & set(received))} of them "
            f"received, {len(missing)} missing, {again} deliveries were repeated ones")
        if missing:
            print(f"missing: {sorted(missing)[:20]}", file=sys.stderr)
        lost = lost or bool(missing)
    if lost:
        raise Failed("an acknowledged message is missing")


def tell(story, ends, delay_ms, loss):
    """Runs `story` with a cable between the namespaces `ends`, and stops all that it has started."""
    cable = Cable(prefix, ends, delay_ms, loss)
    try:
        story(cable)
        carried, lost = cable.tell("end")
        say(f"the cable ({delay_ms} ms, {loss:.1%} loss) carried {carried} frames and lost {lost}")
        print("shown")
    except Failed as failed:
        for node in hosts:
            print(f"--- {node.name}", *lines(node.log_path)[-15:], sep="\n", file=sys.stderr)
        sys.exit(f"failed: {failed}")
    finally:
        for client in publishers + consumers:
            client.kill()
        for node in hosts:
            node.stop()
        cable.stop()
