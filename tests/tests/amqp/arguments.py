"""What the arguments of a queue do across two nodes, and what is refused by name."""

import itertools
import time
import unittest

from amqp_case import NAMES, TwoNodes, bodies, bound_queue, dying_into, exists, new_exchange, new_queue, numbered
from harness.amqp import Timestamp


def deaths(message):
    return [(death["queue"], death["reason"], death["count"]) for death in message.headers["x-death"]]


class Limits(TwoNodes):
    def alternating(self, values):
        return zip(itertools.cycle([self.here, self.there]), values)

    def test_priorities_order_the_messages_of_both_nodes(self):
        queue, priorities = new_queue(self.here, {"x-max-priority": 9}), [2, 9, None, 5, 0, 2, 9] * 4
        for channel, (number, priority) in self.alternating(enumerate(priorities)):
            channel.publish(queue, str(number).encode(), **({} if priority is None else {"priority": priority}))
        highest_first = sorted(numbered(len(priorities)), key=lambda body: priorities[int(body)] or 0, reverse=True)
        self.assertEqual(bodies(self.there.take_all(queue)), highest_first)

    def test_a_full_queue_makes_dead_letters_of_its_oldest(self):
        dead = new_queue(self.here)
        queue = new_queue(self.here, {"x-max-length": 3, **dying_into(dead)})
        for channel, body in self.alternating(numbered(8)):
            channel.publish(queue, body)
        letters = self.exactly(self.there, self.there.consume(dead), 5)
        self.assertEqual([(it.body, deaths(it)) for it in letters], [(body, [(queue, "maxlen", 1)]) for body in numbered(5)])
        self.assertEqual(bodies(self.there.take_all(queue)), numbered(5, 8))

    def test_or_it_refuses_the_newest_until_it_has_room(self):
        queue = new_queue(self.here, {"x-max-length": 3, "x-overflow": "reject-publish"})
        outcomes = [channel.outcome(queue, body) for channel, body in self.alternating(numbered(8))]
        taken = outcomes.count("ack")
        self.assertIn(taken, (3, 4))
        self.assertEqual(outcomes[taken:], ["nack"] * (8 - taken))
        self.assertEqual(bodies(self.there.take_all(queue)), numbered(taken))
        self.there.wait("it takes messages again", lambda: self.there.outcome(queue) == "ack")

    def test_the_shorter_time_to_live_counts_and_an_expired_message_is_not_delivered(self):
        plain, brief = new_queue(self.here), new_queue(self.here, {"x-message-ttl": 150})
        for expiration in ("150", "900000", "151"):
            self.here.publish(plain, expiration.encode(), expiration=expiration)
        self.here.publish(plain, b"for ever")
        self.there.publish(brief, b"x", expiration="900000")
        time.sleep(0.5)
        self.assertEqual(bodies(self.there.take_all(plain)), [b"900000", b"for ever"])
        self.assertEqual(self.here.take_all(brief), [])


