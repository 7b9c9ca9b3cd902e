"""What a behaviour is tested with: nodes that keep their addresses, and drivers."""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import tempfile
import threading
from collections.abc import Callable, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness import ENV, TIMEOUT, Failed, Node, request, reserved_port, until

TOPIC, CHANNEL = "orders", "billing"
QUEUE = f"topic={TOPIC}&channel={CHANNEL}"

Event = dict[str, Any]


class Refused(Failed):
    """A command has ended with an error."""

    def __init__(self, reply: Event) -> None:
        super().__init__(f"{reply['error']}: {reply['text']}")
        self.kind: str = reply["error"]


class Driver:
    """A running driver, and all that it has said."""

    def __init__(self, command: Sequence[str], log: Path, lease: int) -> None:
        with log.open("ab") as stderr:
            self.process = subprocess.Popen(command, env=ENV, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr)
        self.lease = lease
        self.refs = itertools.count(1)
        self.replies: dict[int, Event] = {}
        self.jobs: list[Event] = []
        self.lost: set[int] = set()
        self.resets = 0
        self.batches: list[Event] = []
        self.finished: set[int] = set()
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        assert self.process.stdout
        for event in map(json.loads, self.process.stdout):
            if "ref" in event:
                self.replies[event["ref"]] = event
            elif event["event"] == "job":
                self.jobs.append(event)
            elif event["event"] == "reset":
                self.resets += 1
            elif event["event"] == "batch":
                self.batches.append(event)
            else:
                self.lost.add(event["job"])

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def until(self, what: str, condition: Callable[[], object], every: float = 0.02) -> None:
        until(what, lambda: self.process.poll() is not None or condition(), every)
        assert self.process.poll() is None, f"the driver has ended with {self.process.returncode} before {what}"

    def send(self, do: str, **fields: object) -> int:
        assert self.process.stdin
        ref = next(self.refs)
        self.process.stdin.write(json.dumps({"ref": ref, "do": do, **fields}).encode() + b"\n")
        self.process.stdin.flush()
        return ref

    def reply(self, ref: int) -> Any:
        self.until(f"command {ref} has its reply", lambda: ref in self.replies)
        if "error" in self.replies[ref]:
            raise Refused(self.replies[ref])
        return self.replies[ref].get("ok")

    def call(self, do: str, **fields: object) -> Any:
        return self.reply(self.send(do, **fields))

    def start_publish(self, body: str, **fields: object) -> int:
        return self.send("publish", **{"topic": TOPIC, "body": body, "headers": {}, "delay_ms": None, **fields})

    def publish(self, body: str, **fields: object) -> Any:
        return self.reply(self.start_publish(body, **fields))

    def work(self, concurrency: int = 1, channel: str | None = CHANNEL, **fields: object) -> None:
        self.call("work", topic=TOPIC, channel=channel, concurrency=concurrency, lease_ms=self.lease * 1000, **fields)

    def job(self, number: int) -> Event:
        """Wait for a delivery. The first has the number 1."""
        self.until(f"job {number} starts", lambda: len(self.jobs) >= number)
        return self.jobs[number - 1]

    def finish(self, job: Event, how: str = "ack", text: str = "", **fields: object) -> None:
        self.finished.add(job["job"])
        self.send("finish", job=job["job"], how=how, text=text, **fields)

    def ack_until(self, what: str, condition: Callable[[], object]) -> None:
        def step() -> object:
            for job in self.jobs:
                if job["job"] not in self.finished:
                    self.finish(job)
            return condition()

        self.until(what, step, every=0.1)

    def bodies(self) -> list[str]:
        return sorted(job["body"] for job in self.jobs)


