"""What the tests share: waiting, reading a queue, and programs that run beside them."""

import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import bruit
from bruit.testing import Node

QUEUE = "orders/billing"
# This only turns a hang into a failure.
TIMEOUT = 90


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)


def received(node: Node, queue: str = QUEUE) -> list[bruit.Message]:
    messages: list[bruit.Message] = []
    node.drain(bruit.worker(queue)(messages.append))
    return messages


def causes(node: Node) -> list[str]:
    """The first line of each dead letter's error."""
    return [str(letter.error).splitlines()[0] for letter in node.dead(QUEUE)]


class Programs(ExitStack):
    """They run in `folder`, share one log, and end with the test."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        with (self.folder / "log").open("ab") as log:
            process = self.enter_context(subprocess.Popen(words, cwd=self.folder, stdout=log, stderr=log))
        self.callback(process.kill)
        return process

    def run(self, *words: str) -> None:
        assert self.start(*words).wait(TIMEOUT) == 0, self.log()

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def wait_for(self, text: str) -> None:
        until(lambda: text in self.log())


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with Programs(tmp_path) as programs:
        yield programs


@pytest.fixture
def unused_address() -> Iterator[str]:
    """It refuses connections until the test listens there, and the system gives it to nobody else."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{holder.getsockname()[1]}"


@pytest.fixture(autouse=True)
def own_environment(monkeypatch: pytest.MonkeyPatch, unused_address: str) -> None:
    """A test without a node of its own must not reach the developer's."""
    monkeypatch.setenv("BRUIT_NODE", unused_address)
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.delenv("BRUIT_NODES", raising=False)
    monkeypatch.delenv("BRUIT_TOKEN", raising=False)
    if "BRUIT_BIN" in os.environ:
        monkeypatch.setenv("BRUIT_BIN", os.path.abspath(os.environ["BRUIT_BIN"]))
