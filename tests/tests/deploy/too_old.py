"""A release before the last is turned away, and its mesh is upgraded by stopping all nodes. OLD_BRUIT names its binary."""

import os
import unittest

from harness import BRUIT, Case, request, until

OLD = os.environ["OLD_BRUIT"]
REMEDY = r"0\.7\.0 first, or stop all nodes"


class TooOld(Case):
    def run_node(self, at, binary):
        net = f"127.{os.getpid() % 250 + 1}.78"
        ports = [f"--{kind}-address={net}.{at + 1}:{24150 + n}" for n, kind in enumerate(["tcp", "http", "gossip"])]
        node = self.start(binary, *ports, f"--data-path=data{at}", f"--join={net}.1:24152", f"--join={net}.2:24152")
        node.address()
        return node

    def wait_for_members(self, nodes):
        def sees_all(node):
            return len(request(node.address(), "/nodes")[1]["producers"]) == len(nodes)

        until(f"{len(nodes)} nodes see each other, and no other", lambda: all(map(sees_all, nodes)))

    def test_an_upgraded_node_turns_the_others_away_until_they_are_upgraded_too(self):
        nodes = [self.run_node(at, OLD) for at in range(3)]
        self.wait_for_members(nodes)
        for at, node in enumerate(nodes):
            node.post("/pub?topic=orders", f"order-{at}")

        self.assertEqual(nodes[0].stop(), 0)
        nodes[0] = self.run_node(0, BRUIT)
        nodes[0].says(REMEDY)
        self.wait_for_members(nodes[:1])
        self.start(BRUIT, "doctor", "--node", nodes[0].address()).says(REMEDY)

        for node in nodes:
            self.assertEqual(node.stop(), 0)
        nodes = [self.run_node(at, BRUIT) for at in range(3)]
        self.wait_for_members(nodes)
        source = f"--nsqd-tcp-address={nodes[0].address('TCP')}"
        consumer = self.start(self.link("nsq_tail"), "--topic=orders", "--channel=check", source)
        until("every message has come", lambda: {f"order-{at}" for at in range(3)} <= set(consumer.log().split()))


unittest.main()
