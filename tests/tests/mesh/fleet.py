"""Hosts that come and go: starts without a network, firewalls and NAT, and the manual's recipe for a fleet."""

from __future__ import annotations

import itertools
import json
import re
import sys
import time
from typing import Any

from harness import BRUIT, ROOT, Case, Process, main_in_namespaces, until

Host = list[str]
ACCEPT = "--when-alone=accept"
DOCKER = "ip link add docker0 up type veth peer name inner; ip link set inner up; ip address add 172.17.0.1/16 dev docker0"
MUTE_NAME_SERVER = """
import socket, time
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
print("bound", flush=True)
time.sleep(600)
"""
STATSD = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 8125))
print("bound", flush=True)
print(server.recv(65536).decode())
"""


class Hosts(Case):
    def host(self, name: str, hosts: str = "") -> Host:
        host = super().host(name, hosts)
        self.sh(f"echo nameserver 127.0.0.1 > {name}.dns; mount --bind {name}.dns /etc/resolv.conf", host)
        return host

    def plug(self, host: Host, number: int) -> Host:
        self.sh(f"ip link set eth0 up; ip address add 10.0.0.{number}/24 dev eth0", host)
        return host

    def member(self, host: Host, data: str, *flags: str) -> Process:
        node = self.start(*host, BRUIT, f"--data-path={data}", "--min-free-disk=0", *flags, BRUIT_CLUSTER_SECRET="ab" * 32)
        node.address()
        return node

    def ask(self, host: Host, target: str, *options: str) -> Any:
        # The node may be starting again.
        curl = ["curl", "-sf", "--retry", "60", "--retry-delay", "1", "--retry-all-errors"]
        return json.loads(self.call(*host, *curl, *options, f"127.0.0.1:4151{target}"))

    def wait_for_members(self, host: Host, *numbers: int) -> None:
        def alive() -> set[str]:
            return {it["gossip_address"] for it in self.ask(host, "/mesh/members")["members"] if it["state"] == "alive"}

        until(f"the members are {numbers}", lambda: alive() == {f"10.0.0.{number}:4160" for number in numbers})

    def receive(self, host: Host, *bodies: str) -> None:
        missing = set(bodies)

        def has_all() -> bool:
            pulled = self.ask(host, "/pull?topic=t&channel=c&n=100&wait=1s&lease=1h", "-d", "")
            missing.difference_update(message["body"] for message in pulled["messages"])
            return not missing

        until("every message has come", has_all)

    def doctor(self, host: Host) -> str:
        return self.sh(f"{BRUIT} doctor -o table || true", host)

    def doctor_says(self, host: Host, words: str) -> None:
        until(f"the doctor says {words}", lambda: words in self.doctor(host), every=0.5)


class Offline(Hosts):
    def setUp(self) -> None:
        super().setUp()
        self.hub, self.shop = self.plug(self.host("hub"), 1), self.host("shop")
        self.member(self.hub, "hub")
        self.ids: set[str] = set()

    def sell(self, body: str, *flags: str) -> Process:
        """Start the shop's node, and publish there."""
        node = self.member(self.shop, "shop", "--new-id-when-moved", ACCEPT, *flags)
        self.ids.add(self.ask(self.shop, "/mesh/members")["node"])
        self.call(*self.shop, BRUIT, "pub", "t", body)
        return node

    def assert_joins_as_itself(self, number: int, *bodies: str) -> None:
        self.wait_for_members(self.hub, 1, number)
        self.receive(self.hub, *bodies)
        self.assertEqual({self.ask(self.shop, "/mesh/members")["node"]}, self.ids)
        self.assertNotIn("clone", self.doctor(self.hub))

    def test_a_first_start_and_restarts_with_the_same_address_and_another(self) -> None:
        for body, number, starts_again in [("first", 2, True), ("same", 2, False), ("other", 3, True)]:
            node = self.sell(body, "--join=10.0.0.1")
            self.doctor_says(self.shop, "has no address")
            self.plug(self.shop, number)
            self.assert_joins_as_itself(number, body)
            self.assertEqual("starting again" in node.log(), starts_again, node.log())
            self.assertEqual(node.stop(), 0)
            self.sh("ip address flush dev eth0", self.shop)

        self.sell("killed offline", "--join=10.0.0.1").crash()
        self.plug(self.shop, 3)
        self.sell("online", "--join=10.0.0.1")
        self.assert_joins_as_itself(3, "killed offline", "online")

    def test_a_container_bridge_is_given_up_when_the_seed_can_be_resolved(self) -> None:
        self.sh(DOCKER, self.shop)
        for body, announced in [("first", "172.17.0.1:4160"), ("restart", "10.0.0.2:4160")]:
            node = self.sell(body, "--join=hub.test")
            self.assertEqual(node.address("gossip"), announced)
            self.plug(self.shop, 2)
            self.sh("echo 10.0.0.1 hub.test >> shop.hosts")
            self.assert_joins_as_itself(2, body)
            node.stop()
            self.sh("ip address flush dev eth0; echo 127.0.0.1 localhost > shop.hosts", self.shop)

    def test_a_name_server_that_never_responds_does_not_hold_up_the_start(self) -> None:
        self.start(*self.shop, sys.executable, "-c", MUTE_NAME_SERVER).says("bound")
        self.plug(self.shop, 2)
        # One after the other, these would take longer than any test waits.
        self.sell("sale", *(f"--join=hub{number}.test" for number in range(40)))

    def test_a_named_address_may_come_late_but_a_wrong_one_is_refused(self) -> None:
        node = self.sell("sale", "--join=10.0.0.1", "--gossip-address=10.0.0.2:4160")
        self.plug(self.shop, 2)
        self.assert_joins_as_itself(2, "sale")
        node.stop()
        wrong = self.start(*self.shop, BRUIT, "--data-path=shop", "--gossip-address=10.0.0.9:4160", BRUIT_CLUSTER_SECRET="ab" * 32)
        wrong.says("cannot take gossip-address")

    def test_a_clone_that_has_started_offline_delivers_its_messages_and_leaves_the_id_to_the_original(self) -> None:
        self.plug(self.shop, 2)
        node = self.sell("before", "--join=10.0.0.1")
        self.assert_joins_as_itself(2, "before")
        node.stop()
        self.sh("cp -r shop copy")
        self.sell("original", "--join=10.0.0.1")

        other = self.host("other")
        clone = self.member(other, "copy", "--join=10.0.0.1", ACCEPT)
        self.call(*other, BRUIT, "pub", "t", "clone")
        clone.crash()
        self.member(self.plug(other, 3), "copy", "--join=10.0.0.1")
        self.wait_for_members(self.hub, 1, 2, 3)
        self.receive(self.hub, "original", "clone")
        self.assertEqual({self.ask(self.shop, "/mesh/members")["node"]}, self.ids)


