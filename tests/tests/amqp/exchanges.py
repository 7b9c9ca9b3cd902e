"""Exchanges, temporary queues and direct replies, across two nodes."""

import contextlib
import unittest

from amqp_case import DIRECT_REPLY, NAMES, TwoNodes, bodies, bound_queue, exists, new_exchange, new_queue, numbered
from harness import until
from harness.amqp import Closed

# Bindings of these two kinds are kept in different places.
KINDS_OF_QUEUE = [{}, {"exclusive": True}]


class Routing(TwoNodes):
    def test_the_other_node_follows_a_bind_and_an_unbind_at_once(self):
        for flags in KINDS_OF_QUEUE:
            binding = {"exchange": new_exchange(self.here, "direct"), "queue": new_queue(self.here, **flags), "key": "k"}
            for body in numbered(8):
                self.here.call("queue.bind", **binding)
                self.there.publish("k", body, exchange=binding["exchange"])
                self.here.call("queue.unbind", **binding)
                self.assertEqual(self.there.outcome("k", b"unbound", binding["exchange"]), "return", flags)
            self.assertEqual(bodies(self.here.take_all(binding["queue"])), numbered(8), flags)

    def test_a_queue_gets_one_copy_however_many_of_its_bindings_match(self):
        exchange = new_exchange(self.here, "fanout")
        queues = [(at, bound_queue(at, exchange, "a", **flags)) for at in (self.here, self.there) for flags in KINDS_OF_QUEUE]
        for channel, queue in queues:
            channel.call("queue.bind", queue=queue, exchange=exchange, key="b")
        self.there.publish("c", b"x", exchange=exchange)
        for channel, queue in queues:
            self.assertEqual([(it.exchange, it.key) for it in channel.take_all(queue)], [(exchange, "c")])
            channel.call("queue.unbind", queue=queue, exchange=exchange, key="a")
        self.there.publish("c", b"by the other binding", exchange=exchange)
        self.assertEqual([channel.counts(queue)[0] for channel, queue in queues], [1] * 4)

    def test_a_topic_exchange_matches_whole_words(self):
        keys = ["", "eu", "EU", "europe", "eu.de", "eu.de.paid", "eu..paid", "eu.paid", "us,eu"]
        matches = {
            "#": keys,
            "": [""],
            "*": ["eu", "EU", "europe", "us,eu"],
            "eu*": [],
            "us,eu": ["us,eu"],
            "eu.*": ["eu.de", "eu.paid"],
            "eu.#": ["eu", "eu.de", "eu.de.paid", "eu..paid", "eu.paid"],
            "*.*.paid": ["eu.de.paid", "eu..paid"],
            "eu.#.paid": ["eu.de.paid", "eu..paid", "eu.paid"],
            "#.de.#.#": ["eu.de", "eu.de.paid"],
        }
        for flags in KINDS_OF_QUEUE:
            exchange = new_exchange(self.here, "topic")
            queues = {pattern: bound_queue(self.here, exchange, pattern, **flags) for pattern in matches}
            for key in keys:
                self.there.publish(key, b"x", exchange=exchange)
            self.assertEqual({pattern: [it.key for it in self.here.take_all(queue)] for pattern, queue in queues.items()}, matches)

    def test_a_headers_exchange_matches_all_or_any(self):
        sent = [{"size": 4, "Format": "pdf", "more": 1}, {"size": 4}, {"Format": "pdf"}, {"size": 44, "Format": "PDF"}, {}]
        for flags in KINDS_OF_QUEUE:
            exchange = new_exchange(self.here, "headers")
            matches = [{"size": 4, "Format": "pdf", **how} for how in ({}, {"x-match": "all"}, {"x-match": "any"})]
            queues = [bound_queue(self.here, exchange, match=match, **flags) for match in matches]
            outcomes = [self.there.outcome("", exchange=exchange, headers=headers) for headers in sent]
            self.assertEqual(outcomes, ["ack"] * 3 + ["return"] * 2)
            self.assertEqual([[it.headers for it in self.here.take_all(queue)] for queue in queues], [sent[:1], sent[:1], sent[:3]])

    def test_an_alternate_exchange_gets_what_no_binding_takes(self):
        for kind, flags in [("direct", {}), ("fanout", {}), ("direct", {"exclusive": True})]:
            alternate = new_exchange(self.here, "fanout")
            exchange, rest = new_exchange(self.here, kind, {"alternate-exchange": alternate}), bound_queue(self.here, alternate)
            self.there.publish("k", b"early", exchange=exchange)
            queue = bound_queue(self.here, exchange, "k", **flags)
            self.there.publish("k", b"taken", exchange=exchange)
            self.there.publish("other", b"other", exchange=exchange)
            wanted = [[b"taken", b"other"], [b"early"]] if kind == "fanout" else [[b"taken"], [b"early", b"other"]]
            self.assertEqual([bodies(self.here.take_all(it)) for it in (queue, rest)], wanted, (kind, flags))

    def test_exchanges_may_be_bound_to_each_other_even_in_a_circle(self):
        outer, inner = new_exchange(self.here, "topic"), new_exchange(self.here, "fanout")
        queue = bound_queue(self.here, inner)
        self.here.call("exchange.bind", source=outer, destination=inner, key="a.*")
        self.here.call("exchange.bind", source=inner, destination=outer)
        self.assertEqual([self.there.outcome(key, exchange=outer) for key in ("a.b", "b.a")], ["ack", "return"])
        self.assertEqual([(it.exchange, it.key) for it in self.here.take_all(queue)], [(outer, "a.b")])
        self.here.call("exchange.unbind", source=outer, destination=inner, key="a.*")
        self.assertEqual(self.there.outcome("a.b", exchange=outer), "return")

    def test_a_deleted_exchange_takes_its_bindings_along_and_leaves_the_messages(self):
        for flags in KINDS_OF_QUEUE:
            exchange = new_exchange(self.here, "fanout")
            queue = bound_queue(self.here, exchange, **flags)
            self.there.publish("", b"before", exchange=exchange)
            with self.refused(self.there, 406) as channel:
                channel.call("exchange.delete", exchange=exchange, if_unused=True)
            self.there.call("exchange.delete", exchange=exchange)
            with self.refused(self.here, 404) as channel:
                channel.publish("", b"between", exchange=exchange)
            new_exchange(self.here, "fanout", name=exchange)
            self.assertEqual(self.there.outcome("", b"after", exchange), "return")
            self.assertEqual(bodies(self.here.take_all(queue)), [b"before"])


