"""`bruit dev --chaos` passes correct consumers and catches broken ones."""

import json
import re
import socket
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness import BRUIT, LIBRARIES, ROOT, Case
from verdicts import LANGUAGES, ORDERS as BODIES, PRODUCER, TOPICS, mistake

MANUAL = (ROOT / "node/manual/chaos.md").read_text().partition("## Test a consumer")[2]
ORDERS, KILL_PROGRAM, *_ = re.findall(r"```toml\n(.*?)```", MANUAL, re.S)
EVERYTHING = re.search(r"```toml\n(.*?)```", (ROOT / "node/manual/plans.md").read_text(), re.S)[1]
KILLING = ORDERS.replace('faults = "rough"', KILL_PROGRAM)
PYNSQ = ["--", LIBRARIES / "py/bin/python", "-c", re.search(r"```python\n(.*?)```", MANUAL, re.S)[1]]
NSQJS = ["--", "node", ROOT / "tests/clients/nsqjs_chaos.js"]
# What the report has to say about each bug of worker.py.
SYMPTOMS = {
    "forgets": "worked on twice, such as",
    "skips": "finished without the work being done, such as",
    "idles": "opened CHAOS_DONE_FILE and wrote nothing",
    "no-timeout": "is still connected to n1, which lost power",
    "by-id": "worked on twice under two ids.*A retried publish",
    "gives-up": "has not come back since its connection to n1 ended",
    "deaf": "does not answer heartbeats",
    "one-recv": "hung up in the middle of",
    "early": "finished without the work being done, such as",
}


def worker(kind, heartbeat=2):
    return ["--", sys.executable, "-B", ROOT / "tests/tests/cli/worker.py", kind, str(heartbeat)]


def orders(length, *faults, more='settle = "60s"'):
    return ORDERS.replace('faults = "rough"', f'length = "{length}"\nfaults = {json.dumps(faults)}\n{more}')


class Chaos(Case):
    def play(self, plan, *words, code=0):
        (self.dir / "plan.toml").write_text(plan)
        dev = [BRUIT, "dev", "--chaos=plan.toml", "--report=run.json"]
        return self.call(*dev, *words, code=code, NODE_PATH=str(LIBRARIES / "js/node_modules"))

    def report(self):
        return json.loads((self.dir / "run.json").read_text())


class Correct(Chaos):
    def test_a_consumer_gets_through_every_kind_of_fault(self):
        faults = ["1s delay n1 by 50ms for 1s", "1s slow-disk n2 by 50ms for 1s", "2s disconnect billing"]
        faults += ["3s fill-disk all for 8s", "4s partition billing for 2s", "6s partition n2 for 1s"]
        faults += ["7s kill program", "0s destroy n3 for 1s", "12s kill n1", "13s power-off n2 for 1s"]
        self.play(orders("15s", *faults), *NSQJS)
        report = self.report()
        billing = report["channels"]["orders/billing"]
        self.assertEqual((len(report["faults"]), billing["left"]), (10, 0))
        self.assertEqual(billing["finished"], billing["published"])
        self.assertEqual(billing["repeated"], len(report["repeated_messages"]))
        self.assertGreater(min(billing["finished"], report["refused"]), 0)

    def test_a_consumer_gets_through_a_rolling_restart(self):
        # In a plan of its own: it is skipped if a node that another fault has stopped is slow to start.
        self.play(orders("3s", "2s restart all"), *NSQJS)
        report = self.report()
        billing = report["channels"]["orders/billing"]
        self.assertEqual((len(report["faults"]), billing["left"]), (1, 0))
        self.assertEqual(billing["finished"], billing["published"])

    def test_the_examples_of_the_manual_pass(self):
        self.play(orders("2s", "1s delay all by 20ms"), *PYNSQ)
        brief = EVERYTHING.replace('length = "1m"', 'length = "3s"').replace('"10s', '"1s').replace('"40s', '"2s')
        self.assertIn("0:01  power-off b for 2s", self.play(brief, "--once"))


