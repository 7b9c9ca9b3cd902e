"""Headers and pull beside a release that has neither. OLD_BRUIT names the release's binary."""

import os
import shutil
import subprocess
import unittest

from harness import Case, Node, request, until

OLD = os.environ["OLD_BRUIT"]
HELP = subprocess.run([OLD, "help"], capture_output=True, text=True, check=True).stdout


def publish(node, body):
    status, answer = request(node.http, "/publish?topic=orders", "POST", body, {"Bruit-Header-Country": "de"})
    assert status == 200, answer


@unittest.skipUnless("\n  copies " in HELP and "\n  headers " not in HELP, "this release has no copies, or has headers")
class BesideARelease(Case):
    def old(self, *flags, data):
        node = Node(self.dir, "--min-free-disk=0", *flags, data=data, binary=OLD)
        self.addCleanup(node.crash)
        return node

    def mesh(self):
        new = self.node("--warn-after=1s", data="new")
        old = self.old(f"--join={new.gossip}", data="old")
        until("they see each other", lambda: new.alive() == old.alive() == 2)
        new.create("orders", "billing")
        until("the channel is known", lambda: "billing" in old.channels("orders"))
        return new, old

    def consume(self, node, count):
        source = f"--nsqd-tcp-address={node.tcp}"
        tail = self.start(self.link("nsq_tail"), "--topic=orders", "--channel=billing", source)
        until("the messages have come", lambda: len([line for line in tail.log().splitlines() if "order " in line]) >= count)
        return {line for line in tail.log().split("\n") if "order " in line}

    def test_a_consumer_at_the_old_node_gets_the_body_alone(self):
        new, old = self.mesh()
        publish(new, "order 1")
        self.assertEqual(self.consume(old, 1), {"order 1"})

    def test_an_sqs_queue_has_the_messages_of_the_old_node(self):
        new, old = self.mesh()

        def sqs(action, **parameters):
            status, answer = request(new.http, "/", "POST", {"QueueUrl": "jobs", **parameters}, {"X-Amz-Target": f"AmazonSQS.{action}"})
            self.assertEqual(status, 200, answer)
            return answer

        sqs("CreateQueue", QueueName="jobs")
        until("the queue is known", lambda: "sqs" in old.channels("jobs"))
        self.assertEqual(request(old.http, "/pub?topic=jobs", "POST", "job")[0], 200)
        [message] = sqs("ReceiveMessage", WaitTimeSeconds=20)["Messages"]
        sqs("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])
        sqs("DeleteQueue")
        until("its policy is gone", lambda: old.get("/policies")["policies"] == [])
        self.assertEqual(message["Body"], "job")

    def test_an_old_replica_is_reported_and_serves_the_bodies(self):
        new, old = self.mesh()
        publish(new, "order 1")
        new.post("/pub?topic=orders", "order 2")
        publish(new, "order 3")
        new.wait_for_copies()
        until("the lack of headers is reported", lambda: "headers_at_risk" in str(new.get("/ui/data")))
        new.crash()
        shutil.rmtree(new.data)
        self.assertEqual(self.consume(old, 3), {"order 1", "order 2", "order 3"})

    def test_a_worker_pulls_what_the_old_node_has_and_what_it_had(self):
        new, old = self.mesh()

        def work():
            [message] = until("a message comes", lambda: request(new.http, "/pull?topic=orders&channel=billing", "POST")[1]["messages"])
            answer = request(new.http, f"/ack?topic=orders&channel=billing&receipt={message['receipt']}", "POST")[1]
            return message["body"], answer["done"]

        old.post("/pub?topic=orders", "order 1")
        self.assertEqual(work(), ("order 1", 1))
        old.wait_until_consumed("orders")
        old.post("/pub?topic=orders", "order 2")
        old.wait_for_copies()
        old.crash()
        until("the replica serves it", lambda: work() == ("order 2", 1))

    def test_the_release_refuses_headers_and_leaves_the_journal_as_it_is(self):
        new = self.node(data="data")
        new.create("orders", "billing")
        publish(new, "order 1")
        for end in (Node.crash, Node.stop):
            end(new)
            # Every start is counted in the file `node`, even one that fails.
            before = {path: path.read_bytes() for path in new.data.rglob("*") if path.is_file() and path.name not in ("lock", "node")}
            old = self.old(data="data")
            self.assertNotEqual(old.wait(30), 0)
            self.assertRegex(old.log(), "version of bruit|newer")
            self.assertEqual([path.name for path in before if path.read_bytes() != before[path]], [])
            new = self.node(data="data").serving()
            [message] = new.get("/messages?topic=orders&channel=billing")["messages"]
            self.assertEqual(message["headers"], {"country": "de"})


unittest.main()
