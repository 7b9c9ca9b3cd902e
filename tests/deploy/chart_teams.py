"""What the chart renders for a team's application, and for a mesh that takes tokens of service accounts. `teams.py` runs both."""

import base64
import hashlib
import json
import re
import unittest

from chart import ACCOUNTS, SIDECAR, Release, chosen, node, notes, pods, render, setting

APP = SIDECAR | {"mode": "app", "mesh": {"namespace": "messaging"}}


class Application(unittest.TestCase):
    def args(self, mode: dict = APP, **app: object) -> list[str]:
        return node(pods(render(mode | {"app": mode["app"] | app}))["Deployment"])["args"]

    def test_it_comes_alone_with_a_token_that_outlasts_its_stop(self) -> None:
        values = APP | {"monitoring": {"prometheus": True}, "terminationGracePeriodSeconds": 1000}
        release = render(values, "--set=app.sidecarArgs={--trust=any}")
        self.assertEqual(set(release), {"Deployment/queue-app", "PodMonitor/queue-sidecars"})
        pod = pods(release)["Deployment"]
        [volume] = pod["spec"]["volumes"]
        token = {"path": "token", "audience": "bruit", "expirationSeconds": 6000}
        self.assertEqual(volume["projected"]["sources"], [{"serviceAccountToken": token}])
        self.assertIn("--node=http://bruit-consumers.messaging.svc:4151", node(pod)["args"])
        self.assertIn("--node=http://near-consumers:4151", self.args(APP | {"mesh": {"release": "near"}}))

    def test_its_token_lasts_as_long_as_the_values_say(self) -> None:
        [volume] = pods(render(APP | {"serviceAccounts": {"tokenSeconds": 86400}}))["Deployment"]["spec"]["volumes"]
        self.assertEqual(volume["projected"]["sources"][0]["serviceAccountToken"]["expirationSeconds"], 86400)
        with self.assertRaisesRegex(AssertionError, "a number of seconds"):
            render(APP | {"serviceAccounts": {"tokenSeconds": "24h"}})

    def test_the_authority_is_in_a_config_map_a_secret_or_the_image(self) -> None:
        for app, files in [({"caConfigMapName": "ca"}, ["/ca/ca.crt"]), ({"tokenSecretName": "s"}, ["/token/ca.crt"]), ({}, [])]:
            self.assertEqual(re.findall(r"--tls-ca-file=(\S+)", " ".join(self.args(tls=True, **app))), files)
        with self.assertRaisesRegex(AssertionError, "needs app.tls"):
            self.args(caConfigMapName="ca")

    def test_a_push_entry_passes_policies_on_as_they_are(self) -> None:
        entry = {"url": "http://a/", "max_attempts": 1000000, "only": 'kind = "$(POD_ZONE), b"', "rate": "", "lease": None}
        flag = r'--push=t/c=http://a/ concurrency=16 max-attempts="1000000" only="kind = \"$$(POD_ZONE), b\"" rate=""'
        for mode in [APP, SIDECAR | ACCOUNTS]:
            self.assertIn(flag, self.args(mode, push={"t/c": entry}))
        self.assertIn(flag, self.args(SIDECAR, push={"t/c": entry}, declarePolicies=True))
        self.assertIn("--push=t/c=http://a/ concurrency=16", self.args(SIDECAR, push={"t/c": entry}), "policies apply only on request")

    def test_an_unknown_key_of_a_push_entry_is_refused_only_where_it_was_never_taken(self) -> None:
        push = {"t/c": {"url": "http://a/", "owner": "shop"}}
        self.assertIn("--push=t/c=http://a/ concurrency=16", self.args(SIDECAR, push=push))
        with self.assertRaisesRegex(AssertionError, "unknown key owner"):
            self.args(push=push)

    def test_a_push_entry_may_be_just_a_url(self) -> None:
        self.assertIn("--push=t/c=http://a/ concurrency=16", self.args(push={"t/c": "http://a/"}))

    def test_the_proxy_comes_from_a_secret(self) -> None:
        proxy = {"name": "BRUIT_PROXY", "valueFrom": {"secretKeyRef": {"name": "proxy", "key": "url"}}}
        release = render(APP | {"app": APP["app"] | {"sidecarEnv": [proxy]}})
        self.assertIn(proxy, node(pods(release)["Deployment"])["env"])


