"""Each fault of a plan has its effect, on simulated and on real hosts."""

import json
import re
import unittest
from pathlib import Path

from harness import BRUIT, WORK_TIMEOUT, Case

# Each node gets 10 messages a second.
LOAD = """topics.orders.channels = ["billing"]
producers.web = { topic = "orders", rate = "30/s" }
consumers.billing = { channel = "orders/billing" }
"""
ONE_COPY = "settings.copies = 1"
REFUSE = 'settings.when_alone = "refuse"'
PAIR = 'nodes = { a = ["n1"], b = ["n2"] }'
REGIONS = 'regions = { eu = ["a"], us = ["b"] }'
# One message at n1, at the third second, which takes half a second on 2 Mbit/s.
LARGE = 'producers.scanner = { topic = "orders", rate = "1/3s", size = 120000, at = "n1" }'


class Run:
    """The report of a run, and what it printed."""

    def __init__(self, said, report):
        self.said, self.report = said, report
        self.billing = report["channels"]["orders/billing"]
        self.outages = [(it["node"], it["from_ms"], it["until_ms"]) for it in report["timeline"]["outages"]]

    def times(self, pattern):
        return [event["at_ms"] for event in self.report["events"] if re.search(pattern, event["text"])]

    def when(self, pattern):
        times = self.times(pattern)
        assert times, f"no event says {pattern}:\n{self.said}"
        return times[0]


class Plans(Case):
    COMMAND = ("simulate", "plan.toml")

    def refusal(self, text, code=2):
        (self.dir / "plan.toml").write_text(text)
        return self.call(BRUIT, *self.COMMAND, code=code)

    def play(self, length, *faults, more=(), seed=1, code=0):
        lines = [f'length = "{length}"', f"faults = {json.dumps(faults)}", *more, LOAD]
        (self.dir / "plan.toml").write_text("\n".join(lines))
        process = self.start(BRUIT, *self.COMMAND, f"--seed={seed}", "--report=run.json")
        self.assertEqual(process.wait(WORK_TIMEOUT), code, process.log())
        return Run(process.log(), json.loads((self.dir / "run.json").read_text()))


