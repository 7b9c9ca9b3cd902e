"""The chart under the real API server and controllers of Kubernetes. The test does the work of the kubelets."""

import json
import re
import ssl
import urllib.request
from typing import Any

from chart import ROOT, node
from harness import BRUIT, TIMEOUT, WORK_TIMEOUT, Case, Process, main_in_namespaces, request, until

API = "10.244.0.254"
PODS = {f"bruit-{number}": f"10.244.0.{number + 1}" for number in range(3)}
SERVICES = ["bruit", "bruit-consumers"]
# Longer ago than any `minReadySeconds`.
LONG_AGO = "2020-01-01T00:00:00Z"


class Controllers(Case):
    def setUp(self) -> None:
        super().setUp()
        self.sh(f"ip address replace {API}/24 dev lan; {BRUIT} key generate > secret; openssl genrsa -out accounts.key")
        self.start_kubernetes()

        names = "\n".join(f"{address} bruit-mesh" for address in PODS.values())
        self.hosts = {name: self.host(name, names) for name in PODS}
        for name, address in PODS.items():
            self.sh(f"ip address add {address}/24 dev eth0; ip link set eth0 up", self.hosts[name])
            self.api("api/v1/nodes", "POST", {"metadata": {"name": f"host-of-{name}"}})
        self.nodes: dict[str, Process] = {}

    def start_kubernetes(self) -> None:
        self.sh("echo admin,admin,1,system:masters > tokens; echo admin > token; echo default > namespace")
        self.start("etcd", "--unsafe-no-fsync")
        self.start(*f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --advertise-address={API}
            --service-cluster-ip-range=10.8.0.0/24 --token-auth-file=tokens --service-account-issuer=https://kubernetes
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key""".split())
        ready = f"curl -s --noproxy {API} --cacert apiserver.crt --oauth2-bearer admin https://{API}:6443/readyz || true"
        until("the API server is ready", lambda: self.sh(ready) == "ok", every=0.5, timeout=WORK_TIMEOUT)

        self.sh("cp apiserver.crt ca.crt")
        (self.dir / "kubeconfig").write_text(json.dumps({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"https://{API}:6443", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": "admin"}}],
        }))
        flags = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0", "--controllers=statefulset,endpointslice"]
        self.start("kube-controller-manager", *flags)

    def api(self, path: str, method: str = "GET", body: dict | None = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer admin", "Content-Type": kind}
        asked = urllib.request.Request(f"https://{API}:6443/{path}", body and json.dumps(body).encode(), headers, method=method)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.dir / "ca.crt"))
        return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(asked, timeout=TIMEOUT))

    def helm(self, *settings: str) -> None:
        values = [f"--set=settings.{setting}" for setting in ["trust=any", *settings]]
        self.call("helm", "upgrade", "--install", "bruit", ROOT / "node/deploy/chart", "--kubeconfig=kubeconfig", *values, HOME=self.dir)

    def pods(self) -> dict[str, dict]:
        return {pod["metadata"]["name"]: pod for pod in self.api("api/v1/namespaces/default/pods")["items"]}

    def endpoints(self, service: str) -> set[str]:
        """The pods to which a Service sends clients."""
        found = f"apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector=kubernetes.io/service-name={service}"
        endpoints = [it for part in self.api(found)["items"] for it in part["endpoints"] or []]
        return {it["targetRef"]["name"] for it in endpoints if it["conditions"]["ready"]}

    def container(self, name: str) -> tuple[dict, dict[str, str]]:
        """A pod's container, and its variables."""
        container = node(until(f"{name} exists", lambda: self.pods().get(name)))
        env = {it["name"]: it.get("value", "") for it in container["env"]} | {"POD_IP": PODS[name], "BRUIT_DATA_PATH": name}
        return container, env | {"KUBERNETES_SERVICE_HOST": API, "KUBERNETES_SERVICE_PORT": "6443"}

    def run_node(self, name: str) -> None:
        container, env = self.container(name)
        flags = [re.sub(r"\$\((\w+)\)", lambda it: env[it[1]], flag).replace("=/secret/", "=") for flag in container["args"]]
        self.nodes[name] = self.start(*self.hosts[name], BRUIT, *flags, **env)
        self.nodes[name].says("HTTP: listening")

    def report_when_ready(self, name: str) -> None:
        path = self.container(name)[0]["readinessProbe"]["httpGet"]["path"]
        until(f"{name} is ready", lambda: self.ask(name, path)[0] == 200)
        self.report(name, is_ready=True)

    def report(self, name: str, is_ready: bool) -> None:
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": LONG_AGO}
        status = {"phase": "Running", "podIP": PODS[name], "podIPs": [{"ip": PODS[name]}], "conditions": [condition]}
        self.api(f"api/v1/namespaces/default/pods/{name}/status", "PATCH", {"status": status})

    def ask(self, name: str, target: str, body: str | None = None) -> tuple[int, Any]:
        return request(f"{PODS[name]}:4151", target) if body is None else request(f"{PODS[name]}:4151", target, "POST", body)

    def install(self) -> None:
        self.helm("min-free-disk=0")
        for name in PODS:
            self.run_node(name)
            binding = {"metadata": {"name": name}, "target": {"name": f"host-of-{name}"}}
            self.api(f"api/v1/namespaces/default/pods/{name}/binding", "POST", binding)
        for name in PODS:
            self.report_when_ready(name)
        until("the mesh is safe", lambda: self.count("alive") == 3 and self.ask("bruit-2", "/health/safe")[0] == 200)
        until("all pods get clients", lambda: all(self.endpoints(service) == set(PODS) for service in SERVICES))

    def count(self, state: str) -> int:
        return sum(member["state"] == state for member in self.ask("bruit-2", "/mesh/members")[1]["members"])

    def lose_host(self, name: str) -> None:
        self.nodes[name].crash()
        self.report(name, is_ready=False)

    def test_a_rollout_waits_for_an_offline_pod_and_no_service_leads_there(self) -> None:
        self.install()
        self.lose_host("bruit-0")
        until("no Service leads there", lambda: all(self.endpoints(service) == {"bruit-1", "bruit-2"} for service in SERVICES))
        until("the node is down", lambda: self.count("down") == 1)

        # The controller waits only for pods with higher numbers.
        self.helm("min-free-disk=1")
        until("a healthy pod is deleted", lambda: "deletionTimestamp" in self.pods()["bruit-2"]["metadata"])
        container, env = self.container("bruit-2")
        command = container["lifecycle"]["preStop"]["exec"]["command"]
        hook = self.start(*self.hosts["bruit-2"], BRUIT, *command[1:], "--service-account=.", **env)
        hook.says("waiting: .*a pod is offline")
        self.assertEqual(self.ask("bruit-1", "/pub?topic=orders", "while it waits")[0], 200)
        self.assertIsNone(hook.poll(), hook.log())

        self.run_node("bruit-0")
        self.assertEqual(hook.wait(TIMEOUT), 0, hook.log())
        self.assertNotIn("although", hook.log())

    def test_consumers_get_through_while_all_disks_are_full(self) -> None:
        self.install()
        self.assertEqual(self.ask("bruit-0", "/pub?topic=orders", "waits")[0], 200)
        for name in PODS:
            self.lose_host(name)
        until("no Service leads anywhere", lambda: not any(map(self.endpoints, SERVICES)))

        for name in PODS:
            _, env = self.container(name)
            flags = [*self.nodes[name].args[len(self.hosts[name]) + 1:]]
            flags[flags.index("--min-free-disk=0")] = "--min-free-disk=1000000GiB"
            self.nodes[name] = self.start(*self.hosts[name], BRUIT, *flags, **env)
            self.nodes[name].says("HTTP: listening")
        for name in PODS:
            until(f"{name} refuses publishes", lambda name=name: "refusing" in str(self.ask(name, "/health/ready")))
            self.report_when_ready(name)
        until("all pods get consumers", lambda: self.endpoints("bruit-consumers") == set(PODS))
        self.assertIn("waits", self.call(BRUIT, "tail", "orders", "--channel=billing", "-n1", f"--node={PODS['bruit-1']}"))


main_in_namespaces()