class Stage(contextlib.ExitStack):
    """The processes and files of one test. They go at the end of a `with`."""

    def __init__(self, command: Sequence[str]) -> None:
        super().__init__()
        self.command = command
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="bruit-behaviour-")))
        self.log = self.folder / "drivers.log"
        self.log.touch()
        self.nodes: list[Node] = []
        # In seconds. Unless a test is about leases, none ends by itself.
        self.lease = 600

    def start(self, *flags: str, count: int = 1, policies: Sequence[str] = (), host: str = "127.0.0.1") -> Node:
        """Start a mesh that has the queue, and return its first node. To a client, 127.0.0.2 is another host."""
        shared = [*flags, "--min-free-disk=0", f"--cluster-name={self.folder.name}", f"--msg-timeout={self.lease}s"]
        shared += [f"--broadcast-address={host}", *(f"--policy={TOPIC}/{CHANNEL}: {policy}" for policy in policies)]
        for number in range(count):
            ports = [f"--{kind}-address={host}:{reserved_port()}" for kind in ("tcp", "http")]
            seeds = [f"--join={node.gossip}" for node in self.nodes]
            self.nodes.append(self.adopt(Node(self.folder, *shared, *ports, *seeds, data=f"node{number}")))

        until("the nodes see each other", lambda: all(node.alive() == count for node in self.nodes))
        self.post(f"/topic/create?topic={TOPIC}")
        self.post(f"/channel/create?{QUEUE}")
        return self.nodes[0]

    def adopt(self, node: Node) -> Node:
        self.callback(node.crash)
        return node.serving()

    def start_again(self, number: int = 0) -> None:
        self.nodes[number] = self.adopt(self.nodes[number].again())

    def wait_until_safe(self) -> None:
        def is_safe(node: Node) -> bool:
            return node.alive() == len(self.nodes) and request(node.http, "/health/safe")[0] == 200

        until("any node may stop", lambda: all(map(is_safe, self.nodes)), every=0.3)

    def driver(self, *addresses: str, token_file: Path | None = None, timeout: int = TIMEOUT * 2 // 3) -> Driver:
        """Start a driver that is given these addresses, or else that of the first node."""
        driver = Driver(self.command, self.log, self.lease)
        self.callback(driver.kill)
        nodes = addresses or [self.nodes[0].http]
        driver.call("connect", nodes=nodes, token_file=token_file and str(token_file), timeout_ms=timeout * 1000)
        return driver

    def proxy(self, respond: Callable[[str, str, str], tuple[int, Any]], tokens: list[str] | None = None) -> str:
        """Serve what `respond` makes of each target, method and body, and return the address.

        The tokens that arrive are added to `tokens`. A 401 or 403 passes for a node's.
        """

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                if tokens is not None:
                    tokens.extend(self.headers.get_all("Authorization", []))
                status, document = respond(self.path, self.command, body)
                self.send_response_only(status)
                if status in (401, 403):
                    self.send_header("X-NSQ-Content-Type", "nsq; version=1.0")
                self.end_headers()
                with contextlib.suppress(OSError):
                    self.wfile.write(json.dumps(document).encode())

            do_GET = do_POST

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def published(self) -> list[int]:
        """How many messages each node has taken."""
        stats = [node.get(f"/stats?format=json&topic={TOPIC}") for node in self.nodes]
        return [sum(topic["message_count"] for topic in each["topics"] or []) for each in stats]

    def post(self, target: str) -> Any:
        status, answer = request(self.nodes[0].http, target, "POST", headers={"Authorization": "Bearer operator"})
        assert status == 200, f"{target}: {status} {answer}"
        return answer

    def allow(self, *tokens: str) -> list[str]:
        """Make these the clients' tokens, and return the flags for a node that asks for them."""
        rights = [{"topic": ".*", "permissions": ["publish", "subscribe"]}]
        entries = [{"token": token, "authorizations": rights} for token in tokens]
        path = self.write("tokens.json", json.dumps({"tokens": [{"token": "operator", "scopes": ["admin"]}, *entries]}))
        return [f"--auth-tokens-file={path}", "--http-auth=changes"]

    def write(self, name: str, text: str) -> Path:
        """Replace a file in one step, since it may be read at any moment."""
        (self.folder / "new").write_text(text)
        return (self.folder / "new").replace(self.folder / name)

    def count(self, *figures: str) -> int:
        """The sum of the queue's figures at the running nodes."""
        stats = [node.get(f"/stats?format=json&{QUEUE}") for node in self.nodes if node.poll() is None]
        channels = [channel for each in stats for topic in each["topics"] or [] for channel in topic["channels"]]
        return sum(channel[figure] for channel in channels for figure in figures)

    def is_empty(self) -> bool:
        return self.count("depth", "in_flight_count", "deferred_count") == 0

    def dead(self) -> list[Event]:
        status, answer = request(self.nodes[0].http, f"/messages?{QUEUE}.dead")
        return list(answer["messages"]) if status == 200 else []


def unused_address() -> str:
    """An address that refuses connections, until a node of this test listens there."""
    return f"127.0.0.1:{reserved_port()}"
