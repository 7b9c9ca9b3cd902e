"""`bruit dev --chaos` passes correct consumers and catches broken ones."""

import json
import re
import unittest

from harness import BRUIT, LIBRARIES, ROOT, Case

MANUAL = (ROOT / "node/manual/testing.md").read_text()
ORDERS, EVERYTHING = re.findall(r"```toml\n(.*?)```", MANUAL, re.S)
PYNSQ = ["--", LIBRARIES / "py/bin/python", "-c", re.search(r"```python\n(.*?)```", MANUAL, re.S)[1]]
NSQJS = ["--", "node", ROOT / "tests/clients/nsqjs_chaos.js"]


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
        self.play(orders("16s", *faults, "15s restart all"), *NSQJS)
        report = self.report()
        billing = report["channels"]["orders/billing"]
        self.assertEqual((len(report["faults"]), billing["left"]), (11, 0))
        self.assertEqual(billing["finished"], billing["published"])
        self.assertEqual(billing["repeated"], len(report["repeated_messages"]))
        self.assertGreater(min(billing["finished"], report["refused"]), 0)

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


unittest.main()
