"""The fields of errors, and proxies that respond in a node's place."""

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from conftest import until

import bruit
from bruit.testing import Node


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Node("--max-msg-size=100", "--max-body-size=1000", "--max-schedule=90m") as node:
        yield node


@contextmanager
def proxy(node: Node, status: int | None = None) -> Iterator[str]:
    """It responds with a page of this status, or else passes requests on and strips the node's own headers."""

    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if status:
                return self.send_error(status)
            with closing(HTTPConnection(node.address)) as connection:
                connection.request("POST", self.path, body)
                response = connection.getresponse()
                self.send_response(response.status)
                self.send_header("Content-Type", response.headers["Content-Type"])
                self.end_headers()
                self.wfile.write(response.read())

    with serving(Proxy) as address:
        yield address


@contextmanager
def serving(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def fields(client: bruit.Client, second: object, topic: str = "orders") -> tuple[object, ...]:
    try:
        client.publish_many(topic, ["a", second])
    except bruit.BruitError as error:
        return type(error), error.code, error.index, error.limit
    return ()


@pytest.mark.parametrize("is_stripped", [False, True])
def test_an_error_has_fields_even_if_only_its_sentence_arrives(node: Node, is_stripped: bool) -> None:
    with proxy(node) as stripping:
        client = bruit.Client(stripping if is_stripped else node.address)
        assert fields(client, "x" * 101) == (bruit.InvalidMessageError, "message_too_large", 1, 100)
        assert fields(client, "x" * 1001)[1:3] == ("body_too_large", None)
        assert fields(client, bruit.Outgoing("b", delay=7200))[1:] == ("delay_too_long", 1, 5_400_000)

        node.client.declare("full/c", max_depth="1 refuse")
        until(lambda: fields(client, "b", "full") == (bruit.QueueFullError, "full", None, None))


@pytest.mark.parametrize("status", [302, 400, 403, 404, 429, 500])
def test_a_page_leads_to_the_next_address(node: Node, status: int) -> None:
    with proxy(node, status) as page:
        assert bruit.Client([page, node.address]).publish("orders", "a")


def test_a_413_is_final_and_so_is_what_all_proxies_refuse(node: Node) -> None:
    with proxy(node, 413) as strict, proxy(node, 403) as one, proxy(node, 403) as other:
        assert fields(bruit.Client([strict, node.address]), "b") == (bruit.InvalidMessageError, None, None, None)
        assert fields(bruit.Client([one, other]), "b") == (bruit.PermissionDeniedError, None, None, None)


def test_an_address_that_is_down_gets_one_try_after_a_page(node: Node, unused_address: str) -> None:
    seen = []

    class Forbidding(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            seen.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_error(403)

    with serving(Forbidding) as page:
        with pytest.raises(bruit.PermissionDeniedError):
            bruit.Client([page, unused_address]).publish("orders", "a")
        assert len(seen) == 1
        assert bruit.Client([page, unused_address, node.address]).publish("orders", "a")


def test_a_call_that_gives_up_has_the_code_of_the_node() -> None:
    with Node("--when-alone=refuse") as alone:
        client = bruit.Client(alone.address, timeout=0.5)
        until(lambda: fields(client, "b") == (bruit.UnavailableError, "too_few_nodes", None, 2))


@contextmanager
def refusing_tokens(status: int, message: str) -> Iterator[tuple[str, list[str]]]:
    """The address of a stand-in for a node, and the publishes that it has had."""
    seen: list[str] = []

    class Refusing(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            seen.append(self.path)
            self.send_response(status)
            self.send_header("X-NSQ-Content-Type", "nsq; version=1.0")
            self.end_headers()
            self.wfile.write(f'{{"message":"{message}"}}'.encode())

    with serving(Refusing) as address:
        yield address, seen


@pytest.mark.parametrize(("status", "message"), [(401, "UNAUTHORIZED"), (503, "AUTH_FAILED")])
def test_publishes_move_to_a_node_that_takes_the_token(node: Node, status: int, message: str) -> None:
    with refusing_tokens(status, message) as (address, seen):
        client = bruit.Client([address, node.address])
        assert all(client.publish("orders", body) for body in "abc")
        assert len(seen) == 1


def test_a_token_that_no_node_takes_gets_one_round(unused_address: str, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("expired")
    with refusing_tokens(503, "AUTH_FAILED") as (one, first), refusing_tokens(401, "UNAUTHORIZED") as (other, second):
        client = bruit.Client([one, other, unused_address], token_file=tmp_path / "token")
        with pytest.raises(bruit.PermissionDeniedError, match="token_file") as raised:
            client.publish("orders", "a")
        assert (raised.value.code, len(first), len(second)) == ("unauthorized", 1, 1)
