"""A mesh of a release is upgraded and rolled back, node by node and under load. OLD_BRUIT names the release's binary."""

import http.client
import itertools
import os
import random
import threading
import time
import unittest

from harness import BRUIT, Case, request, until
from harness.amqp import Closed, Connection

OLD = os.environ["OLD_BRUIT"]


class Upgrade(Case):
    def run_node(self, at, binary):
        net = f"127.{os.getpid() % 250 + 1}.77"
        ports = [f"--{kind}-address={net}.{at + 1}:{24150 + n}" for n, kind in enumerate(["tcp", "http", "gossip"])]
        node = self.start(binary, *ports, f"--data-path=data{at}", f"--join={net}.1:24152", f"--join={net}.2:24152")
        node.address()
        return node

    def everywhere(self, what, target, holds):
        until(what, lambda: all(holds(request(node.address(), target)[1]) for node in self.nodes))

    def wait_until_whole(self):
        self.everywhere("all see each other", "/nodes", lambda answer: len(answer["producers"]) == 3)

    def publish(self):
        for number in itertools.count():
            if self.over.wait(0.005):
                return
            try:
                if request(self.nodes[number % 3].address(), "/pub?topic=orders", "POST", str(number))[0] == 200:
                    self.acknowledged.add(str(number))
            except (OSError, http.client.HTTPException):
                pass

    def change_topics(self, topic, here, there):
        """Delete a topic on one node, then make it again and pause it on another."""
        there.post(f"/pub?topic={topic}", "before")
        self.everywhere("the topic is known", "/topics", lambda answer: topic in answer["topics"])
        here.post(f"/topic/delete?topic={topic}")
        self.everywhere("it is deleted", f"/stats?format=json&topic={topic}", lambda answer: not answer["topics"])
        there.post(f"/pub?topic={topic}", "after")
        there.post(f"/topic/pause?topic={topic}")

    def test_no_release_promotes_a_scheduled_message_for_a_retry(self):
        self.nodes = [self.run_node(at, binary) for at, binary in enumerate([OLD, BRUIT, BRUIT])]
        self.wait_until_whole()
        queue = "topic=orders&channel=billing"
        for node in self.nodes:
            node.post("/topic/create?topic=orders")
            node.post(f"/channel/create?{queue}")
            node.post("/pub?topic=orders&defer=3000000", "renew")
        self.everywhere("all have the topic", "/lookup?topic=orders", lambda answer: len(answer["producers"]) == 3)

        statuses = [request(node.address(), f"/messages/promote?{queue}&retrying=true", "POST")[0] for node in self.nodes]
        self.assertEqual(statuses[1:], [200, 200])
        self.everywhere("it is still scheduled", f"/stats?format=json&{queue}",
                        lambda answer: answer["topics"][0]["channels"][0]["deferred_count"] == 1)

    def test_no_release_drops_by_one_of_two_dedupe_keys(self):
        self.nodes = [self.run_node(at, binary) for at, binary in enumerate([OLD, BRUIT, BRUIT])]
        self.wait_until_whole()
        for key in ("id", "key", "id"):
            self.nodes[1].post(f"/declare?topic=orders&dedupe=1h+by+json:/{key}")

        def publish(node, number):
            """Return how many messages the node has after three that one version or the other wants."""
            for one, other in ((0, 0), (0, 1), (1, 0)):
                node.post("/pub?topic=orders", f'{{"id":"{number}.{one}","key":"{number}.{other}"}}')
            return request(node.address(), "/stats?format=json&topic=orders")[1]["topics"][0]["depth"]

        self.assertEqual([publish(node, 1) for node in self.nodes], [3, 3, 3])
        self.assertEqual(publish(self.nodes[1], 1), 3)
        self.assertEqual(self.nodes[1].stop(), 0)
        self.nodes[1] = self.run_node(1, OLD)
        self.assertEqual(publish(self.nodes[1], 2), 6)

    def test_amqp_declares_nothing_until_every_member_knows_it(self):
        self.nodes = [self.run_node(at, binary) for at, binary in enumerate([OLD, BRUIT, BRUIT])]
        self.wait_until_whole()
        connection = Connection(self.nodes[1].address("TCP")).open()
        self.addCleanup(connection.socket.close)
        old = self.nodes[0].get("/info")

        def refusal(method, **values):
            try:
                connection.channel().call(method, durable=True, **values)
            except Closed as closed:
                self.assertEqual((closed.what, closed.code), ("channel", 406), closed.text)
                return closed.text

        self.assertIn(old["hostname"], refusal("queue.declare", queue="orders"))
        self.assertIn(old["hostname"], refusal("exchange.declare", exchange="logs", type="topic"))
        self.assertNotIn("orders", self.nodes[1].get("/topics")["topics"])
        self.assertEqual(self.nodes[0].stop(), 0)
        self.nodes[0] = self.run_node(0, BRUIT)
        until("it is declared", lambda: not refusal("queue.declare", queue="orders"))

    def test_nothing_is_lost(self):
        steps = [(at, binary) for binary in (BRUIT, OLD) for at in random.sample(range(3), 3)]
        print("order:", [at for at, _ in steps])
        self.nodes = [self.run_node(at, OLD) for at in range(3)]
        self.acknowledged, self.over = set(), threading.Event()
        self.wait_until_whole()
        publisher = threading.Thread(target=self.publish)
        publisher.start()
        self.addCleanup(self.over.set)
        for step, (at, binary) in enumerate(steps):
            self.assertEqual(self.nodes[at].stop(), 0)
            self.nodes[at] = self.run_node(at, binary)
            self.wait_until_whole()
            self.change_topics(f"there{step}", self.nodes[at], self.nodes[at - 1])
            self.change_topics(f"here{step}", self.nodes[at - 1], self.nodes[at])
            time.sleep(1)
        self.over.set()
        publisher.join()
        for step, (at, _) in enumerate(steps):
            for topic, node in ((f"here{step}", self.nodes[at]), (f"there{step}", self.nodes[at - 1])):
                stats = request(node.address(), f"/stats?format=json&topic={topic}")[1]["topics"]
                self.assertEqual([(it["depth"], it["paused"]) for it in stats], [(1, True)], topic)
        source = "--nsqd-tcp-address=" + ",".join(node.address("TCP") for node in self.nodes)
        consumer = self.start(self.link("nsq_tail"), "--topic=orders", "--channel=check", source)
        until("every message has come", lambda: self.acknowledged <= set(consumer.log().split()))
        print(len(self.acknowledged), "acknowledged, none lost")


unittest.main()
