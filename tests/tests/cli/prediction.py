"""Runs plans in simulation and on real nodes, and fails if their figures differ by more than a fifth and a second."""

import json
import subprocess
import sys
import tempfile

from harness import BRUIT, ENV, ROOT


def report(*words):
    with tempfile.NamedTemporaryFile(suffix=".json") as file:
        ended = subprocess.run([BRUIT, *words, "--report", file.name], env=ENV, stdout=subprocess.PIPE, text=True)
        assert ended.returncode == 0, ended.stdout
        return json.load(file)


differs = False
for name in ("zone", "cut-off", "crash"):
    plan = ROOT / f"sim/simulate/plans/{name}.toml"
    simulated, real = report("simulate", plan, "--seeds=5"), report("dev", "--once", "--chaos", plan)
    for figure in ("longest_wait", "caught_up"):
        predicted, measured = simulated["seeds"]["figures"][figure]["median"] / 1000, real[f"{figure}_ms"] / 1000
        is_off = abs(predicted - measured) > measured / 5 + 1
        differs |= is_off
        print(f"{name:8} {figure:13} simulated {predicted:4.1f} s, real {measured:4.1f} s", "DIFFERS" if is_off else "ok")
sys.exit(differs)
