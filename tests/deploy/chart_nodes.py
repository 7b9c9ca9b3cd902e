"""Whom the chart's containers serve. Each runs with its rendered arguments, variables and probes, in a network namespace."""

import json
import re
from dataclasses import dataclass
from pathlib import Path

from chart import SIDECAR, TOKEN_SIDECAR, node, pods, render_exactly
from harness import BRUIT, Case, Process, main_in_namespaces, until

NODE, APP, NEIGHBOUR, STRANGER = "10.244.0.1", "10.244.0.2", "10.244.0.3", "10.244.1.1"
TRUST = {"settings": {"trust": "10.244.0.0/24"}}
TOKENS = {"settings": {"auth-tokens-file": "tokens.json"}, "preStopArgs": ["--token-file=token"]}
WEBHOOK = "t/hook=http://shop:hunter2@127.0.0.1:8080/\n"
# An application that prints the credentials of each push.
SERVER = """
import base64, http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print("pushed by", base64.b64decode(self.headers["Authorization"].split()[1]).decode(), flush=True)
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""


@dataclass
class Pod:
    address: str
    # The words that run a command in it.
    inside: list[str]


class Pods(Case):
    def setUp(self) -> None:
        super().setUp()
        names = f"{NODE} queue-mesh queue-consumers"
        self.pods = {at: Pod(at, self.host(f"pod{n}", names)) for n, at in enumerate([NODE, APP, NEIGHBOUR, STRANGER])}
        for pod in self.pods.values():
            self.sh(f"ip address add {pod.address}/16 dev eth0; ip link set eth0 up", pod.inside)
        self.sh(f"{BRUIT} key generate > secret; echo of-the-shop > token")
        everything = {"topic": ".*", "permissions": ["publish", "subscribe", "manage"]}
        entry = {"token": "of-the-shop", "identity": "shop", "scopes": ["admin"], "authorizations": [everything]}
        (self.dir / "tokens.json").write_text(json.dumps({"tokens": [entry]}))

    def run_pod(self, address: str, values: dict, kind: str) -> Process:
        """Start the container of a workload, as the kubelet would, and wait for its probes."""
        container = node(pods(render_exactly(values))[kind])
        env = {"BRUIT_DATA_PATH": f"data-{address}", "BRUIT_MIN_FREE_DISK": "0"}
        sources = {"POD_IP": address, "POD_ZONE": "", "PUSH_FROM_SECRET": WEBHOOK}

        def fill(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], re.sub("=/(secret|token)/", "=", text))

        for variable in container["env"]:
            env[variable["name"]] = fill(variable["value"]) if "value" in variable else sources[variable["name"]]
        process = self.start(*self.pods[address].inside, BRUIT, *map(fill, container["args"]), **env)
        for probe in (container[name] for name in container if name.endswith("Probe")):
            until(f"{probe} passes", lambda probe=probe: process.poll() is not None or self.passes(address, probe))
            self.assertIsNone(process.poll(), process.log())
        return process

    def passes(self, address: str, probe: dict) -> bool:
        if "exec" in probe:
            return self.start(*self.pods[address].inside, BRUIT, *probe["exec"]["command"][1:]).wait() == 0
        # No value names the kubelet's address.
        return self.status(STRANGER, "{}:{port}{path}".format(address, **probe["httpGet"])) == 200

    def status(self, caller: str, url: str, *flags: str) -> int:
        """0 if nothing listens there."""
        curl = self.start(*self.pods[caller].inside, "curl", "-so", "/dev/null", "-w", "%{http_code}", *flags, url)
        curl.wait()
        return int(curl.log())

    def publish(self, caller: str, to: str, *flags: str) -> int:
        return self.status(caller, f"{to}:4151/pub?topic=t", "-d", "hello", *flags)

    def publishes_over_nsq(self, caller: str, to: str) -> bool:
        return self.start(*self.pods[caller].inside, BRUIT, "pub", f"--nsqd-tcp-address={to}:4150", "t", "hello").wait() == 0

    def test_nodes_serve_the_trusted_network_and_no_other(self) -> None:
        for address, mode, kind in [(NODE, "statefulset", "StatefulSet"), (APP, "daemonset", "DaemonSet")]:
            self.run_pod(address, TRUST | {"mode": mode}, kind)
            self.assertEqual([self.publish(caller, address) for caller in [NEIGHBOUR, STRANGER]], [200, 403])
            self.assertEqual([self.publishes_over_nsq(caller, address) for caller in [NEIGHBOUR, STRANGER]], [True, False])

    def test_a_member_serves_only_its_pod_and_still_works_with_its_peers(self) -> None:
        self.run_pod(NODE, SIDECAR | TRUST, "StatefulSet")
        self.run_pod(APP, SIDECAR | TRUST, "Deployment")
        self.assertEqual((self.publish(NEIGHBOUR, APP), self.publishes_over_nsq(NEIGHBOUR, APP)), (0, False))

        own = [*self.pods[APP].inside, "curl", "-sifd", "of the member", "127.0.0.1:4151/pub?topic=own"]
        until("a node has a copy", lambda: "x-bruit-copies: 1" not in self.call(*own).lower())
        neighbour = self.pods[NEIGHBOUR].inside
        producers = until("it is listed", lambda: json.loads(self.sh(f"curl -s {NODE}:4151/lookup?topic=own", neighbour)).get("producers"))
        self.assertEqual([it["broadcast_address"] for it in producers], [NODE])
        self.assertIn("of the member", self.call(*neighbour, BRUIT, "tail", "own", "--channel=c", "-n1", f"--node={NODE}"))

        self.assertEqual(self.publish(NEIGHBOUR, NODE), 200)
        self.assertIn("hello", self.call(*self.pods[APP].inside, BRUIT, "tail", "t", "--channel=c", "-n1"))

    def test_a_member_is_no_way_past_tokens(self) -> None:
        self.run_pod(NODE, SIDECAR | TOKENS, "StatefulSet")
        self.run_pod(APP, SIDECAR | TOKENS, "Deployment")
        self.assertEqual([self.publish(APP, "127.0.0.1", *flags) for flags in [[], ["--oauth2-bearer", "of-the-shop"]]], [401, 200])

    def test_a_sidecar_gets_in_with_its_token_and_other_pods_do_not(self) -> None:
        self.run_pod(NODE, TOKEN_SIDECAR | TOKENS, "StatefulSet")
        self.run_pod(APP, TOKEN_SIDECAR | TOKENS, "Deployment")
        self.assertEqual((self.publish(APP, "127.0.0.1"), self.publishes_over_nsq(APP, "127.0.0.1")), (200, True))
        self.assertEqual([self.publish(NEIGHBOUR, to) for to in [NODE, APP]], [401, 0])

    def test_prometheus_network_gets_a_sidecars_metrics_and_nothing_else(self) -> None:
        values = TOKEN_SIDECAR | TRUST | {"monitoring": {"prometheus": True}}
        values["app"] = values["app"] | {"sidecarArgs": ["--trust=10.244.0.0/24"]}
        self.run_pod(NODE, values, "StatefulSet")
        self.run_pod(APP, values, "Deployment")
        for url in [f"{NODE}:4151/metrics", f"{APP}:4153/metrics"]:
            self.assertEqual([self.status(caller, url) for caller in [NEIGHBOUR, STRANGER]], [200, 403])
        self.assertEqual([self.publish(caller, to) for caller, to in [(APP, "127.0.0.1"), (NEIGHBOUR, APP)]], [200, 0])

    def test_both_sidecars_push_with_a_password_that_no_process_list_shows(self) -> None:
        self.run_pod(NODE, TRUST, "StatefulSet")
        for address, mode in [(APP, SIDECAR), (NEIGHBOUR, TOKEN_SIDECAR)]:
            application = self.start(*self.pods[address].inside, "python3", "-c", SERVER)
            app = mode["app"] | {"pushSecretName": "webhooks", "push": {"t/plain": "http://plain:x@127.0.0.1:8080/"}}
            sidecar = self.run_pod(address, mode | TRUST | {"app": app}, "Deployment")

            def has_both(address: str = address, application: Process = application) -> bool:
                self.publish(address, "127.0.0.1")
                return all(f"pushed by {it}" in application.log() for it in ["shop:hunter2", "plain:x"])

            until("both entries push", has_both)
            self.assertNotIn(b"hunter2", Path(f"/proc/{sidecar.pid}/cmdline").read_bytes())


main_in_namespaces()
