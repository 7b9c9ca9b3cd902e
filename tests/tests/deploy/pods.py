"""`bruit pre-stop` in the pod bruit-1 of a StatefulSet, with a stand-in for the API server."""

import ssl

from harness import BRUIT, TIMEOUT, Case, Process, main_in_namespaces, request, until


class Hook(Case):
    def certify(self, name: str, subject: str) -> None:
        self.sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN={name} \
                    -addext subjectAltName={subject} -keyout {name}.key -out {name}.crt""")

    def hook(self, node: Process, replicas: int, *flags: str, **variables: str) -> Process:
        self.certify("ca", "IP:127.0.0.1")
        self.sh("echo default > namespace; echo secret > token")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.dir / "ca.crt", self.dir / "ca.key")
        address, self.questions = self.server(lambda _: (200, {"spec": {"replicas": replicas}}), tls)
        host, port = address.split(":")
        pod = ["unshare", "--uts", "sh", "-ec", 'hostname bruit-1; exec "$@"', "sh"]
        words = [BRUIT, "pre-stop", "--service-account=.", f"--node={node.address()}", *flags]
        return self.start(*pod, *words, KUBERNETES_SERVICE_HOST=host, KUBERNETES_SERVICE_PORT=port, **variables)

    def test_it_asks_before_the_delay_in_which_a_proxy_may_end(self) -> None:
        hook = self.hook(self.node(), 3, "--delay=1h")
        until("the API server is asked", lambda: self.questions)
        self.assertEqual(self.questions[0].path, "/apis/apps/v1/namespaces/default/statefulsets/bruit/scale")
        self.assertIsNone(hook.poll())

    def test_a_restart_keeps_the_messages(self) -> None:
        self.hook(self.node(), 3, "--delay=0s").says("keeps its messages")

    def test_a_restart_waits_until_it_is_safe_or_the_grace_period_nears_its_end(self) -> None:
        node = self.node("--join=127.0.0.1:1")
        hasty = self.hook(node, 3, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="21")
        hasty.says("stopping, although")
        self.assertEqual(hasty.wait(TIMEOUT), 0)
        self.hook(node, 0, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="3600").says("keeps its messages")
        self.hook(self.node(data="well"), 2, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="3600").says("keeps its messages")
        self.hook(node, 3, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="3600").says("waiting: ")

    def test_a_restart_does_not_wait_for_messages_that_only_an_offline_host_has(self) -> None:
        node = self.node("--topic-copies=local=1")
        offline = self.node("--topic-copies=local=1", f"--join={node.gossip}", data="offline")
        offline.post("/pub?topic=local", "x")
        until("the topic is known", lambda: node.producers("local"))
        offline.crash()
        until("nobody serves it", lambda: "unserved" in str(request(node.http, "/health/safe")[1]))
        self.hook(node, 2, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="3600").says("keeps its messages")

    def test_a_member_from_outside_the_set_that_is_offline_holds_no_rollout(self) -> None:
        node = self.node()
        *_, outsider = [self.node(f"--join={node.gossip}", data=f"other{number}").serving() for number in range(3)]
        until("all have met", lambda: node.alive() == 4)
        outsider.crash()
        until("it is missed", lambda: node.alive() == 3)
        self.assertNotIn("although", self.hook(node, 3, "--delay=0s", TERMINATION_GRACE_PERIOD_SECONDS="3600").says("keeps its").string)

    def test_a_scale_down_drains_a_node_that_requires_tls(self) -> None:
        self.certify("node", "DNS:bruit")
        node = self.node("--tls-cert=node.crt", "--tls-key=node.key", "--https-address=127.0.0.1:0", "--tls-required=true")
        distrusting = self.hook(node, 1, "--delay=0s", "--tls-ca-file=ca.crt")
        self.assertEqual(distrusting.wait(TIMEOUT), 1, distrusting.log())
        self.hook(node, 1, "--delay=0s").says("has left the mesh")
        self.assertEqual(request(node.address(), "/health/ready")[0], 503)


main_in_namespaces()
