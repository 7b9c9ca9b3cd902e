"""Teams join a mesh with the manual's values, and with tokens and keys from the real API server. `kubernetes.py` runs this."""

import json
import queue
import re
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import yaml
from cluster import Cluster, Pod, bracketed
from harness import TIMEOUT, Connection, request, sh
from release import MANUAL, until

SECTION = (MANUAL / "kubernetes.md").read_text().split("\n## Teams")[1].split("\n## ")[0]
MESH, TEAM, SHARING = re.findall("```yaml\n(.*?)```", SECTION, re.DOTALL)
NAMESPACE = yaml.safe_load(TEAM)["mesh"]["namespace"]
SIDECAR = "127.0.0.1:4151"


class Team:
    """A release in a namespace of its own, with one pod, whose application notes what is pushed to it."""

    def __init__(self, cluster: Cluster, name: str, values: dict) -> None:
        self.kinds = [found["kind"] for found in yaml.safe_load_all(cluster.helm(name, name, **values)) if found]
        self.pod = Pod(cluster, f"deployments/{name}-app", name, name)
        self.pushed = pushed = queue.Queue()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                pushed.put(self.rfile.read(int(self.headers["Content-Length"])).decode())
                self.send_response_only(204)
                self.end_headers()

        with self.pod.network():
            threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever, daemon=True).start()
        assert self.pod.ready().probe("liveness")

    def post(self, target: str, body: str = "") -> int:
        with self.pod.network():
            return request(SIDECAR, target, "POST", body)[0]

    def get(self, target: str) -> str:
        with self.pod.network():
            return str(request(SIDECAR, target)[1])


def status(node: Pod, target: str, token: str, method: str = "GET") -> int:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return request(f"{bracketed(node.address)}:4151", target, method, "x" if method == "POST" else None, headers)[0]


def operate(node: Pod, command: str) -> str:
    return node.exec(f"bruit {command} --token-file /accounts/token")


