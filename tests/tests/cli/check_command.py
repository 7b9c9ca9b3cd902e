"""`bruit dev --chaos --check`, the wait for follow-up jobs, and what `passed` says without a check."""

import json
import re
import sys
import unittest

from harness import BRUIT, ROOT, Case

MANUAL = (ROOT / "node/manual/chaos.md").read_text()
PLAN, CHECK = (re.search(rf"```{language}\n(.*?)```", MANUAL, re.S)[1] for language in ("toml", "python"))
# Charges each order, and passes it on as a job that takes `steps` more deliveries.
BILLING = """
import sqlite3, sys, time, bruit
constraint, steps = sys.argv[1], int(sys.argv[2])
db = sqlite3.connect("shop.db", isolation_level=None, check_same_thread=False)
db.execute("PRAGMA synchronous = OFF")
db.execute(f"CREATE TABLE charges (number {constraint})")
client = bruit.Client()

@bruit.worker("orders/billing", concurrency=1)
def bill(message):
    db.execute("INSERT OR IGNORE INTO charges VALUES (?)", [message.json()["number"]])
    client.publish("parcels", steps)

@bruit.worker("parcels/carrier", concurrency=32)
def carry(message):
    if message.json():
        time.sleep(0.5)
        client.publish("parcels", message.json() - 1)

bruit.run(bill, carry)
"""
PUBLISH = """
import bruit
client = bruit.Client()
for body, key in [("text", "a"), ("text", "a"), ("text", "b"), (bytes([255]), "c")]:
    client.publish("t", body, key=key, headers={"kind": "x"})
"""


class Check(Case):
    def play(self, plan, flags, *program, code=0):
        (self.dir / "plan.toml").write_text(plan)
        dev = [BRUIT, "dev", "--chaos=plan.toml", "--seed=7", "--report=run.json", *flags]
        said = self.call(*dev, "--", sys.executable, "-Bc", *program, code=code, PYTHONPATH=ROOT / "node/client/python/src")
        self.report = json.loads((self.dir / "run.json").read_text())
        return said

    def bill(self, flags, constraint, steps, code=0, settle="60s"):
        (self.dir / "check.py").write_text(CHECK)
        plan = PLAN.replace('"jobs"', f'["1s disconnect billing", "2s disconnect billing"]\nlength = "4s"\nsettle = "{settle}"')
        return self.play(plan, flags, BILLING, constraint, str(steps), code=code)

    def publish(self, *flags, code=0, more=""):
        return self.play("faults = []", flags, PUBLISH + more, code=code)

    def published(self):
        return [json.loads(line) for line in (self.dir / "list").read_text().splitlines()]

    def test_the_manuals_check_finds_double_charges(self):
        said = self.bill([f"--check={sys.executable} check.py"], "", 0, code=5)
        self.assertRegex(said, r'order (\d+) was charged \d times\nA guess: .* "\1" may be the "number" of this message of orders:\n  \S+  published')
        self.assertRegex(said, r"(?s)ack_lost: (\w+) in billing.*delivered: \1 .*\n--seed 7 draws these faults again[^\n]*\n  \S+ disconnect billing")
        self.assertEqual(self.report["failed"], ["check"])

    def test_a_right_program_passes_once_its_follow_ups_are_done(self):
        said = self.bill([f'--check=cp "$CHAOS_PUBLISHED_FILE" list && {sys.executable} check.py'], "UNIQUE", 8)
        self.assertEqual({(it["topic"], *it["finished_by"]) for it in self.published()}, {("orders", "billing"), ("parcels", "carrier")})
        self.assertIn("redelivery", self.report["tested"])
        history = next(it["history"] for it in self.published() if "ack_lost" in json.dumps(it))
        self.assertEqual([it["event"] for it in history[:4]], ["published", "delivered", "finished", "ack_lost"])
        self.assertEqual((history[-1]["channel"], history[-1]["id"]), ("billing", history[1]["id"]))
        self.assertNotRegex(said, "nobody checked|not checked")

    def test_a_program_that_never_stops_publishing_passes_and_is_told_what_that_means(self):
        said = self.bill([], "", 10_000, settle="12s")
        self.assertRegex(said, r"\nnobody checked: lost work, repeats, follow-up jobs, order\..*\npassed\n$")
        self.assertRegex(" ".join(self.report["notes"]), "left from after the plan's end.*nobody checked")

    def test_a_failed_check_mentions_unfinished_messages(self):
        self.assertIn("unfinished. If that is the cause", self.bill(["--check=false"], "", 10_000, code=5, settle="1s"))

    def test_a_check_gets_each_message_once_and_running_nodes(self):
        mpub = 'import http.client, os; it = http.client.HTTPConnection(os.environ["BRUIT_NODE"])\n'
        mpub += 'it.request("POST", "/mpub?topic=bulk", "a"); it.getresponse()'
        said = self.publish(f'--check=cp "$CHAOS_PUBLISHED_FILE" list && "{BRUIT}" topics', more=mpub)
        listed = [(it.get("body"), it.get("body_base64"), it["key"], it["headers"]["kind"]) for it in self.published()]
        self.assertEqual(listed, [("text", None, "a", "x"), ("text", None, "b", "x"), (None, "/w==", "c", "x")])
        self.assertRegex(said, r"(?s)lacks messages of bulk:.*the check passed\n.*bulk")

    def test_a_check_that_cannot_judge_fails_the_run(self):
        self.assertIn("did not end within 1s", self.publish("--check=sleep 600", "--check-timeout=1s", code=5))
        self.assertRegex(self.publish("--check=./missing", code=5), r"code 127\n.*missing")
        self.assertIn("earlier bytes are left out", self.publish("--check=head -c 70000000 /dev/zero; sleep 600", code=5))
        self.assertIn("was interrupted", self.publish("--check=kill $PPID; sleep 600", code=5))
        self.assertIn("is empty", self.call(BRUIT, "dev", "--chaos", "--check=", "--", "true", code=2))

    def test_an_interrupted_run_says_so_and_does_not_pass_its_check(self):
        interrupt = "import os, signal\nsignal.signal(15, lambda *_: exit())\nos.kill(os.getppid(), 15)\nsignal.pause()"
        self.assertIn("the run was interrupted", self.publish("--check=true", more=interrupt, code=5))
        self.assertIn("the run was interrupted", self.publish(more=interrupt))

    def test_a_check_does_not_hide_the_programs_failure(self):
        self.publish("--check=true", more="exit(9)", code=9)


if __name__ == "__main__":
    unittest.main()
