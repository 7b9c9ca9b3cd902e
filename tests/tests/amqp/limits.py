"""The limits that take many messages or channels to reach."""

import signal
import unittest

from amqp_case import AmqpCase, new_queue
from harness import until
from harness.amqp import method_frame


class Limits(AmqpCase):
    def test_a_consumer_without_a_prefetch_holds_no_more_than_the_largest(self):
        channel = self.channel(self.node())
        queue = new_queue(channel)
        channel.connection.write(b"".join(channel.frames(queue, b"")) * 65_540)
        until("all are stored", lambda: channel.counts(queue)[0] == 65_540)
        got = self.exactly(channel, channel.consume(queue), 65_535)
        channel.send("basic.ack", tag=5, multiple=True)
        self.exactly(channel, got, 65_540)

    def test_a_publisher_is_not_read_while_its_publishes_wait_for_a_replica(self):
        node, replica = self.mesh(2)
        channel = self.channel(node)
        frames, socket = b"".join(channel.frames(new_queue(channel), b"")), channel.connection.socket
        replica.send_signal(signal.SIGSTOP)
        socket.settimeout(2)
        rest, sent = b"", 0
        with self.assertRaises(TimeoutError):
            while sent < 5_000_000:
                if not rest:
                    rest, sent = frames * 1000, sent + 1000
                rest = rest[socket.send(rest):]

        replica.send_signal(signal.SIGCONT)
        socket.settimeout(None)
        socket.sendall(rest)
        channel.wait("all are confirmed", lambda: channel.outcomes and channel.outcomes[-1].tag == sent)
        self.assertEqual({it.name for it in channel.outcomes}, {"basic.ack"})

    def test_a_channel_too_many_for_the_node_closes_its_connection(self):
        node = self.node()
        opening = b"".join(method_frame(number, "channel.open") for number in range(1, 2001))
        full = [self.dial(node).open() for _ in range(50)]
        for connection in full:
            connection.write(opening)
            # A channel.open-ok has 16 bytes.
            self.assertEqual(len(connection.socket.makefile("rb").read(2000 * 16)), 2000 * 16)
        with self.closes("connection", 530, "100,000 AMQP channels"):
            self.channel(node)
        full[0].close()
        self.channel(node)


unittest.main()
