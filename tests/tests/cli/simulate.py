"""`bruit simulate` and `bruit export --plan`, from outside."""

import json
import re
import socket
import unittest
from xml.etree import ElementTree

from harness import BRUIT, ROOT, Case, request, until

# Each consumer finishes 10 messages a second. Without zone b, 4 a second pile up; with it, 6 a second are worked off.
PLAN = """length = "45s"
faults = ["2s power-off b for 20s"]
expect = { refused = 0, caught_up = "20s" }
nodes = { a = ["a1"], b = ["b1"], c = ["c1"] }
topics.orders.channels = ["billing"]
producers.web = { topic = "orders", rate = "24/s" }
consumers.billing = { channel = "orders/billing", count = 3, takes = "100ms", ready = 2 }
"""
# By default, publishes would wait for room at a replica before the own disk is full.
ACCEPT = 'settings.when_alone = "accept"'


def plan(length, *faults, more=""):
    return f'length = "{length}"\nfaults = {json.dumps(faults)}\n{more}\n' + PLAN.split("\n", 3)[3]


class Simulate(Case):
    def simulate(self, text, *words, code=0, **env):
        (self.dir / "plan.toml").write_text(text)
        return self.call(BRUIT, "simulate", "plan.toml", *words, code=code, **env)

    def report(self, text, *words, code=0):
        self.simulate(text, "--report=run.json", *words, code=code)
        return json.loads(self.read("run.json"))

    def read(self, name):
        return (self.dir / name).read_text()

    def test_a_lost_zone_gives_the_backlog_that_arithmetic_predicts_and_the_same_bytes_twice(self):
        names = [f"run.{ending}" for ending in ("json", "html", "xml", "md")]
        runs = [[self.simulate(PLAN, *(f"--report={name}" for name in names)), *map(self.read, names)] for _ in "12"]
        self.assertEqual(*runs)
        said, report, page, junit, markdown = runs[0]
        report = json.loads(report)
        self.assertRegex(said, r"(?s)0:02  power-off b for 20s.*takes over for b1.*0:22  b1 is back.*has caught up")
        self.assertAlmostEqual(max(report["timeline"]["channels"]["orders/billing"]["waiting"]), 80, delta=25)
        self.assertRegex(said, r"caught up after +\d")
        self.assertAlmostEqual(report["caught_up_ms"], 13_000, delta=6_000)
        self.assertEqual((report["lost"], report["channels"]["orders/billing"]["left"]), (0, 0))
        self.assertEqual(ElementTree.fromstring(junit).attrib, {"name": "plan.toml", "tests": "4", "failures": "0"})
        self.assertIn("## Nothing is lost when b loses power.", markdown)
        self.assertEqual(json.loads(re.search(r'id="data">(.*)</script>', page)[1])["report"]["events"], report["events"])
        self.assertNotRegex(page, r"https?:|src=|href=")

    def test_every_kind_of_fault_is_survived_and_a_repeat_is_explained(self):
        faults = ["1s delay a by 50ms for 1s", "1s slow-disk b1 by 50ms for 1s", "2s disconnect billing"]
        faults += ["3s fill-disk all for 8s", "4s partition billing for 2s", "6s partition a from b for 1s"]
        faults += ["7s kill billing", "0s destroy c1 for 1s", "12s kill a1", "13s power-off b1 for 1s"]
        text = plan("20s", *faults, "15s restart all")
        report = self.report(text)
        self.assertEqual(len(report["faults"]), 11)
        self.assertGreater(report["refused"], 0)
        story = self.simulate(text, "--explain", report["repeated_messages"][0]["id"])
        self.assertRegex(story, r"(?s)web publishes it at.*gets it again, attempt")

    def test_a_failure_is_marked_and_shrunk_to_a_plan_that_fails_again(self):
        faults = ["1s disconnect billing", "2s delay a1 by 5ms for 1s", "4s kill b for 4s", "9s slow-disk a by 5ms"]
        text = plan("10s", *faults, more='expect.refused = 0\nsettings.when_alone = "refuse"').replace(', c = ["c1"]', "")
        said = self.simulate(text, "--seeds=2", "--report=run.xml", code=5, GITHUB_ACTIONS="true")
        for phrase in ("2 runs: 0 as expected, 2 not", "::error file=plan.toml,line=3::refused", "--no-shrink skips", "One of its 4 faults"):
            self.assertIn(phrase, said)
        self.assertIsNotNone(ElementTree.fromstring(self.read("run.xml")).find("*[@name='refused']/failure"))
        self.assertRegex(self.read("plan.failed.toml"), r'faults = \[\s+"1s kill b for \ds",\s+\]')
        self.assertIn("a1 refuses publishes", self.call(BRUIT, "simulate", "plan.failed.toml", code=5))

    def test_shrinking_can_be_skipped(self):
        self.assertNotIn("smallest", self.simulate(plan("3s", "1s fill-disk all", more="expect.refused = 0"), "--no-shrink", code=5))

    def test_a_plan_begins_when_the_copies_have_spread_over_the_zones(self):
        text = re.sub("nodes = .*", "nodes = { a = 4, b = 4, c = 4 }", plan("12s", "2s power-off b")).replace("24/s", "2/s")

        def zones(*words):
            return set(re.findall(r"([ac])\d takes over for b", self.simulate(text, *words)))

        self.assertEqual((zones(), zones("--cold-start")), ({"a", "c"}, {"a"}))

    def test_the_check_of_recovery_runs_only_if_a_plan_asks_for_it(self):
        def checks(*more):
            return self.report(plan("12s", "2s stall a1 for 3s", more="\n".join(["audit = 'clients'", *more])))["checks"]

        self.assertNotIn("recovery", checks())
        self.assertIn("recovery", checks("recovery = true"))
        self.assertIn("needs audit", self.simulate(plan("3s", more="recovery = true"), code=2))

    def test_events_tell_of_full_disks_in_the_sizes_of_the_plan(self):
        text = plan("1m", "1s pause orders/billing", more=f'hosts.disk = "768MiB"\n{ACCEPT}').replace('"24/s"', '"30/s", size = 1000000')
        said = self.simulate(text, "--no-shrink", code=5)
        self.assertRegex(said, r"has 0 of 1 replica: other nodes take no more copies, and their disks are down to \d+ MB free")
        self.assertIn("refuses publishes: disk full, since 256 MiB are to stay free", said)
        self.assertNotIn("no more copies", self.simulate(plan("20s", "1s kill b1,c1 for 15s")))

    def test_a_report_says_what_a_broadcast_has_missed(self):
        subscribers = 'consumers.cache = { broadcast = "orders", count = 2, at = "a1", reconnect = "3s" }'
        self.assertRegex(self.simulate(plan("9s", "2s disconnect cache", more=subscribers)), r"cache.*: its consumer has missed [1-9]")
        self.assertRegex(self.simulate(plan("3s", more=subscribers)), r"cache.*: its consumer has missed 0 of the \d+ messages")

    def test_a_loss_is_found_and_a_second_copy_prevents_it(self):
        safe = plan("6s", "0s kill billing for 4s", "3s destroy b1 for 1s")
        (self.dir / "safe.toml").write_text(safe)
        report = self.report(safe + "settings.copies = 1", "--compare=safe.toml", code=5)
        self.assertAlmostEqual(report["lost"], 24, delta=4)
        self.assertEqual(report["compared"]["lost"], 0)
        self.assertGreater(report["on_one_disk"], report["compared"]["on_one_disk"])
        self.assertGreater(report["compared"]["on_one_disk"], 0)
        story = self.simulate(safe + "settings.copies = 1", "--explain=lost")
        self.assertRegex(story, r"(?s)never reached orders/billing.*publishes it at b1.*destroy b1")
        self.assertIn("no message", self.simulate(safe, "--explain=lost", code=3))

    def test_dead_letters_do_not_hide_a_loss(self):
        faults = ["0s kill billing for 6s", "3s destroy all for 1s"]
        more = 'settings = { msg_timeout = "2s", policy = "orders/*: max-attempts=1" }'
        without = self.report(plan("14s", *faults, more=more), code=5)
        with_dead = self.report(plan("14s", *faults, "9s partition billing for 4s", more=more), code=5)
        self.assertGreater(with_dead["channels"]["orders/billing"]["dead"], 0)
        self.assertGreater(without["lost"], 50)
        self.assertEqual(with_dead["lost"], without["lost"])

    def test_a_long_backlog_is_listed_to_tell_what_is_left_from_what_is_lost(self):
        text = plan("5s", "3s destroy b1 for 1s", more="settings.copies = 1").replace("24/s", "900/s").split("consumers.")[0]
        channel = self.report(text, code=5)["channels"]["orders/billing"]
        self.assertGreater(channel["left"], 2000)
        self.assertAlmostEqual(channel["lost"], 900, delta=50)
        self.assertNotIn("at least", self.simulate(text, code=5))

    def test_losses_are_not_counted_only_where_a_bound_on_the_depth_drops_messages(self):
        faults = ["0s kill billing for 5s", "3s destroy all for 1s"]
        young = self.report(plan("6s", *faults, more='policies."orders/*".expire = "4d"'), code=5)
        self.assertEqual((young["failed"], young["not_counted"]), (["lost"], {}))
        roomy = self.report(plan("6s", *faults, more='policies."orders/*".max-depth = "100000 drop"'), code=5)
        self.assertEqual((roomy["failed"], roomy["not_counted"]), (["lost"], {}))
        said = self.simulate(plan("6s", *faults, more='policies."orders/*".max-depth = "99 drop"'), "--report=run.xml")
        self.assertRegex(said, r"lost +not counted\n")
        self.assertIn("orders/billing: losses are not counted, because its policy max-depth drops messages", said)
        self.assertIsNotNone(ElementTree.fromstring(self.read("run.xml")).find("*[@name='lost']/skipped"))

    def test_what_policies_drop_on_purpose_is_no_loss(self):
        more = 'policies."orders/*" = { expire = "2s", only = "json:/number ~ *1,*2" }'
        report = self.report(plan("6s", "0s kill billing for 5s", more=more))
        billing = report["channels"]["orders/billing"]
        self.assertEqual((billing["lost"], report["not_counted"]), (0, {}))
        self.assertLess(billing["finished"], billing["published"] / 5)

    def test_sqs_clients_of_a_late_fifo_queue_are_counted(self):
        def queue(*faults):
            text = plan("6s", "1s create orders/sqs over sqs then publish orders", *faults).replace("billing", "sqs")
            text = text.replace('/s" }', '/s", protocol = "sqs" }').replace("ready = 2", 'protocol = "sqs"')
            return text.replace("topics.orders", 'topics."orders"').replace("orders", "orders.fifo")

        channel = self.report(queue())["channels"]["orders.fifo/sqs"]
        self.assertEqual((channel["lost"], channel["finished"]), (0, channel["published"]))
        self.assertGreater(channel["finished"], 50)
        self.assertGreater(self.report(queue("2s kill sqs for 3s", "4s destroy all for 1s"), code=5)["lost"], 0)

    def test_an_audit_finds_what_the_promises_alone_do_not(self):
        known = ROOT / "sim/wide/plans/failing/batch-from-one-owner-priority.failed.toml"
        self.assertEqual(self.report(known.read_text().replace("audit = true", ""), "--cold-start")["failed"], [])
        # A plan with such a name is not shrunk.
        self.call(BRUIT, "simulate", str(known), "--cold-start", "--report=run.json", code=5)
        report = json.loads(self.read("run.json"))
        self.assertEqual((report["failed"], report["lost"]), (["priority"], 0))
        self.assertRegex(report["findings"][0], "waits, which has a higher priority")

    def test_producers_defer_and_stay_at_their_node_and_consumers_fail(self):
        text = plan("5s", more='policies."orders/*".max-attempts = 1')
        text = text.replace('/s" }', '/s", defer = "3s", at = "b" }').replace("ready = 2", 'fails = "50%"')
        channel = self.report(text)["channels"]["orders/billing"]
        self.assertGreaterEqual(channel["longest_wait_ms"], 3000)
        self.assertGreater(min(channel["dead"], channel["finished"]), 30)
        self.assertEqual((channel["dead"] + channel["finished"], channel["lost"]), (channel["published"], 0))
        self.assertIn("publishes it at b1", self.simulate(text, "--explain=longest_wait"))
        for wrong, problem in (('"50%"', "whole percentage"), ('"b"', "not a node or a zone"), ('"3s"', "with a unit")):
            bad = text.replace(f"= {wrong} }}", '= "x" }').replace(f"defer = {wrong}", 'defer = "x"')
            self.assertIn(problem, self.simulate(bad, code=2))

    def test_hosts_decide_how_long_a_publish_takes_and_when_a_disk_is_full(self):
        story = self.simulate(plan("1s", more='hosts = { sync = "30ms", distance = "40ms" }'), "--explain=longest_wait")
        self.assertGreaterEqual(int(re.search(r"responds with OK after (\d+) ms", story)[1]), 110)
        full = plan("10s", "0s kill billing for 10s", more=f'hosts.disk = "12MiB"\nsettings.min_free_disk = "4MiB"\n{ACCEPT}')
        self.assertGreater(self.report(full.replace('/s"', '/s", size = "96KiB"'))["refused"], 0)

    def test_bundles_are_counted_whole_and_a_run_that_cannot_catch_up_says_what_is_left(self):
        report = self.report(plan("2s", more='settle = "1s"').replace("24/s", "26000/s"), code=5)
        self.assertEqual((report["bundle"], report["failed"]), (2, ["left"]))
        self.assertAlmostEqual(report["channels"]["orders/billing"]["left"], 52_000, delta=2_000)

    def test_the_size_of_messages_changes_the_disks_and_not_the_waits(self):
        busy = plan("10s").replace("24/s", "500/s").replace('count = 3, takes = "100ms"', 'count = 10, takes = "15ms"')
        small, large = (self.report(busy.replace('/s"', f'/s", size = "{size}"')) for size in ("200", "500KiB"))
        self.assertEqual((large["bundle"], large["repeated"]), (1, 0))
        self.assertAlmostEqual(large["longest_wait_ms"], small["longest_wait_ms"], delta=50)
        kept = plan("10s", "0s kill billing for 10s").replace('"24/s"', '"200/s", size = "500KiB"')
        kept = self.report(kept.replace('"100ms"', '"1ms"'))
        # Each of three nodes has its own third of 2,000 messages, and the copies of one or both others.
        self.assertTrue(0.6e9 < kept["fullest_disk"]["used"] < 1.5e9, kept["fullest_disk"])

    def test_a_consumer_that_works_long_on_large_messages_keeps_its_connection(self):
        slow = plan("1s").replace('"24/s"', '"12/s", size = "900KiB"').replace('"100ms", ready = 2', '"6s", ready = 4')
        self.assertEqual(self.report(slow)["repeated"], 0)

    def test_nodes_can_be_counted_instead_of_named(self):
        for nodes, names in {
            '{ a = 2, eu-1 = 1, c = ["x"] }': ["a1", "a2", "x", "eu-1-1"],
            "{ all = 2 }": ["n1", "n2"],
            "2": ["n1", "n2"],
        }.items():
            text = re.sub("nodes = .*", f"nodes = {nodes}", plan("1s", f"0s delay {names[-1]} by 5ms"))
            self.assertEqual(self.report(text)["nodes"], names)
        for count in (0, -1, 101, 10**18):
            said = self.simulate(re.sub("nodes = .*", f"nodes.a = {count}", plan("1s")), code=2)
            self.assertIn("nodes: write a whole number from 1 to 100", said)

    def test_a_rate_may_be_slower_than_one_a_second(self):
        self.assertEqual(self.report(plan("35s").replace("24/s", "6/m"))["published"], 3)
        self.assertIn('such as "100/s"', self.simulate(PLAN.replace("24/s", "0,5/s"), code=2))

    def test_a_disk_that_is_full_from_the_start_is_refused(self):
        said = self.simulate(plan("1s", more='hosts.disk = "1MiB"'), code=2)
        self.assertIn("plan.toml:3: disk: a node keeps 256MiB free", said)

    def test_a_costly_plan_says_so_before_it_runs(self):
        (self.dir / "huge.toml").write_text(re.sub("nodes = .*", "nodes = 100", plan("24h")))
        self.start(BRUIT, "simulate", "huge.toml").says(r"may take about \d+ hours: 1 run of 100 nodes for 24h")
        self.assertNotIn("may take", self.simulate(plan("1s")))

    def test_a_wait_goes_on_in_the_consumers_buffer(self):
        slow = plan("10s").replace("24/s", "60/s")
        small, large = (self.report(slow.replace("ready = 2", f"ready = {ready}")) for ready in (2, 500))
        self.assertAlmostEqual(large["longest_wait_ms"], 10_000, delta=1_500)
        self.assertAlmostEqual(large["caught_up_ms"], small["caught_up_ms"], delta=1_500)
        self.assertIn("work on it begins", self.simulate(slow.replace("ready = 2", "ready = 500"), "--explain=longest_wait"))

    def test_a_buffer_that_stops_right_after_an_outage_forwards_first(self):
        def longest_wait(outage):
            faults = f"1s partition till.buffer for {outage}", "102s restart till.buffer for 60s"
            till = 'producers.till = { topic = "orders", rate = "1/s", protocol = "http", buffer = "1MiB" }'
            notes = self.report(plan("170s", *faults, more=till).replace("24/s", "1/s"))["notes"]
            return int(re.search(r"waited up to (\d+) min", " ".join(notes))[1])

        self.assertEqual(longest_wait("100s"), 1)
        # While the outage lasts, the messages stay for the next start.
        self.assertEqual(longest_wait("150s"), 2)

    def test_a_recovery_is_told_once_and_when_it_has_happened(self):
        def told(fault, what):
            text = plan("30s", fault).replace("24/s", "100/s").replace('"100ms", ready = 2', '"10ms"')
            return [event["at_ms"] for event in self.report(text)["events"] if what in event["text"]]

        (safe,) = told("2s partition a1 for 20s", "on two disks again")
        self.assertGreaterEqual(safe, 22_000)
        (caught_up,) = told("2s slow-disk a1 by 2s for 20s", "has caught up")
        self.assertGreaterEqual(caught_up, 20_000)

    def test_a_channel_that_stays_behind_is_not_said_to_have_caught_up(self):
        said = self.simulate(plan("10s").replace('"100ms"', '"2s"'), code=5)
        self.assertIn("It does not catch up", said)
        self.assertRegex(said, r"caught up after +not in \d")

    def test_a_killed_producer_publishes_nothing_until_it_is_back(self):
        report = self.report(plan("10s", "2s kill web for 5s"))
        self.assertAlmostEqual(report["published"], 5 * 24, delta=12)
        self.assertEqual(report["timeline"]["channels"]["orders/billing"]["published"][3:7], [0] * 4)
        self.assertIn("only the plan's own [producers]", self.simulate('faults = "1s kill producers"', code=2))

    def test_bad_plans_and_flags_are_refused(self):
        lines = {
            "expect.caught_up = 3": "with a unit",
            'expect.on_one_disk = "few"': "whole number",
            "expect.lost = 1": "always 0",
            'hosts.disk = "big"': "write a size",
            'hosts.distance = "1h"': "up to 1s",
            'hosts.synk = "1ms"': "did you mean sync?",
            'faults = ["1s kill program",': "no node or client is called program",
            '"1s kill consumers"]': "can be stopped",
            'settings.join = "127.0.0.1:1"': "cannot be set in a plan",
            'settings.copies = "many"': "many",
            'policies.orders.keep = "long"': "7d",
            f"nodes.all = {json.dumps([f'n{n}' for n in range(101)])}": "at most 100 nodes",
        }
        said = self.simulate("\n".join(lines), code=2)
        for number, problem in enumerate(lines.values(), 1):
            self.assertRegex(said, rf"plan.toml:{number}: .*{re.escape(problem)}")
        self.assertIn("nothing is published", said)
        self.assertIn("shorten the plan", self.simulate(plan("24h").replace("24/s", "100000/s"), code=2))
        for flag in ("--seeds=0", "--report=run.pdf", "--explain=why", "--compare=missing.toml"):
            self.simulate(PLAN, flag, code=2)
        self.assertIn("cannot write", self.simulate(plan("1s"), "--report=missing/run.json", code=1))

    def test_the_example_plans_are_valid(self):
        for example in (ROOT / "sim/simulate/plans").glob("*.toml"):
            said = self.simulate(example.read_text(), "--compare=missing.toml", code=2)
            self.assertNotIn("plan.toml:", said)

    def test_a_running_node_is_exported_as_a_plan_that_runs_and_imports(self):
        node = self.node("--msg-timeout=45s", "--cluster-name=private", "--statsd-prefix=private")
        node.post("/topic/create?topic=orders")
        node.post("/channel/create?topic=orders&channel=all")
        node.post("/pub?topic=orders", "private body")
        self.start(BRUIT, "tail", "orders", "--channel=all", "--nsqd-tcp-address", node.address("TCP")).says("private")
        node.wait_until_consumed("orders")
        text = self.call(BRUIT, "export", "--plan", "--node", node.address())
        for line in ('msg_timeout = "45s"', "size = 12", 'channel = "orders/all"\ncount = 1'):
            self.assertIn(line, text)
        self.assertNotRegex(text, r"private|127\.0")
        self.assertGreater(self.report(text)["channels"]["orders/all"]["finished"], 0)
        other = self.node(data="other")
        self.call(BRUIT, "import", "plan.toml", "--node", other.address())
        until("it has the channel", lambda: request(other.address(), "/channels?topic=orders")[1]["channels"] == ["all"])

    def test_an_export_says_which_nodes_keep_no_copies_whichever_is_asked(self):
        server = self.node("--broadcast-address=127.0.0.1")
        flags = ["--hold-copies=false", "--policy=orders: keep=1h", f"--join={server.gossip}"]
        sidecar = self.node("--broadcast-address=127.0.0.1", *flags, data="sidecar")
        server.post("/pub?topic=orders", "x")
        for node, other in [(server, "false"), (sidecar, "true")]:
            until("they have met", lambda node=node: len(request(node.address(), "/nodes")[1]["producers"]) == 2)
            text = self.call(BRUIT, "export", "--plan", "--node", node.address())
            self.assertRegex(text, rf'\[settings\.[\w-]+\]\nhold_copies = "{other}"')
            self.assertEqual(text.count('hold_copies = "false"'), 1)
            self.simulate(re.sub(r"faults = .*", "", text).replace('"5m"', '"65s"'))

    def test_an_export_has_regions_even_if_their_zones_share_a_name(self) -> None:
        flags = ["--broadcast-address=127.0.0.1", "--topology-zone=a", "--copies-within-region"]
        node = self.node(*flags, "--topology-region=eu")
        self.node(*flags, "--topology-region=us", f"--join={node.gossip}", data="far")
        node.post("/pub?topic=orders", "x")
        until("they have met", lambda: len(request(node.address(), "/nodes")[1]["producers"]) == 2)
        text = self.call(BRUIT, "export", "--plan", "--node", node.address())
        self.assertRegex(text, r'\[regions\]\neu = .*\nus = .*\n\n\[round_trips\]\neu.us = "\d+ms"')
        self.assertIn('copies_within_region = "true"', text)
        self.assertIn("between regions", self.simulate(re.sub(r"faults = .*", "", text).replace('"5m"', '"65s"')))
        self.call(BRUIT, "import", "plan.toml", "--node", node.address())

    def test_a_consumer_that_works_on_many_at_once_is_not_exported_as_fully_busy(self):
        node = self.node()
        host, port = node.address("TCP").split(":")
        with socket.create_connection((host, port)) as holder, holder.makefile("rb") as frames:
            # It always holds about twelve messages, and finishes the oldest for each new one.
            holder.sendall(b"  V2SUB orders mail\nRDY 100\n")
            frames.read(10)
            held = []

            def turn():
                node.post("/pub?topic=orders", "x")
                held.append(frames.read(35)[18:34])
                if len(held) > 12:
                    holder.sendall(b"FIN " + held.pop(0) + b"\n")

            for _ in range(12):
                turn()
            export = self.start(BRUIT, "export", "--plan", "--node", node.address())
            until("the plan is written", lambda: turn() or export.poll() is not None)
        self.assertRegex(export.log(), r"takes = .* each holds 1[23] messages for .* assumed to manage 100 at once")


unittest.main()
