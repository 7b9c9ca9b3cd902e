"""Programs that were written for Amazon SQS, moved to bruit by their environment alone."""

import os
import re
import sys
from pathlib import Path

from harness import LIBRARIES, ROOT, main_in_namespaces, until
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

    def test_celery_with_its_worker_at_another_node(self):
        here, there = self.mesh(2)
        settings = re.search(r"```python\n(.*?)```", MANUAL, re.S)[1]
        for name, node in [("sender", here), ("worker", there)]:
            (self.dir / name).mkdir()
            (self.dir / name / "tasks.py").write_text(settings.replace("localhost:4151", node.http) + TASKS)
        worker = self.start(TOOLS / "celery", "-A", "tasks", "worker", "--concurrency=1", PYTHONPATH="worker")
        self.call(sys.executable, "-c", "import tasks; tasks.add.delay(2, 3)", PYTHONPATH="sender")
        worker.says("the sum is 5")
        until("its message is deleted", lambda: Queue(client(here), "celery").counts() == [0, 0, 0])


if __name__ == "__main__":
    main_in_namespaces()
