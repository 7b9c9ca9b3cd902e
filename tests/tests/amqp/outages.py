"""What AMQP's clients see when nodes restart, and when there is no room."""

import os
import signal

from amqp_case import AmqpCase, bodies, bound_queue, exists, new_exchange, new_queue, numbered, wait_until_whole
from harness import Node, main_in_namespaces, until


class Restarts(AmqpCase):
    def start_again(self, nodes, *places):
        for place in places:
            nodes[place] = nodes[place].again()
            self.addCleanup(nodes[place].crash)
        # They have new addresses.
        for node in nodes[1:]:
            node.post(f"/mesh/join?peer={nodes[0].gossip}")
        wait_until_whole(nodes)

    def test_declarations_bindings_and_messages_outlast_a_crash_of_all_but_exclusive_queues_do_not(self):
        nodes = self.mesh(2)
        here, there = map(self.channel, nodes)
        exchange, arguments = new_exchange(here, "topic"), {"x-message-ttl": 900_000}
        lasting = bound_queue(here, exchange, "both.*", arguments=arguments)
        exclusive = bound_queue(here, exchange, "#", exclusive=True)
        there.publish("both.a", *numbered(3), exchange=exchange, headers={"n": 1})
        here.get(lasting)
        for node in nodes:
            node.crash()
        self.start_again(nodes, 0, 1)

        here, there = map(self.channel, nodes)
        self.assertEqual([exists(here, exclusive), exists(there, exclusive)], [False, False])
        new_queue(there, arguments, lasting)
        with self.refused(there, 406) as channel:
            new_queue(channel, name=lasting)
        self.assertEqual([there.outcome(key, b"3", exchange, headers={"n": 1}) for key in ("both.b", "other")], ["ack", "return"])
        got = self.exactly(here, here.consume(lasting), 4)
        self.assertEqual([(it.body, it.headers) for it in got], [(body, {"n": 1}) for body in numbered(4)])
        self.assertEqual([got[0].redelivered, got[3].redelivered], [True, False])
        self.assertEqual(here.take_all(new_queue(here, name=exclusive, exclusive=True)), [])

    def test_a_node_that_stops_or_drains_says_so_and_gives_back_what_its_clients_hold(self):
        stays, stops, drains = self.mesh(3)
        observer = self.channel(stays)
        for node, leave in [(stops, stops.stop), (drains, lambda: drains.post("/mesh/drain"))]:
            queue, leaver = new_queue(observer), self.channel(node)
            observer.publish(queue, b"from afar")
            leaver.publish(queue, b"its own")
            leaver.receive(leaver.consume(queue), 2)
            leave()
            self.assertEqual(leaver.connection.end().code, 320)
            got = self.exactly(observer, observer.consume(queue), 2)
            self.assertEqual(sorted((it.body, it.redelivered) for it in got), [(b"from afar", True), (b"its own", True)])

    def test_a_consumer_keeps_what_it_holds_through_a_restart_of_the_publishers_node(self):
        nodes = self.mesh(3)
        consumer = self.channel(nodes[0])
        queue = new_queue(consumer)
        self.channel(nodes[1]).publish(queue, *numbered(3))
        got = consumer.receive(consumer.consume(queue), 3)
        nodes[1].wait_for_copies()
        self.assertEqual(nodes[1].stop(), 0)
        consumer.send("basic.ack", tag=1)
        self.start_again(nodes, 1)
        consumer.send("basic.ack", tag=3, multiple=True)
        self.channel(nodes[1]).publish(queue, b"3")
        self.assertEqual(bodies(self.exactly(consumer, got, 4)), numbered(4))
        consumer.close()
        self.assertEqual(bodies(self.channel(nodes[2]).take_all(queue)), [b"3"])

    def test_after_such_a_restart_it_keeps_them_for_long_unless_its_own_node_crashes(self):
        nodes = self.mesh(4)
        stays, dies, publisher = self.channel(nodes[0]), self.channel(nodes[3]), self.channel(nodes[1])
        kept, freed = new_queue(publisher), new_queue(publisher)
        for queue, consumer in [(kept, stays), (freed, dies)]:
            publisher.publish(queue, b"x")
            consumer.receive(consumer.consume(queue), 1)
        nodes[1].wait_for_copies()
        self.assertEqual(nodes[1].stop(), 0)
        self.start_again(nodes, 1)
        nodes[3].crash()

        got = [stays.consume(queue) for queue in (kept, freed)]
        until("the crashed node's message comes again", lambda: (stays.connection.idle(1), got[1])[1], timeout=300)
        stays.connection.idle(3)
        self.assertEqual(got[0], [])

    def test_a_lost_node_does_not_stop_an_exchange_to_which_its_exclusive_queue_was_bound(self):
        stays, dies, _ = self.mesh(3)
        publisher = self.channel(stays)
        exchange = new_exchange(publisher, "fanout")
        lasting, exclusive = bound_queue(publisher, exchange), bound_queue(self.channel(dies), exchange, exclusive=True)
        dies.crash()
        publisher.publish("", b"x", exchange=exchange)
        self.assertEqual(bodies(publisher.receive(publisher.consume(lasting), 1)), [b"x"])
        until("the name is free", lambda: not exists(publisher, exclusive))
        new_queue(publisher, name=exclusive, exclusive=True)

    def test_a_binding_that_is_made_while_a_node_hangs_gets_what_that_node_confirms_afterwards(self):
        stays, hangs, _ = self.mesh(3)
        binder, publisher = self.channel(stays), self.channel(hangs)
        exchange = new_exchange(binder, "direct")
        hangs.send_signal(signal.SIGSTOP)
        queues = [bound_queue(binder, exchange, "k", **flags) for flags in ({}, {"exclusive": True})]
        # They are the first thing that it reads when it wakes.
        for body in numbered(10):
            publisher.post("k", body, exchange)
        hangs.send_signal(signal.SIGCONT)
        publisher.wait("all are confirmed", lambda: any(it.tag == 10 for it in publisher.outcomes))
        self.assertEqual({it.name for it in publisher.outcomes}, {"basic.ack"})
        for queue in queues:
            got = binder.consume(queue)
            binder.wait(f"all have reached {queues.index(queue)}", lambda: set(bodies(got)) == set(numbered(10)))


