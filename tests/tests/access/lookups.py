"""Discovery among hosts that trust each other, or do not."""

import json

from harness import BRUIT, Case, main_in_namespaces, until

TOKENS = """[[tokens]]
token = "worker"
scopes = ["read"]
authorizations = [{ topic = ".*", permissions = ["publish", "subscribe"] }]
"""
BEARER = "-H 'Authorization: Bearer worker'"


class Lookups(Case):
    def mesh(self, *flags_of_each):
        """Start a node on each of the hosts 10.77.0.1 and up, and make one more host without a node. All but the first have `orders`."""
        (self.dir / "tokens.toml").write_text(TOKENS)
        self.hosts = [self.host(f"h{number}") for number in range(1, len(flags_of_each) + 2)]
        for number, host in enumerate(self.hosts, 1):
            self.sh(f"ip link set eth0 up; ip address add 10.77.0.{number}/24 dev eth0", host)
        for number, (host, flags) in enumerate(zip(self.hosts, flags_of_each), 1):
            words = [BRUIT, f"--data-path=data{number}", "--min-free-disk=0", "--join=10.77.0.1", *flags]
            self.start(*host, *words, BRUIT_CLUSTER_SECRET="ab" * 32).address()
            if number > 1:
                self.assertEqual(self.sh(f"curl -s {BEARER} -d from-{number} '127.0.0.1:4151/pub?topic=orders'", host), "OK")
        held = lambda: self.get(0, "127.0.0.1", "/nodes", BEARER)["producers"]
        until("the first node knows who has the topic", lambda: sum("orders" in it["topics"] for it in held()) == len(flags_of_each) - 1)

    def get(self, asker, node, target, flags=""):
        return json.loads(self.sh(f"curl -s {flags} '{node}:4151{target}'", self.hosts[asker]))

    def names(self, asker, node, expected, flags=""):
        """Wait until a lookup names just these hosts, by their last number."""
        producers = lambda: self.get(asker, node, "/lookup?topic=orders", flags).get("producers", [])
        until(f"a lookup names {expected}", lambda: sorted(int(it["hostname"][1:]) for it in producers()) == expected)

    def entrances(self, asker, node):
        return sorted(it["host"] for it in self.get(asker, node, "/mesh/entrances")["others"])

    def test_by_default_a_program_stays_at_its_own_node_and_gets_all_messages_there(self):
        self.mesh([], [], [])
        for address in ("127.0.0.1", "10.77.0.1"):
            self.names(0, address, [1])
        self.names(1, "127.0.0.1", [2])
        self.assertEqual(self.entrances(0, "127.0.0.1"), [])
        got = self.call(*self.hosts[0], BRUIT, "tail", "orders", "--channel=c", "-n2", "--lookupd-http-address=127.0.0.1:4151")
        self.assertLessEqual({"from-2", "from-3"}, set(got.split()))

        refusal = self.call(*self.hosts[3], BRUIT, "pub", "orders", "x", "--node=10.77.0.1", code=1)
        self.assertRegex(refusal, r"untrusted client 10\.77\.0\.4: .*--trust 10\.77\.0\.4")

    def test_in_a_trusted_network_any_peer_names_every_producer(self):
        self.mesh(*[["--trust=10.77.0.0/24"]] * 3)
        for asker, node in ((0, "127.0.0.1"), (3, "10.77.0.1"), (3, "10.77.0.3")):
            self.names(asker, node, [2, 3])
        self.assertEqual(self.entrances(3, "10.77.0.1"), ["10.77.0.2", "10.77.0.3"])

    def test_each_node_is_judged_by_its_own_list(self):
        self.mesh(["--trust=10.77.0.4"], ["--trust=10.77.0.4"], ["--trust=10.77.0.1"])
        self.names(3, "10.77.0.1", [2])
        self.names(0, "127.0.0.1", [3])

    def test_with_tokens_it_depends_on_whether_the_asker_has_one(self):
        self.mesh(*[["--auth-tokens-file=tokens.toml", "--http-auth=changes", "--trust=localhost"]] * 3)
        self.names(0, "127.0.0.1", [1])
        self.names(0, "127.0.0.1", [2, 3], BEARER)
        # It has to have one, although its library shows none here.
        self.names(3, "10.77.0.1", [2, 3])


if __name__ == "__main__":
    main_in_namespaces()
