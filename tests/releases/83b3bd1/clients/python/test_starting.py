"""A worker's start behind a buffering sidecar, whose node is away or refuses."""

import json
import re
import socket
from pathlib import Path

import pytest
from conftest import QUEUE, TIMEOUT, Programs, until

import bruit
from bruit._process import find_binary
from bruit.testing import Node


def sidecar(programs: Programs, node: str, *flags: str) -> str:
    ports = ["--http-address=127.0.0.1:0", "--tcp-address=127.0.0.1:0"]
    programs.start(find_binary(), "sidecar", f"--node={node}", "--buffer=buffer", *ports, *flags)
    listening = re.compile(r"HTTP: listening on (\S+)\n")
    until(lambda: listening.search(programs.log()))
    return str(listening.findall(programs.log())[0])


def test_the_node_comes_later(programs: Programs, unused_address: str, caplog: pytest.LogCaptureFixture) -> None:
    address = sidecar(programs, unused_address)
    hasty = bruit.worker(QUEUE, client=bruit.Client(address, timeout=0.2))(print)
    with pytest.raises(bruit.UnavailableError, match=r"may be cut off.*fail_fast=False"), hasty.running():
        pass

    client = bruit.Client(address, timeout=3)
    orders: list[bruit.Message] = []
    ticks: list[bruit.Message] = []
    bill = bruit.worker(QUEUE, client=client, fail_fast=False, max_attempts=3)(orders.append)
    tick = bruit.worker("ticks/clock", client=client, fail_fast=False, cron="* * * * * *")(ticks.append)
    with bill.running(), tick.running():
        assert bruit.Client(address).publish("orders", "early") is None
        until(lambda: caplog.text.count("cannot start yet") >= 2)
        ports = [f"--http-address={unused_address}", "--tcp-address=127.0.0.1:0", "--gossip-address="]
        programs.start("env", "-i", find_binary(), "serve", "--data-path=data", *ports)
        until(lambda: orders and ticks)
    assert orders[0].text() == "early"
    assert bruit.Client(address).declare(QUEUE).inherited == {"max-attempts": "3"}


def test_a_refusal_names_the_sidecars_token(programs: Programs, tmp_path: Path) -> None:
    rights = [{"topic": "^other$", "permissions": ["publish", "subscribe"]}]
    (tmp_path / "tokens.json").write_text(json.dumps({"tokens": [{"token": "s3cret", "authorizations": rights}]}))
    (tmp_path / "token").write_text("s3cret")
    with Node(f"--auth-tokens-file={tmp_path}/tokens.json", "--http-auth=all") as node:
        bill = bruit.worker(QUEUE, client=bruit.Client(sidecar(programs, node.address, "--token-file=token")))(print)
        with pytest.raises(bruit.PermissionDeniedError, match=r"sidecar's token.*fail_fast=False"), bill.running():
            pass


def test_a_stop_does_not_wait_for_a_held_request() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        client = bruit.Client(f"127.0.0.1:{silent.getsockname()[1]}", timeout=3 * TIMEOUT, discover=False)
        with bruit.worker(QUEUE, client=client, fail_fast=False)(print).running():
            held, _ = silent.accept()
            assert held.recv(65536).startswith(b"POST /pull")

        # The request has not timed out, or the connection would have ended.
        with held, pytest.raises(BlockingIOError):
            held.recv(1, socket.MSG_DONTWAIT)