class Operators(Plans):
    def test_a_drained_node_hands_over_its_backlog_and_comes_back_empty(self):
        run = self.play("20s", "0s kill billing for 15s", "4s drain n3 for 8s")
        [(node, stopped, back)] = run.outages
        self.assertEqual(node, "n3")
        self.assertLess(run.when("n3 refuses publishes.*drained"), stopped)
        self.assertAlmostEqual(back - stopped, 8000, delta=500)
        self.assertGreater(run.when(r"takes over for .*, which left \d\d messages"), stopped)
        self.assertEqual(run.billing["finished"], run.billing["published"])

    def test_a_drain_goes_on_after_a_crash_and_is_cancelled_when_the_plan_ends(self):
        run = self.play("10s", "0s kill billing for 10s", "2s drain n3", "4s kill n3", more=[ONE_COPY])
        self.assertEqual([(node, at) for node, at, _ in run.outages], [("n3", 4000)])
        self.assertEqual(run.times("n3 takes publishes again"), [])
        self.assertRegex(" ".join(run.report["notes"]), "drain of n3 had not ended.*was cancelled")
        self.assertEqual(run.billing["finished"], run.billing["published"])

    def test_hosts_that_are_replaced_together_pass_their_backlog_on_and_are_forgotten(self) -> None:
        # The new hosts have settled in before the last one goes, or `growth` would be excused.
        faults = ["0s kill billing for 13s", "4s replace n1,n2 at a new address for 2s", "12s replace n3 at the same address"]
        run = self.play("15s", *faults, more=["audit = true", 'settings.forget_after = "5s"'])
        self.assertAlmostEqual(run.when("n1 and n2 are back") - max(run.times("n[12] has stopped")), 2000, delta=500)
        self.assertEqual(run.billing["finished"], run.billing["published"])
        self.assertEqual(run.report["checks"]["growth"], {"judged": 3, "excused": {}})

    def test_a_host_that_cannot_stop_is_killed_after_its_grace(self) -> None:
        run = self.play("40s", "2s stall n1 for 35s", "3s replace n1")
        self.assertEqual(run.when("n1 is killed after 30 s"), 33_000)

    def test_a_loss_is_reported_although_its_hosts_are_forgotten(self) -> None:
        more = ["audit = true", "nodes = 4", 'settings = { forget_after = "5s", warn_after = "5s" }']
        for address in ("a new address", "the same address"):
            run = self.play("100s", "0s kill billing for 20s", f"19s destroy n1,n2,n3 at {address} for 1s", more=more, code=5)
            self.assertEqual(run.report["failed"], ["lost"])
            self.assertGreater(run.report["checks"]["told_lost"]["judged"], sum(run.report["checks"]["told_lost"]["excused"].values()))

    def test_an_added_node_is_missing_until_then(self):
        run = self.play("12s", "2s kill n2", "5s add n2", more=[PAIR, REFUSE])
        self.assertEqual(run.when("kill n2 is skipped: n2 has not been added yet"), 2000)
        self.assertLess(run.when("n1 refuses publishes"), 1000)
        self.assertGreater(run.when("n1 takes publishes again"), 5000)
        self.assertEqual(run.report["faults"], ["5s add n2"])

    def test_a_restore_goes_back_to_the_latest_backup(self):
        faults = ["0s kill billing for 12s", "9s restore n1 for 2s", "1s backup n1", "6s backup n1"]
        run = self.play("12s", *faults, more=[ONE_COPY], code=5)
        self.assertAlmostEqual(run.report["lost"], 30, delta=4)
        self.assertAlmostEqual(run.when("n1 is back"), 11_000, delta=500)
        # What is left of the plan has to parse, so a restore keeps a backup or goes with it.
        self.assertRegex((self.dir / "plan.failed.toml").read_text(), "(?s)backup n1.*restore n1")
        self.assertIn("restore n1", self.call(BRUIT, "simulate", "plan.failed.toml", code=5))

    def test_a_restore_is_skipped_with_its_backup(self):
        run = self.play("6s", "1s power-off n1 for 2s", "2s backup n1", "4s restore n1")
        self.assertLess(run.when("backup n1 is skipped: n1 has no power"), run.when("restore n1 is skipped"))
        self.assertEqual(run.report["faults"], ["1s power-off n1 for 2s"])

    def test_the_mesh_takes_a_clone_for_its_original(self):
        down = "2s kill n1 for 30s"
        self.assertLess(self.play("45s", down).when("takes over for n1"), 15_000)
        run = self.play("45s", down, "2s clone n1 for 15s")
        self.assertGreater(run.when("takes over for n1"), run.when("the clone of n1 is gone"))

    def test_a_replay_delivers_again_what_is_kept(self):
        run = self.play("6s", "4s replay orders/billing at n2", more=['policies.orders.keep = "1h"'])
        self.assertAlmostEqual(run.report["repeated"], 120, delta=4)

    def test_emptying_and_deleting_drop_the_backlog_of_the_whole_mesh(self):
        for fault, dropped in [
            ("empty orders/billing", 120),
            ("empty orders", 0),
            ("delete orders/billing for 1s", 120),
            ("delete orders", 120),
        ]:
            with self.subTest(fault):
                run = self.play("8s", "0s kill billing for 7s", f"4s {fault}")
                self.assertAlmostEqual(run.report["published"] - run.billing["finished"], dropped, delta=4)
                self.assertEqual(len(run.times("is made again")), fault.count("delete"))

    def test_a_topic_may_be_called_like_a_node_and_a_node_that_is_down_is_not_asked(self):
        faults = ["1s empty n1", "2s kill n1 for 2s", "3s delete n1 at n1"]
        run = self.play("5s", *faults, more=["topics.n1 = {}"])
        self.assertEqual(run.report["faults"], faults[:2])
        self.assertEqual(run.when("delete n1 at n1 is skipped: n1 is not running"), 3000)


