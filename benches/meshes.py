"""Nodes on loopback and `bruit bench`, for the scripts that compare one setting of a mesh with another."""

import contextlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
BRUIT = os.environ.get("BRUIT_BIN", str(TARGET / "release" / "bruit"))


class Node:
    """A running node."""

    def __init__(self, directory, seed=None, *extra, binary=BRUIT):
        self.command = [binary, "--tcp-address=127.0.0.1:0", "--http-address=127.0.0.1:0",
                        "--gossip-address=127.0.0.1:0", f"--data-path={directory}", *extra]
        if seed:
            self.command.append(f"--join={seed.gossip}")
        self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, stderr=subprocess.PIPE, text=True)
        found = {}
        for line in self.process.stderr:
            name, _, rest = line.partition(": listening on ")
            if rest:
                found[name] = rest.split()[0]
            if line.startswith("data:"):
                break
        self.tcp, self.http, self.gossip = found["TCP"], found["HTTP"], found["gossip"]

    def cpu(self):
        """Seconds of CPU time of each running thread, by the scheduler's own count. The data plane comes first."""
        tasks = sorted(Path(f"/proc/{self.process.pid}/task").iterdir(), key=lambda task: int(task.name) != self.process.pid)
        return {task.name: int((task / "schedstat").read_text().split()[0]) / 1e9 for task in tasks}

    def cpu_since(self, before):
        return [seconds - before.get(thread, 0) for thread, seconds in self.cpu().items()]

    def get(self, path):
        with urllib.request.urlopen(f"http://{self.http}{path}", timeout=10) as answer:
            return json.load(answer)

    def post(self, target, body=b"", **parameters):
        self.post_all([f"{target}?{urllib.parse.urlencode(parameters)}" if parameters else target], body)

    def post_all(self, targets, body=b""):
        """Posts over one connection."""
        with contextlib.closing(http.client.HTTPConnection(self.http, timeout=60)) as connection:
            for target in targets:
                connection.request("POST", f"/{target}", body)
                answer = connection.getresponse()
                text = answer.read()
                assert answer.status == 200, (target, text)

    def create(self, topic, channel="bench"):
        self.post_all([f"topic/create?topic={topic}", f"channel/create?topic={topic}&channel={channel}"])

    def stop(self):
        self.process.terminate()
        self.process.wait()


class Mesh:
    """Nodes that know each other; stopped at the end of a `with`."""

    def __init__(self, count, *extra, fill=None, binary=BRUIT):
        """With `fill`, nodes join after that was called with them: many names cost less when they spread all at once."""
        self.directory = tempfile.TemporaryDirectory(prefix="bruit-bench-")
        self.nodes = []
        for number in range(count):
            seed = self.nodes[0] if self.nodes and not fill else None
            self.nodes.append(Node(f"{self.directory.name}/{number}", seed, *extra, binary=binary))
        if fill:
            fill(self.nodes)
            for node in self.nodes[1:]:
                node.post(f"mesh/join?peer={self.nodes[0].gossip}")

    def __enter__(self):
        deadline = time.monotonic() + 30 + len(self.nodes)
        while any(self.alive(node) < len(self.nodes) for node in self.nodes):
            if time.monotonic() > deadline:
                sys.exit("the nodes do not find each other")
            time.sleep(0.05)
        return self

    def bench(self, what, *args):
        """Runs `bruit bench` against the first node, and counts the CPU time of all."""
        pids = [f"--pid={node.process.pid}" for node in self.nodes]
        return bench(what, f"--nsqd-tcp-address={self.nodes[0].tcp}", *pids, *args)

    @staticmethod
    def alive(node):
        return sum(member["state"] == "alive" for member in node.get("/mesh/members")["members"])

    def __exit__(self, *_):
        for node in self.nodes:
            node.stop()
        self.directory.cleanup()


def bench(what, *args):
    """Runs `bruit bench`; returns its result."""
    done = subprocess.run([BRUIT, "bench", what, "--json", *args], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"bruit bench {what} {' '.join(args)}: {done.stderr or done.stdout}")
    return json.loads(done.stdout)
