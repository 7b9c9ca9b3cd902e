"""The manual's tutorial, command by command. Python follows the whole page, and other languages its steps with one node."""

import json
import re
import shutil
import signal
from pathlib import Path

from harness import BRUIT, ENV, LIBRARIES, ROOT, TIMEOUT, Case, main_in_namespaces, request, until

EXAMPLES = ROOT / "node/manual/examples"
PAGE = (ROOT / "node/manual/tutorial.md").read_text()
# The first block installs the client, which tests/clients/install has done.
COMMANDS = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.S)[1:])


def charged(output):
    return sorted(map(int, re.findall(r"(?m)^orders/billing \w{16} charged order (\d+)$", output)))


def row(language):
    """The commands that build the programs, run the shop and run the worker."""
    return re.findall("`(.*?)`", re.search(rf"\| \[{language}\].*", (EXAMPLES / "README.md").read_text())[0])


class Reader(Case):
    """Types the page's commands in their order, and waits where a person would."""

    def enter(self, language, shop="python shop.py", billing="python billing.py"):
        leftovers = shutil.ignore_patterns(".venv", "node_modules", "n[123]", "bin", "dist")
        shutil.copy(EXAMPLES / "chaos.toml", self.dir)
        self.dir = shutil.copytree(EXAMPLES / language, self.dir / language, ignore=leftovers)
        self.dir.with_name("bruit").symlink_to(BRUIT)
        self.env = {"PATH": f"{self.dir.parent}:{LIBRARIES}/apps/bin:{ENV['PATH']}", "TMPDIR": self.dir.parent}
        self.lines = COMMANDS.replace("python shop.py", shop).replace("python billing.py", billing).splitlines()

    def next(self, expected):
        self.assertIn(expected, self.lines[0])
        return self.lines.pop(0)

    def shell(self, line, code=0):
        return self.call("sh", "-ec", line, code=code, **self.env)

    def type(self, expected):
        return self.shell(self.next(expected))

    def start_node(self):
        line = self.next("--data-path").removesuffix("&")
        log = self.dir / line.split()[-1]
        log.touch()
        node = self.start("sh", "-c", f"exec {line}", **self.env)
        node.path = log
        self.env[self.next("=$!").removesuffix("=$!")] = str(node.pid)
        until("the node is ready", lambda: request(node.address(), "/health/ready")[0] == 200)
        return node

    def work(self, *patterns):
        """Run the worker until it has printed all of these, and press Ctrl-C."""
        worker = self.start("sh", "-c", f"exec {self.next('Ctrl-C')}", **self.env)
        for pattern in patterns:
            worker.says(pattern)
        worker.send_signal(signal.SIGINT)
        self.assertEqual(worker.wait(TIMEOUT), 0, worker.log())
        return charged(worker.log())

    def repeat(self, expected, condition):
        line = self.next(expected) + " -o table"
        until(f"`{line}` shows what the page says", lambda: condition(self.shell(line)), every=0.5)

    def publish_work_fail_and_redrive(self):
        node = self.start_node()
        self.type("channel create")
        self.type("shop")
        self.repeat("channels", lambda table: re.search(r"orders/billing +3 ", table))
        self.assertEqual(self.work("order 1", "order 2", "order 3"), [1, 2, 3])

        self.type("policy set")
        self.type("pub")
        self.assertEqual(self.work("(?s)" + ".*".join(["unknown currency CHF"] * 3)), [])
        self.repeat("dead", lambda table: re.search("1  .*unknown currency CHF", table))

        self.assertIn("CHF", self.type("peek"))
        self.type("redrive")
        self.assertEqual(self.work("order 4"), [4])
        node.wait_until_consumed("orders")
        until("no dead letter is left", lambda: not json.loads(self.shell("bruit dead orders/billing"))["groups"])
        return node


class Python(Reader):
    def test_the_page_quotes_its_files(self):
        quotes = re.findall(r"\]\(examples/(\S+)\).*\n\n```(?:python|toml)\n([^`]*)", PAGE)
        self.assertEqual(len(quotes), len(re.findall("```(python|toml)", PAGE)))
        for path, code in quotes:
            self.assertIn(code, (EXAMPLES / path).read_text())

    def test_the_whole_page(self):
        self.enter("python")
        first = self.publish_work_fail_and_redrive()
        others = [self.start_node(), self.start_node()]
        self.repeat("members", lambda table: "3 alive of 3" in table and table.count("2, also on") == 3)

        self.type("shop")
        # On a busy machine, a publish may give up waiting for the replica.
        safe = {"have": 2, "at_risk": 0}
        until("the orders are replicated", lambda: safe.items() <= first.get("/mesh/copies?nodes=here").items())
        self.type("kill -9")
        self.assertEqual(first.wait(TIMEOUT), -signal.SIGKILL)
        self.env["BRUIT_NODE"] = self.next("export BRUIT_NODE=").split("=")[1]
        self.work("order 5", "order 6")
        self.repeat("members", lambda table: "2 alive of 3" in table)
        self.type("kill")
        self.assertEqual([node.wait(TIMEOUT) for node in others], [0, 0])
        del self.env[self.next("unset").split()[1]]

        [chaos] = self.lines
        self.assertIn("\npassed", self.shell(chaos))
        self.shell("sed -i /charged.add/d billing.py")
        self.assertRegex(self.shell(chaos, code=5), "worked on twice")


class TypeScript(Reader):
    def test_the_steps_with_one_node(self):
        self.enter("typescript", *row("typescript")[1:])
        (self.dir / "node_modules").symlink_to(LIBRARIES / "typescript/node_modules")
        # .ci/lint checks the types.
        self.shell("node_modules/.bin/tsc --noCheck")
        self.publish_work_fail_and_redrive()


class Rust(Reader):
    def test_the_steps_with_one_node(self):
        # They are built with the workspace.
        self.enter("rust", *(str(Path(BRUIT).with_name(command.split()[-1])) for command in row("rust")[1:]))
        self.publish_work_fail_and_redrive()


class Go(Reader):
    def test_the_steps_with_one_node(self):
        build, *programs = row("go")
        self.enter("go", *programs)
        self.env["GOCACHE"] = self.dir.with_name("cache")
        self.shell(build)
        self.publish_work_fail_and_redrive()


if __name__ == "__main__":
    main_in_namespaces()