class Hosts(Plans):
    def test_damage_costs_a_record_that_has_no_copy_and_the_seed_chooses_it(self):
        faults = ["0s kill billing for 12s", "0s damage n2", "10s damage n1", "11s kill n1"]
        runs = [self.play("12s", *faults, more=[ONE_COPY], seed=seed, code=5) for seed in (1, 2)]
        self.assertEqual([run.report["lost"] for run in runs], [1, 1])
        self.assertNotEqual(*(re.search(r"a bit flips on n1.*", run.said)[0] for run in runs))
        self.assertEqual(runs[0].when("damage n2 is skipped"), 0)

    def test_a_failing_disk_refuses_publishes_and_keeps_its_node_from_starting(self):
        run = self.play("12s", "1s fail-disk n1 for 7s", "4s kill n1")
        self.assertLess(run.when("n1 refuses publishes: Input/output error"), 4000)
        self.assertGreaterEqual(run.when("n1 is back"), 8000)

    def test_a_node_whose_disk_stays_dead_hands_over_its_backlog_and_takes_it_back(self):
        run = self.play("50s", "0s kill billing for 6s", "5s fail-disk n1 for 35s")
        self.assertLess(run.when("takes over for n1"), 25_000)
        self.assertEqual(run.outages, [])
        self.assertGreater(run.when("n1 takes publishes again"), 40_000)
        self.assertEqual(run.billing["finished"], run.billing["published"])

    def test_a_hanging_disk_holds_up_publishes_and_its_own_start_but_not_that_of_others(self):
        run = self.play("25s", "1s hang-disk n1 for 18s", "8s kill n1", "9s kill n2")
        self.assertGreaterEqual(run.report["slowest_publish_ms"], 5000)
        self.assertEqual(run.times("n1 refuses"), [])
        self.assertLess(run.when("n2 is back"), 12_000)
        self.assertGreaterEqual(run.when("n1 is back"), 19_000)

    def test_a_node_that_stalls_is_taken_over_and_goes_on(self):
        run = self.play("30s", "2s stall n1 for 20s")
        self.assertLess(run.when("takes over for n1"), 22_000)
        self.assertEqual((run.outages, run.report["refused"]), ([], 0))

    def test_one_wrong_clock_expires_nothing_and_what_all_of_them_expire_is_lost(self):
        def lost(*jumps, code=0):
            more = ['policies."orders/*".expire = "10m"']
            return self.play("20s", "0s kill billing for 19s", *jumps, more=more, code=code).billing["lost"]

        # The messages from before the jump seem old while it lasts.
        self.assertEqual(lost("3s clock n1 by 1h for 12s", "4s kill n1"), 0)
        # Those that are published meanwhile seem old afterwards.
        self.assertEqual(lost("0s clock n1 by -1h for 6s", "7s kill n1"), 0)
        # Nodes cannot tell a jump that they have not seen from an hour without power.
        self.assertGreater(lost("3s kill all for 2s", "4s clock all by 1h", code=5), 0)

    def test_a_partition_may_cut_one_way_or_isolate_every_node(self):
        run = self.play("12s", "1s partition n1 to n2 for 6 s", more=[PAIR, REFUSE])
        self.assertGreater(min(run.when("n1 refuses"), run.when("n2 refuses")), 1000)
        self.assertEqual(run.report["faults"], ["1s partition n1 to n2 for 6s"])
        run = self.play("12s", "1s partition all for 6s", more=[REFUSE])
        self.assertEqual([len(run.times(f"n{n} refuses")) for n in (1, 2, 3)], [1, 1, 1])

    def test_a_zone_and_a_node_have_settings_and_disks_of_their_own(self):
        nodes = 'nodes = { a = ["a1"], b = ["b1", "b2"] }'
        sidecars = ["settings.b.hold_copies = false", 'settings.b.when_alone = "refuse"']
        run = self.play("10s", "2s kill a1 for 6s", more=[nodes, *sidecars])
        self.assertGreater(min(run.when("b1 refuses"), run.when("b2 refuses")), 2000)
        run = self.play("10s", "2s kill a1 for 6s", more=[nodes, *sidecars, "settings.b2.hold_copies = true"])
        self.assertEqual(max(run.times("b1 (refuses|takes publishes)"), default=0) // 8000, 0)
        self.assertGreater(run.when("b2 refuses"), 2000)
        run = self.play("1s", more=[nodes, 'hosts = { disk = "1GiB", all.disk = "2GiB" }'])
        self.assertEqual(run.report["fullest_disk"]["size"], 2 << 30)


class Waiting(Plans):
    def test_disks_are_destroyed_one_at_a_time_and_only_when_the_mesh_says_that_they_can_go(self):
        losses = [f"1s destroy n{n} for 1s when safe" for n in (1, 2, 3)]
        run = self.play("100s", "0s kill billing for 90s", *losses)
        begins = sorted(at for _, at, _ in run.outages)
        self.assertGreater(min(later - earlier for earlier, later in zip(begins, begins[1:])), 21_000)
        self.assertEqual(sorted(at for at, _, _ in run.report["timeline"]["faults"][1:]), begins)
        self.assertEqual((len(begins), run.billing["finished"]), (3, run.billing["published"]))

    def test_a_fault_that_is_never_safe_is_skipped(self):
        faults = ["0s kill billing for 128s", "1s partition n2", "10s destroy n1 when safe"]
        run = self.play("128s", *faults, "2s add n4 when safe", more=['nodes.a = ["n1", "n2", "n3", "n4"]'])
        self.assertEqual(run.when("destroy n1 .* is skipped: n2 has messages at risk"), 128_000)
        self.assertAlmostEqual(run.when("add n4 when safe is skipped"), 122_000, delta=10)
        self.assertGreaterEqual(run.when("n4 has started"), 128_000)
        self.assertEqual((run.outages, len(run.report["faults"])), ([], 2))
        run = self.play("30s", "destroy n1 when safe", more=[ONE_COPY])
        self.assertEqual(run.when("skipped: no replica of n1 would be left"), 30_000)

    def test_a_fault_queues_up_behind_one_that_has_waited(self):
        # Nodes that have just started are not safe for 20 s.
        faults = ["1s kill n1 for 10s when safe", "22s restart n1", "1s kill n2 for 1m when safe", "25s kill n2"]
        run = self.play("40s", *faults)
        (_, _, back), (_, again, _) = (outage for outage in run.outages if outage[0] == "n1")
        self.assertEqual(again, back)
        self.assertEqual(run.when("kill n2 is skipped"), 40_000)
        # Its lines, with the times at which they struck, are a plan again.
        self.assertEqual(self.play("40s", *run.report["faults"]).times("skipped"), [])

    def test_all_that_is_wrong_is_named_with_its_line(self):
        lines = {
            'faults = ["1s restore n1",': 'no "backup n1" before it',
            '"2s restore any",': "does not apply",
            '"2s add all",': "at least one node",
            '"2s add n3", "3s add n3",': "n3 is added twice",
            '"2s partition n1 from n1",': "cuts nothing",
            '"2s clock n1",': "say by how much",
            '"2s delay n1 by -1s",': "is not a time",
            '"2s damage n1 for 1s",': 'does not take "for 1s"',
            '"2s kill billing when safe",': 'does not take "when safe"',
            '"2s stall billing",': "does not apply",
            '"2s replay orders",': "does not apply",
            '"2s empty orders/biling",': "did you mean orders/billing?",
            '"2s delete orders at all"]': "not one of the plan's nodes",
            "settings.n9.copies = 1": "no node or zone is called n9",
            'settings.n1.copies = "many"': "many",
            'hosts.n1.sync = "1ms"': "no key is called sync",
            'hosts.n2.binary = "bruit"': "a simulation runs this version only",
        }
        said = self.refusal("\n".join([*lines, LOAD]))
        for number, problem in enumerate(lines.values(), 1):
            self.assertRegex(said, rf"plan.toml:{number}: .*{re.escape(problem)}")


class Networks(Plans):
    def test_a_publish_takes_the_round_trip_to_its_replica(self) -> None:
        for ms, trips in [(70, []), (151, ['round_trips.n1.all = "1s"', 'round_trips.eu.us = "151ms"'])]:
            text = [PAIR, REGIONS, *trips, 'length = "3s"', LOAD.replace("30/s", "1/s")]
            said = self.refusal("\n".join(text), code=0)
            self.assertAlmostEqual(int(re.findall(r"slowest publish: (\d+) ms", said)[0]), ms + 5, delta=5)

    def test_a_line_has_its_rate_over_tcp_and_quic_and_only_while_it_is_throttled(self) -> None:
        def slowest(*faults: str, more: str = "") -> int:
            return int(self.play("5s", *faults, more=[PAIR, LARGE, more]).report["slowest_publish_ms"])

        self.assertIn(slowest(more='hosts.n1.link_rate = "2Mbit/s"'), range(495, 700))
        self.assertIn(slowest("1s throttle n2 to 2Mbit/s"), range(495, 700))
        self.assertGreater(slowest("1s throttle n1 to 2Mbit/s", more="settings.mesh_tcp = false"), 495)
        self.assertLess(slowest("1s throttle n2 to 2Mbit/s for 1s"), 100)

    def test_every_form_of_report_has_the_bytes_between_zones_and_regions(self) -> None:
        places = ['nodes = { a = ["n1"], b = ["n2"], c = ["n3"] }', 'regions = { eu = ["a", "b"], us = ["c"] }']
        run = self.play("5s", "4s power-off us", more=[*places, LARGE])
        traffic, sent = run.report["traffic"], run.report["traffic"]["sent"]
        self.assertGreater(sent["n1"]["n2"], 120_000)
        self.assertEqual(traffic["between_zones"], sent["n1"]["n2"] + sent["n2"]["n1"])
        self.assertEqual(traffic["between_regions"], sent["n1"]["n3"] + sent["n2"]["n3"] + sum(sent["n3"].values()))

        [sentence] = re.findall(r"Traffic: about .* KB between zones of one region, and .* KB between regions", run.said)
        self.call(BRUIT, *self.COMMAND, "--report=run.html", "--report=run.md")
        for name in ("run.html", "run.md"):
            self.assertIn(sentence, (self.dir / name).read_text())
            self.assertIn("when region us loses power", (self.dir / name).read_text())

    def test_mistakes_are_named_at_their_lines(self) -> None:
        for line, problem in {
            'regions.eu = ["a"]': "n2 is in no region",
            'regions.eu = ["a", "x"]': "no node, zone or region is called x",
            'regions = { eu = ["a", "b"], us = ["b"] }': "n2 is in both eu and us",
            "regions.eu = []": "eu is empty",
            'regions.n1 = ["a", "b"]': "already means something else",
            f'{REGIONS}\nsettings.n1.topology_region = "us"': "n1 is in eu, but",
            'round_trips.a = "5ms"': "name both ends",
            'round_trips.a.b = "3s"': "up to 2s",
            'hosts.link_rate = "2MB/s"': "write bits a second",
            'hosts.a.link_rate = "0kbit/s"': "from 64kbit/s",
            'faults = "throttle n1"': "say to what rate",
            'faults = "throttle n1 to 1Mbit/s by 1s"': "does not take",
            'faults = "throttle billing to 1Mbit/s"': "only nodes have a line",
        }.items():
            self.assertRegex(self.refusal(f"{PAIR}\n{line}\n{LOAD}"), f"plan.toml:2: .*{problem}")


class Real(Plans):
    COMMAND = ("dev", "--chaos=plan.toml", "--once")
    NODES = 'nodes.a = ["n1", "n2", "n3", "n4"]'

    def test_only_a_plan_that_takes_a_disk_or_a_zone_waits_for_its_copies(self) -> None:
        for fault, waits in {"restart a1": False, "kill a1": False, "kill all": False, "kill a": True, "destroy b1": True}.items():
            (self.dir / "plan.toml").write_text(f'faults = "2s {fault}"\nnodes = {{ a = 2, b = 2 }}\n{LOAD}')
            run = self.start(BRUIT, *self.COMMAND)
            self.assertEqual(run.says("waiting|NSQD_TCP_ADDRESS")[0] == "waiting", waits, fault)
            run.stop()

    def test_the_address_of_the_map_follows_the_lines_that_scripts_read(self) -> None:
        for flags, before in ([], "Ctrl-C ends the mesh"), (["--chaos=demo"], "NSQD_TCP_ADDRESS.*\nAMQP_URL"):
            run = self.start(BRUIT, "dev", *flags)
            run.says(f"{before}.*\nThe map of the mesh is at ")
            run.stop()

    def test_nodes_ask_to_keep_no_disk_that_is_deleted(self) -> None:
        # Whether a node would warn depends on the order in which they stop.
        for _ in range(5):
            self.assertNotIn("Keep its disk", self.call(BRUIT, "dev", "--once", "--nodes=5"))

    def test_regions_and_lines_apply_unless_a_node_is_another_binary(self) -> None:
        run = self.play("5s", "0s throttle n1 to 2Mbit/s", "1s throttle n1 to 9Mbit/s", more=[PAIR, REGIONS, LARGE])
        self.assertGreater(run.report["slowest_publish_ms"], 560)
        self.assertRegex(run.said, "Traffic: about .* between regions")
        for line in (REGIONS, 'hosts.link_rate = "2Mbit/s"', 'faults = "throttle n1 to 2Mbit/s"'):
            self.assertIn("from another binary", self.refusal(f'{PAIR}\n{line}\nhosts.n2.binary = "{BRUIT}"'))

    def test_work_takes_time_on_a_slow_cpu_unless_a_node_is_another_binary(self) -> None:
        # Each step of a publish takes 100 ms.
        run = self.play("4s", "1s slow-cpu n1 to 0.02% for 2s", more=[PAIR])
        self.assertGreater(run.report["slowest_publish_ms"], 200)
        mixed = f'{PAIR}\nfaults = "slow-cpu n2 to 1%"\nhosts.n2.binary = "{BRUIT}"'
        self.assertIn("from another binary", self.refusal(mixed))

    def test_nodes_go_through_what_operators_do_and_suffer(self):
        faults = ["1s add n4", "1s backup n1", "2s stall n2 for 1s", "2s fail-disk n3 for 3s", "4s kill n3"]
        faults += ["5s restore n1", "6s hang-disk n4 for 1s", "6s clock n2 by 1h for 1s", "7s clone n2 for 3s"]
        faults += ["8s partition n1 to n4 for 1s", "9s replay orders/billing", "10s damage n1", "11s drain n3"]
        run = self.play("16s", *faults, more=[self.NODES, REFUSE, 'policies.orders.keep = "1h"'])
        self.assertEqual(len(run.report["faults"]) + len(run.times("is skipped")), len(faults))
        self.assertIn("cannot write to the journal: Input/output error", run.said)
        self.assertIn("runs under this node's id", run.said)
        self.assertGreaterEqual(run.when("n3 is back"), 5000)
        for event in ("n4 has started", "n1 is back", "a bit flips on n1", "n3 has handed over|drain of n3"):
            run.when(event)
        self.assertGreater(run.report["repeated"], 0)
        self.assertEqual(run.billing["lost"], 0)

    def test_hosts_are_replaced_at_new_and_at_the_same_addresses(self) -> None:
        faults = ["0s kill billing for 6s", "2s replace n1,n2 at the same address", "6s replace n3 at a new address"]
        run = self.play("8s", *faults, more=[self.NODES, f'hosts.n1.binary = "{BRUIT}"'])
        self.assertEqual(sorted(node for node, _, _ in run.outages), ["n1", "n2", "n3"])
        self.assertEqual(len(run.times("its disk goes")), 3)
        self.assertEqual(run.billing["lost"], 0)

    def test_a_node_runs_from_another_binary(self):
        # It notes each start, and the process that it becomes.
        script = self.dir / "other"
        script.write_text(f'#!/bin/sh\necho "$$ $BRUIT_COPIES" >> {self.dir}/starts\nexec {BRUIT} "$@"\n')
        script.chmod(0o755)
        faults = ["1s stall n1 for 1s", "3s restart n1", "4s backup n1", "5s kill n1", "6s restore n1"]
        more = ['hosts.n1.binary = "other"', "settings.n1.copies = 3", REFUSE]
        run = self.play("14s", *faults, "7s damage n1", "8s drain n1 for 1s", more=more)
        starts = [line.split() for line in (self.dir / "starts").read_text().splitlines()]
        self.assertEqual([copies for _, copies in starts], ["3"] * (1 + len(run.outages)))
        self.assertGreaterEqual(len(run.outages), 3)
        self.assertEqual([pid for pid, _ in starts if Path("/proc", pid).exists()], [])
        self.assertGreater(run.billing["finished"], 0)
        self.assertEqual(run.billing["lost"], 0)

    def test_what_another_binary_cannot_do_is_refused(self):
        self.link("bruit")
        lines = {
            'faults = ["rough",': "list the faults",
            '"1s partition n2",': "n1 runs from another binary",
            '"1s fail-disk any"]': "n1 runs from another binary",
            'hosts.n2.binary = "missing"': "there is no file missing",
        }
        said = self.refusal("\n".join([*lines, 'hosts.n1.binary = "bruit"']))
        for number, problem in enumerate(lines.values(), 1):
            self.assertRegex(said, rf"plan.toml:{number}: .*{re.escape(problem)}")
        script = self.dir / "broken"
        script.write_text("#!/bin/sh\necho no such flag >&2\nexit 2\n")
        script.chmod(0o755)
        self.assertRegex(self.refusal('hosts.n2.binary = "broken"', code=1), "node n2.*ended by itself.*no such flag")

    def test_a_data_directory_of_the_user_is_not_harmed(self):
        for fault in ("drain n1", "replace n1", "damage n1", "clone n1", "empty orders", "delete orders"):
            (self.dir / "plan.toml").write_text(f'faults = "{fault}"\n{LOAD}')
            self.assertIn("leave out --data-path", self.call(BRUIT, *self.COMMAND, "--data-path=mine", code=2))


unittest.main()
