"""Queues across two nodes: declaring, publishing and consuming."""

import decimal
import random
import unittest
from types import SimpleNamespace

from amqp_case import NAMES, AmqpCase, TwoNodes, bodies, bound_queue, exists, new_exchange, new_queue, numbered
from harness import BRUIT, until
from harness.amqp import Timestamp


class Declaring(TwoNodes):
    def test_the_other_node_can_use_a_queue_as_soon_as_it_is_declared(self):
        for declarer, other in [(self.here, self.there), (self.there, self.here)] * 4:
            queue = new_queue(declarer)
            other.publish(queue, b"first")
            self.assertEqual(bodies(declarer.take_all(queue)), [b"first"])

    def test_a_deleted_queue_leaves_no_message_binding_or_limit_to_the_next_of_its_name(self):
        here, there = self.here, self.there
        exchange, queue = new_exchange(here, "fanout"), next(NAMES)
        for _ in range(3):
            new_queue(here, {"x-max-length": 2}, queue)
            here.call("queue.bind", queue=queue, exchange=exchange)
            there.publish("", b"old", b"older", exchange=exchange)
            self.assertEqual(here.call("queue.delete", queue=queue).messages, 2)
            self.assertEqual([there.outcome(queue), there.outcome("", exchange=exchange)], ["return"] * 2)
            self.assertFalse(exists(there, queue))

            new_queue(there, name=queue)
            self.assertEqual(here.outcome("", exchange=exchange), "return")
            here.publish(queue, *numbered(4))
            self.assertEqual(bodies(there.take_all(queue)), numbered(4))
            there.call("queue.delete", queue=queue)

    def test_declaring_again_has_to_say_the_same(self):
        arguments = {"x-message-ttl": 90_000}
        queue, exchange = new_queue(self.here, arguments), new_exchange(self.here, "direct")
        new_queue(self.there, arguments | {"x-of-no-broker": "ignored"}, queue)
        new_exchange(self.there, "direct", name=exchange)
        for other, flags, named in [
            ({"x-message-ttl": 90_001}, {}, "x-message-ttl"),
            ({}, {}, "x-message-ttl"),
            (arguments | {"x-max-length": 5}, {}, "x-max-length"),
            (arguments, {"durable": False}, "durable"),
            (arguments, {"auto_delete": True}, "auto"),
        ]:
            with self.subTest(named), self.refused(self.there, 406, named) as channel:
                new_queue(channel, other, queue, **flags)
        with self.refused(self.there, 406, "type") as channel:
            new_exchange(channel, "fanout", name=exchange)

    def test_a_mistake_closes_its_channel_and_changes_nothing(self):
        queue, missing = new_queue(self.here), next(NAMES).ljust(255, "m")
        internal = new_exchange(self.here, "fanout", internal=True)
        self.here.publish(queue, b"stays")
        for code, method, values in [
            (404, "basic.consume", {"queue": missing}),
            (404, "basic.get", {"queue": missing}),
            (404, "queue.purge", {"queue": missing}),
            (404, "queue.bind", {"queue": missing, "exchange": "amq.topic"}),
            (404, "queue.bind", {"queue": queue, "exchange": missing}),
            (404, "queue.declare", {"queue": missing, "passive": True}),
            (404, "exchange.declare", {"exchange": missing, "passive": True}),
            (403, "queue.declare", {"queue": "amq.mine", "durable": True}),
            (403, "exchange.declare", {"exchange": "amq.mine", "type": "topic"}),
            (403, "exchange.delete", {"exchange": "amq.topic"}),
            (403, "queue.bind", {"queue": queue, "exchange": "", "key": "k"}),
            (406, "queue.declare", {"queue": missing, "durable": True, "arguments": {"x-message-ttl": -5}}),
            (406, "queue.declare", {"queue": missing, "durable": True, "arguments": {"x-max-length": "ten"}}),
            (406, "queue.delete", {"queue": queue, "if_empty": True}),
            (406, "basic.ack", {"tag": 3}),
        ]:
            with self.subTest(method=method, values=values), self.refused(self.there, code) as channel:
                channel.call(method, **values)
        for code, values in [(404, {"exchange": missing}), (403, {"exchange": internal}), (406, {"expiration": "later"})]:
            with self.subTest(values), self.refused(self.there, code) as channel:
                channel.publish(queue, b"never", **values)

        self.there.call("queue.delete", queue=missing)
        self.there.call("exchange.delete", exchange=missing)
        self.there.call("queue.unbind", queue=queue, exchange="amq.topic", key="never.bound")
        self.assertEqual(bodies(self.there.take_all(queue)), [b"stays"])

    def test_names_that_no_topic_could_have_are_kept_apart(self):
        stem = next(NAMES)
        names = [stem + end for end in ["", " 1", "_1", "@1", "/1", ":1", ".*", "#ephemeral", ".dead", ".fifo", "é猫"]]
        names += [stem.ljust(254, "l") + end for end in "ab"]
        for name in names:
            new_queue(self.here, name=name)
            self.there.publish(name, name.encode())
        self.assertEqual(self.there.outcome(stem, exchange=new_exchange(self.here, "fanout", name=stem)), "return")
        for name in names:
            self.assertEqual([(it.key, it.body) for it in self.here.take_all(name)], [(name, name.encode())])

        exchange = new_exchange(self.here, "direct", name=stem.ljust(255, "!"))
        self.here.call("queue.bind", queue=names[-1], exchange=exchange, key="r" * 255)
        self.assertEqual([self.there.outcome("r" * 254 + end, exchange=exchange) for end in "rs"], ["ack", "return"])

    def test_counts_and_a_purge_cover_both_nodes_but_not_what_a_client_holds(self):
        here, there, queue = self.here, self.there, new_queue(self.here)
        here.publish(queue, *numbered(2))
        there.publish(queue, *numbered(2, 5))
        self.assertEqual([here.counts(queue), there.counts(queue)], [(5, 0)] * 2)
        held = there.get(queue)
        self.assertEqual(here.call("queue.purge", queue=queue).messages, 4)
        there.publish(queue, b"later")
        there.send("basic.reject", tag=held.tag, requeue=True)
        self.assertCountEqual(bodies(there.take_all(queue)), [held.body, b"later"])

        for channel in (here, here, there):
            channel.consume(queue)
        self.assertEqual(there.counts(queue), (0, 3))
        with self.refused(here, 406) as channel:
            channel.call("queue.delete", queue=queue, if_unused=True)

    def test_methods_that_want_no_response_still_happen_in_order(self):
        channel, name = self.channel(self.nodes[0], confirms=False), next(NAMES)
        channel.send("exchange.declare", exchange=name, type="fanout", no_wait=True)
        channel.send("queue.declare", queue=name, durable=True, no_wait=True)
        # An empty name stands for the queue that the channel has declared last.
        channel.send("queue.bind", exchange=name, no_wait=True)
        channel.post("", b"through", name)
        self.assertEqual(bodies(channel.take_all("")), [b"through"])