class DeadLetters(TwoNodes):
    def test_a_message_expires_into_an_exchange_though_its_queue_has_no_consumer(self):
        exchange = new_exchange(self.here, "direct")
        queue = new_queue(self.here, {"x-dead-letter-exchange": exchange})
        letters, sent = self.here.consume(bound_queue(self.here, exchange, queue)), time.monotonic()
        self.there.publish(queue, b"x", expiration="700", headers={"mine": "kept"}, message_id="m")
        self.here.receive(letters, 1)
        self.assertGreater(time.monotonic() - sent, 0.69)

        [letter] = self.exactly(self.here, letters, 1)
        self.assertEqual((letter.exchange, letter.key, letter.redelivered), (exchange, queue, False))
        self.assertEqual((sorted(letter.properties), letter.headers["mine"]), (["headers", "message_id"], "kept"))
        [death] = letter.headers["x-death"]
        self.assertIsInstance(death.pop("time"), Timestamp)
        where = {"queue": queue, "exchange": "", "routing-keys": [queue]}
        self.assertEqual(death, where | {"reason": "expired", "count": 1, "original-expiration": "700"})

    def test_a_message_can_circle_between_work_and_a_wait_and_its_rounds_are_counted(self):
        exchange = new_exchange(self.here, "direct")
        onward = lambda key: {"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key}
        work = bound_queue(self.here, exchange, "work", arguments=onward("wait"))
        wait = bound_queue(self.here, exchange, "wait", arguments=onward("work") | {"x-message-ttl": 50})
        got = self.there.consume(work)
        self.here.publish(work, b"x")
        # Twelve moves, where bruit's own dead letters stop after ten.
        for count in range(1, 7):
            self.there.send("basic.reject", tag=self.there.receive(got, count)[-1].tag)
        last = self.exactly(self.there, got, 7)[-1]
        self.assertEqual(deaths(last), [(wait, "expired", 6), (work, "rejected", 6)])
        ends = [last.headers[f"x-{end}-death-{what}"] for end in ("first", "last") for what in ("queue", "reason")]
        self.assertEqual(ends, [work, "rejected", wait, "expired"])

    def test_a_message_that_is_requeued_too_often_becomes_a_dead_letter(self):
        dead = new_queue(self.here)
        queue = new_queue(self.here, {"x-queue-type": "quorum", "x-delivery-limit": 2, **dying_into(dead)})
        self.here.publish(queue, b"x")
        got = self.there.consume(queue)
        for count in range(1, 4):
            self.there.send("basic.reject", tag=self.there.receive(got, count)[-1].tag, requeue=True)
        self.assertEqual(deaths(self.exactly(self.here, self.here.consume(dead), 1)[0]), [(queue, "delivery_limit", 1)])
        self.assertEqual([it.headers.get("x-delivery-count", 0) for it in self.exactly(self.there, got, 3)], [0, 1, 2])


class Refusals(TwoNodes):
    """What RabbitMQ would act on, and bruit does not do."""

    def test_methods_close_the_connection(self):
        queue = new_queue(self.here)
        for named, method, values in [
            ("tx", "tx.select", {}),
            ("global", "basic.qos", {"count": 5, "is_global": True}),
            ("size", "basic.qos", {"size": 4096}),
            ("active", "channel.flow", {"active": False}),
            ("requeue", "basic.recover", {"requeue": False}),
        ]:
            with self.subTest(named), self.closes("connection", 540, named):
                self.channel(self.nodes[1], confirms=False).call(method, **values)

        with self.closes("connection", 540, "NOT_IMPLEMENTED - immediate=true"):
            self.there.send("basic.publish", key=queue, immediate=True)
            self.there.connection.write(b"".join(self.there.frames(queue, b"x")[1:]))
            self.there.response()
        self.assertEqual(self.here.counts(queue), (0, 0))
        self.here.call("channel.flow", active=True)

    def test_arguments_of_a_queue_close_the_channel_and_declare_nothing(self):
        for name, value, named in [
            ("x-single-active-consumer", True, "x-single-active-consumer"),
            ("x-max-length-bytes", 1000, "x-max-length-bytes"),
            ("x-overflow", "reject-publish-dlx", "reject-publish-dlx"),
            ("x-message-ttl", 0, "x-message-ttl"),
            ("x-max-length", 0, "x-max-length"),
            ("x-queue-type", "stream", "stream"),
        ]:
            queue = next(NAMES)
            with self.subTest(name), self.refused(self.here, 406, named) as channel:
                new_queue(channel, {name: value}, queue)
            self.assertFalse(exists(self.there, queue))
        new_queue(self.here, {"x-single-active-consumer": False, "x-queue-type": "classic", "x-queue-mode": "lazy"})

    def test_so_do_priorities_of_consumers_further_routing_keys_and_the_exchanges_of_plugins(self):
        queue = new_queue(self.here)
        with self.refused(self.there, 406, "x-priority") as channel:
            channel.consume(queue, arguments={"x-priority": 5})
        for header in ("CC", "BCC"):
            with self.refused(self.there, 406, header) as channel:
                channel.publish(queue, b"x", headers={header: ["other"]})
        for kind in ("x-delayed-message", "x-consistent-hash"):
            with self.refused(self.there, 406, kind) as channel:
                new_exchange(channel, kind)
        self.assertEqual(self.here.counts(queue), (0, 0))


unittest.main()
