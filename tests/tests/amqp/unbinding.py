"""A binding is owed what was confirmed while it stood, even by a node that hears of it only after its removal."""

import signal
import time
import unittest

from amqp_case import AmqpCase, bodies, bound_queue, new_exchange, new_queue, wait_until_whole
from harness import BRUIT, until


def kept(node):
    """The policies that stand for removed bindings and exchanges."""
    return [it for it in node.get("/policies")["policies"] if it["key"].startswith(("amqp-unbound", "amqp-deleted"))]


def confirm(channel, key, body, exchange=""):
    """Publish without `mandatory`: the node may know of no binding."""
    channel.outcomes.clear()
    channel.post(key, body, exchange)
    channel.wait("it is confirmed", lambda: channel.outcomes)
    assert channel.outcomes[0].name == "basic.ack"


class Apart(AmqpCase):
    """Two nodes take turns at running, so that neither hears of the other."""

    def again(self, node):
        node = node.again()
        self.addCleanup(node.crash)
        return node

    def test_lasting_queues(self):
        binder, publisher = self.mesh(2, "--copies=1")
        channel = self.channel(binder)
        names = ["known", "unbound", "deleted", "auto-delete", "replaced"]
        for name in names:
            new_exchange(channel, "fanout", name=name, auto_delete=name == "auto-delete")
            new_queue(channel, name=name)
        channel.call("queue.bind", queue="known", exchange="known")
        publisher.stop()
        for name in names[1:]:
            channel.call("queue.bind", queue=name, exchange=name)
        binder.stop()

        publisher = self.again(publisher)
        for name in names:
            confirm(self.channel(publisher), "", b"owed", exchange=name)
        publisher.stop()

        binder = self.again(binder)
        channel = self.channel(binder)
        for name in ("known", "unbound", "auto-delete", "replaced"):
            channel.call("queue.unbind", queue=name, exchange=name)
        channel.call("exchange.delete", exchange="deleted")
        channel.call("queue.delete", queue="replaced")
        new_queue(channel, name="replaced")
        binder.stop()

        publisher = self.again(publisher)
        time.sleep(5)  # Longer than clocks may differ unnoticed.
        confirm(self.channel(publisher), "", b"too late", exchange="unbound")
        binder = self.again(binder)
        binder.post(f"/mesh/join?peer={publisher.gossip}")
        channel = self.channel(binder)
        until("the records and marks are gone", lambda: binder.alive() == 2 and not kept(binder), timeout=120)

        got = {name: bodies(channel.take_all(name)) for name in names}
        self.assertEqual(got, {**dict.fromkeys(names, [b"owed"]), "replaced": []})
        for node in (binder, publisher):
            until("the topics are gone", lambda: not {"amq.x.deleted", "amq.x.auto-delete"} & set(node.get("/topics")["topics"]))  # noqa: B023

    def test_a_late_binding_leads_on_through_those_that_were_known(self):
        binder, publisher = self.mesh(2, "--copies=1")
        channel = self.channel(binder)
        outer, inner = new_exchange(channel, "fanout"), new_exchange(channel, "fanout")
        known, late = bound_queue(channel, inner), new_queue(channel)
        publisher.stop()
        channel.call("exchange.bind", destination=inner, source=outer)
        channel.call("queue.bind", queue=late, exchange=inner)
        binder.stop()

        publisher = self.again(publisher)
        confirm(self.channel(publisher), "", b"owed", exchange=outer)
        binder = self.again(binder)
        binder.post(f"/mesh/join?peer={publisher.gossip}")
        channel, got = self.channel(binder), {known: [], late: []}

        def has_arrived(queue):
            got[queue] += bodies(channel.take_all(queue))
            return got[queue]

        until("both have it", lambda: has_arrived(late) and has_arrived(known))
        self.assertEqual(got, {known: [b"owed"], late: [b"owed"]})

    def test_each_late_binding_is_owed_only_what_came_after_it(self):
        nodes = self.mesh(3)
        binder, publisher = map(self.channel, nodes[:2])
        exchange = new_exchange(binder, "fanout")
        first = bound_queue(binder, exchange)
        queues = [new_queue(binder) for _ in range(3)]
        confirm(publisher, "", b"old", exchange=exchange)
        time.sleep(3)  # Longer than clocks may differ unnoticed.

        # It dies before it has saved that this binding came in time. The others come while it is away, and just after.
        binder.call("queue.bind", queue=queues[0], exchange=exchange)
        nodes[1].crash()
        binder.call("queue.bind", queue=queues[1], exchange=exchange)
        again = self.again(nodes[1])
        until("it is back", lambda: again.alive() == 3)
        binder.call("queue.bind", queue=queues[2], exchange=exchange)
        confirm(self.channel(again), "", b"new", exchange=exchange)

        time.sleep(8)  # Longer than a node waits to be told the age of a change.
        self.assertEqual([set(bodies(binder.take_all(it))) for it in [first, *queues]], [{b"old", b"new"}, *[{b"new"}] * 3])

    def test_a_node_that_retires_before_it_hears_of_a_binding_is_reported(self):
        binder, *others = self.mesh(3)
        channel = self.channel(binder)
        exchange, queue = new_exchange(channel, "fanout"), new_queue(channel)
        for node in others:
            node.crash()
        until("both are down", lambda: [it["state"] for it in binder.get("/mesh/members")["members"]].count("down") == 2)
        channel.call("queue.bind", queue=queue, exchange=exchange)
        binder.send_signal(signal.SIGSTOP)

        retiring, stays = map(self.again, others)
        stays.post(f"/mesh/join?peer={retiring.gossip}")
        publisher = self.channel(retiring)
        confirm(publisher, "", b"owed", exchange=new_exchange(publisher, "fanout", name=exchange))
        self.call(BRUIT, "drain", "--wait", f"--node={retiring.http}")
        retiring.stop()
        binder.send_signal(signal.SIGCONT)
        binder.post(f"/mesh/join?peer={stays.gossip}")
        until("it is reported", lambda: "routes_missed" in str(binder.get("/events")))