class Temporary(TwoNodes):
    def test_an_exclusive_queue_is_locked_everywhere_and_ends_with_its_connection(self):
        exchange, owner = new_exchange(self.here, "fanout"), self.channel(self.nodes[0])
        queue = bound_queue(owner, exchange, name=f"{next(NAMES)}@host", exclusive=True)
        self.there.publish("", b"by the binding", exchange=exchange)
        self.there.publish(queue, b"by its name")
        self.assertEqual(owner.connection.channel().counts(queue), (2, 0))
        for beside in (self.here, self.there):
            for method in ("queue.declare", "basic.consume", "basic.get", "queue.purge", "queue.delete"):
                with self.subTest(method), self.refused(beside, 405) as channel:
                    channel.call(method, queue=queue)

        owner.connection.socket.close()
        until("it is gone", lambda: not exists(self.there, queue))
        new_queue(self.there, name=queue, exclusive=True)
        self.assertEqual(self.here.outcome("", exchange=exchange), "return")
        self.here.publish(queue, b"for the successor")
        self.assertEqual(bodies(self.there.take_all(queue)), [b"for the successor"])

    def test_of_two_connections_that_race_for_an_exclusive_name_one_keeps_it(self):
        def owners(channels, queue):
            count = 0
            for channel in channels:
                with contextlib.suppress(Closed):
                    channel.counts(queue)
                    count += 1
            return count

        for _ in range(5):
            queue, channels = next(NAMES), [self.channel(node) for node in self.nodes]
            for channel in channels:
                channel.send("queue.declare", queue=queue, exclusive=True)
            for channel in channels:
                with contextlib.suppress(Closed):
                    channel.response()
            until("one has lost", lambda: owners(channels, queue) < 2)
            self.assertEqual(owners(channels, queue), 1)

    def test_an_auto_delete_queue_ends_with_its_last_consumer_and_such_an_exchange_with_it(self):
        exchange = new_exchange(self.here, "fanout", auto_delete=True)
        queue = bound_queue(self.here, exchange, auto_delete=True)
        for channel in (self.here, self.there):
            channel.consume(queue, consumer="c")
        self.here.call("basic.cancel", consumer="c")
        self.assertEqual(self.here.counts(queue), (0, 1))
        self.there.call("basic.cancel", consumer="c")
        self.assertFalse(exists(self.here, queue))
        with self.refused(self.there, 404) as channel:
            channel.call("exchange.declare", exchange=exchange, passive=True)

    def test_a_queue_expires_only_while_nobody_uses_it(self):
        used = new_queue(self.here, {"x-expires": 5000})
        self.there.consume(used)
        unused = new_queue(self.here, {"x-expires": 5000})
        # A publish is no use, but a passive declaration would be.
        until("it has expired", lambda: self.there.outcome(unused) == "return", every=0.3)
        self.assertTrue(exists(self.here, used))

    def test_the_name_of_a_reply_queue_is_free_as_soon_as_its_consumer_is_cancelled(self):
        exchange = new_exchange(self.here, "direct")
        for flags, queue in zip(KINDS_OF_QUEUE, NAMES):
            for body in numbered(8):
                new_queue(self.here, {"x-expires": 60_000, "x-message-ttl": 60_000}, queue, auto_delete=True, **flags)
                self.here.call("queue.bind", queue=queue, exchange=exchange, key="caller")
                self.there.publish("caller", body, exchange=exchange)
                self.assertEqual(bodies(self.here.receive(self.here.consume(queue, consumer="c", no_ack=True), 1)), [body])
                self.here.call("basic.cancel", consumer="c")

    def test_a_direct_reply_finds_its_caller_at_the_other_node(self):
        requests = new_queue(self.here)
        with self.refused(self.here, 406) as channel:
            channel.publish(requests, b"nobody listens", reply_to=DIRECT_REPLY)
        self.here.counts(DIRECT_REPLY)
        callers = [self.here, self.here.connection.channel()]
        replies = [caller.consume(DIRECT_REPLY, no_ack=True) for caller in callers]
        for caller, body in zip(callers, numbered(2)):
            caller.publish(requests, body, reply_to=DIRECT_REPLY)
        for request in self.there.take_all(requests):
            self.there.publish(request.properties["reply_to"], b"to " + request.body)
        self.assertEqual([bodies(self.exactly(self.here, got, 1)) for got in replies], [[b"to 0"], [b"to 1"]])


class Cost(TwoNodes):
    def test_exclusive_queues_add_no_name_and_no_policy_to_the_mesh(self):
        def use_one():
            channel = self.channel(self.nodes[0])
            queue = bound_queue(channel, exchange, next(NAMES), exclusive=True, auto_delete=True, arguments={"x-expires": 60_000})
            channel.consume(DIRECT_REPLY, no_ack=True)
            self.there.publish(queue, b"x")
            return channel.connection

        def shared():
            topics = [topic for topic in self.nodes[1].get("/topics")["topics"] if not topic.startswith("bruit.")]
            return len(self.nodes[1].get("/policies")["policies"]), topics

        exchange = new_exchange(self.here, "direct")
        # The first one makes the route from the exchange to its node.
        use_one()
        before = shared()
        connections = [use_one() for _ in range(20)]
        self.assertEqual(shared(), before)
        for connection in connections:
            connection.close()
        self.assertEqual(shared(), before)
        bound_queue(self.here, exchange)
        self.assertGreater(shared()[0], before[0], "a lasting queue does count")


unittest.main()