class Broken(Chaos):
    def test_charging_twice_is_caught(self):
        plan = orders("8s", *(f"{at}s disconnect billing" for at in range(1, 8)), more="expect = { repeated = 0 }")
        said = self.play(plan, *NSQJS, "twice", code=5)
        self.assertRegex(said, r"worked on twice(.|\n)*repeated: \d+, expected at most 0")

    def test_finishing_before_the_work_is_caught(self):
        said = self.play(orders("7s", "5s kill program"), *NSQJS, "early", code=5)
        self.assertIn("finished without the work being done", said)

    def test_never_reconnecting_is_caught(self):
        said = self.play(orders("7s", "3s kill n1", more='settle = "2s"'), *NSQJS, "once", code=5)
        self.assertIn("Its consumers have not reconnected", said)

    def test_a_run_that_tests_nothing_fails_and_the_programs_own_code_comes_first(self):
        self.assertIn("nothing was published", self.call(BRUIT, "dev", "--chaos", "--", "true", code=5))
        self.call(BRUIT, "dev", "--chaos", "--", "sh", "-c", "exit 9", code=9)
        self.assertIn("cannot start", self.call(BRUIT, "dev", "--chaos", "--", "./missing", code=1))

    def test_commands_of_the_program_reach_the_nodes_of_the_run(self):
        same = '[ "$BRUIT_NODE $AWS_ENDPOINT_URL_SQS" = "$NSQD_HTTP_ADDRESS http://$NSQD_HTTP_ADDRESS" ] && exit 9'
        self.call(BRUIT, "dev", "--chaos", "--", "sh", "-c", same, code=9, BRUIT_NODE=self.dir / "own.sock")

    def test_a_suite_that_outlasts_the_plan_is_waited_for_or_does_not_pass(self):
        plan = 'length = "1s"\nsettle = "1s"\nfaults = []'
        suite = ["--", "sh", "-c", '"$0" pub t x --nsqd-tcp-address "$NSQD_TCP_ADDRESS"; sleep "$1"; exit 9', BRUIT]
        self.assertIn("the program was cut off", self.play(plan, *suite, "600", code=5))
        self.play(plan, "--wait", *suite, "3", code=9)

    def test_a_fault_meets_a_program_that_connects_for_each_request(self):
        plan = 'length = "5s"\nsettle = "1s"\nfaults = "3s kill n1 for 1s"\ntopics.t = {}'
        publish = 'curl -s -d x "http://$NSQD_HTTP_ADDRESS/pub?topic=t"; sleep 0.1'
        self.play(plan, "--wait", "--", "sh", "-c", f"for _ in $(seq 60); do {publish}; done")

    def test_all_problems_of_a_plan_are_named_with_their_lines(self):
        lines = {
            'lenght = "1m"': "did you mean length?",
            "settle = 3": "with a unit",
            'faults = ["1s kill n1 for 9s",': None,
            '"2s restart n1",': 'overlaps with "kill n1 for 9s"',
            '"2s power-of n2",': "did you mean power-off?",
            '"2s kill d1",': "no node or client is called d1",
            '"2m kill n1",': "the plan ends after 1m",
            '"2s delay n1",': "say by how much",
            '"2s fill-disk consumers"]': "does not apply",
            'topics.t.channels = ["n1"]': "already means something else",
            'consumers.c.channel = "u/c"': "needs a channel",
            'settings.data_path = "elsewhere"': "cannot be set in a plan",
        }
        said = self.play("\n".join(lines), code=2)
        for number, problem in enumerate(lines.values(), 1):
            if problem:
                self.assertRegex(said, rf"plan.toml:{number}: .*{re.escape(problem)}")
        self.assertIn("leave out --data-path", self.play('faults = "destroy n1"', "--data-path=mine", code=2))


