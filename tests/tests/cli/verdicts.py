"""Prints how often `bruit dev --chaos` judges programs on bruit's own clients rightly, under the built-in plan `jobs`.

It fails if a right program fails once, or a wrong one gets away in more than a tenth of its seeds.
Odd seeds take their orders from a file, and with even ones the program publishes them.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import BRUIT, ENV, LIBRARIES

HERE = Path(__file__).resolve().parent
LANGUAGES = {
    "python": [LIBRARIES / "apps/bin/python", "-B", HERE / "shop.py"],
    "typescript": ["node", HERE / "shop.js"],
}
# What each does, and what the report has to say about that.
WRONG = {
    "forgets": ("remembers nothing", "worked on twice, such as"),
    "by-id": ("remembers only ids", "worked on twice under two ids.*A retried publish"),
    "in-memory": ("remembers only in memory", "worked on twice.*stopped in between"),
    "remembers-first": ("remembers before it works", "without the work being done.*together with its work"),
    "acks-first": ("acks before it works", "without the work being done.*only after its work"),
    "swallows": ("swallows errors", "without the work being done.*let its errors"),
    "always-fails": ("always fails", "finished none"),
    "fails-on-repeat": ("fails on a repeat", "failed at the repeat"),
    "ignores-sigterm": ("ignores SIGTERM", "ignored SIGTERM"),
    "ignores-failure": ("ignores a failed publish", "logged as published without an OK"),
}
RIGHT = {
    "by-key": "remembers `message.key`",
    "sqlite": "has a table with a unique key",
    "slow": "takes 1.5 s for a job",
    "scheduled": "has scheduled and recurring jobs",
    "dedupe": "declares `dedupe`",
    "rate": "declares `rate`",
    "only": "declares `only`",
    "rejects": "rejects bad input",
    "retries": "fails at times, and puts jobs off",
    "follow-up": "publishes follow-up jobs",
    "reports-failure": "passes a failed publish on",
}
TOPICS = 'topics.orders.channels = ["billing"]\n'
PRODUCER = 'producers.shop = { topic = "orders", rate = "4/s", file = "orders.jsonl" }\n'
ORDERS = [{"order": f"A{n}", "total": n % 10, "country": "de" if n % 3 else "ch"} for n in range(1000)]


def mistake(kind: str, language: str, seed: int, faults: str = 'faults = "jobs"') -> str | None:
    """Run a program. Return the output if the verdict is wrong, or is given for another reason."""
    source = "own" if seed % 2 == 0 or kind.endswith("-failure") else "file"
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "orders.jsonl").write_text("".join(f"{json.dumps(order)}\n" for order in ORDERS))
        Path(folder, "plan.toml").write_text(f"{faults}\n{TOPICS}{PRODUCER if source == 'file' else ''}")
        dev = [BRUIT, "dev", "--chaos=plan.toml", f"--seed={seed}", "--report=run.json"]
        words = ["timeout", "--kill-after=30", "600", *dev, "--", *LANGUAGES[language], kind, source]
        env = ENV | {"NODE_PATH": str(LIBRARIES / "typescript/node_modules"), "TMPDIR": folder}
        run = subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, check=False)

        if run.returncode == (5 if kind in WRONG else 0):
            report = json.loads(Path(folder, "run.json").read_text())
            if kind in WRONG and any(re.search(WRONG[kind][1], finding) for finding in report["findings"]):
                return None
            if kind in RIGHT and not report["not_counted"]:
                return None
    return f"--- {kind} in {language}, seed {seed}, exit code {run.returncode}\n{run.stdout}{run.stderr}"


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="*", default=[*WRONG, *RIGHT])
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--jobs", type=int, default=12, help="runs at a time, which mostly wait")
    args = parser.parse_args()
    seeds = range(args.seed, args.seed + args.seeds)

    print("| a program that | should | Python | TypeScript |\n|---|---|---|---|")
    all_right = True
    # Otherwise all programs would be killed and started in the same seconds.
    delays = iter([30 * job / args.jobs for job in range(args.jobs)])
    with ThreadPoolExecutor(args.jobs, initializer=lambda: time.sleep(next(delays))) as pool:
        rows = {
            kind: [[pool.submit(mistake, kind, language, seed) for seed in seeds] for language in LANGUAGES]
            for kind in args.kinds
        }
        for kind, columns in rows.items():
            cells = [WRONG[kind][0], "fail"] if kind in WRONG else [RIGHT[kind], "pass"]
            for runs in columns:
                mistakes = [output for run in runs if (output := run.result())]
                sys.stderr.writelines(mistakes)
                cells.append(f"{len(runs) - len(mistakes)} of {len(runs)}")
                all_right &= len(mistakes) <= (len(runs) // 10 if kind in WRONG else 0)
            print(f"| {' | '.join(cells)} |", flush=True)
    return all_right


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
