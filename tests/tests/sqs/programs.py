"""Programs that were written for Amazon SQS, moved to bruit by their environment alone."""

import json
import os
import re
import sys
from pathlib import Path

from harness import BRUIT, LIBRARIES, ROOT, main_in_namespaces, until
from sqs_case import Queue, SqsCase, client

TOOLS = Path(sys.executable).parent
MANUAL = (ROOT / "node/manual/sqs.md").read_text()
TASKS = """
@app.task(bind=True, acks_late=True)
def add(task, a, b):
    if not task.request.retries:
        raise task.retry(countdown=1)
    print(f"the sum is {a + b}")
"""
FAILING_TASKS = """
import os
from celery.exceptions import Reject

app.conf.broker_transport_options["wait_time_seconds"] = 1

@app.task
def work(how):
    if not os.path.exists("mended"):
        raise Reject(requeue=False) if how == "rejects" else KeyError(how)
    print(f"done: {how}")
"""


class Programs(SqsCase):
    def test_the_first_lines_of_the_manual_with_the_aws_command(self):
        node = self.node()
        lines = re.search(r"```sh\n(.*?)```", MANUAL, re.S)[1].replace("localhost:4151", node.http)
        receive = f"aws sqs receive-message --queue-url http://{node.http}/000000000000/orders"
        self.assertIn('"Body": "hello"', self.call("sh", "-ec", lines + receive, PATH=f"{TOOLS}:{os.environ['PATH']}"))

    def test_the_sdk_for_javascript(self):
        node = self.node()
        variables = {"AWS_ENDPOINT_URL_SQS": f"http://{node.http}", "NODE_PATH": LIBRARIES / "sqs/node_modules"}
        self.assertIn("deleted a b c", self.call("node", ROOT / "tests/clients/sqs_worker.js", **variables))

    def test_celery_goes_on_through_its_sidecar_when_the_node_is_killed(self):
        first, second, _ = self.mesh(3)
        words = re.search(r"^bruit (sidecar .*)", MANUAL, re.M)[1].replace("bruit.example:4151", first.http).split()
        # The flag only makes sure that it is the sidecar's node that dies.
        self.start(BRUIT, *words, "--spread=false").address()
        (self.dir / "tasks.py").write_text(re.search(r"```python\n(.*?)```", MANUAL, re.S)[1] + TASKS)
        worker = self.start(TOOLS / "celery", "-A", "tasks", "worker", "--concurrency=1")
        queue = Queue(client(second, attempts=5), "celery")

        self.call(sys.executable, "-c", "from tasks import add; add.delay(2, 3)")
        worker.says("the sum is 5")
        until("its message is deleted", lambda: queue.counts() == [0, 0, 0])
        self.assertEqual(queue.attributes()["VisibilityTimeout"], "1800")

        first.crash()
        self.call(sys.executable, "-c", "from tasks import add; add.delay(3, 4); add.apply_async((0, 0), delay_seconds=600)")
        worker.says("the sum is 7")
        until("the delayed task waits in the mesh, and not in the worker", lambda: queue.counts()[2] == 1)

    def test_celery_leaves_rejected_tasks_as_dead_letters_under_max_attempts(self):
        node = self.node()
        recipe = MANUAL.split("### Keep failed tasks as dead letters")[1]
        app, settings = (re.search(r"```python\n(.*?)```", text, re.S)[1] for text in (MANUAL, recipe))
        (self.dir / "tasks.py").write_text(app.replace("localhost:4151", node.http) + settings + FAILING_TASKS)
        bruit = lambda *words: self.call(BRUIT, *words, f"--node={node.http}")
        Queue(client(node), "celery", {"VisibilityTimeout": "1"})
        bruit(*re.search(r"^bruit (policy .*)", recipe, re.M)[1].split())
        self.call(sys.executable, "-c", "from tasks import work; work.delay('rejects'); work.delay('raises')")
        worker = self.start(TOOLS / "celery", "-A", "tasks", "worker", "--concurrency=1")

        until("both are dead letters", lambda: json.loads(bruit("dead")).get("celery/sqs.dead", {}).get("messages") == 2, every=0.5)
        (self.dir / "mended").touch()
        bruit("dead", "redrive", "celery/sqs")
        until("both have run", lambda: all(f"done: {how}" in worker.log() for how in ("rejects", "raises")))


if __name__ == "__main__":
    main_in_namespaces()
