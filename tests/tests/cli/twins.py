"""Prints how often `bruit dev --chaos --check` tells a wrong program from its right twin, under the built-in plan `jobs`.

It fails if a right twin fails once, or a wrong one gets away in more than a tenth of its seeds.
The programs log no work. Each takes the argument `wrong` or `right`, or `check` to judge its database.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from harness import BRUIT, ENV, LIBRARIES, ROOT, reserved_port

CLIENTS = ROOT / "tests/clients"


@dataclass(frozen=True)
class Twins:
    command: Sequence[str]
    # The plan, apart from its faults.
    load: str
    # What the check says of the wrong twin. A check that merely crashes has caught nothing.
    harm: str
    # The lines of bodies.jsonl.
    bodies: Sequence[object] = ()
    # A command that provides the database, and runs its arguments.
    wrapper: Sequence[str] = ()


@dataclass(frozen=True)
class Outcome:
    passed: bool
    # How many rows the check has found harmed, if that has failed the run.
    harmed: int
    output: str


def python(environment: str, script: str) -> list[str]:
    return [str(LIBRARIES / environment / "bin/python"), "-B", str(CLIENTS / script)]


def payments(way: str, bug: str) -> Twins:
    load = PAYMENTS
    if way == "push":
        way, load = PORT, f'{load}settings.push = "orders/billing=http://127.0.0.1:{PORT}/"\n'
    return Twins([sys.executable, "-B", str(CLIENTS / "twins/payments.py"), way, bug], load, "orders are wrong")


# In a command or a plan, this stands for a port that each run has to itself.
PORT = "{port}"
PAYMENTS = """
topics.orders.channels = ["billing"]
topics.receipts.channels = ["sqs"]
producers.shop = { topic = "orders", rate = "4/s" }
consumers.mail.channel = "receipts/sqs"
"""
INVOICES = """
topics.orders.channels = ["amqp"]
topics.receipts.channels = ["amqp"]
producers.shop = { topic = "orders", rate = "4/s" }
consumers.mail.channel = "receipts/amqp"
"""
SHIPPING = """
topics.orders.channels = ["billing"]
topics.shipments.channels = ["carrier"]
producers.shop = { topic = "orders", rate = "4/s" }
"""
PRICES = """
topics.prices.channels = ["sqs"]
producers.shop = { topic = "prices", rate = "4/s", protocol = "sqs", file = "bodies.jsonl" }
"""
TASKS = 'topics."tasks.default".channels = ["django"]'
RENAMES = """
topics.renames.channels = ["site"]
producers.editor = { topic = "renames", rate = "1/s" }
"""
TWINS = {
    "no-key": Twins(python("apps", "twins/shipping.py"), SHIPPING, "orders were shipped twice"),
    "after-fin": Twins(["node", str(CLIENTS / "twins/shipping.js")], SHIPPING, "orders were never shipped"),
    "order": Twins(
        python("sqs", "twins/prices.py"),
        PRICES,
        "prices are stale",
        bodies=[{"product": n // 4, "version": n % 4, "cents": 100 + n} for n in range(1000)],
    ),
    "dual-write": Twins(python("django", "twins/checkout.py"), TASKS, "orders have no task"),
    "wagtail": Twins(
        python("django", "django_site/wagtail_renames.py"),
        # On busy cores, it needs more than the usual minute to start and catch up.
        f'settle = "5m"\n{TASKS}{RENAMES}',
        "documents are not found",
        wrapper=python("django", "django_site/with_wagtail.py"),
    ),
    **{
        f"{bug}-{way}": payments(way, bug)
        for bug in ("sigterm", "short-memory", "acks-first", "marks-first", "dual-write", "swallows")
        for way in ("pull", "sqs", "nsq", "push")
    },
    "partial-batch": payments("sqs", "partial-batch"),
    **{
        f"{bug}-amqp": Twins([*python("amqp", "twins/invoices.py"), bug], INVOICES, "orders are wrong")
        for bug in ("sigterm", "short-memory", "acks-first", "auto-ack", "marks-first", "dual-write", "forgets", "stays-away")
    },
}


def play(twins: Twins, mode: str, seed: int, faults: str, check: str = "{check}") -> Outcome:
    """Run one twin. In the shell command `check`, `{check}` stands for the program's own."""
    port = str(reserved_port())
    twins = replace(twins, command=[it.replace(PORT, port) for it in twins.command], load=twins.load.replace(PORT, port))
    check = check.format(check=shlex.join([*twins.command, "check"]))
    dev = [BRUIT, "dev", "--chaos=plan.toml", f"--seed={seed}", "--report=run.json", f"--check={check}", "--check-timeout=5m"]
    words = [*twins.wrapper, "timeout", "--kill-after=60", "900", *dev, "--", *twins.command, mode]
    env = {name: value for name, value in ENV.items() if not name.startswith("AWS_")}
    env |= {"NODE_PATH": str(LIBRARIES / "js/node_modules"), "AWS_EC2_METADATA_DISABLED": "true"}

    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "bodies.jsonl").write_text("".join(f"{json.dumps(body)}\n" for body in twins.bodies))
        Path(folder, "plan.toml").write_text(f"{faults}\n{twins.load}")
        env |= {"TMPDIR": folder, "HOME": folder}
        run = subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, check=False)
        report = json.loads(Path(folder, "run.json").read_text()) if run.returncode == 5 else None

    harm = report and "check" in report["failed"] and re.search(rf"(\d+) of \d+ {twins.harm}", "".join(report["findings"]))
    output = f"--- {twins.command[-1]} {mode}, seed {seed}, exit code {run.returncode}\n{run.stdout}{run.stderr}"
    return Outcome(run.returncode == 0, int(harm[1]) if harm else 0, output)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(TWINS), help=", ".join(TWINS))
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--jobs", type=int, default=8, help="runs at a time, which mostly wait")
    parser.add_argument("--verbose", action="store_true", help="also print the runs with the right verdict")
    args = parser.parse_args()
    seeds = range(args.seed, args.seed + args.seeds)

    print("| twins | the wrong one fails its check | rows harmed in a run | the right one passes |\n|---|---|---|---|")
    all_right = True
    # Otherwise all programs would be killed and started in the same seconds.
    delays = iter([30 * job / args.jobs for job in range(args.jobs)])
    with ThreadPoolExecutor(args.jobs, initializer=lambda: time.sleep(next(delays))) as pool:
        rows = {
            name: [[pool.submit(play, TWINS[name], mode, seed, 'faults = "jobs"') for seed in seeds] for mode in ("wrong", "right")]
            for name in args.names
        }
        for name, columns in rows.items():
            wrong, right = ([run.result() for run in runs] for runs in columns)
            misses, false_alarms = [it for it in wrong if not it.harmed], [it for it in right if not it.passed]
            sys.stderr.writelines(it.output for it in (wrong + right if args.verbose else misses + false_alarms))
            all_right &= len(misses) <= len(seeds) // 10 and not false_alarms

            caught, passed = (f"{len(seeds) - len(it)} of {len(seeds)}" for it in (misses, false_alarms))
            harmed = [it.harmed for it in wrong]
            print(f"| {name} | {caught} | {min(harmed)} to {max(harmed)} | {passed} |", flush=True)
    return all_right


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
