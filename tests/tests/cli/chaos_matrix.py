"""How well `bruit dev --chaos` tells broken consumers from correct ones, with the plans of the manual.

Usage: chaos_matrix.py [FIRST_SEED]. It fails if a correct consumer fails, or a bug is caught by none of its seeds.
The runs take real time and little CPU, so JOBS of them (8) run at once. Two cores that do nothing else manage that.
"""

import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from chaos import KILLING, NSQJS, ORDERS, PYNSQ, SYMPTOMS, worker
from harness import BRUIT, ENV, LIBRARIES
from worker import BUGS

CORRECT_SEEDS, BROKEN_SEEDS = 20, 3
CORRECT = {"worker.py": worker("correct"), "the manual's pynsq": PYNSQ, "nsqjs": NSQJS}
# Libraries ask for a heartbeat every 30 s, which is longer than a connection lives under `rough`.
HEARTBEATS = {"deaf": 30, "no-timeout": 30}

Run = Future[subprocess.CompletedProcess[str]]


def play(plan: str, seed: int, program: list[str | Path]) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "plan.toml").write_text(plan)
        words = ["timeout", "--kill-after=30", "600", BRUIT, "dev", "--chaos=plan.toml", f"--seed={seed}", *program]
        env = ENV | {"NODE_PATH": str(LIBRARIES / "js/node_modules"), "TMPDIR": folder}
        return subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, check=False)


def is_caught(bug: str, run: Run) -> bool:
    """Whether the run has failed for what the bug really does."""
    return run.result().returncode == 5 and re.search(SYMPTOMS[bug], run.result().stdout) is not None


def main(first: int) -> bool:
    with ThreadPoolExecutor(int(os.environ.get("JOBS", "8"))) as pool:
        broken: dict[str, dict[int, Run]] = {}
        for bug in BUGS:
            plan, program = KILLING if bug == "early" else ORDERS, worker(bug, HEARTBEATS.get(bug, 2))
            broken[bug] = {seed: pool.submit(play, plan, seed, program) for seed in range(first, first + BROKEN_SEEDS)}
        seeds = range(first, first + CORRECT_SEEDS)
        correct = {name: {seed: pool.submit(play, ORDERS, seed, it) for seed in seeds} for name, it in CORRECT.items()}

        all_right = True
        for bug, runs in broken.items():
            caught = [seed for seed, run in runs.items() if is_caught(bug, run)]
            print(f"caught by {len(caught)} of {len(runs)} seeds {caught}: {BUGS[bug]}", flush=True)
            for seed, run in runs.items():
                if seed not in caught:
                    print(f"    seed {seed}, exit code {run.result().returncode}: {run.result().stdout.splitlines()[-3:]}")
            all_right &= bool(caught)

        for name, runs in correct.items():
            failed = {seed: run.result() for seed, run in runs.items() if run.result().returncode != 0}
            print(f"passed {len(runs) - len(failed)} of {len(runs)} seeds from {first}: {name}", flush=True)
            for seed, result in failed.items():
                print(f"--- seed {seed}, exit code {result.returncode}\n{result.stdout}{result.stderr}")
            all_right &= not failed
    return all_right


if __name__ == "__main__":
    sys.exit(0 if main(int(sys.argv[1]) if sys.argv[1:] else 1) else 1)
