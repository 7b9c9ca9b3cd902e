"""Programs that were written for RabbitMQ, and are told only another URL. Each has its two ends at different nodes."""

import contextlib
import json
import subprocess
import sys
from pathlib import Path

from amqp_case import WITH_ITS_CHILDREN, AmqpCase
from harness import LIBRARIES, ROOT, TIMEOUT, main_in_namespaces, request, until

TOOLS = Path(sys.executable).parent
PROGRAMS = ROOT / "tests/clients/amqp"
ENVIRONMENT = {
    "NODE_PATH": LIBRARIES / "amqp/node_modules",
    "PYTHONPATH": PROGRAMS,
    "PYTHONDONTWRITEBYTECODE": "1",
    "PYTHONWARNINGS": "ignore::DeprecationWarning",
}
PATTERNS = [
    "hello: world",
    "work: b c a",
    "fanout: one two, one two",
    "direct: error, info error",
    "topic: disk.error, disk.sda.full disk.error",
    "rpc: call-1 144",
    "confirms: 20 stored, 1 returned",
]
CELERY_RESULTS = ["sums: [0, 2, 4, 6, 8]", "chain: 7", "waited: True", "error: ValueError('failed twice')"]


def url(node):
    return f"amqp://guest:guest@{node.tcp}"


class Programs(AmqpCase):
    def prints(self, lines, *words, **env):
        program = self.start(*words, **ENVIRONMENT, **env)
        with contextlib.suppress(subprocess.TimeoutExpired):
            program.wait(2 * TIMEOUT)
        self.assertEqual((program.log().splitlines(), program.poll()), (lines, 0), program.log())

    def serve(self, node, *words, **env):
        return self.start(*WITH_ITS_CHILDREN, *words, AMQP_URL=url(node), **ENVIRONMENT, **env)

    def across_two_nodes(self, lines, *words):
        self.prints(lines, *words, *map(url, self.mesh(2)))


class Libraries(Programs):
    def test_pika(self):
        self.across_two_nodes(PATTERNS, sys.executable, PROGRAMS / "pika_patterns.py")

    def test_amqplib(self):
        self.across_two_nodes(PATTERNS, "node", PROGRAMS / "amqplib_patterns.js")

    def test_aio_pika(self):
        lines = ["[12, 6, 4, 3]", "the server's error", "no such method", "expired"]
        self.across_two_nodes(lines, sys.executable, PROGRAMS / "aio_pika_rpc.py")

    def test_faststream(self):
        self.across_two_nodes(["['audit 1', 'audit 2', 'invoice 1']", "[0, 1, 4, 9]"], sys.executable, PROGRAMS / "faststream_app.py")

    def test_nestjs(self):
        self.across_two_nodes(["totals: 3 12", "error: an empty order", "event: order-7"], "node", PROGRAMS / "nest_app.js")

    def test_dramatiq_retries_delays_and_keeps_dead_letters(self):
        here, there = self.mesh(2)
        worker = self.serve(here, TOOLS / "dramatiq", "dramatiq_app", "--processes=1", "--threads=2")
        self.prints([], sys.executable, PROGRAMS / "dramatiq_app.py", AMQP_URL=url(there))
        worker.says("reminded in time")
        worker.says("charged order-7 at attempt 3")
        channel = self.channel(there)
        [letter] = self.exactly(channel, channel.consume("default.XQ"), 1)
        self.assertEqual(json.loads(letter.body)["actor_name"], "hopeless")
        self.assertNotIn("CRITICAL", worker.log())


class Java(Programs):
    def test_rabbitmqs_own_client(self):
        lines = ["returned: 312", "order.paid: {byte=1, float=1.5, list=[a, 1], short=2}", "order.broken: rejected"]
        self.across_two_nodes(lines, "java", "-XX:TieredStopAtLevel=1", "-cp", LIBRARIES / "java/*", PROGRAMS / "Orders.java")


class Celery(Programs):
    def worker(self, node, name, **env):
        return self.serve(node, TOOLS / "celery", "-A", "celery_app", "worker", "-c1", "-E", "-linfo", f"-n{name}@shop", **env)

    def assert_undisturbed(self, worker):
        self.assertNotRegex(worker.log(), "CRITICAL|Connection to broker lost|Control command error|amqp.exceptions")

    def test_tasks_results_and_remote_control_with_flower_watching(self):
        nodes = self.mesh(3)
        words = [TOOLS / "celery", "-A", "celery_app", "flower", "--address=127.0.0.1", "--port=5555"]
        self.serve(nodes[2], *words, FLOWER_UNAUTHENTICATED_API="true")
        workers = [self.worker(nodes[0], "a"), self.worker(nodes[1], "b")]
        for worker in workers:
            worker.says(r"@shop ready\.")
        until("Flower listens", lambda: self.sh("ss -Hltn sport = 5555"))
        api = lambda target: request("127.0.0.1:5555", f"/api/{target}")[1]
        until("Flower gets the heartbeats of both", lambda: api("workers?status=1") == {"a@shop": True, "b@shop": True})

        control = ["pinged: ['a@shop', 'b@shop']", "revoked at: 2", "all know: True", "a revoked task does not run"]
        self.prints(CELERY_RESULTS + control, sys.executable, PROGRAMS / "celery_app.py", AMQP_URL=url(nodes[2]), WORKERS="2")
        states = lambda: sorted(task["state"] for task in api("tasks").values() if task["state"] in ("FAILURE", "SUCCESS"))
        until("Flower has seen the tasks end", lambda: states() == ["FAILURE"] + ["SUCCESS"] * 8)
        until("it has inspected both", lambda: sum("stats" in it for it in api("workers?refresh=1").values()) == 2, every=1)
        for worker in workers:
            self.assert_undisturbed(worker)

    def test_quorum_queues_with_countdowns_that_wait_in_the_broker(self):
        here, there = self.mesh(2)
        worker = self.worker(here, "a", QUORUM="1")
        worker.says(r"@shop ready\.")
        self.assertEqual(self.channel(there).counts("celery_delayed_27"), (0, 0))
        self.prints(CELERY_RESULTS, sys.executable, PROGRAMS / "celery_app.py", AMQP_URL=url(there), QUORUM="1")
        self.assert_undisturbed(worker)


main_in_namespaces()