class FirstNode(Hosts):
    """It has no seed that would show it its address, and others join it at 10.0.0.1."""

    def with_default_route(self, name: str, number: int, address: str = "10.0.2.15") -> Host:
        """As under Vagrant, where a NAT gives each host the same address."""
        host = self.plug(self.host(name), number)
        self.sh(f"""ip link add nat up type veth peer name outer; ip link set outer up
                    ip address add {address}/24 dev nat; ip route add default via 10.0.2.2""", host)
        return host

    def test_it_takes_the_address_at_which_it_is_called_and_keeps_that(self) -> None:
        first, second = self.with_default_route("first", 1), self.with_default_route("second", 2)
        node = self.member(first, "first")
        self.assertEqual(node.address("gossip"), "10.0.2.15:4160")
        self.call(*first, BRUIT, "pub", "t", "before")
        peer = self.member(second, "second", "--join=10.0.0.1")

        self.wait_for_members(second, 1, 2)
        self.receive(second, "before")
        self.assertNotIn("certificate", peer.log())
        node.stop()
        self.assertEqual(self.member(first, "first").address("gossip"), "10.0.0.1:4160")

    def test_it_keeps_an_address_that_works_too(self) -> None:
        first, second = self.with_default_route("first", 1), self.plug(self.host("second"), 2)
        self.sh("ip route add 10.0.2.15 via 10.0.0.1", second)
        node = self.member(first, "first")
        self.call(*first, BRUIT, "pub", "t", "before")
        self.member(second, "second", "--join=10.0.0.1")
        self.receive(second, "before")

        # Longer than a wrong address lasts.
        time.sleep(8)
        self.assertNotRegex(node.log(), "starting again|--broadcast-address")

    def test_a_wrong_address_in_the_flag_stays_and_all_name_the_flag(self) -> None:
        first, second = self.with_default_route("first", 1), self.with_default_route("second", 2)
        node = self.member(first, "first", "--broadcast-address=10.0.2.15")
        peer = self.member(second, "second", "--join=10.0.0.1")

        self.doctor_says(first, "announces 10.0.2.15:4160, where nothing arrives, while 10.0.0.2 calls it at 10.0.0.1:4160")
        node.says("set --broadcast-address")
        peer.says("its packets come from 10.0.0.1. .* --broadcast-address")
        self.assertNotIn("certificate", peer.log())
        self.assertNotIn("starting again", node.log())

    def test_behind_one_to_one_nat_it_names_the_flag_and_works_with_it(self) -> None:
        router, first, second = self.plug(self.host("router"), 1), self.host("first"), self.plug(self.host("second"), 2)
        self.sh("""ip address add 192.168.0.1/24 dev eth0; echo 1 > /proc/sys/net/ipv4/ip_forward
                   nft 'add table nat; add chain nat out { type nat hook postrouting priority 100; }'
                   nft 'add chain nat in { type nat hook prerouting priority -100; }'
                   nft add rule nat in ip daddr 10.0.0.1 dnat to 192.168.0.2
                   nft add rule nat out ip saddr 192.168.0.2 snat to 10.0.0.1""", router)
        self.sh("ip link set eth0 up; ip address add 192.168.0.2/24 dev eth0; ip route add default via 192.168.0.1", first)
        node, peer = self.member(first, "first"), self.member(second, "second", "--join=10.0.0.1")
        self.doctor_says(first, "set --broadcast-address")
        peer.says("its packets come from 10.0.0.1. .* --broadcast-address")

        node.stop()
        self.member(first, "first", "--broadcast-address=10.0.0.1")
        self.wait_for_members(second, 1, 2)
        self.call(*first, BRUIT, "pub", "t", "through")
        self.receive(second, "through")
        self.assertNotIn("--broadcast-address", self.doctor(first))