class Conduct(Chaos):
    def catches(self, bug, plan, heartbeat=2):
        self.assertRegex(self.play(plan, *worker(bug, heartbeat), code=5), SYMPTOMS[bug])

    def test_a_consumer_that_does_no_work_is_told_from_one_that_keeps_no_log(self):
        plan = orders("2s", "1s delay n1 by 5ms")
        self.catches("idles", plan)
        quiet = ["--", "env", "CHAOS_DONE_FILE=/dev/null", *worker("correct")[1:]]
        self.assertIn("the work was not checked", self.play(plan, *quiet))
        self.assertEqual((self.report()["tested"], self.report()["not_tested"]["SIGTERM"]), ([], "none came during a job"))
        self.assertIn("no record of the work", self.report()["not_tested"]["redelivery"])

    def test_a_retried_publish_is_the_same_work(self):
        plan = orders("4s", *(f"{at}s disconnect producers" for at in (1, 2, 3)))
        self.catches("by-id", plan)

    def test_so_is_a_line_of_a_file_unless_it_is_sent_again_on_purpose(self):
        plan = orders("3s", "1s disconnect producers") + 'file = "orders.jsonl"'
        for lines, code in [(10_000, 5), (1, 0)]:
            (self.dir / "orders.jsonl").write_text("".join(f'{{"number": {n}}}\n' for n in range(lines)))
            self.play(plan, *worker("by-id"), code=code)

    def test_a_consumer_that_stays_with_a_dead_host_is_named(self):
        # It is busy, and its last FINs must not earn it a reset.
        plan = orders("5s", "3s power-off n1 for 1s", more='settle = "1s"')
        self.catches("no-timeout", plan, heartbeat=0)

    def test_a_consumer_that_never_comes_back_is_named(self):
        self.catches("gives-up", orders("5s", "2s kill n1 for 2s", more='settle = "1s"'))

    def test_a_consumer_that_ignores_heartbeats_is_named_although_it_was_never_idle(self):
        self.catches("deaf", orders("2s", "1s delay n1 by 5ms", more='settings.client_timeout = "8s"'), heartbeat=0)

    def test_frames_arrive_in_pieces(self):
        self.catches("one-recv", orders("10s", "1s delay n1 by 5ms for 1s"))


class OverHttp(Chaos):
    def play_both_ways(self, kind, plan, code):
        with socket.socket() as reserved:
            # A socket that is only bound keeps the port from others, and lets the worker listen there.
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            port = reserved.getsockname()[1]
            pushed = f'{plan}[settings]\npush = "orders/billing=http://127.0.0.1:{port}/"\n'
            for way, text in [("pull", plan), (str(port), pushed)]:
                program = [sys.executable, "-B", ROOT / "tests/tests/cli/http_worker.py", way, kind]
                yield self.play(text, "--", *program, code=code)

    def test_a_worker_that_pulls_or_is_pushed_to_is_followed(self):
        plan = orders("5s", "1s disconnect billing", "2s kill n1 for 1s", "4s power-off n2 for 1s")
        for said in self.play_both_ways("correct", plan + 'protocol = "http"\n', 0):
            billing = self.report()["channels"]["orders/billing"]
            self.assertEqual((billing["lost"], billing["left"]), (0, 0))
            self.assertEqual(billing["finished"], billing["published"])
            self.assertGreater(billing["finished"], 0)
            self.assertNotIn("not checked", said)

    def test_an_sqs_worker_is_followed(self):
        program = [sys.executable, "-B", ROOT / "tests/tests/cli/http_worker.py", "sqs", "correct"]
        said = self.play(orders("3s", "1s disconnect billing", "2s delay n1 by 5ms"), "--", *program)
        billing = self.report()["channels"]["orders/billing"]
        self.assertEqual((billing["lost"], billing["finished"]), (0, billing["published"]))
        self.assertGreater(billing["finished"], 0)
        self.assertNotIn("not checked", said)

    def test_a_channel_that_the_program_makes_is_counted_and_what_it_removes_is_no_loss(self):
        script = """
import http.client, os, time
node = http.client.HTTPConnection(os.environ["NSQD_HTTP_ADDRESS"])
for target in [
    "/topic/create?topic=t", "/channel/create?topic=t&channel=c", "/pub?topic=t", "/channel/delete?topic=t&channel=c",
    "/?Action=CreateQueue&QueueName=q", "/q?Action=SendMessage&MessageBody=a", "/q?Action=PurgeQueue",
    "/q?Action=SendMessage&MessageBody=b",
]:
    node.request("POST", target.replace("/q?", "/000000000000/q?"), "x" if "pub" in target else "")
    answer = node.getresponse()
    assert answer.status == 200, answer.read()
    answer.read()
    time.sleep(0.05)
"""
        self.play('faults = ["delay n1 by 1ms"]\nsettle = "1s"', "--", sys.executable, "-c", script)
        counts = {name: (it["published"], it["lost"]) for name, it in self.report()["channels"].items()}
        self.assertEqual(counts, {"t/c": (1, 0), "q/sqs": (2, 0)})

    def test_a_worker_that_charges_twice_is_caught(self):
        plan = orders("7s", *(f"{at}s disconnect billing" for at in range(1, 7)))
        for said in self.play_both_ways("forgets", plan, 5):
            self.assertIn("worked on twice, such as", said)


