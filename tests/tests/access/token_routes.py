"""Where the commands, the sidecar and nsqadmin send a token, and what they do if a node does not serve their host.

The name 127.1 leads to loopback, and clients take it for another host.
"""

from __future__ import annotations

import contextlib
import json
import socket
import socketserver
import ssl
import threading
import unittest
from pathlib import Path
from typing import Any

from harness import BRUIT, Case, Connection, Node, Process, request, until
from harness.clients import sized

TOKEN = "0f3c9a7be1d24458a6c0"
OWNER = {"Authorization": f"Bearer {TOKEN}"}
TOKENS = f"""[[tokens]]
token = "{TOKEN}"
scopes = ["admin"]
authorizations = [{{ topic = ".*", permissions = ["publish", "subscribe"] }}]
"""
REMEDIES = "https://HOST:4152, or http://HOST:4151"
UNTRUSTED = "untrusted client 10.0.0.9: it is on another host. Start this node with --trust 10.0.0.9"
RESPONSE, ERROR = b"\0\0\0\0", b"\0\0\0\1"
SIDECAR = ["sidecar", "--tcp-address=127.0.0.1:0", "--http-address=127.0.0.1:0"]


def elsewhere(address: str) -> str:
    return address.replace("127.0.0.1", "127.1")


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


