"""SIGHUP reloads the commands that run as a service, and ends those that belong to a terminal."""

import os
import pty
import signal
import subprocess
import unittest

from harness import BRUIT, TIMEOUT, Case, Process, request, until

TOKENS = """
[[tokens]]
token = "secret"
scopes = ["admin"]
authorizations = [{ topic = ".*", permissions = ["publish", "subscribe"] }]
"""
PORTS = ["--tcp-address=127.0.0.1:0", "--http-address=127.0.0.1:0"]


class Hangups(Case):
    def hang_up(self, *processes: Process) -> None:
        for process in processes:
            process.send_signal(signal.SIGHUP)

    def certify(self, name: str) -> None:
        self.sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN={name} \
                    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout {name}.key -out {name}.pem""")

    def test_a_sidecar_reloads_its_files_and_keeps_a_token_that_has_none(self) -> None:
        (self.dir / "tokens.toml").write_text(TOKENS)
        (self.dir / "token").write_text("secret")
        node = self.node("--auth-tokens-file=tokens.toml", "--http-auth=all")
        sidecar = [BRUIT, "sidecar", f"--node={node.address()}", *PORTS]
        with_file = self.start(*sidecar, "--token-file=token", "--buffer=buffer")
        with_variable = self.start(*sidecar, BRUIT_TOKEN="secret")

        for process in with_file, with_variable:
            process.post("/pub?topic=t", "before")
            self.hang_up(process)
            process.says("SIGHUP: reading again")
            process.post("/pub?topic=t", "after")
        with_file.says("read the token again")
        self.assertNotIn("read the token again", with_variable.log())
        self.assertEqual([with_file.stop(), with_variable.stop()], [0, 0])

    def test_services_go_on_and_tail_ends(self) -> None:
        node, lookupd = self.node(), self.start(self.link("nsqlookupd"), *PORTS, "--gossip-address=127.0.0.1:0")
        server, posted = self.server(lambda _: (200, {}))
        source = ["--topic=t", f"--nsqd-tcp-address={node.tcp}"]
        tools = [
            self.start(BRUIT, "to-file", *source, "--output-dir=."),
            self.start(BRUIT, "to-http", *source, f"--post=http://{server}/"),
            self.start(BRUIT, "to-mesh", *source, f"--destination-nsqd-tcp-address={node.tcp}", "--destination-topic=copy"),
        ]
        tail = self.start(BRUIT, "tail", *source, "--channel=tail")
        admin = self.start(BRUIT, "nsqadmin", "--http-address=127.0.0.1:0", f"--nsqd-http-address={node.address()}")
        until("all have subscribed", lambda: str(node.get("/stats?format=json")).count("'client_count': 1") == 4)
        admin.address()
        lookupd.address()

        self.hang_up(node, lookupd, admin, tail, *tools)
        self.assertEqual(tail.wait(TIMEOUT), -signal.SIGHUP)
        node.post("/pub?topic=t", "after")
        until("the message is passed on", lambda: posted and "copy" in admin.get("/api/topics")["topics"])
        self.assertEqual([process.stop() for process in [*tools, admin, lookupd, node]], [0] * 6)

    def test_a_service_ends_with_its_terminal(self) -> None:
        node = self.node()
        tool = ["to-http", "--topic=t", f"--nsqd-tcp-address={node.tcp}", f"--post=http://{node.address()}/pub?topic=copy"]
        for command, sign in [(tool, "'client_count': 1"), (["sidecar", f"--node={node.address()}", *PORTS], "")]:
            ours, terminal = pty.openpty()
            process = subprocess.Popen(["setsid", "--ctty", BRUIT, *command], stdin=terminal, stdout=terminal, stderr=terminal)
            self.addCleanup(process.kill)
            os.close(terminal)
            shown = b""
            while not sign and b"listening" not in shown:
                shown += os.read(ours, 4096)
            until("it runs", lambda sign=sign: sign in str(node.get("/stats?format=json")))
            os.close(ours)
            self.assertEqual(process.wait(TIMEOUT), -signal.SIGHUP)

    def test_new_connections_use_new_tls_files_unless_those_are_unusable(self) -> None:
        self.certify("node")
        self.certify("ca")
        node = self.node("--tls-cert=node.pem", "--tls-key=node.key", "--https-address=127.0.0.1:0")
        https = f"https://{node.address('HTTPS')}"
        node.create("t", "c")
        node.post("/pub?topic=t", "job")
        source = ["--topic=t", "--channel=c", f"--nsqd-tcp-address={node.tcp}", "--consumer-opt=default_requeue_delay,100ms"]
        tool = self.start(BRUIT, "to-http", *source, f"--post={https}/pub?topic=copy", "--tls-ca-file=ca.pem")
        admin = self.start(
            BRUIT, "nsqadmin", "--http-address=127.0.0.1:0", f"--nsqd-http-address={https}", "--http-client-tls-root-ca-file=ca.pem"
        )
        tool.says("certificate")
        self.assertNotEqual(request(admin.address(), "/api/topics")[0], 200)

        self.sh("cp node.pem ca.pem")
        self.hang_up(tool, admin)
        until("both trust the node", lambda: "copy" in str(request(admin.address(), "/api/topics")[1]))

        (self.dir / "ca.pem").write_text("no certificate")
        self.hang_up(tool, admin)
        for process in tool, admin:
            process.says("the TLS files before stay in use")
        self.assertIn("copy", admin.get("/api/topics")["topics"])


unittest.main()
