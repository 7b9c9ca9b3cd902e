"""Bad input gets the protocol's error, and ends only its own channel or connection."""

import struct
import unittest

from amqp_case import TwoNodes, bodies, new_queue
from harness import until
from harness.amqp import BODY, GREETING, HEADER, HEARTBEAT, METHOD, Closed, encoded, frame, header_frame, method_frame

MALFORMED = range(501, 506)


def nested(depth):
    """The entries of a table with so many tables inside each other."""
    entries = b""
    for _ in range(depth):
        entries = b"\1tF" + encoded("S", entries)
    return entries


class BadInput(TwoNodes):
    def setUp(self):
        super().setUp()
        self.queue = new_queue(self.here)

    def tearDown(self):
        """The connections that were open all along go on, and nothing was stored."""
        self.there.publish(self.queue, b"good")
        self.assertEqual(bodies(self.here.take_all(self.queue)), [b"good"])

    def ends(self, cases, **tuning):
        """Each case is sent on a new connection, which has channel 1 open."""
        for what, (codes, data) in cases.items():
            with self.subTest(what):
                connection = self.channel(self.nodes[1], **tuning).connection
                connection.write(data)
                closed = connection.end()
                self.assertIn(closed.code, codes, closed.text)

    def test_malformed_frames(self):
        publish, header, _ = self.there.frames(self.queue, b"xy")
        self.ends({
            "a wrong last byte": ([501], publish[:-1] + b"!"),
            "an unknown type": (MALFORMED, frame(9, 1, b"")),
            "an empty method": (MALFORMED, frame(METHOD, 1, b"")),
            "a method that is cut short": (MALFORMED, frame(METHOD, 1, publish[7:-4])),
            "an unknown method": ([*MALFORMED, 540], frame(METHOD, 1, struct.pack(">HH", 60, 999))),
            "a header that is cut short": (MALFORMED, publish + frame(HEADER, 1, header[7:12])),
            "a table longer than its frame": (MALFORMED, publish + frame(HEADER, 1, struct.pack(">HHQHI", 60, 0, 0, 0x2000, 1 << 31))),
            "an unknown type in a table": (MALFORMED, publish + header_frame(1, 0, headers=b"\1k?")),
        })

    def test_misplaced_frames(self):
        publish, header, body = self.there.frames(self.queue, b"xy")
        self.ends({
            "a header without a method": ([505], header),
            "a body without a header": ([505], publish + body),
            "a method in place of a header": ([505], publish + publish),
            "a method in place of a body": ([505], publish + header + publish),
            "more body than was announced": (MALFORMED, publish + header + frame(BODY, 1, b"xyz")),
            "a heartbeat on a channel": (MALFORMED, frame(HEARTBEAT, 1, b"")),
            "a channel that is not open": ([504], method_frame(2, "basic.qos")),
            "a channel that is open already": ([504], method_frame(1, "channel.open")),
            "a channel's method on channel 0": (MALFORMED, method_frame(0, "basic.qos")),
            "the connection's method on a channel": (MALFORMED, method_frame(1, "connection.open", vhost="/")),
            "a method that only servers send": ([*MALFORMED, 540], method_frame(1, "basic.deliver")),
            "a consumer's tag twice": ([530], 2 * method_frame(1, "basic.consume", queue=new_queue(self.here), consumer="c")),
        })

    def test_a_frame_is_refused_by_its_announced_size(self):
        begun = b"".join(self.there.frames(self.queue, b"x" * 9000)[:2])
        self.ends({
            "above what was agreed": ([501], begun + frame(BODY, 1, b"x" * 9000)),
            "4 GiB that never come": ([501], begun + struct.pack(">BHI", BODY, 1, 0xFFFF_FFFF)),
        }, frame_max=8192)

    def test_so_is_a_message(self):
        for size in ((1 << 20) + 1, 1 << 62, (1 << 64) - 1):
            with self.subTest(size), self.refused(self.there, 406, "--max-msg-size") as channel:
                channel.send("basic.publish", key=self.queue)
                channel.connection.write(header_frame(channel.number, size))
                channel.response()
        with self.refused(self.there, 406) as channel:
            channel.publish(self.queue, b"x" * 1_500_000)

    def test_tables_may_be_nested_but_not_without_end(self):
        publish = method_frame(1, "basic.publish", key=self.queue)
        self.ends({
            "in headers": (MALFORMED, publish + header_frame(1, 0, headers=nested(15_000))),
            "in arguments": (MALFORMED, method_frame(1, "queue.declare", queue="deep", arguments=nested(15_000))),
        })
        self.there.publish(self.queue, b"deep", headers=nested(30))
        self.assertEqual([encoded("F", it.headers) for it in self.here.take_all(self.queue)], [encoded("F", nested(30))])

    def test_a_routing_key_that_could_not_be_delivered_is_not_confirmed(self):
        self.here.call("queue.bind", queue=self.queue, exchange="amq.fanout")
        for text in (b"a\0b", b"\xff\xfe"):
            with self.assertRaises(Closed) as caught:
                self.channel(self.nodes[1]).publish(text, b"x", exchange="amq.fanout")
            self.assertIn(caught.exception.code, [406, *MALFORMED])

    def test_a_connection_has_as_many_channels_as_were_agreed(self):
        offered = self.here.connection.tune.channel_max
        self.assertEqual(offered, 2047)
        for tuning, most in [({}, offered), ({"channel_max": 3}, 3)]:
            connection = self.dial(self.nodes[1]).open(**tuning)
            connection.channel(number=most)
            with self.assertRaises(Closed) as caught:
                connection.channel(number=most + 1)
            self.assertIn((caught.exception.what, caught.exception.code), [("connection", 504), ("connection", 530)])

    def test_a_client_cannot_raise_the_limits_or_skip_the_login(self):
        for tuning in ({"frame_max": 1 << 30}, {"frame_max": 1000}, {"channel_max": 65535}):
            with self.subTest(tuning), self.assertRaises(Closed):
                self.dial(self.nodes[1]).open(**tuning)
        for first in (method_frame(0, "connection.open", vhost="/"), b"".join(self.there.frames(self.queue, b"x"))):
            connection = self.dial(self.nodes[1])
            connection.write(GREETING + first)
            connection.end()
            self.assertEqual([it.name for it in connection.control.responses], ["connection.start"])

    def test_another_version_of_the_protocol_is_told_this_one(self):
        connection = self.dial(self.nodes[1])
        connection.write(b"AMQP\0\1\0\0")
        with connection.socket.makefile("rb") as answer:
            self.assertEqual(answer.read(), GREETING)

    def test_a_consumer_that_does_not_read_is_not_sent_the_whole_backlog(self):
        backlog, deaf = new_queue(self.there), self.channel(self.nodes[1])
        self.there.publish(backlog, *[b"x" * 500_000] * 80)
        deaf.send("basic.consume", queue=backlog, no_ack=True)
        until("it has begun", lambda: self.there.counts(backlog)[0] < 80)
        self.there.connection.idle(1)
        self.assertGreater(self.there.counts(backlog)[0], 20)
        self.there.call("queue.delete", queue=backlog)

    def test_half_a_message_is_dropped_with_its_connection(self):
        channel = self.channel(self.nodes[1])
        channel.connection.write(b"".join(channel.frames(self.queue, b"x" * 200_000)[:-1]))
        channel.connection.socket.close()


unittest.main()
