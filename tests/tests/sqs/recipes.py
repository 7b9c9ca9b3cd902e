"""The manual's recipes that use the SQS API."""

import re
import shlex

from harness import BRUIT, ROOT, main_in_namespaces, until
from sqs_case import FIFO, NO_QUEUE, Queue, SqsCase, bodies, client

PAGE = (ROOT / "node/manual/recipes.md").read_text()


class Recipes(SqsCase):
    def test_a_small_group_passes_the_backlog_of_a_large_one(self):
        node = self.node()
        queue = Queue(client(node), "mail", {"VisibilityTimeout": "3600"})
        for group in ["large"] * 5 + ["small"]:
            queue.send_message_batch(Entries=[{"Id": str(n), "MessageBody": group, "MessageGroupId": group} for n in range(10)])
        policy = re.search("(?m)^bruit (policy set mail/sqs .*)", PAGE)[1]
        self.call(BRUIT, *shlex.split(policy), BRUIT_NODE=node.http)
        # In the order of arrival, the first 50 would be of the large group.
        received = [until("a message comes", lambda: queue.receive(MaxNumberOfMessages=1))[0] for _ in range(40)]
        self.assertEqual(bodies(received).count("small"), 10)

        Queue(queue.sqs, "mail.fifo", FIFO)
        refusal = self.call(BRUIT, *shlex.split(policy.replace("mail", "mail.fifo")), code=1, BRUIT_NODE=node.http)
        self.assertIn("order", refusal)

    def test_the_request_of_keda_counts_what_waits_or_is_in_flight_at_any_node(self):
        here, there = self.mesh(2)
        sqs = client(there, attempts=3)

        def counts():
            """KEDA's aws_sqs_queue_scaler.go passes `queueURL` on unchanged, and adds up these attributes."""
            names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
            response = sqs.get_queue_attributes(QueueUrl=re.search(r"queueURL: (\S+)", PAGE)[1], AttributeNames=names)
            return [int(response["Attributes"][name]) for name in names]

        self.refused(NO_QUEUE, counts)
        for node in (here, there):
            node.create("orders", "billing")
        self.assertEqual(counts(), [0, 0])
        here.post("/publish?topic=orders&delay=1h", "later")
        here.post("/mpub?topic=orders", "1\n2\n3")
        here.post("/pull?topic=orders&channel=billing&lease=1h&wait=60s")
        there.post("/mpub?topic=orders", "4\n5")
        until("both nodes' messages count", lambda: counts() == [4, 1])


if __name__ == "__main__":
    main_in_namespaces()
