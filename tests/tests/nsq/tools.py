"""NSQ's tools among proxies, crashes and the command lines written for the originals."""

import sys
import unittest

from harness import BRUIT, Case, until

ON_TERMINAL = [sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])"]


class Redirects(Case):
    def to_http(self, *flags):
        node = self.node()
        node.post("/pub?topic=orders", "one")
        return node, self.start(BRUIT, "to-http", "--topic=orders", "--node", node.address(), *flags)

    def test_a_message_follows_redirects_and_its_password_stays_with_its_host(self):
        target, arrived = self.server(lambda _: (200, ""))
        elsewhere = "http://" + target.replace("127.0.0.1", "localhost")
        proxy, passed = self.server(lambda asked: (301, "/new") if asked.path == "/old" else (307, elsewhere))
        node, _ = self.to_http(f"--post=http://mara:s%40fe@{proxy}/old", "--header=Content-Type: text/plain")
        node.wait_until_consumed("orders")
        self.assertEqual([asked.headers["Authorization"] for asked in passed], ["Basic bWFyYTpzQGZl"] * 2)
        [last] = arrived
        self.assertEqual((last.command, last.body, last.headers["Authorization"]), ("POST", b"one", None))
        self.assertEqual(last.headers.get_all("Content-Type"), ["text/plain"])

    def test_a_login_page_does_not_swallow_a_message(self):
        proxy, _ = self.server(lambda asked: (200, "") if asked.path == "/login" else (302, "/login"))
        node, tool = self.to_http(f"--post=http://{proxy}/")
        tool.says("redirects to /login, which is not followed")
        until("it is requeued", lambda: node.channel("orders")["deferred_count"] == 1)

    def test_a_loop_of_redirects_ends(self):
        proxy, _ = self.server(lambda _: (307, "/"))
        self.to_http(f"--post=http://{proxy}/")[1].says("too many redirects")

    def test_an_authorisation_server_may_redirect_and_have_a_password(self):
        grant = {"ttl": 60, "authorizations": [{"topic": ".*", "channels": [".*"], "permissions": ["publish"]}]}
        server, seen = self.server(lambda it: (200, grant) if it.path.startswith("/v2") else (302, "/v2" + it.path))
        flag = f"--auth-http-address=http://mara:sesame@{server}/auth"
        node = self.node(flag, "--http-auth=changes")
        self.call(BRUIT, "pub", "orders", "x", "--node", node.address(), BRUIT_TOKEN="token")
        self.assertEqual(seen[-1].headers["Authorization"], "Basic bWFyYTpzZXNhbWU=")
        shown = self.sh(f"curl -s {node.address()}/mesh/settings {node.address()}/config/auth_http_addresses")
        self.assertIn(server, shown)
        self.assertNotIn("sesame", shown + node.log() + self.call(BRUIT, "config", "show", flag))


class Terminal(Case):
    def test_a_terminal_gets_no_escape_sequences_and_a_pipe_every_byte(self):
        node, body = self.node(), "\x1b]0;title\x07\x9b31m\tü".encode()
        node.post("/mpub?topic=t", body + b"\n" + body)
        at = ["--node", node.address()]
        for words in (
            ["journal", "dump", "data", "--bodies"],
            ["tail", "t", "-n1", *at],
            ["tail", "t", "-n1", "--channel=c", "--yes", *at],
        ):
            self.assertIn(body.decode(), self.call(BRUIT, *words))
            self.assertIn("]0;title31m\tü", self.call(*ON_TERMINAL, BRUIT, *words))
        self.assertNotIn("\x9b", self.call(*ON_TERMINAL, BRUIT, "peek", "t", "-o", "json", *at))

    def test_no_name_or_body_reverses_a_line(self):
        name, spelt = "köln\u202e7", r"köln\u202e7"
        node = self.node(f"--topology-zone={name}")
        at = ["--node", node.address()]
        node.post("/pub?topic=t", name.encode())
        node.post("/mesh/buffers", {"run": {"key": "k", "sequence": 1}, "name": name, "contents": {"damaged": True}})
        for command in ("doctor", "doctor -o json", "members -o wide", "members -o json", "peek t", "find t 7", "tail t -n1"):
            with self.subTest(command):
                shown = self.call(*ON_TERMINAL, BRUIT, *command.split(), *at)
                self.assertIn(spelt, shown)
                self.assertNotIn(name, shown)
        self.assertIn(name, self.call(BRUIT, "tail", "t", "-n1", *at))

        with self.subTest("the log"):
            sidecar = self.start(BRUIT, "sidecar", f"--name={name}", "--tcp-address=127.0.0.1:0", "--http-address=127.0.0.1:0", *at)
            self.assertEqual(sidecar.says(r"sidecar (köln\S+)\s")[1], spelt)
        stats = f"curl -s {node.address()}/stats"
        until("the sidecar is listed", lambda: "köln" in self.sh(stats))
        self.assertNotIn(name, self.sh(stats))


class Files(Case):
    def archive(self, node, topic, *flags):
        node.post(f"/mpub?topic={topic}", "one\ntwo")
        source = [f"-topic={topic}", "-nsqd-tcp-address=" + node.address("TCP")]
        tool = self.start(self.link("nsq_to_file"), *source, "-output-dir=out", "-filename-format=<TOPIC>/log", *flags)
        node.wait_until_consumed(topic)
        self.assertEqual(tool.stop(), 0)

    def test_a_half_line_is_not_glued_to_the_next_message(self):
        self.sh("mkdir -p out/orders; printf 'zero\\non' > out/orders/log")
        self.archive(self.node(), "orders", "-sync-interval=50ms")
        self.assertEqual((self.dir / "out/orders/log").read_text(), "zero\non\none\ntwo\n")

    def test_messages_are_synced_before_the_node_times_them_out(self):
        self.archive(self.node("--msg-timeout=20s"), "orders", "-sync-interval=1h")
        self.assertEqual((self.dir / "out/orders/log").read_text(), "one\ntwo\n")

    def test_no_topic_leads_out_of_the_directory(self):
        self.archive(self.node(), "..", "-sync-interval=50ms")
        self.assertEqual(list(self.dir.rglob("log")), [self.dir / "out/%2E%2E/log"])

    def test_the_flags_of_the_originals_are_taken_in_gos_forms(self):
        node, timeouts = self.node(), ["-http-client-connect-timeout=20s", "-http-client-request-timeout=50s"]
        flags = ["-log-level=info", "-log-prefix=[a] ", "-gzip=false", "-skip-empty-files=true", "-sync-interval=50ms"]
        self.archive(node, "orders", *timeouts, *flags)
        queue = ["-topic=orders", "-channel=nsq_to_file"]
        once = ["-count=1", "-interval=10ms", "-nsqd-http-address=" + node.address()]
        self.call(self.link("nsq_stat"), *queue, *timeouts, *once)
        node.post("/pub?topic=orders", "three")
        tail = [self.link("nsq_tail"), *queue, "--n=1", "-nsqd-tcp-address=" + node.address("TCP")]
        self.assertIn("three\n", self.call(*tail))
        self.assertIn("unexpected argument", self.call(self.link("nsq_stat"), "-http-nonsense", code=2))
        self.assertIn("Usage: nsqd [OPTIONS]\n", self.call(self.link("nsqd"), "--help"))


unittest.main()