class Nsqd(socketserver.ThreadingTCPServer):
    """Responds to IDENTIFY with `granted`, or refuses if that is a text. It notes all that follows, and says OK to it."""

    daemon_threads = True

    def __init__(self, granted: dict[str, Any] | str, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.granted, self.tls = granted, tls
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.heard = b""

    def finish_request(self, request: Any, client_address: Any) -> None:
        with contextlib.suppress(OSError):
            self.converse(request)

    def converse(self, sock: socket.socket) -> None:
        head = sock.recv(len(b"  V2IDENTIFY\n") + 4, socket.MSG_WAITALL)
        sock.recv(int.from_bytes(head[-4:], "big"), socket.MSG_WAITALL)
        if isinstance(self.granted, str):
            return sock.sendall(sized(ERROR + self.granted.encode()))
        sock.sendall(sized(RESPONSE + json.dumps({**self.granted, "tls_v1": bool(self.tls)}).encode()))
        if not self.tls:
            return self.agree_to_all(sock)
        with self.tls.wrap_socket(sock, server_side=True) as encrypted:
            encrypted.sendall(sized(RESPONSE + b"OK"))
            self.agree_to_all(encrypted)

    def agree_to_all(self, sock: socket.socket) -> None:
        while data := sock.recv(65536):
            self.heard += data
            if data.startswith((b"AUTH", b"SUB", b"PUB", b"MPUB")):
                sock.sendall(sized(RESPONSE + b"OK"))


class Routes(Case):
    def setUp(self) -> None:
        super().setUp()
        (self.dir / "tokens.toml").write_text(TOKENS)

    def nsqd(self, granted: dict[str, Any] | str, tls: ssl.SSLContext | None = None) -> Nsqd:
        server = Nsqd(granted, tls)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def guarded(self, *flags: str, data: str = "data") -> Node:
        return self.node("--auth-tokens-file=tokens.toml", "--http-auth=all", *flags, data=data).serving()

    def two_hosts(self) -> tuple[Node, Node]:
        """A mesh with tokens, whose lookups name both nodes as other hosts. Each has one message."""
        (self.dir / "secret").write_text(self.call(BRUIT, "key", "generate"))
        (self.dir / "secret").chmod(0o600)
        flags = ["--cluster-secret-file=secret", "--broadcast-address=127.1"]
        own = self.guarded(*flags)
        other = self.guarded(*flags, f"--join={own.gossip}", data="other")
        for node, body in ((own, "here"), (other, "there")):
            self.assertEqual(request(node.http, "/pub?topic=t", "POST", body, OWNER)[0], 200)
        until("it knows both", lambda: len(request(own.http, "/lookup?topic=t", headers=OWNER)[1]["producers"]) == 2)
        return own, other

    def nsqadmin(self, *flags: str) -> str:
        return self.start(self.link("nsqadmin"), "--http-address=127.0.0.1:0", *flags).address()

    def assert_no_token(self, requests: list[Any]) -> None:
        self.assertTrue(requests, "nothing has arrived")
        self.assertEqual([it.path for it in requests if TOKEN in f"{it.headers}{it.body}"], [])


class ClearText(Routes):
    def test_no_command_sends_it_over_http_without_a_scheme(self) -> None:
        address, seen = self.server(lambda _: (401, {"message": "UNAUTHORIZED"}))
        node, lookup = f"--node={elsewhere(address)}", f"--lookupd-http-address={elsewhere(address)}"
        for words in (["topics", node], ["pub", "t", "x", node], ["tail", "t", node], ["to-file", "--topic=t", node],
                      ["to-file", "--topic=t", lookup], ["stat", "--topic=t", "--channel=c", lookup]):
            self.assertIn(REMEDIES, self.call(BRUIT, *words, code=1, BRUIT_TOKEN=TOKEN))
        self.assertIn(REMEDIES, self.call(BRUIT, *SIDECAR, node, code=2, BRUIT_TOKEN=TOKEN))
        self.assert_no_token(seen)

    def test_no_tool_sends_it_in_nsqs_protocol_without_a_scheme(self) -> None:
        nsqd, source = self.nsqd({"auth_required": True}), self.node().serving()
        address = elsewhere(nsqd.address)
        for name, *words in (
            ["to_nsq", "--topic=t", f"--nsqd-tcp-address={address}"],
            ["nsq_tail", "--topic=t", f"--nsqd-tcp-address={address}"],
            ["nsq_to_file", "--topic=t", f"--nsqd-tcp-address={address}"],
            ["nsq_to_http", "--topic=t", f"--nsqd-tcp-address={address}", f"--post=http://{source.http}/pub?topic=u"],
            ["nsq_to_nsq", "--topic=t", f"--nsqd-tcp-address={source.tcp}", f"--destination-nsqd-tcp-address={address}"],
        ):
            self.assertIn("add --tls, or write tcp://HOST:4150", self.call(self.link(name), *words, code=1, BRUIT_TOKEN=TOKEN))
        self.assertEqual(nsqd.heard, b"")

    def test_a_scheme_or_the_own_host_lets_it_through(self) -> None:
        node = self.guarded()
        places = [f"--node={node.http}", f"--node=localhost:{port_of(node.http)}", f"--node=http://{elsewhere(node.http)}",
                  f"--nsqd-tcp-address={node.tcp}", f"--nsqd-tcp-address=tcp://{elsewhere(node.tcp)}"]
        for place in places:
            self.call(BRUIT, "pub", "t", "x", place, BRUIT_TOKEN=TOKEN)
        sidecar = self.start(BRUIT, *SIDECAR, f"--node=http://{elsewhere(node.http)}", BRUIT_TOKEN=TOKEN)
        sidecar.post("/pub?topic=t", "x")
        with contextlib.closing(Connection(sidecar.address("TCP"))) as application:
            application.publish("t", b"x")

    def test_a_node_that_needs_no_token_is_asked_without(self) -> None:
        node = self.node().serving()
        self.assertIn("without the token", self.call(BRUIT, "pub", "t", "x", f"--node={elsewhere(node.http)}", BRUIT_TOKEN=TOKEN))

    def test_a_proxy_elsewhere_makes_loopback_another_host(self) -> None:
        proxy, seen = self.server(lambda _: (200, {}))
        words = [*SIDECAR, f"--node={proxy}", f"--proxy=http://{elsewhere(proxy)}"]
        self.assertIn(REMEDIES, self.call(BRUIT, *words, code=2, BRUIT_TOKEN=TOKEN))
        self.assertEqual(seen, [])

    def test_a_redirect_takes_it_to_no_other_host(self) -> None:
        other, seen = self.server(lambda _: (401, {"message": "UNAUTHORIZED"}))
        own, _ = self.server(lambda it: (307, f"http://{elsewhere(other)}{it.path}"))
        self.call(BRUIT, "topics", f"--node={own}", code=1, BRUIT_TOKEN=TOKEN)
        self.assert_no_token(seen)

    def test_a_renewed_one_goes_no_further_than_the_first(self) -> None:
        def renew(token: str) -> None:
            (self.dir / "new").write_text(token)
            (self.dir / "new").replace(self.dir / "token")

        lurking, named = self.nsqd({"reauth": True}), self.nsqd({"reauth": True})
        renew("first")
        addresses = f"--nsqd-tcp-address={elsewhere(lurking.address)},tcp://{elsewhere(named.address)}"
        self.start(BRUIT, "to-file", "--topic=t", "--output-dir=.", "--token-file=token", addresses)
        until("both are subscribed", lambda: b"SUB" in lurking.heard and b"SUB" in named.heard)
        renew("second")
        until("one has the second", lambda: b"second" in named.heard)
        renew("third")
        until("it has the third", lambda: b"third" in named.heard)
        self.assertNotIn(b"REAUTH", lurking.heard)

    def test_a_lookup_on_this_host_stands_in_for_the_others(self) -> None:
        own, _ = self.two_hosts()
        said = self.call(BRUIT, "tail", "t", "--channel=c", "-n2", "--yes", f"--lookup={own.http}", BRUIT_TOKEN=TOKEN)
        self.assertLessEqual({"here", "there"}, set(said.splitlines()))
        self.assertIn(REMEDIES, said)
        stat = ["stat", "--topic=t", "--channel=c", "--count=1", "--interval=10ms", f"--lookupd-http-address={own.http}"]
        self.assertEqual(self.call(BRUIT, *stat, BRUIT_TOKEN=TOKEN).split()[-2], "2", "the messages of both nodes")

    def test_members_get_what_was_written_for_the_lookup(self) -> None:
        own, _ = self.two_hosts()
        said = self.call(BRUIT, "tail", "t", "--channel=c", "-n2", "--yes", f"--lookup=http://{own.http}", BRUIT_TOKEN=TOKEN)
        self.assertLessEqual({"here", "there"}, set(said.splitlines()))
        self.assertNotIn(REMEDIES, said)
        status, topic = request(self.nsqadmin(f"--lookupd-http-address=http://{own.http}"), "/api/topics/t", headers=OWNER)
        self.assertEqual((status, topic["message_count"], topic["message"]), (200, 2, ""))

    def test_nsqadmin_keeps_tokens_and_cookies_back(self) -> None:
        address, seen = self.server(lambda it: (200, {}) if it.path == "/ui/" else (401, {"message": "UNAUTHORIZED"}))
        admin = self.nsqadmin(f"--nsqd-http-address={elsewhere(address)}")
        for target in ("/api/topics", "/stats"):
            for headers in (OWNER, {"Cookie": f"bruit={TOKEN}"}):
                self.assertIn(REMEDIES, request(admin, target, headers=headers)[1]["message"])
        self.assertIn(REMEDIES, request(admin, "/ui/login", "POST", TOKEN)[1]["message"])
        self.assert_no_token(seen)

    def test_nsqadmin_passes_them_on_under_a_scheme(self) -> None:
        admin = self.nsqadmin(f"--nsqd-http-address=http://{elsewhere(self.guarded().http)}")
        self.assertEqual([request(admin, target, headers=OWNER)[0] for target in ("/api/topics", "/stats")], [200, 200])
        self.assertEqual(request(admin, "/ui/login", "POST", TOKEN)[0], 200)


class Registered(Routes):
    def register(self, nsqd: Nsqd, http: str, host: str) -> str:
        """Start an nsqlookupd at which a classic nsqd has registered, and return the flag that names it."""
        lookupd = Node(self.dir, binary=self.link("nsqlookupd"))
        self.addCleanup(lookupd.crash)
        about = {"broadcast_address": host, "hostname": "h", "version": "1.3.0", "bruit_member": True,
                 "tcp_port": port_of(nsqd.address), "http_port": port_of(http)}
        registration = socket.create_connection(("127.0.0.1", port_of(lookupd.tcp)))
        self.addCleanup(registration.close)
        registration.sendall(b"  V1IDENTIFY\n" + sized(json.dumps(about).encode()) + b"REGISTER t\n")
        until("it is named", lambda: lookupd.producers("t"))
        return f"--lookupd-http-address=http://{lookupd.http}"

    def tail(self, *flags: str, **env: str | Path) -> Process:
        return self.start(self.link("nsq_tail"), "--topic=t", *flags, BRUIT_TOKEN=TOKEN, **env)

    def test_it_gets_no_token_even_under_a_scheme(self) -> None:
        nsqd = self.nsqd({"auth_required": True})
        http, seen = self.server(lambda _: (401, {"message": "UNAUTHORIZED"}))
        lookup = self.register(nsqd, http, "127.1")
        tail = self.tail(lookup)
        tail.says("has only registered")
        self.assertIn("has only registered", self.call(BRUIT, "stat", "--topic=t", "--channel=c", lookup, code=1, BRUIT_TOKEN=TOKEN))
        self.assertIn("has only registered", request(self.nsqadmin(lookup), "/api/topics/t", headers=OWNER)[1]["message"])
        self.assertEqual((nsqd.heard, tail.poll()), (b"", None))
        self.assert_no_token(seen)

    def test_one_that_wants_none_is_used_all_the_same(self) -> None:
        nsqd = self.nsqd({})
        http, seen = self.server(lambda _: (200, {"topics": [{"topic_name": "t", "message_count": 3}]}))
        lookup = self.register(nsqd, http, "127.1")
        self.tail(lookup)
        until("it subscribes", lambda: b"SUB t" in nsqd.heard)
        self.assertEqual(request(self.nsqadmin(lookup), "/api/topics/t", headers=OWNER)[1]["message_count"], 3)
        self.assert_no_token(seen)

    def test_one_on_the_named_host_gets_it(self) -> None:
        nsqd = self.nsqd({"auth_required": True})
        self.tail(self.register(nsqd, nsqd.address, "127.0.0.1"))
        until("it has the token", lambda: TOKEN.encode() in nsqd.heard)

    def test_only_a_certificate_of_the_named_ca_proves_it(self) -> None:
        self.sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=nsqd "
                "-addext subjectAltName=IP:127.0.0.1 -keyout nsqd.key -out nsqd.pem")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.dir / "nsqd.pem", self.dir / "nsqd.key")
        nsqd = self.nsqd({"auth_required": True}, tls)
        # NSQ's own nsqlookupd, on another host.
        producer = {"broadcast_address": "127.0.0.1", "tcp_port": port_of(nsqd.address)}
        lookup = "--lookupd-http-address=" + elsewhere(self.server(lambda _: (200, {"producers": [producer]}))[0])

        self.tail(lookup, "--tls", SSL_CERT_FILE="nsqd.pem").says("has only registered")
        self.tail(lookup, "--tls", "--tls-insecure").says("has only registered")
        self.assertEqual(nsqd.heard, b"")
        self.tail(lookup, "--tls", "--tls-ca-file=nsqd.pem")
        until("it has the token", lambda: TOKEN.encode() in nsqd.heard)


