"""What the tests of AMQP share."""

import contextlib
import itertools
import os

from harness import Case, Mesh, until
from harness.amqp import Closed, Connection

DIRECT_REPLY = "amq.rabbitmq.reply-to"
# In front of a command whose processes all have to end when it is killed.
WITH_ITS_CHILDREN = ["unshare", "--pid", "--kill-child", "--mount-proc"]
NAMES = (f"n{os.getpid()}-{number}" for number in itertools.count())


def numbered(*bounds):
    return [str(number).encode() for number in range(*bounds)]


def bodies(messages):
    return [message.body for message in messages]


def new_queue(channel, arguments=None, name=None, **flags):
    name = next(NAMES) if name is None else name
    return channel.call("queue.declare", queue=name, arguments=arguments, **{"durable": True, **flags}).queue


def new_exchange(channel, kind, arguments=None, name=None, **flags):
    name = name or next(NAMES)
    channel.call("exchange.declare", exchange=name, type=kind, arguments=arguments, durable=True, **flags)
    return name


def bound_queue(channel, exchange, key="", match=None, **flags):
    queue = new_queue(channel, **flags)
    channel.call("queue.bind", queue=queue, exchange=exchange, key=key, arguments=match)
    return queue


def dying_into(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def exists(beside, queue):
    """Asks on a channel of its own, since a no closes that."""
    channel = beside.connection.channel(confirms=False)
    try:
        channel.counts(queue)
        channel.close()
    except Closed as closed:
        assert closed.code in (404, 405), closed
        return closed.code == 405
    return True


def wait_until_whole(nodes):
    until("they see each other", lambda: all(node.alive() == len(nodes) for node in nodes))
    for node in nodes:
        node.wait_for_copies()


class AmqpCase(Case):
    def mesh(self, count, *flags):
        flags = [*flags, f"--cluster-name={self.dir.name}"]
        nodes = [self.node(*flags, data="n0")]
        nodes += [self.node(*flags, f"--join={nodes[0].gossip}", data=f"n{number}") for number in range(1, count)]
        wait_until_whole(nodes)
        return nodes

    def dial(self, node, **options):
        connection = Connection(node.tcp, **options)
        self.addCleanup(connection.socket.close)
        return connection

    def channel(self, node, confirms=True, **login):
        """A channel on a connection of its own."""
        return self.dial(node).open(**login).channel(confirms)

    @contextlib.contextmanager
    def closes(self, what, code, says=""):
        with self.assertRaises(Closed) as caught:
            yield
        closed = caught.exception
        self.assertEqual((closed.what, closed.code), (what, code), closed.text)
        self.assertRegex(closed.text, r"^[A-Z_]+ - ")
        self.assertIn(says, closed.text)

    @contextlib.contextmanager
    def refused(self, beside, code, says=""):
        """Give a new channel, which what is done with it has to close. The channel `beside` it goes on."""
        channel = beside.connection.channel()
        with self.closes("channel", code, says):
            yield channel
        beside.call("basic.qos")

    def exactly(self, channel, deliveries, count):
        channel.receive(deliveries, count)
        channel.connection.idle()
        self.assertEqual(len(deliveries), count, bodies(deliveries))
        return deliveries


class TwoNodes(AmqpCase):
    """The tests of a class share two nodes. Each gets the channel `here` at one, and `there` at the other."""

    @classmethod
    def setUpClass(cls):
        mesh = Mesh(2, "--min-free-disk=0").__enter__()
        cls.addClassCleanup(mesh.__exit__)
        cls.nodes = mesh.nodes
        wait_until_whole(cls.nodes)

    def setUp(self):
        super().setUp()
        self.here, self.there = map(self.channel, self.nodes)
