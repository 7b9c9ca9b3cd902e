"""Nodes on hosts as they really are: hosts files, IPv6-only networks, dead addresses, vanished clients."""

import json
import socket
import sys

from harness import BRUIT, ROOT, TIMEOUT, Case, main_in_namespaces, until


class Network(Case):
    def plug(self, host, address):
        self.sh(f"ip link set eth0 up; ip address add {address} dev eth0 {'nodad' * (':' in address)}", host)

    def bridge(self, address):
        self.sh(f"ip address add {address} dev lan {'nodad' * (':' in address)}")
        self.addCleanup(self.sh, f"ip address del {address} dev lan")

    def member(self, host, data, *flags):
        return self.start(*host, BRUIT, f"--data-path={data}", *flags, BRUIT_CLUSTER_SECRET="ab" * 32)

    def wait_for_copies(self, *hosts):
        for host in hosts:
            metrics = [*host, "curl", "-s", "127.0.0.1:4151/mesh/copies?nodes=here"]
            until("it has two copies", lambda metrics=metrics: '"have":2' in self.call(*metrics))


class Addresses(Network):
    def test_every_host_joins_the_same_name_which_is_loopback_on_its_own_host(self):
        # Debian and Ubuntu; cloud-init on Red Hat.
        for n, own in enumerate(["127.0.1.1 {0}.lan {0}", "127.0.0.1 {0}\n::1 {0}"]):
            seed = f"seed{n}"
            one, two = self.host(seed, own.format(seed)), self.host(f"other{n}", f"10.77.{n}.1 {seed}")
            self.plug(one, f"10.77.{n}.1/24")
            self.plug(two, f"10.77.{n}.2/24")
            nodes = [self.member(host, f"data{n}{at}", f"--join={seed}") for at, host in enumerate([one, two])]
            self.assertEqual([node.address("gossip") for node in nodes], [f"10.77.{n}.{at}:4160" for at in (1, 2)])
            self.wait_for_copies(one, two)

    def test_after_the_recipe_for_systemd_a_node_listens_where_lookups_say(self) -> None:
        host = self.host("packaged")
        self.plug(host, "10.0.0.1/24")
        recipe = (ROOT / "node/manual/deploying.md").read_text().split("## systemd")[1].split("```")[1]
        edits = "\n".join(line for line in recipe.splitlines() if "bruit.toml" in line)
        self.sh(f"cp {ROOT}/node/deploy/systemd/bruit.toml .; {BRUIT} key generate > secret\n{edits.replace('/etc/bruit', '.')}")
        self.start(*host, BRUIT, "--config=bruit.toml", "--data-path=data", "--min-free-disk=0", "--when-alone=accept").address()
        self.call(*host, BRUIT, "pub", "orders", "x")
        found = until("it is listed", lambda: json.loads(self.sh("curl -s 127.0.0.1:4151/lookup?topic=orders", host)).get("producers"))
        address = "{broadcast_address}:{tcp_port}".format(**found[0])
        self.call(*host, BRUIT, "pub", f"--nsqd-tcp-address={address}", "orders", "x")

    def test_a_member_whose_address_changes_announces_the_new_one(self):
        fixed, moving = self.host("fixed"), self.host("moving")
        self.plug(fixed, "10.77.0.1/24")
        self.plug(moving, "10.77.0.2/24")
        self.member(fixed, "a").address()
        node = self.member(moving, "b", "--join=10.77.0.1")
        node.address()
        self.wait_for_copies(fixed, moving)
        self.call(*moving, BRUIT, "pub", "orders", "before")

        self.sh("ip address del 10.77.0.2/24 dev eth0; ip address add 10.77.0.3/24 dev eth0", moving)
        node.says("listening on 10.77.0.3:4160")
        until("the other node knows", lambda: "10.77.0.3" in self.sh("curl -s 127.0.0.1:4151/mesh/members", fixed))
        self.wait_for_copies(fixed, moving)
        self.assertIn("before", self.call(*fixed, BRUIT, "peek", "orders"))

    def test_limits_go_on_and_the_doctor_says_why_if_only_gossip_gets_through(self):
        hosts = [self.host("left"), self.host("right")]
        for at, host in enumerate(hosts):
            self.plug(host, f"10.77.0.{at + 1}/24")
            self.member(host, f"data{at}", "--join=10.77.0.1", "--policy=*/c: rate=100/s", "--when-alone=accept").address()
        self.wait_for_copies(*hosts)
        for host in hosts:
            self.sh("ip rule add ipproto udp dport 4161 blackhole; ip rule add ipproto tcp dport 4150 blackhole", host)

        # One of the two is not the coordinator.
        for host, link in zip(hosts, ["left cannot reach right", "right cannot reach left"], strict=True):
            self.sh("curl -sfd job '127.0.0.1:4151/pub?topic=t'", host)
            pull = "curl -sd '' '127.0.0.1:4151/pull?topic=t&channel=c&wait=2s'"
            until("it delivers", lambda host=host, pull=pull: '"job"' in self.sh(pull, host))
            until("it says why", lambda host=host, link=link: link in self.sh(f"{BRUIT} doctor -o table || true", host))

    def test_the_defaults_work_with_ipv6_only(self):
        one, two = self.host("one"), self.host("two", "fd77::1 one")
        self.plug(one, "fd77::1/64")
        self.plug(two, "fd77::2/64")
        self.assertEqual(self.member(one, "a").address("gossip"), "[fd77::1]:4160")
        self.assertEqual(self.member(two, "b", "--join=one").address("gossip"), "[fd77::2]:4160")
        self.wait_for_copies(one, two)

    def test_a_name_with_a_dead_ipv6_address_is_reached_by_ipv4(self):
        host = self.host("client", "2001:db8::9 queue\n10.77.0.9 queue")
        self.plug(host, "10.77.0.1/24")
        self.plug(host, "2001:db8::1/64")
        # Packets leave, and nothing ever answers.
        self.sh("ip neighbour add 2001:db8::9 lladdr 02:00:00:00:00:09 dev eth0", host)
        self.assertRegex(self.sh("getent ahosts queue", host), "^2001:db8::9 ")
        self.bridge("10.77.0.9/24")
        self.start(BRUIT, "--trust=10.77.0.1").address()
        self.assertIn("1 acknowledged", self.call(*host, BRUIT, "pub", "--node=queue", "orders", "x"))

    def test_copies_and_links_use_quic_where_large_packets_vanish(self):
        one, two = self.host("wide"), self.host("narrow")
        for host, address in [(one, "10.77.0.1/24"), (two, "10.77.0.2/24")]:
            self.plug(host, address)
            # Otherwise TCP hands over segments that only a real card would cut to size.
            self.sh("ip link set eth0 gso_max_segs 1", host)
        # A bridge drops what does not fit its port, and tells nobody.
        self.sh("ip link set narrow mtu 1400")
        owner = self.member(one, "a")
        owner.address()
        self.member(two, "b", "--join=10.77.0.1").address()
        owner.says("large packets get no response; using QUIC")
        self.wait_for_copies(one, two)
        body = "x" * 50_000
        self.call(*one, BRUIT, "pub", "orders", body)
        self.assertIn(body, self.call(*two, BRUIT, "tail", "orders", "--channel=c", "-n", "1"))

    def test_statsd_gets_every_line_through_a_small_mtu_and_no_count_twice(self):
        host = self.host("counted")
        self.plug(host, "10.77.0.1/24")
        self.bridge("10.77.0.9/24")
        flags = ["--statsd-address=10.77.0.9:8125", "--statsd-interval=1s", "--statsd-udp-packet-size=8192"]
        topic = "t" * 64
        for published in (3, 1):
            with socket.socket(type=socket.SOCK_DGRAM) as statsd:
                statsd.bind(("10.77.0.9", 8125))
                statsd.settimeout(TIMEOUT)
                node = self.start(*host, BRUIT, *flags, f"--statsd-prefix={'p' * 200}")
                node.address()
                self.call(*host, BRUIT, "pub", topic, *"x" * published)
                counted = 0
                while counted < published:
                    lines = statsd.recv(65536).decode().split()
                    counted += sum(int(line.split(":")[1][:-2]) for line in lines if f"{topic}.message_count" in line)
                self.assertEqual(counted, published)
                node.stop()


