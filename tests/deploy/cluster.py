"""A small Kubernetes: the real API server, dnsmasq for Services, and `Pod` in place of the kubelet."""

import base64
import contextlib
import ctypes
import itertools
import json
import os
import re
import signal
import ssl
import sys
import time
import urllib.request
from pathlib import Path

from harness import Process, child, sh
from release import SCRATCH, SHIP, until

IPV6 = sys.argv[3] == "6"
ADDRESSES = (f"fd00:9::{number}" if IPV6 else f"10.9.0.{number}" for number in itertools.count(1))
PREFIX = "/64 nodad" if IPV6 else "/24"
NETWORK = "fd00:9::/64" if IPV6 else "10.9.0.0/24"
GATEWAY = next(ADDRESSES)
DOMAIN = "svc.cluster.local"
API_SERVER = f"kubernetes.default.{DOMAIN}"


def bracketed(address):
    return f"[{address}]" if IPV6 else address


class Cluster:
    def __init__(self):
        self.pods = {}
        self.url = f"https://{bracketed(GATEWAY)}:443"
        sh(f"""ip link add pods address 02:00:00:00:00:01 type bridge; ip address add {GATEWAY}{PREFIX} dev pods
               ip link set pods up; touch hosts; {SHIP}/bruit key generate > secret
               echo admin,admin,1,system:masters > tokens; openssl genrsa -out accounts.key
               mkdir layout; tar -xf {SHIP}/*-amd64.oci.tar -C layout
               umoci unpack --image layout:$(umoci list --layout layout) image""")
        config = json.loads(Path("layout/manifest.json").read_text())[0]["Config"]
        self.image = json.loads(Path("layout", config).read_text())["config"]
        mesh = f"bruit-mesh.default.{DOMAIN}"
        self.dns = Process(f"""dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/
            --addn-hosts={SCRATCH}/hosts --srv-host=_gossip._udp.{mesh},{mesh},4160 --host-record={API_SERVER},{GATEWAY}""".split(), name="dns")
        Process(["etcd"], name="etcd")
        Process(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --advertise-address={GATEWAY}
            --service-cluster-ip-range={"fd00:8::/112" if IPV6 else "10.8.0.0/24"} --authorization-mode=RBAC
            --token-auth-file=tokens --service-account-issuer=https://{API_SERVER} --service-account-key-file=accounts.key
            --service-account-signing-key-file=accounts.key --secure-port=443""".split(), name="api")
        ready = f"curl -g --cacert apiserver.crt -H 'Authorization: Bearer admin' {self.url}/readyz"
        until("the API server is ready", lambda: sh(ready, check=False) == "ok")

    def ask(self, path, body=None):
        headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
        request = urllib.request.Request(f"{self.url}/{path}", body and json.dumps(body).encode(), headers)
        return json.load(urllib.request.urlopen(request, context=ssl.create_default_context(cafile="apiserver.crt")))

    def api(self, group, path, body=None, namespace="default"):
        return self.ask(f"{group}/namespaces/{namespace}/{path}", body)

    def add_namespace(self, name):
        self.ask("api/v1/namespaces", {"metadata": {"name": name}})
        # The controller that would add it does not run.
        self.api("api/v1", "serviceaccounts", {"metadata": {"name": "default"}}, name)

    def helm(self, release="bruit", namespace="default", **values):
        """Return the manifest."""
        Path("values.json").write_text(json.dumps(values))
        said = sh(f"""KUBECONFIG=/dev/null HOME=$PWD helm upgrade --install {release} {SHIP}/bruit-chart-*.tgz \
                      --namespace {namespace} --values values.json --reset-values --output json \
                      --kube-apiserver '{self.url}' --kube-token admin --kube-ca-file apiserver.crt""")
        return json.loads(said)["manifest"]

    def publish_names(self):
        """There is no kube-proxy, so `bruit-consumers` resolves to its pods, as the headless Service does."""
        lines = []
        for pod in self.pods.values():
            for service in pod.api("api/v1", "services")["items"]:
                name, spec = service["metadata"]["name"], service["spec"]
                assert name != "bruit-mesh" or spec["clusterIP"] == "None"
                if name.endswith(("-mesh", "-consumers")) and spec["selector"].items() <= pod.labels.items():
                    lines.append(f"{pod.address} {name}.{pod.namespace}.{DOMAIN}\n")
        Path("hosts").write_text("".join(lines))
        self.dns.send_signal(signal.SIGHUP)

    def endpoints(self):
        return [pod.address for pod in list(self.pods.values()) if pod.is_endpoint]


class Pod:
    """The container `bruit` of a workload: PID 1 on a read-only root, at a new address, with the volume of its name."""

    def __init__(self, cluster, workload, name, namespace="default"):
        self.cluster, self.name, self.address, self.is_endpoint = cluster, name, next(ADDRESSES), False
        self.namespace, self.volume = namespace, f"volumes/{namespace}/{name}"
        self.workload = self.api("apis/apps/v1", workload)["spec"]
        self.labels, spec = self.workload["template"]["metadata"]["labels"], self.workload["template"]["spec"]
        self.container = spec.get("initContainers", spec["containers"])[0]
        self.account = spec.get("serviceAccountName", "default")
        self.mounts = {mount["name"]: mount["mountPath"] for mount in self.container["volumeMounts"]}
        self.user = self.container["securityContext"]["runAsUser"]
        self.root = "pod" + re.split("[.:]", self.address)[-1]
        self.env = dict(variable.split("=") for variable in cluster.image["Env"])
        self.env |= {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": "443"}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self.env[variable["name"]] = self.address if field == "status.podIP" else variable.get("value", "")
        self.prepare(spec)
        cluster.pods[name] = self
        cluster.publish_names()
        self.start()

    def api(self, group, path, body=None):
        return self.cluster.api(group, path, body, self.namespace)

    def token(self, **spec):
        return self.api("api/v1", f"serviceaccounts/{self.account}/token", {"spec": spec})["status"]["token"]

    def files(self, source):
        """By name, the files of a volume or of one source of a projected volume."""
        if source.get("name") == "bruit-secret":
            return {"secret": Path("secret").read_text()}
        if projected := source.get("projected"):
            return {name: text for part in projected["sources"] for name, text in self.files(part).items()}
        if token := source.get("serviceAccountToken"):
            return {token["path"]: self.token(audiences=[token["audience"]], expirationSeconds=token["expirationSeconds"])}
        if config := source.get("configMap"):
            return self.api("api/v1", f"configmaps/{config['name']}")["data"]
        if secret := source.get("secret"):
            data = self.api("api/v1", f"secrets/{secret['secretName']}")["data"]
            return {name: base64.b64decode(text).decode() for name, text in data.items()}
        return {}

    def prepare(self, spec):
        root, group = self.root, spec["securityContext"]["fsGroup"]
        search = f"{self.namespace}.{DOMAIN} {DOMAIN} cluster.local"
        sh(f"""ip netns add {root}; ip link add {root} type veth peer name eth0 netns {root}; ip link set {root} master pods up
               ip -n {root} address add {self.address}{PREFIX} dev eth0; ip -n {root} link set eth0 up; ip -n {root} link set lo up
               cp -al image/rootfs {root}; printf 'nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n' > {root}/etc/resolv.conf
               install -d -m 2775 -g {group} {self.volume}; install -d -m 700 {self.volume}/lost+found""")
        for volume in spec["volumes"]:
            folder = Path(root + self.mounts[volume["name"]])
            folder.mkdir(exist_ok=True)
            for name, text in self.files(volume).items():
                (folder / name).write_text(text)
                (folder / name).chmod(0o440)
                os.chown(folder / name, 0, group)
        if "serviceAccountName" in spec and spec.get("automountServiceAccountToken", True):
            sh(f"""mkdir -p {root}/var/run/secrets/kubernetes.io/serviceaccount; cd $_
                   printf {self.token()} > token; printf {self.namespace} > namespace; cat {SCRATCH}/apiserver.crt > ca.crt""")

    def start(self):
        arguments = [re.sub(r"\$\((\w+)\)", lambda name: self.env[name[1]], text) for text in self.container["args"]]
        writable = self.root + self.mounts.get("bruit-buffer", "/data")
        script = f"""hostname {self.name}; mount -o bind,ro {self.root} {self.root}; mount --bind {self.volume} {writable}
                     exec /usr/sbin/chroot --userspec={self.user}:{self.user} {self.root} "$@" """
        isolate = f"nsenter --net=/run/netns/{self.root} unshare --mount --uts --pid --fork".split()
        command = [*isolate, "sh", "-ec", script, "sh", *self.cluster.image["Entrypoint"], *arguments]
        self.process = Process(command, env=self.env, name=self.name, inherited={})
        self.pid = child(self.process, "bruit")

    def exec(self, command, check=True):
        variables = " ".join(f"{name}={value}" for name, value in self.env.items())
        return sh(f"env -i {variables} nsenter -t {self.pid} --all --root -S {self.user} -G {self.user} {command} 2>&1", check=check)

    @contextlib.contextmanager
    def network(self):
        """Sockets that this thread opens meanwhile are in the pod, like those of its other containers."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{self.root}") as inside:
            assert setns(inside.fileno(), 0) == 0
            try:
                yield
            finally:
                setns(own.fileno(), 0)

    def probe(self, kind):
        if f"{kind}Probe" not in self.container:
            return True
        if action := self.container[f"{kind}Probe"].get("exec"):
            return self.exec(" ".join(action["command"]) + " >/dev/null 2>&1 && echo ok", check=False) == "ok"
        probe = self.container[f"{kind}Probe"]["httpGet"]
        try:
            return urllib.request.urlopen(f"http://{bracketed(self.address)}:{probe['port']}{probe['path']}", timeout=5).status == 200
        except OSError:
            return False

    def ready(self):
        until(f"{self.name} is ready", lambda: self.probe("startup") and self.probe("readiness"))
        self.is_endpoint = self.labels["app.kubernetes.io/component"] == "node"
        return self

    def stop(self, how=signal.SIGTERM):
        os.kill(self.pid, how)
        until(f"{self.name} ends", lambda: self.process.poll() is not None)
        assert self.process.returncode == 0 or how == signal.SIGKILL

    def delete(self, how=signal.SIGTERM):
        """Return what the hook has printed."""
        self.is_endpoint, said = False, ""
        if "lifecycle" in self.container and how == signal.SIGTERM:
            hook = self.container["lifecycle"]["preStop"]
            time.sleep(hook.get("sleep", {}).get("seconds", 0))
            said = self.exec(" ".join(hook["exec"]["command"])) if "exec" in hook else ""
        self.stop(how)
        sh(f"ip link delete {self.root}")
        del self.cluster.pods[self.name]
        self.cluster.publish_names()
        return said
