"""Which node has which channel, although gossip does not list durable ones."""

import signal
import unittest

from harness import BRUIT, TIMEOUT, Case, Node, request, until


def holders(asked: Node, channel: str) -> set[str]:
    """The HTTP addresses of the nodes that are said to have a channel."""
    return {f"127.0.0.1:{it['http_port']}" for it in asked.get("/debug").get(f"channel:orders:{channel}", [])}


def missing(asked: Node, channel: str) -> int:
    """How many nodes are named as missing from a look at a channel's messages."""
    return len(asked.get(f"/messages?topic=orders&channel={channel}")["missing"])


class Channels(Case):
    def setUp(self) -> None:
        super().setUp()
        self.nodes: list[Node] = []

    def join(self, data: str, *flags: str) -> Node:
        seeds = [f"--join={node.gossip}" for node in self.nodes]
        # With copies, a node that is down would not be missing.
        node = Node(self.dir, "--min-free-disk=0", "--copies=1", f"--cluster-name={self.dir.name}", *seeds, *flags,
                    data=data)
        self.addCleanup(node.crash)
        self.nodes.append(node.serving())
        self.wait_for_members()
        node.post("/pub?topic=orders", data)
        return node

    def wait_for_members(self) -> None:
        until("the members agree", lambda: all(len(it.get("/nodes")["producers"]) == len(self.nodes) for it in self.nodes))

    def lose(self, node: Node, how: signal.Signals = signal.SIGKILL) -> None:
        node.send_signal(how)
        if how != signal.SIGSTOP:
            node.wait()
        self.nodes.remove(node)
        self.wait_for_members()

    def create(self, *channels: str) -> None:
        self.nodes[0].post_all(f"/channel/create?topic=orders&channel={channel}" for channel in channels)

    def wait_until_all_have(self, *channels: str) -> None:
        def is_right(node: Node) -> bool:
            [topic] = node.get("/stats?format=json&topic=orders")["topics"]
            return (
                node.channels("orders") == set(node.get("/lookup?topic=orders")["channels"]) == set(channels)
                and {it["channel_name"] for it in topic["channels"]} == set(channels)
                and [it["topics"] for it in node.get("/nodes")["producers"]] == [["orders"]] * len(self.nodes)
                and all(holders(node, channel) == {it.http for it in self.nodes} for channel in channels)
            )

        until(f"every node shows {channels} on every node", lambda: all(map(is_right, self.nodes)))

    def wait_until_none_is_listed(self) -> None:
        # Each node has one more topic, for events.
        most = 2 * len(self.nodes)
        until("gossip lists only topics", lambda: all(it.get("/mesh/stats")["fact_items"] <= most for it in self.nodes))

    def test_a_durable_channel_is_no_item_of_gossip(self) -> None:
        for data in "xyz":
            self.join(data)
        self.create("a", "b", "c")
        self.wait_until_all_have("a", "b", "c")
        self.wait_until_none_is_listed()

    def test_a_node_that_lacks_a_channel_is_not_said_to_have_it(self) -> None:
        usual, limited, hidden = self.join("x"), self.join("y", "--max-channels=1"), self.join("z")
        self.create("a")
        self.wait_until_all_have("a")
        self.create("b")
        until("one has refused it", lambda: holders(usual, "b") == {usual.http, hidden.http})

        hidden.post(f"/topic/tombstone?topic=orders&node={hidden.http}")
        hidden.post("/channel/delete?topic=orders&channel=a")
        until("one has lost it", lambda: holders(usual, "a") == {usual.http, limited.http})

    def test_a_node_that_is_down_is_missing_only_from_the_channels_that_it_had(self) -> None:
        stays, goes = self.join("x"), self.join("y")
        self.create("before")
        self.wait_until_all_have("before")
        self.lose(goes)
        self.create("after")
        self.assertEqual([missing(stays, "before"), missing(stays, "after")], [1, 0])

        for _ in range(2):
            status, answer = request(stays.http, "/channel/delete?topic=orders&channel=before&format=json", "POST")
            self.assertEqual((status, len(answer["missing"])), (200, 1))

    def test_a_command_can_pause_a_known_queue_that_no_node_holds(self) -> None:
        node = self.join("x")
        self.create("a")
        node.post("/topic/delete?topic=orders&nodes=here")
        until("nobody has it", lambda: not holders(node, "a"))

        command = self.start(BRUIT, "channel", "pause", "orders/a", "--node", node.http)
        self.assertEqual((command.wait(TIMEOUT), command.log()), (0, "no node that responded has orders/a\n"))
        # As with nsqd, there is no body unless it is asked for.
        self.assertFalse(request(node.http, "/channel/pause?topic=orders&channel=a", "POST")[1])


unittest.main()
