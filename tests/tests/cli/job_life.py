"""`jobs` makes each moment of a job's life over each protocol. The program's own diary has to bear the report out."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import time
import unittest
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import BRUIT, ENV, LIBRARIES, ROOT

WORKER = [str(LIBRARIES / "amqp/bin/python"), "-B", str(Path(__file__).resolve().with_name("life_worker.py"))]
CHANNELS = {"nsq": "billing", "http": "billing", "sqs": "sqs", "amqp": "amqp"}
TABLE = re.search(r"(?s)\n\| step \|.*?\n\n", (ROOT / "node/manual/chaos.md").read_text())[0]
SITUATIONS = set(re.findall(r"`(\w+ [\w ]+|redelivery|SIGTERM)`", TABLE))
# It names the first of the program's own jobs that was finished, and fails.
CHECK = """grep -v '"finished_by":\\[\\]' "$CHAOS_PUBLISHED_FILE" | grep -oE '[0-9a-f]{32}' | head -n 1; exit 1"""
# A fault waits only so long for its moment, which an overloaded host may miss.
RUNS_MAX = 3


def witness(diary: Path) -> dict[str, object]:
    """Whether the program has seen each situation for itself."""
    times = defaultdict(lambda: defaultdict(list))
    for event, job, process, at in map(json.loads, diary.read_text().splitlines()):
        times[event][job].append((at, process))
    got, oks = times["got"], times["ok"]

    # A job takes 0.1 s.
    starts = [(at, process, job) for job in got for at, process in got[job]]
    together = {job == other for at, process, job in starts for begun, by, other in starts if by == process and 0 < begun - at < 0.1}
    cut = times["sent"].keys() - oks.keys() - times["given up"].keys()
    numbers = [int(job) for job in got if len(job) < 10]
    return {
        "late OK": any(job in got and oks[job][0][0] > got[job][0][0] + 0.2 for job in oks),
        "lost OK": times["given up"].keys() & got.keys(),
        "failed publish": times["given up"],
        "kill before OK": cut & got.keys(),
        "kill before publish": cut - got.keys(),
        "copies at once": True in together,
        "jobs at once": False in together,
        "overtaken job": numbers != sorted(numbers),
    }


class Life(unittest.TestCase):
    def play(self, way: str, seed: int) -> tuple[set[str], str]:
        """Return what is still unproven after a run, and its output."""
        plan = f"""faults = "jobs"
settle = "20s"
topics.orders.channels = ["{CHANNELS[way]}"]
producers.shop = {{ topic = "orders", rate = "2/s", protocol = "{way}" }}
"""
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "plan.toml").write_text(plan)
            dev = [BRUIT, "dev", "--chaos=plan.toml", f"--seed={seed}", "--report=run.json", f"--check={CHECK}"]
            words = ["timeout", "--kill-after=60", "600", *dev, "--", *WORKER, way]
            run = subprocess.run(words, cwd=folder, env=ENV | {"TMPDIR": folder}, capture_output=True, text=True, check=False)
            said = run.stdout + run.stderr
            self.assertEqual(run.returncode, 5, said)
            report, seen = json.loads(Path(folder, "run.json").read_text()), witness(Path(folder, "diary"))

        self.assertEqual({*report["tested"], *report["not_tested"]}, SITUATIONS)
        self.assertEqual(report["lost"], 0, said)
        self.assertRegex(said, r'\n  (\w{32})\n(.*\n)?The check says "\1", which fits this message of orders:\n  \S+  published')
        self.assertNotRegex(said, "falls behind|Finish a message only")

        stops = re.findall(r"(?m)^\d:\d\d  (kill program|restart program|the program is started again)$", said)
        self.assertEqual(stops[1::2], ["the program is started again"] * len(stops[::2]), said)
        self.assertLess(report["timeline"]["faults"][-1][0], report["length_ms"])

        impossible = {"partial batch"} if way in ("http", "sqs") else {"partial batch", "late receive"}
        self.assertLessEqual(impossible, set(report["not_tested"]))
        unproven = set(report["not_tested"]) - impossible
        unproven |= {situation for situation, sign in seen.items() if not sign}
        left = report["channels"][f"orders/{CHANNELS[way]}"]["left"]
        if not re.search(rf"(?s): {left} messages? left unfinished when the program exited.*It ran with {left} ", said):
            unproven.add("the count after the exit")
        return unproven, said

    def prove(self, way: str) -> None:
        # Otherwise all programs would be killed and started in the same seconds.
        time.sleep(2 * list(CHANNELS).index(way))
        unproven, said = self.play(way, 1)
        for seed in range(2, RUNS_MAX + 1):
            if unproven:
                print(f"over {way}, another run has to show {unproven}:\n{said}")
                unproven &= self.play(way, seed)[0]
        self.assertFalse(unproven, f"over {way}")

    def test_every_moment_is_made_over_every_protocol(self) -> None:
        with ThreadPoolExecutor(len(CHANNELS)) as pool:
            list(pool.map(self.prove, CHANNELS))


if __name__ == "__main__":
    unittest.main()
