"""Celery with `confirm_publish` on three hosts, each with a node, a worker and a producer, through one incident after another."""

import contextlib
import json
import sys
from collections import defaultdict
from pathlib import Path

from amqp_case import WITH_ITS_CHILDREN
from harness import BRUIT, ROOT, TIMEOUT, Case, main_in_namespaces, until

CELERY = Path(sys.executable).parent / "celery"
PROGRAMS = ROOT / "tests/clients/amqp"
ENVIRONMENT = {"PYTHONPATH": PROGRAMS, "PYTHONDONTWRITEBYTECODE": "1"}
ADDRESSES = {"one": "10.77.0.1", "two": "10.77.0.2", "three": "10.77.0.3"}
QUEUES = ["celery", *ADDRESSES]


class Incidents(Case):
    def setUp(self):
        super().setUp()
        self.hosts, self.nodes, self.programs = {name: self.host(name, lifetime=3600) for name in ADDRESSES}, {}, {}
        for name, host in self.hosts.items():
            self.sh(f"ip link set eth0 up; ip address add {ADDRESSES[name]}/24 dev eth0", host)
            self.start_node(name)
        self.wait_until_safe()
        for name, host in self.hosts.items():
            worker = [*WITH_ITS_CHILDREN, CELERY, "-A", "celery_ledger", "worker", "--concurrency=6", f"--queues=celery,{name}"]
            producer = [sys.executable, PROGRAMS / "celery_ledger.py", "two" if name == "one" else "one"]
            self.programs[name] = [self.start(*host, *words, **ENVIRONMENT) for words in (worker, producer)]

    def start_node(self, name):
        flags = [f"--data-path={name}", "--min-free-disk=0", *(f"--join={address}" for address in ADDRESSES.values())]
        self.nodes[name] = self.start(*self.hosts[name], BRUIT, *flags, BRUIT_CLUSTER_SECRET="ab" * 32)
        self.nodes[name].says("(?m)^data: ")

    def ask(self, name, target):
        return json.loads(self.call(*self.hosts[name], "curl", "-s", f"127.0.0.1:4151{target}"))

    def alive(self, name):
        return sum(member["state"] == "alive" for member in self.ask(name, "/mesh/members")["members"])

    def wait_until_safe(self):
        for name in self.nodes:
            until("it sees all", lambda: self.alive(name) == len(self.nodes))
            until("it has its copies", lambda: self.ask(name, "/mesh/copies?nodes=here")["have"] == 2)

    def lines(self, file):
        return (self.dir / file).read_text().splitlines() if (self.dir / file).exists() else []

    def wait_for_traffic(self, *names):
        """Wait until each of these hosts has sent some more tasks, and run some more."""
        def counts():
            return [
                sum(is_its(line) for line in self.lines(file))
                for name in names
                for file, is_its in [("confirmed", lambda line: line.startswith(name)), ("ran", lambda line: line.endswith(name))]
            ]

        before = counts()
        until(f"{names} send and run tasks", lambda: all(now >= then + 5 for now, then in zip(counts(), before)))

    def unfinished(self):
        topics = [topic for name in self.nodes for topic in self.ask(name, "/stats?format=json")["topics"] or []]
        channels = [channel for topic in topics if topic["topic_name"] in QUEUES for channel in topic["channels"] or []]
        return sum(it["depth"] + it["in_flight_count"] + it["deferred_count"] for it in channels)

    @contextlib.contextmanager
    def incident(self, what):
        """Tasks flow before, during and after it, and every confirmed one has to run. Gives the hosts on which each has run."""
        runs = defaultdict(list)
        (self.dir / "go").touch()
        self.wait_for_traffic(*self.nodes)
        until("the long tasks run", lambda: len(self.lines("begun")) >= len(self.nodes))
        yield runs
        self.wait_until_safe()
        self.wait_for_traffic(*self.nodes)

        (self.dir / "go").unlink()
        for name in self.nodes:
            (self.dir / f"{name}.idle").unlink(missing_ok=True)
            until("its producer rests", (self.dir / f"{name}.idle").exists)
        lost = lambda: set(self.lines("confirmed")) - {line.split()[0] for line in self.lines("ran")}
        with contextlib.suppress(AssertionError):
            until("all have run", lambda: not lost() and not self.unfinished(), every=0.5)
        self.assertEqual((lost(), self.unfinished()), (set(), 0), what)

        for job, host in map(str.split, self.lines("ran")):
            runs[job].append(host)
        print(f"{what}: {len(self.lines('confirmed'))} confirmed, {sum(len(hosts) > 1 for hosts in runs.values())} repeated", flush=True)
        for file in ("confirmed", "begun", "ran"):
            (self.dir / file).unlink()

    def assert_all_workers_answer(self):
        """Each has had to declare its exclusive queue for commands again."""
        workers = ",".join(f"celery@{name}" for name in self.nodes)
        ping = [CELERY, "-A", "celery_ledger", "inspect", "ping", f"--timeout={TIMEOUT}", f"--destination={workers}"]
        self.assertIn(f"{len(self.nodes)} nodes online", self.call(*self.hosts["one"], *ping, **ENVIRONMENT))

    def assert_only_its_own_worker_repeats(self, name, runs):
        """That worker has lost its connection, and could not acknowledge what it was running."""
        self.assertEqual({job: hosts for job, hosts in runs.items() if len(hosts) - hosts.count(name) > 1}, {}, name)

    def test_no_confirmed_task_is_lost_and_orderly_restarts_of_other_hosts_repeat_none(self):
        for name in ADDRESSES:
            with self.incident(f"a restart of {name}") as runs:
                self.assertEqual(self.nodes[name].stop(), 0)
                self.wait_for_traffic(*ADDRESSES.keys() - {name})
                self.start_node(name)
            self.assert_only_its_own_worker_repeats(name, runs)
        self.assert_all_workers_answer()

        with self.incident("kill -9"):
            self.nodes["one"].crash()
            until("the others notice", lambda: self.alive("two") == 2)
            self.wait_for_traffic("two", "three")
            self.start_node("one")

        with self.incident("a partition"):
            self.sh("ip link set two nomaster")
            until("both sides notice", lambda: (self.alive("one"), self.alive("two")) == (2, 1))
            self.wait_for_traffic("one", "three")
            self.sh("ip link set two master lan")
        self.assert_all_workers_answer()

        with self.incident("a scale-in") as runs:
            self.call(*self.hosts["three"], BRUIT, "drain", "--wait")
            for process in [self.nodes.pop("three"), *self.programs["three"]]:
                process.crash()
        self.assert_only_its_own_worker_repeats("three", runs)


main_in_namespaces()