class OwnClients(Chaos):
    def test_one_seed_of_a_few_programs(self):
        # Without the wrong ones that only a kill at the right moment catches.
        runs = [("by-id", "typescript", 1), ("always-fails", "python", 1), ("fails-on-repeat", "typescript", 1)]
        runs += [("scheduled", "python", 1), ("only", "typescript", 2)]
        with ThreadPoolExecutor(len(runs)) as pool:
            mistakes = "".join(filter(None, pool.map(lambda run: mistake(*run), runs)))
        self.assertFalse(mistakes, mistakes)

    def test_a_lost_ack_stays_lost_and_the_report_tells_of_it(self):
        (self.dir / "orders.jsonl").write_text("\n".join(map(json.dumps, BODIES)))
        plan = f'length = "6s"\nfaults = ["1s disconnect billing", "3s disconnect billing"]\n{TOPICS}{PRODUCER}'
        said = self.play(plan, "--", *LANGUAGES["python"], "forgets", "file", code=5)
        self.assertRegex(said, r"(?s)worked on twice.*with the key.*the ack is lost.*gets it, attempt 2")
        self.assertIn("redelivery", self.report()["tested"])
        self.assertIn("repeat after restart", self.report()["not_tested"])


class Allowed(Chaos):
    def test_work_that_says_it_is_idempotent_may_be_repeated(self):
        self.play(orders("4s", "1s disconnect billing", "2s disconnect producers"), *worker("idempotent"))
        self.assertGreater(self.report()["repeated"], 0)

    def test_a_consumer_has_two_heartbeats_to_notice_a_dead_host_before_its_time_to_settle_begins(self):
        plan = orders("5s", "3s power-off n1 for 1s", more='settle = "5s"').replace('"50/s"', '"1/2s"')
        self.assertIn("to notice that its node has lost power", self.play(plan, *worker("correct", 6)))

    def test_a_keep_alive_probe_finds_a_dead_host(self):
        plan = orders("5s", "3s power-off n1 for 1s").replace('"50/s"', '"1/2s"')
        self.play(plan, *worker("keep-alive", 0))

    def test_the_plans_consumers_may_share_the_programs_channel(self):
        plan = orders("2s", "1s delay n1 by 5ms") + '[consumers.billing]\nchannel = "orders/billing"\n'
        self.play(plan, *worker("correct"))


if __name__ == "__main__":
    unittest.main()