class VirtualHosts(TwoNodes):
    def test_the_same_name_is_another_queue_in_each(self):
        queue = new_queue(self.here)
        shop, same_shop = (self.channel(node, vhost="shop") for node in self.nodes)
        self.assertFalse(exists(shop, queue))
        new_queue(shop, name=queue)
        same_shop.publish(queue, b"in the shop")
        self.assertEqual((self.here.take_all(queue), bodies(shop.take_all(queue))), ([], [b"in the shop"]))


class Dev(AmqpCase):
    def test_bruit_dev_names_the_urls_of_its_nodes(self):
        dev = self.start(BRUIT, "dev", "--nodes=2", "--", "sh", "-c", 'echo "urls $AMQP_URLS"; exec sleep 600')
        self.addCleanup(dev.stop)
        here, there = (self.channel(SimpleNamespace(tcp=tcp)) for tcp in dev.says(r"urls amqp://(\S+),amqp://(\S+)\n").groups())
        queue = new_queue(here)
        there.publish(queue, b"x")
        self.assertEqual(bodies(here.take_all(queue)), [b"x"])


class Publishing(TwoNodes):
    def test_every_property_and_type_of_header_arrives_as_it_was_sent(self):
        headers = {
            "case": 1, "Case": 2, "a name: ü": -(2**50), "void": None, "flag": False, "ratio": 0.5, "octets": b"\xfe\0",
            "amount": decimal.Decimal("19.99"), "when": Timestamp(1_800_000_000), "nested": {"list": [1, [None], {"a": "b"}]},
            "stack": "s" * 40_000, **{f"one-of-many-{number}": number for number in range(100)},
        }
        properties = {
            "content_type": "text/plain", "content_encoding": "br", "headers": headers, "delivery_mode": 2, "priority": 7,
            "correlation_id": "c", "reply_to": "r", "expiration": "900000", "message_id": "m", "timestamp": 1_800_000_001,
            "type": "t", "user_id": "guest", "app_id": "a",
        }
        queue = new_queue(self.here)
        self.here.publish(queue, b"all", **properties)
        self.here.publish(queue, b"none")
        self.assertEqual([it.properties for it in self.there.take_all(queue)], [properties, {}])

    def test_bodies_of_any_size_from_nothing_to_many_frames(self):
        fits = self.here.connection.frame_max - 8
        queue, sent = new_queue(self.here), [random.randbytes(size) for size in (0, 1, 0, fits, fits + 1, 1_000_000, 0)]
        self.here.publish(queue, *sent)
        self.assertTrue(bodies(self.exactly(self.there, self.there.consume(queue, no_ack=True), len(sent))) == sent)

    def test_the_small_frames_of_two_channels_may_alternate(self):
        queue, sent = new_queue(self.here), [letter * 20_000 for letter in (b"a", b"b")]
        # The client fails if it gets a larger frame.
        connection = self.dial(self.nodes[1]).open(frame_max=8192)
        channels = [connection.channel(confirms=False) for _ in sent]
        for frames in zip(*(channel.frames(queue, body) for channel, body in zip(channels, sent))):
            connection.write(b"".join(frames))
        self.assertTrue(sorted(bodies(channels[0].receive(channels[0].consume(queue), 2))) == sent)

    def test_pipelined_publishes_get_one_confirm_each_and_a_return_comes_before_it(self):
        lasting, exclusive = new_queue(self.here), new_queue(self.here, name="", exclusive=True)
        keys = [lasting, exclusive, next(NAMES)] * 60
        for tag, key in enumerate(keys, 1):
            self.there.post(key, str(tag).encode(), mandatory=True)
        unconfirmed, returned = set(range(1, len(keys) + 1)), []
        while unconfirmed:
            self.there.wait("more is confirmed", lambda: self.there.outcomes)
            outcome = self.there.outcomes.pop(0)
            if outcome.name == "basic.return":
                self.assertEqual((outcome.code, outcome.key), (312, keys[2]))
                returned.append(int(outcome.body))
                self.assertIn(returned[-1], unconfirmed)
            else:
                self.assertEqual(outcome.name, "basic.ack")
                unconfirmed.remove(outcome.tag)
                unconfirmed = {tag for tag in unconfirmed if tag > outcome.tag or not outcome.multiple}
        self.assertEqual(sorted(returned), list(range(3, len(keys) + 1, 3)))
        self.assertEqual([self.here.counts(queue)[0] for queue in (lasting, exclusive)], [60, 60])

    def test_an_unroutable_message_that_is_not_mandatory_is_confirmed_and_creates_nothing(self):
        missing = next(NAMES)
        self.here.post(missing)
        self.here.wait("it is confirmed", lambda: self.here.outcomes)
        self.assertEqual([it.name for it in self.here.outcomes], ["basic.ack"])
        self.assertEqual(self.there.take_all(new_queue(self.there, name=missing)), [])

    def test_a_get_finds_what_its_channel_has_just_published_without_confirms(self):
        queue, channel = new_queue(self.here), self.channel(self.nodes[1], confirms=False)
        for body in numbered(10):
            channel.post(queue, body)
            self.assertEqual(bodies(channel.take_all(queue)), [body])


