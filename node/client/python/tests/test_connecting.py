import json
import pickle
import re
import threading
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from conftest import QUEUE, Programs, received, until

import bruit
from bruit._nodes import Address, Nodes, parse_address
from bruit._process import find_binary
from bruit.testing import Node


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[Node]:
    rights = [{"topic": "^orders$", "permissions": ["publish", "subscribe"]}]
    tokens = tmp_path / "tokens.json"
    tokens.write_text(json.dumps({"tokens": [{"token": "s3cret", "authorizations": rights}]}))
    with Node(f"--auth-tokens-file={tokens}", "--http-auth=all") as node:
        yield node


@pytest.mark.parametrize(
    ("text", "url"),
    [("a", "http://a:4151"), ("a:80", "http://a:80"), ("https://a/", "https://a:4152"), ("[::1]:1", "http://[::1]:1")],
)
def test_addresses_are_written_as_for_the_commands(text: str, url: str) -> None:
    assert parse_address(text).url == url


@pytest.mark.parametrize("text", ["a:b", "a b", "a..b", "redis://a", "a/path", ":1", "a:99999"])
def test_a_bad_address_is_refused(text: str) -> None:
    with pytest.raises(bruit.InvalidRequestError, match="write HOST"):
        parse_address(text)


def test_the_environment_names_more_nodes(
    bruit_node: Node, unused_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BRUIT_NODE", unused_address)
    assert bruit.Client().publish("orders", "a")


def test_a_client_returns_to_its_first_node(bruit_node: Node, unused_address: str, programs: Programs) -> None:
    client = bruit.Client([unused_address, bruit_node.address])
    client.publish("orders", "a")
    with Node() as first:
        flags = [f"--node={first.address}", f"--http-address={unused_address}", "--tcp-address=127.0.0.1:0"]
        programs.start(find_binary(), "sidecar", *flags)
        until(lambda: client.publish("orders", "b") and received(first))


def test_a_call_tries_all_nodes_before_another_address_of_one() -> None:
    proxy = parse_address("https://localhost:1")
    nodes = Nodes([proxy], discovers=True, zone=None, spread=None)
    others = [{"id": str(port), "host": "127.0.0.1", "https_port": port} for port in (2, 3, 4)]
    nodes.learn(proxy, {"others": others, "reached": "indirectly"})
    # With a certificate that has both the proxy's name and its own, each node is there twice.
    for node in nodes.named:
        nodes.admit(node)
    nodes.move_on("publish", proxy)

    tried: list[Address] = []
    for _ in nodes.all:
        tried.append(nodes.next_after("publish", tried))
        nodes.move_on("publish", tried[-1])
    assert sorted(node.port for node in tried[:4]) == [1, 2, 3, 4]
    assert set(tried) == set(nodes.all)


@pytest.mark.parametrize(
    ("status", "page", "said"),
    [
        (301, "", "301 Moved Permanently, to https://localhost/publish"),
        (400, "<html>\n<title>400 Not for\nthis port</title><body>", "400 Not for this port"),
        (403, "not from here\n", "403 not from here"),
    ],
)
def test_the_refusal_of_a_proxy_has_its_address_and_reason(status: int, page: str, said: str) -> None:
    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(status)
            if status == 301:
                self.send_header("Location", f"https://localhost{self.path}")
            self.end_headers()
            self.wfile.write(page.encode())

    with HTTPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        with pytest.raises(bruit.BruitError, match=f"^{url}: HTTP status {said}(:|$)"):
            bruit.Client(url).publish("orders", "a")


def test_the_port_for_nsq_is_no_node(bruit_node: Node) -> None:
    with pytest.raises(bruit.UnavailableError, match="HTTP port"):
        bruit.Client(bruit_node.environment["NSQD_TCP_ADDRESS"], timeout=0.3).publish("orders", "a")


def test_a_token_comes_from_the_environment(guarded: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    client = bruit.Client(guarded.address)
    with pytest.raises(bruit.PermissionDeniedError, match="BRUIT_TOKEN"):
        client.publish("orders", "a")

    monkeypatch.setenv("BRUIT_TOKEN", "s3cret")
    assert client.publish("orders", "a")
    with pytest.raises(bruit.PermissionDeniedError) as refusal:
        client.publish("salaries", "a")
    assert "s3cret" not in str(refusal.value)


def test_a_function_is_asked_again_after_a_refusal(guarded: Node) -> None:
    assert bruit.Client(guarded.address, token=["s3cret", "expired"].pop).publish("orders", "a")


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(bruit.PermissionDeniedError, match="nowhere"):
        bruit.Client(token_file=tmp_path / "nowhere").publish("orders", "a")
    with pytest.raises(bruit.InvalidRequestError, match="ca_file"):
        bruit.Client(ca_file=tmp_path / "nowhere")


def test_only_a_worker_with_policies_needs_to_manage(guarded: Node) -> None:
    client = bruit.Client(guarded.address, token="s3cret")
    seen: list[bruit.Message] = []
    with bruit.worker(QUEUE, client=client)(seen.append).running():
        client.publish("orders", "a")
        until(lambda: seen)
    with pytest.raises(bruit.PermissionDeniedError, match="/declare"):
        bruit.worker(QUEUE, client=client, max_attempts=3)(seen.append).run()


def certificate(programs: Programs, name: str) -> tuple[Path, Path]:
    cert, key = programs.folder / "cert.pem", programs.folder / "key.pem"
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    programs.run(*request.split(), "-addext", f"subjectAltName={name}", "-out", str(cert), "-keyout", str(key))
    return cert, key


def test_a_discovered_node_may_have_the_certificate_of_the_service(programs: Programs) -> None:
    cert, key = certificate(programs, "DNS:localhost")
    serve = [find_binary(), "serve", "--print-addresses", "--min-free-disk=0", "--broadcast-address=127.0.0.1"]
    serve += [f"--{kind}-address=127.0.0.1:0" for kind in ("tcp", "http", "https", "gossip")]
    serve += [f"--tls-cert={cert}", f"--tls-key={key}", f"--cluster-name={uuid.uuid4().hex}"]
    first = programs.start(*serve, "--data-path=first")
    programs.wait_for("}\n")
    addresses = json.loads(re.findall(r'\{".*\}', programs.log())[0])
    programs.start(*serve, "--data-path=second", f"--join={addresses['gossip']}", "--when-alone=accept")

    client = bruit.Client("https://" + addresses["https"].replace("127.0.0.1", "localhost"), ca_file=cert, timeout=60)
    until(lambda: client.publish("orders", "a") and client._transport().nodes.named)
    first.kill()
    first.wait()
    assert client.publish("orders", "b")


def test_tls_checks_both_sides(programs: Programs, unused_address: str) -> None:
    cert, key = certificate(programs, "IP:127.0.0.1")
    flags = [f"--tls-cert={cert}", f"--tls-key={key}", f"--tls-root-ca-file={cert}"]
    url = f"https://{unused_address}"

    with Node(*flags, f"--https-address={unused_address}", "--tls-client-auth-policy=require-verify") as node:
        client = bruit.Client(url, ca_file=cert, cert_file=cert, key_file=key)
        assert client.publish("orders", "a")
        assert pickle.loads(pickle.dumps(client)).publish("orders", "a")
        with pytest.raises(bruit.UnavailableError, match="ca_file"):
            bruit.Client(url).publish("orders", "a")
        with pytest.raises(bruit.UnavailableError):
            bruit.Client(url, ca_file=cert, timeout=0.3).publish("orders", "a")
        with pytest.raises(bruit.InvalidRequestError, match="https://"):
            node.client.publish("orders", "a")
        with pytest.raises(bruit.UnavailableError, match="write https://"):
            bruit.Client(unused_address, timeout=2).publish("orders", "a")


def test_a_sidecar_on_a_unix_socket_serves_everything(bruit_node: Node, programs: Programs) -> None:
    path = str(programs.folder / "s")
    flags = [f"--node={bruit_node.address}", f"--http-address={path}", "--tcp-address=127.0.0.1:0"]
    programs.start(find_binary(), "sidecar", *flags)
    client = bruit.Client(path, timeout=60)

    with bruit.worker(QUEUE, client=client, max_attempts=1)(bruit.Message.json).running():
        client.publish_many("orders", [1, "no JSON"])
        until(lambda: bruit_node.dead(QUEUE))
    assert received(bruit_node) == []