class Together(AmqpCase):
    def test_a_whole_mesh_keeps_nothing_and_a_member_that_is_away_repeats_nothing(self):
        nodes = self.mesh(3)
        here, there = map(self.channel, nodes[:2])
        for is_whole in (True, False):
            exchange = new_exchange(here, "fanout")
            queue = bound_queue(here, exchange)
            confirm(there, "", b"bound", exchange=exchange)
            here.call("queue.unbind", queue=queue, exchange=exchange)
            confirm(there, "", b"unbound", exchange=exchange)
            here.call("exchange.delete", exchange=exchange)
            self.assertEqual(not kept(nodes[0]), is_whole)
            if is_whole:
                # The node that stops knows a binding that is made anew several times in its absence.
                again = bound_queue(here, new_exchange(here, "fanout", name="again"))
                confirm(there, "", b"once", exchange="again")
                nodes[2].stop()
        for _ in range(3):
            here.call("exchange.delete", exchange="again")
            confirm(there, "", b"while unbound", exchange=new_exchange(here, "fanout", name="again"))
            here.call("queue.bind", queue=again, exchange="again")

        nodes[2] = nodes[2].again()
        self.addCleanup(nodes[2].crash)
        nodes[2].post(f"/mesh/join?peer={nodes[0].gossip}")
        # A publish that meets the deletion of its exchange makes the topic again.
        nodes[1].post("/pub?topic=amq.x.stray", "x")
        confirm(there, "", b"x", exchange="amq.fanout")
        exchanges = lambda: {it for it in nodes[0].get("/topics")["topics"] if it.startswith("amq.x.")}
        until("it is known", lambda: "amq.x.stray" in exchanges())
        until("nothing else is kept", lambda: (exchanges(), len(kept(nodes[0]))) == ({"amq.x.again", "amq.x.amq.fanout"}, 1), timeout=120)
        self.assertEqual([bodies(here.take_all(it)) for it in (queue, again)], [[b"bound"], [b"once"]])

    def test_a_node_that_has_heard_of_a_binding_retires_without_a_report(self):
        binder, retiring, _ = self.mesh(3)
        channel = self.channel(binder)
        bound_queue(channel, new_exchange(channel, "fanout"))
        self.call(BRUIT, "drain", "--wait", f"--node={retiring.http}")
        until("it has gone", lambda: len(binder.get("/mesh/members")["members"]) == 2)
        time.sleep(1)
        self.assertNotIn("routes_missed", str(binder.get("/events")))

    def test_an_exclusive_queue_gets_what_was_held_up_but_nothing_later(self):
        nodes = self.mesh(3)
        owner, publisher = self.channel(nodes[2]), self.channel(nodes[1])
        queue = new_queue(owner, name="", exclusive=True)
        got = owner.consume(queue)
        for name in ("unbound", "deleted"):
            owner.call("queue.bind", queue=queue, exchange=new_exchange(owner, "fanout", name=name))

        # The first waits in the socket, and the others behind it at their publisher's node.
        nodes[2].send_signal(signal.SIGSTOP)
        confirm(publisher, queue, b"first")
        for name in ("unbound", "deleted"):
            confirm(publisher, "", name.encode(), exchange=name)
        nodes[1].send_signal(signal.SIGSTOP)
        nodes[2].send_signal(signal.SIGCONT)
        owner.call("queue.unbind", queue=queue, exchange="unbound")
        owner.call("exchange.delete", exchange="deleted")
        nodes[1].send_signal(signal.SIGCONT)
        self.assertEqual(bodies(owner.receive(got, 3)), [b"first", b"unbound", b"deleted"])

        wait_until_whole(nodes)
        other = self.channel(nodes[2])
        bound_queue(other, new_exchange(other, "fanout", name="deleted"), name="", exclusive=True)
        for name in ("unbound", "deleted"):
            confirm(publisher, "", b"too late", exchange=name)
        self.exactly(owner, got, 3)


unittest.main()