class UntrustedHost(Routes):
    def refusing(self) -> tuple[str, list[Any], Nsqd]:
        """Both ports of a node that does not serve this host."""
        http, seen = self.server(lambda it: (200, {"reasons": []}) if "/health/" in it.path else (403, {"message": UNTRUSTED}))
        return http, seen, self.nsqd(f"E_UNAUTHORIZED {UNTRUSTED}")

    def test_commands_end_with_the_nodes_sentence(self) -> None:
        (http, _, nsqd), source = self.refusing(), self.node().serving()
        node, tcp = f"--node={http}", f"--nsqd-tcp-address={nsqd.address}"
        for words in (
            ["topics", node], ["pub", "t", "x", node], ["pub", "t", "x", tcp], ["tail", "t", node], ["tail", "t", "--channel=c", tcp],
            ["to-file", "--topic=t", node], ["to-file", "--topic=t", tcp], ["to-file", "--topic=t", f"--lookup={http}"],
            ["to-mesh", "--topic=t", f"--node={source.http}", f"--destination-nsqd-tcp-address={nsqd.address}"],
            ["stat", "--topic=t", "--channel=c", node], ["bench", "pub", tcp], ["bench", "sub", tcp],
        ):
            said = self.call(BRUIT, *words, code=1)
            self.assertIn(UNTRUSTED, said)
            self.assertNotIn("the token", said)

    def test_a_sidecar_passes_the_sentence_on(self) -> None:
        sidecar = self.start(BRUIT, *SIDECAR, f"--node={self.refusing()[0]}")
        sidecar.says(f"not ready: .*{UNTRUSTED}")
        self.assertEqual(request(sidecar.address(), "/pub?topic=t", "POST", "x"), (403, {"message": UNTRUSTED}))

    def test_a_tool_goes_on_without_a_node_that_its_lookup_names(self) -> None:
        (_, _, nsqd), own = self.refusing(), self.node().serving()
        producers = [{"broadcast_address": "127.0.0.1", "tcp_port": port_of(it), "bruit_member": True} for it in (nsqd.address, own.tcp)]
        lookup, _ = self.server(lambda _: (200, {"producers": producers}))
        tail = self.start(self.link("nsq_tail"), "--topic=t", "--channel=c", "-n1", f"--lookupd-http-address={lookup}")
        tail.says(UNTRUSTED)
        own.post("/pub?topic=t", "later")
        tail.says("(?m)^later$")

    def test_a_sidecar_waits_for_its_own_node(self) -> None:
        (http, _, nsqd), node = self.refusing(), self.node().serving()
        is_down = threading.Event()

        def own(asked: Any) -> tuple[int, Any]:
            if is_down.is_set():
                return 502, "it is restarting"
            status, document = request(node.http, asked.path)
            if asked.path.startswith("/mesh/entrances"):
                document["others"] = [{"host": "127.0.0.1", "http_port": port_of(http), "tcp_port": port_of(nsqd.address)}]
            return status, document

        sidecar = self.start(BRUIT, *SIDECAR, f"--node={self.server(own)[0]}", "--spread=false", "--node-timeout=5m")
        sidecar.says("ready: connected")
        is_down.set()
        node.crash()
        with contextlib.closing(Connection(sidecar.address("TCP"))) as application:
            application.socket.sendall(b"PUB t\n" + sized(b"x"))
            sidecar.says("does not serve this host")
            node = self.node(f"--tcp-address={node.tcp}").serving()
            is_down.clear()
            self.assertEqual(application.frame(), b"OK")


class Pushes(Routes):
    def test_a_sidecar_takes_a_webhooks_password_from_its_environment(self) -> None:
        node, (application, seen) = self.node().serving(), self.server(lambda _: (200, {}))
        node.create("t", "c")
        sidecar = self.start(BRUIT, *SIDECAR, f"--node={node.http}", BRUIT_PUSH=f"t/c=http://mara:s%40fe@{application}/hook")
        node.post("/pub?topic=t", "x")
        [push] = until("it is pushed", lambda: seen)
        self.assertEqual((push.body, push.headers["Authorization"]), (b"x", "Basic bWFyYTpzQGZl"))
        self.assertNotRegex(sidecar.log(), "s%40fe|BRUIT_PUSH")


unittest.main()