class Consuming(TwoNodes):
    def test_a_prefetch_limits_each_later_consumer_wherever_the_messages_are(self):
        here, there, queue = self.here, self.there, new_queue(self.here)
        here.publish(queue, *numbered(8))
        there.publish(queue, *numbered(8, 16))
        there.call("basic.qos", count=4)
        first = self.exactly(there, there.consume(queue), 4)
        there.send("basic.ack", tag=3, multiple=True)
        self.assertEqual([it.tag for it in self.exactly(there, first, 7)], list(range(1, 8)))
        second = self.exactly(there, there.consume(queue), 4)
        unlimited = self.exactly(here, here.consume(queue), 5)
        self.assertCountEqual(bodies(first + second + unlimited), numbered(16))

    def test_the_consumers_of_a_node_share_the_work(self):
        queue, workers = new_queue(self.here), [self.there, self.there.connection.channel()]
        one, other = (worker.consume(queue, no_ack=True) for worker in workers)
        for count, body in enumerate(numbered(20), 1):
            self.here.publish(queue, body)
            self.there.wait("it has come", lambda: len(one + other) == count)
        self.assertGreaterEqual(min(len(one), len(other)), 8)

    def test_a_requeued_message_keeps_its_place_and_a_rejected_one_is_gone(self):
        there, queue = self.there, new_queue(self.here)
        self.here.publish(queue, *numbered(25))
        there.call("basic.qos", count=1)
        got = there.consume(queue)
        for tag, (method, requeue) in enumerate([("basic.reject", True), ("basic.nack", True), ("basic.nack", False)], 1):
            there.receive(got, tag)
            there.send(method, tag=tag, requeue=requeue)
        seen = [(it.body, it.redelivered) for it in self.exactly(there, got, 4)]
        self.assertEqual(seen, [(b"0", False), (b"0", True), (b"0", True), (b"1", False)])

    def test_closing_a_channel_or_recovering_gives_back_what_it_holds_but_cancelling_does_not(self):
        there, queue = self.there, new_queue(self.here)
        self.here.publish(queue, *numbered(3))
        there.receive(there.consume(queue, consumer="c"), 3)
        there.call("basic.cancel", consumer="c")
        there.send("basic.ack", tag=2)
        self.assertEqual(there.counts(queue), (0, 0))
        there.call("basic.recover", requeue=True)
        self.assertEqual(bodies(there.receive(there.consume(queue), 2)), [b"0", b"2"])
        there.close()
        again = self.exactly(self.here, self.here.consume(queue), 2)
        self.assertEqual([(it.body, it.redelivered) for it in again], [(b"0", True), (b"2", True)])

    def test_a_client_that_misses_its_heartbeats_is_cut_off_and_loses_what_it_holds(self):
        queue = new_queue(self.here)
        self.here.publish(queue, *numbered(15))
        silent = self.channel(self.nodes[1], heartbeat=3)
        silent.call("basic.qos", count=2)
        silent.receive(silent.consume(queue), 2)
        silent.connection.end()
        self.assertGreater(silent.connection.heartbeats, 0)
        until("they are back", lambda: self.here.counts(queue) == (15, 0))
        seen = [(it.body, it.redelivered) for it in self.here.take_all(queue)]
        self.assertEqual(seen, [(body, int(body) < 2) for body in numbered(15)])

    def test_a_consumer_that_holds_a_message_for_too_long_loses_its_channel(self):
        queue = new_queue(self.here, {"x-consumer-timeout": 1000})
        self.here.publish(queue, b"x")
        with self.refused(self.there, 406, "timeout") as channel:
            channel.receive(channel.consume(queue), 2)
        self.assertTrue(self.here.receive(self.here.consume(queue, no_ack=True), 1)[0].redelivered)

    def test_a_new_prefetch_applies_to_running_consumers_only_for_celerys_library(self):
        for product, count in [("py-amqp", 3), ("other", 1)]:
            queue, channel = new_queue(self.here), self.channel(self.nodes[1], product=product)
            self.here.publish(queue, *numbered(4))
            channel.call("basic.qos", count=1)
            got = channel.receive(channel.consume(queue), 1)
            channel.call("basic.qos", count=3)
            self.exactly(channel, got, count)

    def test_deleting_a_queue_cancels_its_consumers_at_every_node(self):
        queue = bound_queue(self.here, "amq.fanout")
        for channel in (self.here, self.there):
            channel.consume(queue, consumer="c")
        self.channel(self.nodes[0]).call("queue.delete", queue=queue)
        for channel in (self.here, self.there):
            channel.wait("it is cancelled", lambda: channel.cancelled == ["c"])
            self.assertFalse(exists(channel, queue))
            channel.call("basic.qos")

    def test_a_channel_that_deletes_its_own_consumers_queue_hears_delete_ok_first(self):
        heard, file = [], self.here.file
        self.here.file = lambda method: (heard.append(method.name), file(method))
        for count in range(1, 11):
            queue = new_queue(self.here)
            self.here.consume(queue)
            self.here.call("queue.delete", queue=queue)
            self.here.wait("it is cancelled", lambda: len(self.here.cancelled) == count)
            self.assertEqual(heard[-2:], ["queue.delete-ok", "basic.cancel"])

    def test_an_exclusive_consumer_shares_its_queue_with_none_at_any_node(self):
        queue = new_queue(self.here)
        self.here.consume(queue, consumer="c", exclusive=True)
        with self.refused(self.there, 403) as channel:
            channel.consume(queue)
        self.here.call("basic.cancel", consumer="c")
        self.there.consume(queue)
        with self.refused(self.here, 403) as channel:
            channel.consume(queue, exclusive=True)


unittest.main()
