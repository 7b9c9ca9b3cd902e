"""Runs the test programs that cargo has built side by side, and names the slowest tests.

`cargo test` runs one program after the other, so the tests that compute never overlap those that wait for a node.

Usage: programs.py FILE, where FILE has cargo's messages in JSON.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

RESULT = re.compile(r"test (\S+) (?:- should panic )?\.\.\. ")
SLOWEST = 10


@dataclass(frozen=True)
class Program:
    name: str
    executable: str
    package: Path
    threads: int = 3
    filters: tuple[str, ...] = ()
    niceness: int = 0


@dataclass
class Outcome:
    has_passed: bool
    seconds: dict[str, float]


def built(messages: Path) -> list[Program]:
    """The test programs among cargo's messages."""
    artifacts = (json.loads(line) for line in messages.read_text().splitlines())
    tests = (it for it in artifacts if it.get("executable") and it["profile"]["test"])
    return [Program(it["target"]["name"], it["executable"], Path(it["manifest_path"]).parent) for it in tests]


def lanes(programs: list[Program]) -> list[list[Program]]:
    """Divide the programs into lanes that run at the same time."""
    [black_box] = [it for it in programs if it.name == "black_box"]
    # Most black-box tests wait, so more of them run at once than there are cores.
    threads = int(os.environ.get("RUST_TEST_THREADS", "7"))
    return [
        [replace(black_box, threads=threads, filters=("--skip", "::scripts::"))],
        # These are the longest, and would begin last.
        [replace(black_box, filters=("::scripts::",))],
        # These compute, and give way to nodes that have deadlines.
        [replace(it, niceness=10) for it in sorted(programs, key=lambda it: it.name) if it is not black_box],
    ]


def run(program: Program) -> Outcome:
    """Run a program, and pass its output on.

    The harness says only when a test ends. But it begins them in the order of its list, each as soon as a thread is free.
    """
    command = ["nice", "-n", str(program.niceness), program.executable, *program.filters]
    variables = {**os.environ, "CARGO_MANIFEST_DIR": str(program.package)}
    listed = subprocess.check_output([*command, "--list", "--format=terse"], text=True)
    waiting = deque(line.removesuffix(": test") for line in listed.splitlines())
    if not waiting:
        return Outcome(True, {})

    began: dict[str, float] = {}
    seconds: dict[str, float] = {}

    def begin_next() -> None:
        if waiting:
            began[waiting.popleft()] = time.monotonic()

    for _ in range(program.threads):
        begin_next()
    with subprocess.Popen(
        [*command, f"--test-threads={program.threads}"],
        cwd=program.package,
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        assert process.stdout
        for line in process.stdout:
            sys.stdout.write(line)
            if (result := RESULT.search(line)) and result[1] in began:
                seconds[f"{program.name} {result[1]}"] = time.monotonic() - began.pop(result[1])
                begin_next()

    if process.returncode != 0:
        sys.stdout.write(f"{program.name} has ended with {process.returncode}\n")
    return Outcome(process.returncode == 0, seconds)


def main() -> int:
    with ThreadPoolExecutor() as pool:
        by_lane = pool.map(lambda lane: [run(it) for it in lane], lanes(built(Path(sys.argv[1]))))
        outcomes = [outcome for lane in by_lane for outcome in lane]

    times = [(seconds, test) for outcome in outcomes for test, seconds in outcome.seconds.items()]
    for seconds, test in sorted(times, reverse=True)[:SLOWEST]:
        print(f"slowest: {seconds:4.0f} s  {test}")
    return 0 if all(outcome.has_passed for outcome in outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