class Room(AmqpCase):
    def publish_until_blocked(self, channel, queue, size):
        def is_blocked():
            channel.post(queue, b"x" * size)
            channel.connection.idle(0.05)
            return channel.connection.blocks

        return until("it is blocked", is_blocked, every=0)[0].reason

    def test_a_full_quota_blocks_a_publisher_without_confirms_until_consumers_make_room(self):
        here, there = self.mesh(2)
        publisher, consumer = self.channel(here, confirms=False), self.channel(there)
        queue = new_queue(publisher)
        here.post(f"/policies/set?pattern={queue}&key=quota&value=100KiB")
        self.assertIn("quota", self.publish_until_blocked(publisher, queue, 10_000))
        self.channel(here).publish(new_queue(consumer), b"other topics go on")

        got = consumer.consume(queue, no_ack=True)
        publisher.wait("it is unblocked", lambda: publisher.connection.blocks[-1].name == "connection.unblocked")
        self.exactly(consumer, got, publisher.published)

    def test_a_full_disk_holds_back_confirms_until_it_has_room(self):
        self.sh("mkdir disk; mount -t tmpfs -o size=64m none disk")
        self.addCleanup(self.sh, "umount disk")
        node = Node(self.dir, "--min-free-disk=24MiB", "--segment-size=1MiB", data="disk/data")
        self.addCleanup(node.crash)
        publisher, consumer = self.channel(node), self.channel(node)
        queue = new_queue(publisher)
        publisher.publish(queue, b"before")
        with open(self.dir / "disk/filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, 44 << 20)
        self.assertIn("disk", self.publish_until_blocked(publisher, queue, 10))
        got = consumer.receive(consumer.consume(queue, no_ack=True), 1)
        self.assertLess(publisher.outcomes[-1].tag, publisher.published)

        (self.dir / "disk/filler").unlink()
        publisher.wait("all is confirmed", lambda: publisher.outcomes[-1].tag == publisher.published)
        self.assertEqual({it.name for it in publisher.outcomes}, {"basic.ack"})
        publisher.wait("it is unblocked", lambda: publisher.connection.blocks[-1].name == "connection.unblocked")
        self.exactly(consumer, got, publisher.published)


main_in_namespaces()