class Obstacles(Hosts):
    def test_the_doctor_tells_nat_from_closed_udp_and_from_a_seed_that_is_gone(self) -> None:
        hub, walled, cut, lonely = (self.plug(self.host(name), at + 1) for at, name in enumerate(["hub", "walled", "cut", "lonely"]))
        router, inner = self.plug(self.host("router"), 9), self.host("inner")
        self.sh("""ip address add 192.168.0.1/24 dev eth0; echo 1 > /proc/sys/net/ipv4/ip_forward
                   nft 'add table nat; add chain nat out { type nat hook postrouting priority 100; }'
                   nft add rule nat out ip saddr 192.168.0.2 masquerade random""", router)
        self.sh("ip link set eth0 up; ip address add 192.168.0.2/24 dev eth0; ip route add default via 192.168.0.1", inner)
        self.sh("nft 'add table wall; add chain wall in { type filter hook input priority 0; }'", hub)
        drop = "nft add rule wall in ip saddr {} ip protocol udp drop"
        self.sh(drop.format("10.0.0.2"), hub)

        self.member(hub, "hub")
        self.member(cut, "cut", "--join=10.0.0.1")
        self.wait_for_members(cut, 1, 3)
        self.sh(drop.format("10.0.0.3"), hub)
        self.member(lonely, "lonely", "--join=10.0.0.77")
        self.member(walled, "walled", "--join=10.0.0.1")
        self.member(inner, "inner", "--join=10.0.0.1")

        self.doctor_says(inner, "nothing arrives at 192.168.0.2:4160, which this node announces. It is behind NAT")
        self.doctor_says(lonely, "Nothing comes back from 10.0.0.77")
        for host in walled, cut:
            self.doctor_says(host, "10.0.0.1 accepts TCP on port 4150, but does not respond on UDP port 4160")
        self.assertIn("does not say so, a firewall drops UDP", self.doctor(walled))
        self.assertIn("Probably a firewall drops UDP", self.doctor(cut))
        self.assertNotIn("gets packets from", self.doctor(hub))

        self.sh("nft delete table wall", hub)
        self.wait_for_members(walled, 1, 2, 3)
        self.assertNotIn("firewall", self.doctor(walled))

    def test_the_doctor_names_another_secret_before_a_firewall(self) -> None:
        hub, stranger = self.plug(self.host("hub"), 1), self.plug(self.host("stranger"), 2)
        self.member(hub, "hub")
        self.start(*stranger, BRUIT, "--data-path=stranger", "--min-free-disk=0", "--join=10.0.0.1", BRUIT_CLUSTER_SECRET="cd" * 32)

        self.doctor_says(stranger, "Probably the two have different secrets or cluster names")
        self.doctor_says(hub, "Note: hub gets packets from 10.0.0.2 with another secret")

    def test_a_first_node_that_gossips_over_ipv4_is_told_the_way_to_ipv6(self) -> None:
        hub, other = self.plug(self.host("hub"), 1), self.plug(self.host("other"), 2)
        for number, host in enumerate([hub, other], 1):
            self.sh(f"ip address add fd00::{number}/64 dev eth0 nodad", host)
        first = self.member(hub, "hub", "--broadcast-address=fd00::1")
        second = self.member(other, "other", "--broadcast-address=fd00::2", "--join=fd00::1")

        first.says(re.escape("only clients are told fd00::1, and other nodes have to join 10.0.0.1: --gossip-address '[::]:4160'"))
        self.doctor_says(other, "If that host has IPv4 too, start its node with --gossip-address '[::]:4160'")
        first.stop()
        first = self.member(hub, "hub", "--broadcast-address=fd00::1", "--gossip-address=[::]:4160")
        until("they are a mesh", lambda: len(self.ask(hub, "/mesh/members")["members"]) == 2)
        self.assertNotIn("only clients are told", first.log() + second.log())

    def test_commands_name_the_address_of_a_node_that_takes_no_clients_on_loopback(self) -> None:
        hub = self.plug(self.host("hub"), 1)
        self.assertIn("start it with `bruit serve`", self.call(*hub, BRUIT, "pub", "t", "x", code=1))
        self.member(hub, "hub", "--tcp-address=10.0.0.1:4150")
        for words in ["pub", "t", "x"], ["tail", "t/c"]:
            self.assertIn("takes clients elsewhere, so add --node 10.0.0.1", self.call(*hub, BRUIT, *words, code=1))
        self.call(*hub, BRUIT, "pub", "t", "x", "--node", "10.0.0.1")

    def test_the_doctor_names_a_line_that_has_died_and_the_own_port_if_that_is_closed(self) -> None:
        hub, other, cut, walled = (self.plug(self.host(name), at + 1) for at, name in enumerate(["hub", "other", "cut", "walled"]))
        self.sh("""nft 'add table wall; add chain wall in { type filter hook input priority 0; }'
                   nft add rule wall in udp dport 4161 drop""", walled)
        for at, host in enumerate([hub, other, cut, walled]):
            self.member(host, f"data{at}", "--join=10.0.0.1")
        self.ask(cut, "/health/startup")
        self.sh("ip link set cut down")

        self.doctor_says(cut, "Nothing comes back from 10.0.0.")
        self.doctor_says(walled, "its own UDP 10.0.0.4:4161")
        self.assertNotIn("10.0.0.1:4161", self.doctor(walled))