def mesh_values(cluster: Cluster) -> dict:
    """The manual's values, with a certificate and the Prometheus Operator's kinds, which this installs."""
    group = "monitoring.coreos.com"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ["PodMonitor", "PrometheusRule"]:
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
        definition = {"metadata": {"name": f"{names['plural']}.{group}"}, "spec": spec}
        cluster.ask("apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until("the group is served", lambda: group in json.dumps(cluster.ask("apis")))
    until("both kinds are served", lambda: len(cluster.ask(f"apis/{group}/v1")["resources"]) == 2)

    sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=bruit \
           -addext subjectAltName=DNS:bruit-consumers.{NAMESPACE}.svc -keyout tls.key -out tls.crt""")
    files = {name: Path(name).read_text() for name in ["tls.key", "tls.crt"]}
    cluster.api("api/v1", "secrets", {"metadata": {"name": "tls"}, "stringData": files}, NAMESPACE)
    return yaml.safe_load(MESH) | {
        "replicas": 2,
        "monitoring": {"prometheus": True, "endpoint": {"scheme": "http"}},
        "settings": {"tls-cert": "/tls/tls.crt", "tls-key": "/tls/tls.key"},
        "extraVolumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
        "extraVolumeMounts": [{"name": "tls", "mountPath": "/tls"}],
        "preStopArgs": ["--delay=0s"],
    }


def scrape_token(node: Pod) -> str:
    [endpoint] = node.api("apis/monitoring.coreos.com/v1", "podmonitors/bruit")["spec"]["podMetricsEndpoints"]
    secret = endpoint["authorization"]["credentials"]
    return node.files({"secret": {"secretName": secret["name"]}})[secret["key"]]


def new_team(cluster: Cluster, node: Pod) -> Team:
    central = node.api("api/v1", "configmaps/bruit-accounts")
    cluster.add_namespace("shop")
    shop = Team(cluster, "shop", yaml.safe_load(TEAM))
    lines = len(TEAM.splitlines())
    assert lines <= 15 and shop.kinds == ["Deployment"], shop.kinds
    assert {secret["type"] for secret in shop.pod.api("api/v1", "secrets")["items"]} == {"helm.sh/release.v1"}
    assert node.api("api/v1", "configmaps/bruit-accounts") == central and "shop" not in str(central["data"])

    until("the entry has declared its channel", lambda: "1s 10m" in operate(node, "policy ls"))
    assert shop.post("/pub?topic=shop.orders", "over HTTP") == 200
    with shop.pod.network():
        Connection("127.0.0.1:4150").publish_batch("shop.orders", [b"over NSQ"])
    assert {shop.pushed.get(timeout=TIMEOUT) for _ in range(2)} == {"over HTTP", "over NSQ"}

    assert shop.post("/pub?topic=shop-eu.orders", "x") == 403
    assert shop.post("/pull?topic=shop-eu.orders&channel=c&wait=0") == 403
    assert status(node, "/mesh/drain", shop.pod.token(audiences=["bruit"]), "POST") == 403
    assert status(node, "/pub?topic=shop.orders", shop.pod.token(), "POST") == 401, "that token is for the API server"
    print(f"a new team publishes and gets pushes with {lines} lines of values, no Secret and no change to the mesh")
    return shop


def team_with_tls_and_buffer(cluster: Cluster) -> Team:
    cluster.add_namespace("shop-eu")
    cluster.api("api/v1", "configmaps", {"metadata": {"name": "ca"}, "data": {"ca.crt": Path("tls.crt").read_text()}}, "shop-eu")
    values = yaml.safe_load(TEAM)
    push = {name: {"url": "http://127.0.0.1:8080/"} for name in ["shop-eu.orders/billing", "shop.orders/shop-eu"]}
    values["app"] |= {"tls": True, "caConfigMapName": "ca", "buffer": {"enabled": True}, "push": push}
    team = Team(cluster, "shop-eu", values)
    assert team.post("/pub?topic=shop-eu.orders", "buffered") == 200
    assert team.pushed.get(timeout=TIMEOUT) == "buffered"
    until("the other team's topic is refused", lambda: re.search(r'push_refused{topic="shop.orders".* 1', team.get("/metrics")))
    print("so does one with TLS and a buffer; neither can use the other's topics")
    return team


def check(cluster: Cluster) -> None:
    cluster.add_namespace(NAMESPACE)
    values = mesh_values(cluster)
    cluster.helm("bruit", NAMESPACE, **values)
    node, second = (Pod(cluster, "statefulsets/bruit", f"bruit-{ordinal}", NAMESPACE).ready() for ordinal in range(2))
    until("the nodes have met", lambda: "2 alive" in operate(node, "members -o table"))
    token = scrape_token(node)
    assert node.probe("liveness") and [status(node, "/metrics", given) for given in [token, ""]] == [200, 401]

    shop, guest = new_team(cluster, node), team_with_tls_and_buffer(cluster)

    values["serviceAccounts"] |= yaml.safe_load(SHARING)["serviceAccounts"]
    cluster.helm("bruit", NAMESPACE, **values | {"replicas": 1})
    assert scrape_token(node) == token
    said = second.delete()
    assert "has left the mesh" in said and "may not come back" not in said, said
    # As the kubelet would.
    Path(node.root, "accounts/tokens.json").write_text(node.files({"configMap": {"name": "bruit-accounts"}})["tokens.json"])
    until("the topic is shared", lambda: shop.post("/pub?topic=shop.orders", "shared") == 200 and not guest.pushed.empty())
    print("the hook and Prometheus have their tokens, and one entry shares a topic")

    node.delete(signal.SIGKILL)
    mistyped = values["serviceAccounts"] | {"issuer": "https://mistyped.invalid"}
    cluster.helm("bruit", NAMESPACE, **values | {"serviceAccounts": mistyped})
    node = Pod(cluster, "statefulsets/bruit", "bruit-0", NAMESPACE)
    until("it serves", lambda: node.probe("liveness"))
    assert not node.probe("startup")
    print("a node with the wrong issuer does not start, so a rollout ends there")

    node.delete(signal.SIGKILL)
    cluster.helm("bruit", NAMESPACE, **values, mode="daemonset")
    on_host = Pod(cluster, "daemonsets/bruit", "host", NAMESPACE).ready()
    assert "1 alive" in operate(on_host, "members -o table")
    assert status(on_host, "/pub?topic=shop.orders", shop.pod.token(audiences=["bruit"]), "POST") == 200
    print("a DaemonSet takes these tokens too")
