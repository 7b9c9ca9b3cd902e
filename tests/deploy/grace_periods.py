"""Every supervisor that bruit ships gives a node the time that the node itself may take to stop."""

import json
import re
import unittest

import yaml
from chart import ROOT, SIDECAR, TOKEN_SIDECAR, node, pods, render
from harness import BRUIT, Case

# What a node may take after its --stop-timeout: for its last copies, its last events and its goodbye.
LAST_STEPS = 10
UNITS = [ROOT / f"node/deploy/systemd/{name}.service" for name in ["bruit", "bruit-sidecar"]]
# The shortest notice that a cloud gives before it switches a host off.
PREEMPTION = 30


def seconds(time: str) -> int:
    number, unit = re.fullmatch(r"(\d+)(s|m|min)?", time).groups()
    return int(number) * (1 if unit in (None, "s") else 60)


class GracePeriods(Case):
    def stop_timeout(self, *flags: str) -> int:
        """What the program says that it allows itself with these flags."""
        given = [flag for flag in flags if flag.startswith("--stop-timeout")]
        if "sidecar" in flags:
            default = re.search(r"--stop-timeout <.*?\[default: (\w+)]", self.call(BRUIT, "sidecar", "--help"), re.DOTALL)[1]
            return seconds(given[-1].split("=")[1] if given else default)
        shown = re.search(r"(?m)^stop-timeout +(\w+)", self.call(BRUIT, "config", "show", *given))[1]
        return sum(map(seconds, re.findall(r"\d+[ms]", shown)))

    def test_the_units(self) -> None:
        for unit in UNITS:
            text = unit.read_text()
            needs = self.stop_timeout(*re.search("(?m)^ExecStart=(.*)", text)[1].split()) + LAST_STEPS
            self.assertGreaterEqual(seconds(re.search("(?m)^TimeoutStopSec=(.*)", text)[1]), needs, unit)

    def test_a_unit_waits_for_other_programs_only_when_the_host_shuts_down(self) -> None:
        for unit in UNITS:
            script = re.search("(?m)^ExecStop=\\+sh -c '(.*)'", unit.read_text())[1]
            for state, waits in [("stopping", True), ("running", False), ("degraded", False)]:
                slept = self.sh(f"systemctl() {{ echo {state}; }}; sleep() {{ echo $1; }}; {script}")
                self.assertEqual(bool(slept), waits, (unit, state))
                self.assertLess(int(slept or 0) + self.stop_timeout(), PREEMPTION)

    def test_docker(self) -> None:
        needs = self.stop_timeout() + LAST_STEPS
        service = yaml.safe_load((ROOT / "node/deploy/compose.yaml").read_text())["services"]["bruit"]
        self.assertGreaterEqual(seconds(service["stop_grace_period"]), needs)

        pages = [ROOT / "README.md", *ROOT.glob("node/manual/*.md")]
        commands = [line for page in pages for line in page.read_text().splitlines() if line.startswith("docker run -d")]
        self.assertTrue(commands)
        for command in commands:
            self.assertGreaterEqual(seconds(re.search(r"--stop-timeout (\d+) .*bruit:\d", command)[1]), needs, command)

    def test_each_mode_of_the_chart(self) -> None:
        buffering = TOKEN_SIDECAR | {"app": TOKEN_SIDECAR["app"] | {"buffer": {"enabled": True}}}
        for mode in [{}, {"mode": "daemonset"}, SIDECAR, TOKEN_SIDECAR, buffering, buffering | {"mode": "app"}]:
            for values in [{}, {"terminationGracePeriodSeconds": 30}]:
                for kind, pod in pods(render(mode | values)).items():
                    container = node(pod)
                    hook = container.get("lifecycle", {}).get("preStop", {})
                    needs = self.delay(hook) + self.stop_timeout(*container["args"]) + LAST_STEPS
                    self.assertGreaterEqual(pod["spec"]["terminationGracePeriodSeconds"], needs, (kind, json.dumps(mode | values)))

    def test_the_hook_leaves_the_node_its_time(self) -> None:
        left = re.search(r"when\s+(\d+)\s+seconds", self.call(BRUIT, "pre-stop", "--help"))[1]
        self.assertGreaterEqual(int(left), self.stop_timeout() + LAST_STEPS)

    def delay(self, hook: dict) -> int:
        """How long a pod's hook takes at least."""
        if "exec" in hook:
            return seconds(re.search(r"--delay <.*?\[default: (\w+)]", self.call(BRUIT, "pre-stop", "--help"), re.DOTALL)[1])
        return hook.get("sleep", {}).get("seconds", 0)


unittest.main()
