"""What the chart renders, also beside releases that a stand-in for the API server shows to helm."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import unittest
from collections.abc import Iterable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
ENV = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")} | {"KUBECONFIG": "/dev/null"}
SIDECAR = {"mode": "sidecar", "app": {"podSpec": {"containers": [{"name": "app", "image": "app"}]}}}
TOKEN_SIDECAR = SIDECAR | {"app": SIDECAR["app"] | {"tokenSecretName": "shop", "tls": False}}
ACCOUNTS = {"serviceAccounts": {"enabled": True, "issuer": "https://issuer.test"}}
EVICTION = {"cluster-autoscaler.kubernetes.io/enable-ds-eviction": "true"}
KINDS = {
    "v1": ["Namespace", "Service", "ServiceAccount"],
    "apps/v1": ["DaemonSet", "Deployment", "StatefulSet"],
    "networking.istio.io/v1": ["Sidecar"],
    "policy/v1": ["PodDisruptionBudget"],
    "rbac.authorization.k8s.io/v1": ["Role", "RoleBinding"],
}
# The objects of a release, by `Kind/name`.
Release = dict[str, dict]


def chosen(values: dict) -> dict:
    """The values with the choices that the chart demands, for tests of something else."""
    choices = {"app": {"tls": False}} | ({} if values.get("mode") == "app" else {"settings": {"trust": "any"}})
    return values | {key: choice | values.get(key, {}) for key, choice in choices.items()}


def render(values: dict, *flags: str, name: str = "queue") -> Release:
    return render_exactly(chosen(values), *flags, name=name)


def render_exactly(values: dict, *flags: str, name: str = "queue") -> Release:
    command = ["helm", "template", name, ROOT / "node/deploy/chart", "--namespace=shop", "--values=-", *flags]
    ended = subprocess.run(command, input=json.dumps(values), env=ENV, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in yaml.safe_load_all(ended.stdout) if found}


def notes(values: dict, *flags: str) -> str:
    """`helm template` prints no notes, so a copy of the chart has them in an object."""
    with tempfile.TemporaryDirectory() as folder:
        chart = shutil.copytree(ROOT / "node/deploy/chart", Path(folder, "chart"))
        (chart / "templates/notes.yaml").write_text('notes: {{ include (print .Template.BasePath "/NOTES.txt") . | trim | toJson }}')
        command = ["helm", "template", chart, "--values=-", "--show-only=templates/notes.yaml", *flags]
        return yaml.safe_load(subprocess.check_output(command, input=json.dumps(values), env=ENV, text=True))["notes"]


def pods(release: Release) -> dict[str, dict]:
    return {found["kind"]: found["spec"]["template"] for found in release.values() if found["kind"] in KINDS["apps/v1"]}


def node(pod: dict) -> dict:
    return pod["spec"].get("initContainers", pod["spec"]["containers"])[0]


def setting(release: Release, name: str) -> set[str]:
    """The values that the nodes of a release are given for a setting."""
    flags = [flag.split("=", 1) for pod in pods(release).values() for flag in node(pod)["args"]]
    return {value for flag, values in flags if flag == f"--{name}" for value in values.split(",")}


def api(objects: Iterable[dict]) -> dict[str, dict]:
    """The answers of an API server that has these objects, by path."""
    versions = [{"groupVersion": version, "version": "v1"} for version in KINDS if version != "v1"]
    answers = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": [{"name": it["groupVersion"][:-3], "versions": [it], "preferredVersion": it} for it in versions]},
    }
    for version, kinds in KINDS.items():
        root = "/api/v1" if version == "v1" else f"/apis/{version}"
        resources = [{"name": f"{it.lower()}s", "kind": it, "namespaced": it != "Namespace", "verbs": ["get", "list"]} for it in kinds]
        answers[root] = {"groupVersion": version, "resources": resources}
        for kind in kinds:
            path = f"{root}/namespaces" if kind == "Namespace" else f"{root}/namespaces/shop/{kind.lower()}s"
            items = [found for found in objects if found["kind"] == kind]
            answers[path] = {"apiVersion": version, "kind": f"{kind}List", "items": items}
            answers |= {f"{path}/{found['metadata']['name']}": found for found in items}
    return answers


@contextlib.contextmanager
def api_server(objects: Iterable[dict]) -> Iterator[list[str]]:
    """Serve these objects. Yields the flags with which helm asks for them."""
    answers = api(objects)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            answer = answers.get(self.path.split("?")[0])
            self.send_response(200 if answer else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer or {}).encode())

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            address = f"--kube-apiserver=http://127.0.0.1:{server.server_port}"
            yield ["--dry-run=server", "--disable-openapi-validation", "--take-ownership", address]
        finally:
            server.shutdown()


class Scaling(unittest.TestCase):
    def test_the_number_of_application_pods_is_left_to_others_unless_it_is_set(self) -> None:
        self.assertNotIn("replicas", render(SIDECAR)["Deployment/queue-app"]["spec"])
        for count in [0, 2]:
            self.assertEqual(render(SIDECAR, f"--set=app.replicas={count}")["Deployment/queue-app"]["spec"]["replicas"], count)


class Reachable(unittest.TestCase):
    def test_consumers_reach_a_node_that_refuses_publishes(self) -> None:
        release = render(SIDECAR)
        consumers, publishers = (release[f"Service/{name}"]["spec"] for name in ["queue-consumers", "queue"])
        self.assertEqual(consumers, publishers)
        self.assertEqual(node(pods(release)["StatefulSet"])["readinessProbe"]["httpGet"]["path"], "/health/ready?consumers=true")
        self.assertNotIn("readinessProbe", node(pods(release)["Deployment"]))
        on_host = node(pods(render({"mode": "daemonset"}))["DaemonSet"])
        self.assertEqual(on_host["readinessProbe"]["httpGet"]["path"], "/health/startup")

    def test_the_rollout_of_a_daemonset_can_allow_for_offline_hosts(self) -> None:
        for flags, allowed in [([], 1), (["--set=maxUnavailable=3"], 3)]:
            strategy = render({"mode": "daemonset"}, *flags)["DaemonSet/queue"]["spec"]["updateStrategy"]
            self.assertEqual(strategy, {"rollingUpdate": {"maxUnavailable": allowed}})

    def test_a_node_of_a_daemonset_has_the_grace_period_to_pass_its_copies_on(self) -> None:
        cases = [([], "280s"), (["--set=terminationGracePeriodSeconds=30"], "13s"), (["--set=settings.stop_timeout=1m"], "1m")]
        for flags, limit in [*cases, (["--kube-version=1.29.0"], "290s")]:
            self.assertEqual(setting(render({"mode": "daemonset"}, *flags), "stop-timeout"), {limit})

    def test_a_node_of_a_daemonset_is_evicted_and_stops_after_the_other_pods(self) -> None:
        def pod(*flags: str) -> dict:
            return pods(render({"mode": "daemonset"}, *flags))["DaemonSet"]

        self.assertEqual(node(pod())["lifecycle"], {"preStop": {"sleep": {"seconds": 10}}})
        self.assertNotIn("lifecycle", node(pod("--kube-version=1.29.0")), "it would refuse the hook")
        self.assertEqual(pod()["metadata"]["annotations"], EVICTION)
        own = dict.fromkeys(EVICTION, "false")
        self.assertEqual(pods(render({"mode": "daemonset", "podAnnotations": own}))["DaemonSet"]["metadata"]["annotations"], own)

    def test_only_nodes_get_the_priority_class(self) -> None:
        for mode, classes in [({"mode": "daemonset"}, {"DaemonSet": "late"}), (SIDECAR, {"StatefulSet": "late", "Deployment": None})]:
            rendered = pods(render(mode | {"priorityClassName": "late"}))
            self.assertEqual({kind: pod["spec"].get("priorityClassName") for kind, pod in rendered.items()}, classes)

    def test_the_headless_service_declares_the_tcp_ports_of_a_node(self) -> None:
        ports = render({})["Service/queue-mesh"]["spec"]["ports"]
        self.assertEqual({port["port"] for port in ports if "protocol" not in port}, {4150, 4151, 4152})

    def test_the_ui_works_under_the_names_of_the_services_and_the_users_own(self) -> None:
        hosts = setting(render({"settings": {"ui_host": "own.test"}}), "ui-host")
        self.assertLessEqual({"own.test", "queue", "queue-consumers", "queue.shop.svc.cluster.local"}, hosts)
        self.assertNotIn("queue.shop", hosts)
        for values in [{"extraEnv": [{"name": "BRUIT_UI_HOST", "value": "own.test"}]}, {"settings": {"config": "/own.toml"}}]:
            self.assertEqual(setting(render(values), "ui-host"), set(), "a flag would replace the user's names")

    def test_the_hook_and_prometheus_can_be_given_credentials(self) -> None:
        endpoint = {"port": "bruit-https", "scheme": "https"}
        release = render({"preStopArgs": ["--token-file=/token"], "monitoring": {"prometheus": True, "endpoint": endpoint}})
        container = node(pods(release)["StatefulSet"])
        self.assertEqual(container["lifecycle"]["preStop"]["exec"]["command"], ["bruit", "pre-stop", "--token-file=/token"])
        self.assertEqual(release["PodMonitor/queue"]["spec"]["podMetricsEndpoints"], [endpoint])
        self.assertIn("bruit-https", [port["name"] for port in container["ports"]])

    def test_the_values_of_an_earlier_chart_are_enough(self) -> None:
        # `helm upgrade --reuse-values` does not add the defaults of new values.
        release = render({"preStopArgs": None, "podAnnotations": None, "monitoring": {"prometheus": True, "endpoint": None}})
        self.assertEqual(release["PodMonitor/queue"]["spec"]["podMetricsEndpoints"], [{"port": "bruit-http"}])

    def test_a_name_that_would_get_no_pods_is_refused(self) -> None:
        render({}, name="q" * 52)
        render({"mode": "daemonset"}, name="q" * 53)
        with self.assertRaisesRegex(AssertionError, "at most 52 characters"):
            render({}, name="q" * 53)


class Manual(unittest.TestCase):
    def test_it_names_what_a_copied_sidecar_needs_of_its_pod(self) -> None:
        section = (ROOT / "node/manual/kubernetes.md").read_text().split("## Sidecar")[1].split("\n## ")[0]
        fields = {name for name, value in pods(render(SIDECAR))["Deployment"]["spec"].items() if value} - {"containers"}
        self.assertLessEqual(fields | {"fsGroup"}, set(re.findall(r"`(\w+)`", section)))

    def test_a_sidecar_with_a_token_gets_nothing_of_the_nodes(self) -> None:
        app = SIDECAR["app"] | {"tokenSecretName": "shop", "tls": True, "push": {"t/c": {"url": "http://127.0.0.1:1/"}}}
        of_nodes = {"extraVolumes": [{"name": "tokens"}], "extraEnv": [{"name": "BRUIT_TOKEN", "value": "admin"}]}
        pod = pods(render({"mode": "sidecar", "app": app} | of_nodes))["Deployment"]
        self.assertEqual([volume["secret"]["secretName"] for volume in pod["spec"]["volumes"]], ["shop"])
        self.assertNotIn("BRUIT_TOKEN", json.dumps(pod))
        self.assertEqual(node(pod)["args"][:2], ["sidecar", "--node=https://queue-consumers:4152"])
        self.assertIn("--push=t/c=http://127.0.0.1:1/ concurrency=16", node(pod)["args"])

    def test_a_sidecar_with_a_token_has_limits_a_liveness_probe_and_metrics(self) -> None:
        app = SIDECAR["app"] | {"tokenSecretName": "shop", "sidecarResources": {"limits": {"cpu": 1}}, "sidecarArgs": ["--trust=any"]}
        release = render({"mode": "sidecar", "app": app, "monitoring": {"prometheus": True}})
        sidecar = node(pods(release)["Deployment"])
        self.assertEqual(sidecar["resources"]["limits"], {"cpu": 1, "memory": "512Mi"})
        self.assertEqual(sidecar["livenessProbe"]["exec"]["command"], ["bruit", "health", "live"])
        [port] = sidecar["ports"]
        self.assertIn(f"--metrics-address=0.0.0.0:{port['containerPort']}", sidecar["args"])
        self.assertEqual(release["PodMonitor/queue-sidecars"]["spec"]["podMetricsEndpoints"], [{"port": port["name"]}])

    def test_a_node_starts_only_once_it_takes_its_own_token_where_that_has_to_work(self) -> None:
        def probe(values: dict) -> str:
            [pod] = pods(render(values)).values()
            return json.dumps(node(pod)["startupProbe"])

        for values in [ACCOUNTS, ACCOUNTS | {"mode": "daemonset"}]:
            self.assertIn("--token-file=/accounts/token", probe(values))
        for values in [
            {},
            ACCOUNTS | {"settings": {"auth-tokens-file": "/own/tokens.toml"}},
            {"serviceAccounts": ACCOUNTS["serviceAccounts"] | {"keys": "issuer"}},
            ACCOUNTS | {"settings": {"tls_client_auth_policy": "require", "tls_root_ca_file": "/ca.pem"}},
            ACCOUNTS | {"extraEnv": [{"name": "BRUIT_HTTP_ADDRESS", "value": "$(POD_IP):4151"}]},
        ]:
            self.assertIn("/health/startup", probe(values))

    def test_values_without_a_token_keep_their_members(self) -> None:
        self.assertIn("--drain-on-stop=true", node(pods(render(SIDECAR))["Deployment"])["args"])

    def test_members_are_forgotten_after_15_minutes_unless_the_user_says_otherwise(self) -> None:
        def times(values: dict) -> list[str]:
            variables = node(pods(render({**SIDECAR, **values}))["Deployment"])["env"]
            return [it["value"] for it in variables if it["name"] == "BRUIT_FORGET_AFTER"]

        self.assertEqual(times({}), ["15m"])
        self.assertEqual(times({"extraEnv": [{"name": "BRUIT_FORGET_AFTER", "value": "1h"}]}), ["1h"])

    def test_only_sidecars_push(self) -> None:
        options = {"concurrency": 4, "health": "/ready", "content-type": "text/csv; charset=utf-8"}
        push = {"orders/billing": {"url": "http://127.0.0.1:8080/orders", **options}}
        app = {"podSpec": {"containers": [{"name": "app", "image": "app"}]}, "push": push}
        specs = pods(render({"mode": "sidecar", "app": app}))
        flag = "--push=orders/billing=http://127.0.0.1:8080/orders concurrency=4 health=/ready content-type=text/csv;charset=utf-8"
        self.assertIn(flag, specs["Deployment"]["spec"]["initContainers"][0]["args"])
        self.assertNotIn(flag, specs["StatefulSet"]["spec"]["containers"][0]["args"])

    def test_the_values_for_service_meshes_reach_every_pod(self) -> None:
        section = (ROOT / "node/manual/kubernetes.md").read_text().split("## Service meshes")[1]
        examples = re.findall("```yaml\n(podAnnotations.*?)```", section, re.DOTALL)
        modes = [{}, {"mode": "daemonset"}, SIDECAR]
        self.assertEqual(len(examples), len(modes))
        for values, mode in zip(map(yaml.safe_load, examples), modes):
            for pod in pods(render(values | mode)).values():
                self.assertEqual(pod["metadata"]["annotations"] | EVICTION, values["podAnnotations"] | EVICTION)


class ServiceMeshes(unittest.TestCase):
    def services(self, values: dict) -> list[dict]:
        return [found for found in render(values).values() if found["kind"] == "Service"]

    def http_ports(self, values: dict) -> list[dict]:
        return [port for service in self.services(values) for port in service["spec"]["ports"] if port["port"] == 4151]

    def test_istio_knows_the_address_of_every_node_at_the_http_port(self) -> None:
        # With --reuse-values, `service` is missing.
        for values in [TOKEN_SIDECAR, TOKEN_SIDECAR | {"service": None}, ACCOUNTS, {"service": {"inspectHttp": False}}]:
            self.assertEqual(self.http_ports(values), 3 * [{"name": "http", "port": 4151, "appProtocol": "tcp"}])
        headless = render({"mode": "daemonset"})["Service/queue-mesh"]["spec"]
        self.assertTrue(headless["publishNotReadyAddresses"])
        self.assertNotIn("internalTrafficPolicy", headless)

    def test_the_port_keeps_its_rules_on_paths_on_request_or_if_no_sidecar_needs_it(self) -> None:
        with_tls = SIDECAR | {"app": TOKEN_SIDECAR["app"] | {"tls": True}}
        for values in [{}, {"mode": "daemonset", "service": None}, SIDECAR, with_tls, TOKEN_SIDECAR | {"service": {"inspectHttp": True}}]:
            self.assertEqual(self.http_ports(values), 3 * [{"name": "http", "port": 4151}])

    def test_all_services_take_annotations(self) -> None:
        services = self.services({"service": {"annotations": {"ports": 4150}}})
        self.assertEqual([service["metadata"]["annotations"] for service in services], 3 * [{"ports": "4150"}])

    def test_nodes_and_sidecars_can_be_scraped_under_strict_mtls(self) -> None:
        example = re.search("```yaml\n(monitoring.*?)```", (ROOT / "node/manual/kubernetes.md").read_text(), re.DOTALL)[1]
        values = yaml.safe_load(example)
        release = render(SIDECAR | ACCOUNTS | values | {"app": SIDECAR["app"] | values["app"]})
        for spec in [release[f"PodMonitor/{name}"]["spec"] for name in ["queue", "queue-sidecars"]]:
            self.assertEqual((spec["scrapeClass"], spec["podMetricsEndpoints"][0]["scheme"]), ("istio", "https"))
        self.assertEqual({node(pod)["name"] for pod in pods(release).values()}, {"bruit"}, "BruitNotScraped goes by this name")


class Buffer(unittest.TestCase):
    def deployment(self, *values: str) -> dict:
        flags = [f"--set=app.{value}" for value in ["tokenSecretName=shop", "buffer.enabled=true", *values]]
        return render(SIDECAR, *flags)["Deployment/queue-app"]["spec"]

    def test_a_pod_waits_for_a_buffer_that_goes_with_it(self) -> None:
        pod = self.deployment()["template"]
        self.assertIn({"name": "bruit-buffer", "emptyDir": {}}, pod["spec"]["volumes"])
        self.assertIn({"name": "bruit-buffer", "mountPath": "/buffer"}, node(pod)["volumeMounts"])
        self.assertEqual(node(pod)["args"][-4:], ["--buffer=/buffer", "--buffer-size=1GiB", "--drain-on-stop", "--stop-timeout=290s"])
        for value in ["podSpec.terminationGracePeriodSeconds=60", "sidecarArgs={--stop-timeout=50s}"]:
            self.assertEqual(node(self.deployment(value)["template"])["args"][-2:], ["--drain-on-stop", "--stop-timeout=50s"])

    def test_a_full_buffer_does_not_keep_the_application_from_starting(self) -> None:
        self.assertEqual(node(self.deployment()["template"])["startupProbe"]["exec"]["command"], ["bruit", "health", "startup"])

    def test_a_claim_passes_from_one_pod_to_the_next(self) -> None:
        claim = "buffer.volume.persistentVolumeClaim.claimName=own"
        spec = self.deployment(claim)
        self.assertIn({"name": "bruit-buffer", "persistentVolumeClaim": {"claimName": "own"}}, spec["template"]["spec"]["volumes"])
        self.assertEqual(spec["strategy"]["rollingUpdate"]["maxSurge"], 0)
        self.assertNotIn("--drain-on-stop", node(spec["template"])["args"])
        with self.assertRaisesRegex(AssertionError, "only one pod"):
            self.deployment(claim, "replicas=2")

    def test_it_needs_a_token_and_earlier_values_have_none(self) -> None:
        self.assertNotIn("buffer", json.dumps(self.deployment("buffer=null")))
        with self.assertRaisesRegex(AssertionError, "needs app.tokenSecretName"):
            self.deployment("tokenSecretName=")


class ClusterNames(unittest.TestCase):
    def beside(self, installed: Release, values: dict, *flags: str, name: str = "queue") -> Release:
        with api_server(installed.values()) as asking:
            return render(values, *asking, *flags, name=name)

    def test_a_second_release_with_the_same_secret_gets_a_name_and_keeps_it(self) -> None:
        second = self.beside(render({"mode": "daemonset"}, name="first"), SIDECAR)
        for pod in pods(second).values():
            self.assertIn("--cluster-name=queue.shop", node(pod)["args"])
        self.assertEqual(setting(self.beside(second, {}, "--is-upgrade"), "cluster-name"), {"queue.shop"})
        joining = self.beside(second, {"settings": {"join": "queue-mesh"}}, name="third")
        self.assertEqual(setting(joining, "cluster-name"), {"queue.shop"})

    def test_an_installed_mesh_without_a_name_gets_none(self) -> None:
        installed = render({}, name="first") | render({})
        self.assertEqual(setting(installed, "cluster-name"), set(), "helm template may be applied to an installed mesh")
        for flags in [["--is-upgrade"], []]:
            self.assertEqual(setting(self.beside(installed, {}, *flags), "cluster-name"), set())

    def test_no_name_is_given_where_it_is_not_needed_or_would_split_a_mesh(self) -> None:
        for first, second in [
            ({"secretName": "other"}, {}),
            ({}, {"settings": {"join": "first-mesh"}}),
            ({"settings": {"join": ["first-mesh", "queue-mesh"]}}, {}),
            ({}, {"extraEnv": [{"name": "BRUIT_CLUSTER_NAME", "value": "own"}]}),
        ]:
            self.assertEqual(setting(self.beside(render(first, name="first"), second), "cluster-name"), set(), (first, second))


if __name__ == "__main__":
    unittest.main()