class IgnoredValues(unittest.TestCase):
    LIST = "app.push.t/c.url=http://a/,app.push.t/c.only={a,b}"

    def notes(self, values: dict, *flags: str) -> str:
        return notes(chosen(values), *flags)

    def test_the_charts_own_values_are_all_known(self) -> None:
        for values in [{}, APP, SIDECAR | ACCOUNTS]:
            self.assertNotIn("WARNING", self.notes(values, "--set=app.replicas=1"))

    def test_those_that_were_accepted_get_a_warning(self) -> None:
        for value, warning in [
            ("serviceAccount.enabled=true", r"(?s)ask for no token.*did you mean serviceAccounts\?"),
            ("serviceAccounts.enable=true", "(?s)ask for no token.*serviceAccounts.enable is no value"),
            ("mesh.namepsace=a", "mesh.namepsace is no value"),
            ("app.push.t/c.url=http://a/,app.push.t/c.expire=1h", "needs app.declarePolicies=true"),
            (self.LIST, "one text or number as only"),
        ]:
            self.assertRegex(self.notes(SIDECAR, f"--set={value}"), warning)
        self.assertNotIn("only=", json.dumps(render(SIDECAR, f"--set={self.LIST}")))

    def test_istio_gets_a_warning_until_the_port_is_tcp_or_chosen(self) -> None:
        istio = "--api-versions=networking.istio.io/v1beta1"
        self.assertIn("no mTLS", self.notes({}, istio))
        for values in [ACCOUNTS, {"service": {"inspectHttp": True}}]:
            self.assertNotIn("WARNING", self.notes(values, istio))

    def test_new_ones_are_refused(self) -> None:
        for values, value, advice in [
            (APP, "mesh.namepsace=a", "mesh.namepsace is no value"),
            (APP, "extraEnv[0].name=BRUIT_PROXY", "use app.sidecarEnv"),
            (APP, "settings.proxy=a", "use app.sidecarArgs"),
            (APP, self.LIST, "one text or number as only"),
            (APP, "app.push.t/c=1", "needs a url for t/c"),
            (APP, "app.buffer=true", "app.buffer.enabled=true"),
            (ACCOUNTS, "serviceAccounts.namespacePrefix=false", "namespacePrefix is no value"),
        ]:
            with self.assertRaisesRegex(AssertionError, advice):
                render(values, f"--set={value}")


class ServiceAccounts(unittest.TestCase):
    def entries(self, release: Release) -> dict[str, dict]:
        return {it["identity"]: it for it in json.loads(release["ConfigMap/queue-accounts"]["data"]["tokens.json"])["tokens"]}

    def test_earlier_values_leave_them_off_and_need_two_more_to_turn_them_on(self) -> None:
        self.assertEqual(render(SIDECAR | dict.fromkeys(["serviceAccounts", "service", "mesh"])), render(SIDECAR))
        missing = dict.fromkeys(["keys", "audience", "namespacePrefixes", "tokens"])
        self.assertEqual(render({"serviceAccounts": ACCOUNTS["serviceAccounts"] | missing}), render(ACCOUNTS))

    def test_only_the_nodes_account_is_an_administrator(self) -> None:
        for mode, kind in [(SIDECAR, "StatefulSet"), ({"mode": "daemonset"}, "DaemonSet")]:
            release = render(mode | ACCOUNTS, "--set=serviceAccounts.namespacePrefixes=false")
            self.assertEqual([it["subject"] for it in self.entries(release).values()], ["system:serviceaccount:shop:queue"])
            self.assertIn("ServiceAccount/queue", release)
            for name, pod in pods(release).items():
                self.assertEqual(pod["spec"].get("serviceAccountName"), "queue" if name == kind else None)
                self.assertEqual("bruit-secret" in json.dumps(pod), name == kind)

    def test_the_token_for_the_api_server_goes_nowhere_else(self) -> None:
        for keys, flags in [("issuer", set()), ("https://keys.test/", {"https://keys.test/"})]:
            release = render(ACCOUNTS, f"--set=serviceAccounts.keys={keys}")
            self.assertEqual((setting(release, "auth-jwt-keys"), setting(release, "auth-jwt-token-file")), (flags, set()))

    def test_prometheus_gets_a_token_unless_it_has_one(self) -> None:
        release = render(ACCOUNTS | {"monitoring": {"prometheus": True, "endpoint": {"scheme": "http"}}})
        token = base64.b64decode(release["Secret/queue-prometheus-token"]["data"]["token"])
        self.assertEqual(self.entries(release)["bruit.prometheus"]["sha256"], hashlib.sha256(token).hexdigest())
        own = {"prometheus": True, "endpoint": {"scheme": "http", "authorization": {"credentials": {"name": "own", "key": "k"}}}}
        self.assertNotIn("prometheus-token", json.dumps(render(ACCOUNTS | {"monitoring": own})))

    def test_the_users_own_tokens_stay(self) -> None:
        own = {"settings": {"auth_tokens_file": "/own.toml"}, "extraEnv": [{"name": "BRUIT_TOKEN", "value": "admin"}]}
        release = render(ACCOUNTS | own)
        self.assertEqual(setting(release, "auth-tokens-file"), {"/own.toml"})
        self.assertNotIn("queue-accounts", json.dumps(release))
        self.assertEqual(node(pods(release)["StatefulSet"])["lifecycle"]["preStop"]["exec"]["command"], ["bruit", "pre-stop"])

    def test_mistakes_are_explained(self) -> None:
        for value, advice in [
            ("serviceAccounts.issuer=", "openid-configuration"),
            ("serviceAccounts.tokens[0].token=secret", "sha256"),
            ("serviceAccounts.tokens[0].subject=s,settings.config=/own.toml", "has no effect"),
            ("settings.auth-jwt-keys=https://keys.test/", "serviceAccounts.keys"),
        ]:
            with self.assertRaisesRegex(AssertionError, advice):
                render(ACCOUNTS, f"--set={value}")


unittest.main()
