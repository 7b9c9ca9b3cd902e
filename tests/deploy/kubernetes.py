"""The chart's modes with the real image, over IPv4 or IPv6 alone."""

import signal
import time

import teams
from cluster import NETWORK, Cluster, Pod
from harness import Failed, sh
from load import Load, connect, publish
from release import until

cluster = Cluster()
pods = cluster.pods


def helm(settings: dict | None = None, **values: object) -> None:
    cluster.helm(settings={"trust": NETWORK} | (settings or {}), **values)


def replica(ordinal):
    return Pod(cluster, "statefulsets/bruit", f"bruit-{ordinal}")


def alive(pod):
    return pod.exec("bruit members -o table").splitlines()[-1]


def wait_until_whole():
    for pod in pods.values():
        pod.ready()
        until(f"{pod.name} sees all", lambda: alive(pod).startswith(f"{len(pods)} alive"))


def expect(pod, topic, count):
    received = set()
    connection = connect(pod.address).subscribe(topic, "c", 2500)
    while received != set(range(count)):
        received.add(int(connection.frame()[26:]))


def install():
    helm()
    first, *_ = map(replica, range(3))
    wait_until_whole()
    assert sh(f"grep NSpid /proc/{first.pid}/status").split()[-1] == "1"
    assert cluster.image["User"] == sh(f"stat -c %u:%g /proc/{first.pid}") != "0:0"
    assert first.exec(" ".join(cluster.image["Healthcheck"]["Test"][1:])) == "ok"
    print(first.exec("bruit members -o table"))


def upgrade_without_a_choice() -> None:
    before = cluster.api("apis/apps/v1", "statefulsets/bruit")
    try:
        said = cluster.helm(replicas=2)
    except Failed as error:
        said = str(error)
    assert "Choose tokens" in said and cluster.api("apis/apps/v1", "statefulsets/bruit") == before, said
    print("an upgrade without tokens or trust changes nothing")


def rolling_upgrade():
    helm(settings={"join": "dns+srv://_gossip._udp.bruit-mesh"})
    with Load(cluster, "rolling-upgrade"):
        for ordinal in [2, 1, 0]:
            said = pods[f"bruit-{ordinal}"].delete()
            assert "keeps its messages" in said, said
            time.sleep(replica(ordinal).ready().workload["minReadySeconds"])


def all_addresses_change():
    publish(connect(pods["bruit-1"].address), "crash", range(100))
    for pod in list(pods.values()):
        pod.delete(signal.SIGKILL)
    first, *_ = map(replica, range(3))
    wait_until_whole()
    expect(first, "crash", 100)
    print("all pods were killed, and met again at new addresses:", alive(first))


def scale_down_and_up():
    with Load(cluster, "scale-down"):
        helm(replicas=1)
        for ordinal in [2, 1]:
            said = pods[f"bruit-{ordinal}"].delete()
            assert "has left the mesh" in said and "may not come back" not in said, said
    helm(replicas=2)
    replica(1)
    wait_until_whole()
    print("scaled up with a drained volume:", alive(pods["bruit-0"]))


def sidecar():
    helm(mode="sidecar", replicas=2, app={"podSpec": {"containers": [{"name": "app", "image": "app"}]}})
    pod = Pod(cluster, "deployments/bruit-app", "app").ready()
    assert pod.container["restartPolicy"] == "Always"
    assert pod.probe("liveness")
    with pod.network():
        publish(connect("127.0.0.1"), "sidecar", range(500))
    pod.delete()
    expect(pods["bruit-0"], "sidecar", 500)
    print("a sidecar's 500 messages outlived its pod")


def daemon_set():
    helm(mode="daemonset")
    for pod in list(pods.values()):
        said = pod.delete()
        assert "keeps its messages" in said, said
    staying, going = (Pod(cluster, "daemonsets/bruit", name) for name in ["host-a", "host-b"])
    wait_until_whole()
    publish(connect(going.address), "host", range(500))
    going.stop(signal.SIGUSR2)
    going.start()
    until("it runs again", lambda: going.probe("startup") and going.probe("liveness"))
    expect(staying, "host", 500)
    assert "has retired" in going.exec("bruit health", check=False) and alive(staying).startswith("1 alive")
    print("a DaemonSet restarted a retired node:", going.exec("bruit health", check=False))


for step in [install, upgrade_without_a_choice, rolling_upgrade, all_addresses_change, scale_down_and_up, sidecar, daemon_set]:
    step()
for remaining in list(pods.values()):
    remaining.delete(signal.SIGKILL)
teams.check(cluster)
