"""The chart demands a choice of who gets in, and refuses values under which a rollout would lock somebody out."""

import json
import re
import shlex
import unittest

import yaml
from chart import ACCOUNTS, ROOT, SIDECAR, TOKEN_SIDECAR, api_server, node, notes, pods, render_exactly, setting

DAEMONSET = {"mode": "daemonset"}
APP = TOKEN_SIDECAR | {"mode": "app"}
NETWORK = "settings.trust=10.244.0.0/16"
HOOK = "preStopArgs={--token-file=/admin}"
FILE = "settings.auth-tokens-file=/tokens.toml"


def variable(name: str, value: str = "") -> dict:
    """Values with this variable for the nodes. Without a value, it comes from a Secret."""
    return {"extraEnv": [{"name": name} | ({"value": value} if value else {"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}})]}


class Values(unittest.TestCase):
    def render(self, values: dict, *sets: str) -> dict[str, dict]:
        """The container `bruit` of each kind of workload."""
        return {kind: node(pod) for kind, pod in pods(render_exactly(values, *(f"--set={it}" for it in sets))).items()}

    def trust(self, values: dict, *sets: str) -> dict[str, list[str]]:
        containers = self.render(values, *sets).items()
        return {kind: [it.get("value") for it in found["env"] if it["name"] == "BRUIT_TRUST"] for kind, found in containers}

    def refused(self, advice: str, values: dict, *sets: str) -> None:
        with self.assertRaisesRegex(AssertionError, f"(?s)execution error.*{advice}", msg=(values, sets)):
            self.render(values, *sets)


class Choice(Values):
    def test_no_mode_with_nodes_renders_without_one(self) -> None:
        for values in [{}, DAEMONSET, SIDECAR, TOKEN_SIDECAR]:
            self.refused("serviceAccounts.enabled.*auth-tokens-file.*auth-http-address.*settings.trust", values)
        self.assertEqual(set(self.render(APP)), {"Deployment"})

    def test_what_only_looks_like_one_is_explained(self) -> None:
        self.refused("makes no node ask", TOKEN_SIDECAR)
        self.refused("repeat its choice", {}, "settings.config=/own.toml")
        self.refused("did you mean serviceAccounts", {}, "serviceAccount.enabled=true")
        for settings in [{"trust": []}, {"trust": " "}, {"trust": None}, {"auth-tokens-file": ""}, {"http-auth": "all"}]:
            self.refused("Choose tokens", {"settings": settings})

    def test_tokens_come_without_any_trust(self) -> None:
        for mode in [{}, DAEMONSET, SIDECAR, TOKEN_SIDECAR]:
            for values, sets in [
                (ACCOUNTS, ["app.tls=true"]),
                ({}, [FILE, HOOK]),
                ({}, ["settings.auth_http_address=auth:80", HOOK]),
                (variable("BRUIT_AUTH_HTTP_ADDRESS"), [HOOK]),
            ]:
                self.assertFalse(any(self.trust(mode | values, *sets).values()), (mode, values, sets))

    def test_networks_reach_the_nodes_as_one_variable_which_an_earlier_image_tolerates(self) -> None:
        listed = {"settings": {"trust": ["10.0.0.0/8", "fd00::/8"]}}
        for values in [listed, variable("BRUIT_TRUST", "10.0.0.0/8,fd00::/8"), listed | variable("BRUIT_TRUST", "any")]:
            self.assertEqual(self.trust(values), {"StatefulSet": ["10.0.0.0/8,fd00::/8"]})
            self.assertEqual(setting(render_exactly(values), "trust"), set())
        self.assertEqual(self.trust(DAEMONSET | variable("BRUIT_TRUST")), {"DaemonSet": [None]})

    def test_localhost_is_one_only_where_clients_have_another_way_in(self) -> None:
        self.refused("not the other pods of its host", DAEMONSET, "settings.trust=localhost")
        self.refused("would refuse the sidecar", TOKEN_SIDECAR, "settings.trust=localhost")
        certificates = ["settings.tls-client-auth-policy=require", "settings.tls-root-ca-file=/ca.pem"]
        for values, sets in [(SIDECAR, []), (DAEMONSET, certificates), (TOKEN_SIDECAR, [FILE])]:
            self.assertIn(["localhost"], self.trust(values, "settings.trust=localhost", *sets).values())

    def test_the_notes_say_who_gets_in(self) -> None:
        self.assertIn("Clients at 10.244.0.0/16 can read, publish and delete", notes({}, f"--set={NETWORK}"))
        self.assertIn("Clients anywhere can", notes({}, "--set=settings.trust=any"))
        self.assertIn("refuse nobody", notes(ACCOUNTS, "--set=settings.trust=any"))
        self.assertEqual(notes(ACCOUNTS), "Clients need a token.")

    def test_the_manuals_installations_have_made_it(self) -> None:
        page = (ROOT / "node/manual/kubernetes.md").read_text()
        flags = shlex.split(re.search(r"(?m)^helm install bruit \S+ (.*)", page)[1])
        self.assertIn("StatefulSet/queue", render_exactly({}, *flags))
        for example in re.findall("(?s)```yaml\n(mode:.*?)```", page):
            self.assertEqual(self.render(yaml.safe_load(example))["Deployment"]["args"][0], "sidecar")


class Upgrade(Values):
    def test_removed_settings_name_their_replacements(self) -> None:
        for values in [{"settings": {"http_auth": "off"}}, {"settings": {"http-auth": False}}, variable("BRUIT_HTTP_AUTH", "OFF")]:
            self.refused("http-auth=off is gone.*settings.trust", ACCOUNTS | values)
        for values in [{"settings": {"auth_optional": "http"}}, {"settings": {"auth-optional": ""}}, variable("BRUIT_AUTH_OPTIONAL")]:
            self.refused("auth-optional is gone.*settings.trust=any", ACCOUNTS | values)
        self.refused("--allow-remote is gone.*--trust", APP, "app.sidecarArgs={--allow-remote}")
        self.assertIn("--http-auth=changes", self.render(ACCOUNTS, "settings.http-auth=changes")["StatefulSet"]["args"])

    def test_a_topic_pattern_that_nodes_refuse_is_named(self) -> None:
        entry = "serviceAccounts.tokens[0].subject=s,serviceAccounts.tokens[0].authorizations[0].topic="
        self.refused("topic orders in serviceAccounts.tokens", ACCOUNTS, f"{entry}orders")
        for pattern in ["^orders$", ".*orders", "(^a$|^b$)"]:
            self.assertIn("StatefulSet", self.render(ACCOUNTS, entry + pattern))

    def test_null_removes_one(self) -> None:
        self.assertEqual(self.render(ACCOUNTS | {"settings": {"auth-optional": None}}), self.render(ACCOUNTS))

    def test_an_empty_trust_replaces_a_variable(self) -> None:
        self.assertEqual(self.trust(ACCOUNTS | variable("BRUIT_TRUST", "any"), "settings.trust="), {"StatefulSet": []})

    def test_one_run_lists_all_problems(self) -> None:
        sets = [FILE, "settings.auth-optional=all", "settings.tls-client-auth-policy=require", "monitoring.prometheus=true"]
        self.refused("auth-optional.*tls-root-ca-file.*pre-stop.*Prometheus.*app.tls", SIDECAR, "app.tokenSecretName=shop", *sets)


class Callers(Values):
    def test_a_sidecars_token_travels_in_clear_text_only_if_that_is_written(self) -> None:
        for values in [SIDECAR | ACCOUNTS, SIDECAR | {"mode": "app"}]:
            self.refused("write app.tls: true", values)
            for tls, address in [("false", r"http://\S+:4151"), ("true", r"https://\S+:4152")]:
                self.assertRegex(self.render(values, f"app.tls={tls}")["Deployment"]["args"][1], f"^--node={address}$")

    def test_the_default_of_an_earlier_chart_is_not_written(self) -> None:
        # `helm upgrade --reuse-values` keeps the defaults of the installed chart, and adds none.
        self.refused("--reset-then-reuse-values", APP, "app.pushSecretName=null")
        self.assertIn("Deployment", self.render(APP, "app.pushSecretName=null", "app.tls=true"))

    def test_the_hook_needs_a_way_in(self) -> None:
        for sets in [[], [NETWORK], ["settings.http-auth=changes"]]:
            self.refused("could not drain", {}, FILE, *sets)
        for values, sets in [({}, [HOOK]), (variable("BRUIT_TOKEN"), []), ({}, ["settings.trust=any"]), ({}, ["settings.trust=localhost"])]:
            self.assertIn("lifecycle", self.render(values, FILE, *sets)["StatefulSet"])
        self.assertNotIn("exec", self.render(DAEMONSET, FILE)["DaemonSet"]["lifecycle"]["preStop"])

    def test_prometheus_needs_a_way_in_and_a_scheme_for_its_token(self) -> None:
        scraped, token = DAEMONSET | {"monitoring": {"prometheus": True}}, "monitoring.endpoint.authorization.credentials.name=own"
        self.refused("would refuse Prometheus", scraped, FILE)
        self.refused("would refuse Prometheus", scraped | SIDECAR, "settings.trust=localhost")
        self.refused("monitoring.endpoint.scheme", scraped, FILE, token)
        self.refused("monitoring.endpoint.scheme", scraped | ACCOUNTS)
        for sets in [[NETWORK], [FILE, NETWORK], [FILE, "settings.http-auth=changes"], [FILE, token, "monitoring.endpoint.scheme=http"]]:
            self.assertIn("PodMonitor/queue", render_exactly(scraped, *(f"--set={it}" for it in sets)))

    def test_a_sidecars_metrics_are_only_for_networks_that_are_written(self) -> None:
        scraped = APP | {"monitoring": {"prometheus": True}}
        self.refused("sidecar would refuse Prometheus", scraped)
        for written in ["app.sidecarArgs={--trust,10.0.0.0/8}", "app.sidecarEnv[0].name=BRUIT_TRUST,app.sidecarEnv[0].value=10.0.0.0/8"]:
            self.assertIn("ports", self.render(scraped, written)["Deployment"])
            self.refused("--trust=10.0.0.0/8 cannot tell", scraped | {"podAnnotations": {"linkerd.io/inject": "enabled"}}, written)


class Proxies(Values):
    def test_the_manuals_annotations_leave_tokens_or_any(self) -> None:
        examples = re.findall("(?s)```yaml\n(podAnnotations.*?)```", (ROOT / "node/manual/kubernetes.md").read_text())
        for values in [*map(yaml.safe_load, examples), {"podAnnotations": {"linkerd.io/inject": "enabled"}}]:
            self.refused("hides their addresses", values, NETWORK)
            self.refused("hides their addresses", values | ACCOUNTS, "settings.trust=localhost")
            self.assertEqual(self.trust(values, "settings.trust=any"), {"StatefulSet": ["any"]})
            self.assertEqual(self.trust(values | ACCOUNTS), {"StatefulSet": []})

    def test_so_does_a_namespace_that_injects_unless_the_pods_opt_out(self) -> None:
        def is_refused(metadata: dict, values: dict) -> bool:
            with api_server([{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"} | metadata}]) as asking:
                try:
                    render_exactly(values, *asking, f"--set={NETWORK}")
                except AssertionError as error:
                    self.assertIn("the namespace shop asks for", str(error))
                    return True
            return False

        istio = {"labels": {"istio-injection": "enabled"}}
        for metadata in [istio, {"labels": {"istio.io/rev": "canary"}}, {"annotations": {"linkerd.io/inject": "enabled"}}]:
            self.assertTrue(is_refused(metadata, {}), metadata)
        for metadata in [{}, {"labels": {"istio-injection": "disabled", "istio.io/rev": "canary"}}]:
            self.assertFalse(is_refused(metadata, {}), metadata)
        self.assertFalse(is_refused(istio, {"podAnnotations": {"sidecar.istio.io/inject": False}}))


class Members(Values):
    def test_they_keep_to_their_pod_whatever_the_nodes_trust(self) -> None:
        for values, sets in [({}, ["settings.trust=any"]), (variable("BRUIT_TRUST", "any"), [])]:
            self.assertEqual(self.trust(SIDECAR | values, *sets), {"StatefulSet": ["any"], "Deployment": ["localhost"]})

    def test_they_listen_on_loopback_wherever_the_nodes_do(self) -> None:
        settings = {"trust": "any", "tcp_address": "[::]:4150", "lookupd-http-address": ":4171", "broadcast-address": "$(POD_IP)"}
        containers = self.render(SIDECAR | {"settings": settings} | variable("BRUIT_HTTP_ADDRESS"))
        self.assertEqual({flag for flag in containers["Deployment"]["args"] if "-address=" in flag}, {
            "--tcp-address=127.0.0.1:4150", "--http-address=127.0.0.1:4151", "--https-address=127.0.0.1:4152",
            "--lookupd-http-address=127.0.0.1:4171", "--broadcast-address=", "--gossip-address=$(POD_IP):4160",
        })
        self.assertIn("--tcp-address=[::]:4150", containers["StatefulSet"]["args"])

    def test_neither_the_kubelet_nor_prometheus_calls_their_address(self) -> None:
        release = render_exactly(SIDECAR | {"monitoring": {"prometheus": True}}, f"--set={NETWORK}")
        self.assertNotIn("httpGet", json.dumps(release["Deployment/queue-app"]))
        selector = release["PodMonitor/queue"]["spec"]["selector"]["matchLabels"].items()
        self.assertEqual([kind for kind, pod in pods(release).items() if selector <= pod["metadata"]["labels"].items()], ["StatefulSet"])


class Pushes(Values):
    def test_those_of_a_secret_join_the_others_in_a_variable_that_no_flag_replaces(self) -> None:
        for values in [SIDECAR, TOKEN_SIDECAR, APP]:
            sets = [] if values is APP else [NETWORK]
            sidecar = self.render(values, *sets, "app.pushSecretName=webhooks", "app.push.t/c=http://a/")["Deployment"]
            self.assertEqual(sidecar["env"][-2:], [
                {"name": "PUSH_FROM_SECRET", "valueFrom": {"secretKeyRef": {"name": "webhooks", "key": "push"}}},
                {"name": "BRUIT_PUSH", "value": "t/c=http://a/ concurrency=16,$(PUSH_FROM_SECRET)"},
            ])
            self.assertNotIn("--push", " ".join(sidecar["args"]))

    def test_the_users_own_flag_or_variable_would_hide_them(self) -> None:
        for values, own in [
            (SIDECAR | {"settings": {"trust": "any"}}, "settings.push=t/c=http://a/"),
            (APP, "app.sidecarArgs={--push=t/c=http://a/}"),
            (APP, "app.sidecarEnv[0].name=BRUIT_PUSH"),
        ]:
            self.refused("would replace each other", values, "app.pushSecretName=webhooks", own)
        self.assertIn("Deployment", self.render(APP, "app.pushSecretName=webhooks", "app.sidecarArgs={--push-grace-period=1m}"))


unittest.main()