class DeadHost(Hosts):
    def test_each_step_names_the_next_command(self) -> None:
        names = ["hub", "pbx", "pbx-2", "pbx3.example.com", "pbx4"]
        hosts = [self.plug(self.host(name[:8]), at + 1) for at, name in enumerate(names)]
        for host, name in zip(hosts, names):
            self.sh(f"hostname {name}", host)
        nodes = [self.member(host, f"data{at}", "--join=10.0.0.1") for at, host in enumerate(hosts)]
        hub = hosts[0]
        self.wait_for_members(hub, 1, 2, 3, 4, 5)
        for channel in ["pbx", "cache.pbx", "pbx-2", "pbx20", "pbx3", "billing"]:
            self.call(*hub, BRUIT, "channel", "create", "presence", channel)
        for at in 1, 3, 4:
            nodes[at].crash()

        forget = "bruit members --forget pbx"
        self.doctor_says(hub, f"pbx is down. Start it again, or, only if it is gone for good, run `{forget}`.")
        said = self.call(*hub, BRUIT, *forget.split()[1:])
        self.assertIn("The policy `unused`", said)
        commands = re.findall(r"(?m)^  bruit (.*)", said)
        self.assertEqual(commands, ["channel delete presence cache.pbx", "channel delete presence pbx"])
        for command in commands:
            self.call(*hub, BRUIT, *command.split(), "--yes")
        self.assertEqual(self.ask(hub, "/channels?topic=presence")["channels"], ["billing", "pbx-2", "pbx20", "pbx3"])

        for name, channels in ("pbx3.example.com", ["pbx3"]), ("pbx4", []):
            self.doctor_says(hub, f"--forget {name}`")
            left = json.loads(self.call(*hub, BRUIT, "members", "--forget", name, "-o", "json"))
            self.assertEqual(([it["channel"] for it in left["channels"]], "advice" in left), (channels, bool(channels)))

    def test_commands_go_to_the_mesh_that_was_asked_and_spare_a_channel_in_use(self) -> None:
        hub, pbx, desk = (self.plug(self.host(name), at + 1) for at, name in enumerate(["hub", "pbx", "desk"]))
        self.member(hub, "hub", "--trust=any")
        gone = self.member(pbx, "pbx", "--join=10.0.0.1")
        self.member(desk, "desk", "--cluster-name=other")
        self.wait_for_members(hub, 1, 2)
        for host, topic in itertools.product([hub, desk], ["-calls", "used"]):
            self.call(*host, BRUIT, "channel", "create", "--", topic, "pbx")
        self.start(*hub, BRUIT, "tail", "used/pbx")
        until("it consumes", lambda: self.ask(hub, "/mesh/queues?topic=used")["topics"][0]["channels"][0]["consumers"])
        gone.crash()

        def paste(line: str) -> str:
            return self.sh(f'bruit() {{ "{BRUIT}" "$@"; }}; {line} || true', desk)

        (self.dir / "a token").write_text("secret")
        asked = "--node http://10.0.0.1:4151 --token-file 'a token'"
        forget = until("it is down", lambda: re.search("`(bruit members [^`]*)`", paste(f"bruit doctor -o table {asked}")), every=0.5)[1]
        self.assertEqual(forget, f"bruit members --forget pbx {asked}")
        deletions = re.findall(r"(?m)^  (bruit .*)", paste(forget))
        self.assertEqual(deletions, [f"bruit channel delete {asked} -- -calls pbx"])
        paste(deletions[0].replace(" -- ", " --yes -- "))
        self.assertEqual([self.ask(host, "/channels?topic=-calls")["channels"] for host in (hub, desk)], [[], ["pbx"]])

        for words in "channel delete used pbx", "topic delete used":
            self.assertIn("1 consumer of used/pbx will be disconnected", paste(f"bruit {words} {asked}"))
        (self.dir / "plan.toml").write_text(paste(f"bruit export {asked}").replace("pbx", "other"))
        self.assertIn("1 consumer of used/pbx would be disconnected", paste(f"bruit import plan.toml --prune --dry-run {asked}"))

    def test_the_log_names_a_host_also_once_it_is_no_member(self) -> None:
        hub, pbx = self.plug(self.host("hub"), 1), self.plug(self.host("pbx"), 2)
        survivor, owner = self.member(hub, "hub"), self.member(pbx, "pbx", "--join=10.0.0.1")
        self.wait_for_members(pbx, 1, 2)
        ids = [self.ask(host, "/mesh/members")["node"] for host in (hub, pbx)]
        owner.says(rf"hub \({ids[0]}\) at 10.0.0.1:4160 keeps copies")
        self.sh("curl -sf -d job 127.0.0.1:4151/pub?topic=t", pbx)
        self.call(*pbx, BRUIT, "health", "safe", "--wait")

        # That takes it off the list before its replica takes over.
        self.sh("curl -sf -d '' 127.0.0.1:4151/mesh/leave?for_good=1", pbx)
        owner.crash()
        survivor.says(rf"pbx \({ids[1]}\) is away: this node serves")
        self.assertEqual(len(self.ask(hub, "/mesh/members")["members"]), 1)

    def test_the_channel_of_a_successor_with_the_same_name_is_not_listed(self) -> None:
        hub, old, new = (self.plug(self.host(name), at + 1) for at, name in enumerate(["hub", "pbx", "new"]))
        self.sh("hostname pbx", new)
        nodes = [self.member(host, f"data{at}", "--join=10.0.0.1") for at, host in enumerate([hub, old, new])]
        self.wait_for_members(hub, 1, 2, 3)
        self.call(*hub, BRUIT, "channel", "create", "presence", "pbx")
        nodes[1].crash()

        name = until("the doctor names it", lambda: re.search("`bruit members --forget ([^`]*)`", self.doctor(hub)), every=0.5)[1]
        self.assertEqual(self.ask(hub, f"/mesh/forget?node={name}", "-d", ""), {"channels": []})