class Vanishing(Network):
    def test_a_client_without_heartbeats_loses_its_place_when_its_host_vanishes(self):
        # One probe instead of nine, to shorten the wait.
        self.sh("echo 1 > /proc/sys/net/ipv4/tcp_keepalive_probes")
        host = self.host("client")
        self.plug(host, "10.77.0.1/24")
        self.bridge("10.77.0.9/24")
        node = self.start(BRUIT, "--http-address=127.0.0.1:0", "--trust=10.77.0.1")
        node.address()
        client = r"""
import socket, time
node = socket.create_connection(("10.77.0.9", 4150))
node.sendall(b'  V2IDENTIFY\n\0\0\0\x19{"heartbeat_interval":-1}')
node.recv(10)
node.sendall(b'PUB orders\n\0\0\0\1x')
node.recv(10)
node.sendall(b"NOP\n")
print("published", flush=True)
time.sleep(600)
"""
        self.start(*host, sys.executable, "-c", client).says("published")
        stats = f"curl -s '{node.address()}/stats?format=json'"
        until("it is listed", lambda: "10.77.0.1:" in self.sh(stats))
        self.sh("ip link set eth0 down", host)
        until("it is gone", lambda: "10.77.0.1:" not in self.sh(f"sleep 1; {stats}"))


main_in_namespaces()
