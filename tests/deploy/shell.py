"""Running commands and waiting. Each test gets the release's directory and a scratch directory as arguments."""

import os
import subprocess
import sys
import time
from pathlib import Path

MANUAL = Path(__file__).resolve().parents[2] / "node/manual"
SHIP, SCRATCH = map(Path, sys.argv[1:3])


def sh(script, inside=(), check=True):
    """Run a script and return its output. `inside` is a command that runs the shell."""
    ended = subprocess.run([*inside, "bash", "-euc", script], text=True, capture_output=True)
    assert ended.returncode == 0 or not check, f"{script}\n{ended.stdout}{ended.stderr}"
    return ended.stdout.strip()


def spawn(name, command, **options):
    """Start a process that logs to NAME.log."""
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, **options)


def until(what, condition):
    deadline = time.monotonic() + 240
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}\n{sh('tail -n 15 *.log | cut -c -300', check=False)}"
        time.sleep(0.25)
    return result


def child(process, name):
    """The id of a process's child, once that runs the program `name`."""
    return int(until(f"{name} runs", lambda: sh(f"pgrep -x -P {process.pid} {name}", check=False)))


os.chdir(SCRATCH)
for variable in [name for name in os.environ if name.startswith("BRUIT_") or name.lower().endswith("_proxy")]:
    del os.environ[variable]
sh("ip link set lo up; mount -t tmpfs tmpfs /run")
