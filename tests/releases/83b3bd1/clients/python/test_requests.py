"""Bursts, shared connections, and what a proxy may make of a response."""

import asyncio
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import parse_headers
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest
from conftest import TIMEOUT, received

import bruit
from bruit.testing import Node

OK = b"HTTP/1.1 200 OK\r\n"
STORED = OK + b'Content-Length: 10\r\n\r\n{"id":"a"}'
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


@contextmanager
def serving(*pieces: bytes, pause: float = 0, closes: bool = False) -> Iterator[tuple[str, list[object]]]:
    """Give each request the same response. Yields the address, and the connections so far."""
    connections: list[object] = []

    class Handler(StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            connections.append(self.client_address)
            with suppress(OSError):
                while self.rfile.readline():
                    self.rfile.read(int(parse_headers(self.rfile)["Content-Length"]))
                    for piece in pieces:
                        time.sleep(pause)
                        self.wfile.write(piece)
                    if closes:
                        return

    class Server(ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", connections
        finally:
            server.shutdown()


def burst(client: bruit.AsyncClient, count: int) -> list[str | BaseException | None]:
    async def main() -> list[str | BaseException | None]:
        return await asyncio.gather(*(client.publish("orders", it) for it in range(count)), return_exceptions=True)

    return asyncio.run(main())


def test_a_burst_may_take_longer_than_the_timeout() -> None:
    with serving(STORED, pause=0.3) as (address, _):
        assert set(burst(bruit.AsyncClient(address, timeout=4, discover=False), 1500)) == {"a"}


def test_a_burst_fails_at_a_silent_node() -> None:
    with serving() as (address, _):
        results = burst(bruit.AsyncClient(address, timeout=0.3, discover=False), 300)
    assert {type(result) for result in results} == {bruit.UnavailableError}


@pytest.mark.parametrize(
    "response",
    [STORED, b"HTTP/1.1 100 Continue\r\n\r\n" + STORED, CHUNKED + b'4;x\r\n{"id\r\n6\r\n":"a"}\r\n0\r\nA: b\r\n\r\n'],
)
def test_clients_share_a_connection(response: bytes) -> None:
    with serving(*(bytes([byte]) for byte in response), pause=0.0001) as (address, connections):
        assert bruit.Client(address, discover=False).publish("orders", 1) == "a"
        assert burst(bruit.AsyncClient(address, discover=False), 1) == ["a"]
    assert len(connections) == 1


@pytest.mark.parametrize("response", [STORED, b'HTTP/1.0 200 OK\r\n\r\n{"id":"a"}'])
def test_a_closed_connection_is_replaced(response: bytes) -> None:
    with serving(response, closes=True) as (address, _):
        assert [bruit.Client(address, discover=False).publish("orders", it) for it in range(2)] == ["a", "a"]


@pytest.mark.parametrize(
    "response", [STORED[:-1], b"x" * 200_000, b"?\r\n\r\n", STORED.replace(b"10", b"-1"), CHUNKED + b"z\r\n"], ids=len
)
def test_a_broken_response_is_a_failure_of_the_node(response: bytes) -> None:
    with serving(response, closes=True) as (address, _), pytest.raises(bruit.UnavailableError):
        bruit.Client(address, timeout=0.1, discover=False).publish("orders", 1)


def test_a_slow_token_counts_towards_the_timeout() -> None:
    release = threading.Event()
    with pytest.raises(bruit.UnavailableError, match="token"):
        bruit.Client(token=lambda: str(release.wait(TIMEOUT)), timeout=0.1).publish("orders", 1)
    release.set()


def test_a_uuid_is_a_key(bruit_node: Node) -> None:
    key = uuid.uuid4()
    bruit_node.client.publish("orders", 1, key=key)
    assert received(bruit_node)[0].key == str(key)