class Statsd(Hosts):
    def test_the_prefix_is_that_of_nsqd_also_with_a_secret(self) -> None:
        host, secret = self.plug(self.host("pbx1"), 1), {"BRUIT_CLUSTER_SECRET": "ab" * 32}
        for at, (env, flags, name) in enumerate([
            ({}, [], "pbx1_4151"),
            (secret, [], "pbx1_4151"),
            (secret, ["--broadcast-address=10.0.0.1"], "10_0_0_1_4151"),
            (secret, ["--statsd-prefix=nsq.mine"], "mine"),
        ]):
            statsd = self.start(*host, sys.executable, "-c", STATSD)
            statsd.says("bound")
            (self.dir / f"data{at}").mkdir()
            common = [f"--data-path=data{at}", "--statsd-address=127.0.0.1:8125", "--statsd-interval=1s"]
            node = self.start(*host, self.link("nsqd"), *common, *flags, **env)
            self.assertEqual(statsd.says(r"nsq\.(\w+)\.")[1], name)
            node.crash()
            statsd.crash()


class Recipe(Hosts):
    def setUp(self) -> None:
        super().setUp()
        text = (ROOT / "node/manual/deploying.md").read_text().split("## A fleet")[1].replace("/etc/bruit", ".")
        files, common, _, image, _, _, shop, check = re.findall(r"(?s)```\w+\n(.*?)```", text)[:8]
        # tests/deploy/fleet.py runs it with tokens.
        for name, added in {"permanent": "", "image": image, "shop": shop}.items():
            (self.dir / f"{name}.toml").write_text(f'trust = ["localhost"]\n{common}{added}')
        self.safe = [BRUIT, *check.replace("--ignore-away 5m", "--ignore-away 1s").replace("10m", "90s").split()[1:]]
        self.sh(files.replace("bruit key", f"{BRUIT} key"))

    def boot(self, host: Host, number: int, kind: str = "image", *flags: str) -> Process:
        settings = "permanent" if number <= 3 else kind
        return self.start(*host, BRUIT, f"--config={settings}.toml", f"--data-path=data{number}", "--min-free-disk=0", *flags)

    def publish(self, host: Host, bodies: list[str]) -> None:
        self.call(*host, BRUIT, "pub", "t", *bodies)

    def test_five_of_eight_vanish_and_the_others_are_restarted_without_a_loss(self) -> None:
        hosts = {number: self.plug(self.host(f"h{number}"), number) for number in range(1, 9)}
        nodes = {number: self.boot(host, number) for number, host in hosts.items()}
        for host in hosts.values():
            self.wait_for_members(host, *hosts)
        self.ask(hosts[1], "/pull?topic=t&channel=c&wait=0s", "-d", "")
        bodies = {number: [f"{number}-{at}" for at in range(100)] for number in hosts}
        for number, host in hosts.items():
            self.publish(host, bodies[number])

        self.sh("printf 'link set h%s down\\n' 4 5 6 7 8 | ip -batch -")
        for number in range(4, 9):
            nodes[number].crash()
        self.call(*hosts[1], *self.safe)
        self.assertIn("h8 is down", self.call(*hosts[1], BRUIT, "health", "safe", code=5))
        self.call(*hosts[1], BRUIT, "health", "safe", "--ignore-away=1h", code=5)
        self.call(*hosts[1], BRUIT, "health", "ready", "--ignore-away=1h", code=2)
        self.assertIn(" 400 ", self.call(*hosts[1], "curl", "-si", "127.0.0.1:4151/health/safe?ignore_away=soon"))
        for number in 1, 2, 3:
            self.assertEqual(nodes[number].stop(), 0)
            nodes[number] = self.boot(hosts[number], number)
            self.call(*hosts[number], *self.safe)

        # Whenever it is safe, one more node can be lost. The last one is never safe.
        nodes[1].crash()
        self.call(*hosts[3], *self.safe)
        nodes[2].crash()
        self.receive(hosts[3], *(body for own in bodies.values() for body in own))
        self.assertIn("too few copies", self.call(*hosts[3], BRUIT, "health", "safe", "--ignore-away=0s", code=5))

    def test_offline_a_shop_restarts_and_an_autoscaled_host_waits_with_its_messages(self) -> None:
        hub, shop, scaled = (self.plug(self.host(f"h{number}"), number) for number in (1, 4, 5))
        self.boot(hub, 1)
        shop_node, scaled_node = self.boot(shop, 4, "shop"), self.boot(scaled, 5, "image", ACCEPT)
        self.wait_for_members(hub, 1, 4, 5)
        self.sh("ip link set h4 down; ip link set h5 down")

        self.call(*scaled, BRUIT, "pub", "t", "scaled")
        scaled_node.terminate()
        self.call(*shop, BRUIT, "pub", "t", "before")
        self.assertEqual(shop_node.stop(), 0)
        self.boot(shop, 4, "shop").address()
        self.call(*shop, BRUIT, "pub", "t", "after")

        scaled_node.says("no other node is in reach")
        scaled_node.stop()
        self.boot(scaled, 5, "image", ACCEPT).address()
        self.call(*scaled, BRUIT, "pub", "t", "again")
        self.sh("ip link set h4 up; ip link set h5 up")
        self.receive(hub, "before", "after", "scaled", "again")


main_in_namespaces()
