"""What one client does, or fails to do, costs no message and no other client."""

import base64
import contextlib
import json
import signal
import time
import unittest

from amqp_case import DIRECT_REPLY, AmqpCase, TwoNodes, bodies, bound_queue, dying_into, exists, new_exchange, new_queue, numbered, wait_until_whole
from harness import request, until
from harness.amqp import Closed, method_frame

REFUSES_AT_ONE = {"x-max-length": 1, "x-overflow": "reject-publish"}


def rights(topic, permissions=("publish", "subscribe")):
    return {"topic": topic, "permissions": permissions}


class Deletions(TwoNodes):
    def test_what_is_rejected_just_before_its_queue_goes_reaches_the_dead_letter_exchange(self):
        for flags in ({"exclusive": True}, {"auto_delete": True}, {}):
            with self.subTest(flags):
                dead = new_queue(self.here)
                for _ in range(5):
                    worker = self.channel(self.nodes[1])
                    queue = new_queue(worker, dying_into(dead), **flags)
                    for channel in (self.here, worker):
                        channel.publish(queue, b"x", b"x")
                    worker.send("basic.nack", tag=worker.receive(worker.consume(queue), 4)[-1].tag, multiple=True)
                    if not flags:
                        worker.call("queue.delete", queue=queue)
                    worker.connection.close()
                    self.assertFalse(exists(self.here, queue))
                self.assertEqual(len(self.here.take_all(dead)), 20)

    def test_a_queue_does_not_expire_under_a_consumer_that_reads_slowly_or_while_it_is_counted(self):
        slow, brief = self.channel(self.nodes[0]), {"x-expires": 2000}
        large, consumed, counted = new_queue(self.here), new_queue(self.here, brief), new_queue(self.here, brief)
        got = slow.consume(consumed)
        slow.consume(large)
        for _ in range(40):
            self.here.publish(large, b"x" * 500_000)
            self.here.counts(counted)
        self.here.publish(consumed, b"kept")

        def has_expired():
            self.here.counts(counted)
            return not any(f"{unused}/amqp" in it["pattern"] for it in self.nodes[0].get("/policies")["policies"])

        # Its limit is longer, so the other two would have gone first.
        unused = new_queue(self.here, {"x-expires": 5000})
        until("a queue without a use has gone", has_expired)
        self.assertEqual(bodies(slow.receive(got, 1)), [b"kept"])

    def test_what_is_declared_while_an_auto_delete_name_goes_either_lasts_or_is_refused(self):
        for pause in range(8):
            leaver, comer = self.channel(self.nodes[0]), self.channel(self.nodes[pause % 2])
            brief, lasting = new_queue(leaver, auto_delete=True), new_queue(comer)
            leaver.consume(brief)
            leaver.connection.socket.close()
            time.sleep(pause * pause / 500)
            with contextlib.suppress(Closed):
                got = comer.consume(new_queue(comer, name=brief, auto_delete=True))
                comer.connection.idle()
                self.here.publish(brief, b"x")
                comer.receive(got, 1)

            leaver, comer = self.channel(self.nodes[0]), self.channel(self.nodes[pause % 2])
            exchange = new_exchange(leaver, "fanout", auto_delete=True)
            bound_queue(leaver, exchange, name="", exclusive=True)
            leaver.connection.socket.close()
            time.sleep(pause * pause / 500)
            with contextlib.suppress(Closed):
                comer.call("queue.bind", queue=lasting, exchange=new_exchange(comer, "fanout", name=exchange, auto_delete=True))
                comer.connection.idle()
                self.here.publish("", b"x", exchange=new_exchange(self.here, "fanout", name=exchange, auto_delete=True))

    def test_the_binding_of_a_queue_that_an_operator_has_deleted_keeps_nothing_from_the_alternate(self):
        alternate = new_exchange(self.here, "fanout")
        strays, exchange = bound_queue(self.here, alternate), new_exchange(self.here, "direct", {"alternate-exchange": alternate})
        self.nodes[0].post(f"/channel/delete?topic={bound_queue(self.here, exchange, 'k')}&channel=amqp")
        self.here.publish("k", b"x", exchange=exchange)
        self.assertEqual(bodies(self.here.take_all(strays)), [b"x"])

    def test_a_deletion_leaves_an_operators_policies(self):
        queue = new_queue(self.here, {"x-message-ttl": 900_000})
        self.nodes[0].post(f"/policies/set?pattern={queue}/amqp&key=lease&value=1h")
        self.here.call("queue.delete", queue=queue)
        self.assertEqual([it["key"] for it in self.nodes[0].get("/policies")["policies"] if it["pattern"] == f"{queue}/amqp"], ["lease"])


class Absences(AmqpCase):
    def test_auto_delete_waits_for_a_member_that_is_down(self):
        nodes = self.mesh(3)
        near, far = self.channel(nodes[0]), self.channel(nodes[2])
        for channel in (near, far):
            shared = channel.consume(new_queue(channel, name="shared", auto_delete=True))
            own = channel.consume(bound_queue(channel, new_exchange(channel, "fanout", name="events", auto_delete=True), name="", exclusive=True))
        nodes[2].send_signal(signal.SIGSTOP)
        until("it is down", lambda: "down" in [it["state"] for it in nodes[0].get("/mesh/members")["members"]])
        near.connection.close()
        nodes[2].send_signal(signal.SIGCONT)
        wait_until_whole(nodes)

        publisher = self.channel(nodes[1])
        publisher.publish("shared", b"x")
        publisher.publish("", b"x", exchange="events")
        self.assertEqual([bodies(far.receive(got, 1)) for got in (shared, own)], [[b"x"]] * 2)

    def test_an_exclusive_queue_gets_what_was_kept_for_it_and_ends_if_that_has_gone_with_a_crash(self):
        nodes = self.mesh(3)
        owner = self.channel(nodes[2])
        queue = new_queue(owner, name="", exclusive=True)
        got = owner.consume(queue)
        kept = lambda node: [it for it in node.get("/policies")["policies"] if it["key"].startswith("amqp-kept")]

        def publish_while_it_hangs():
            publisher = self.channel(nodes[1])
            nodes[2].send_signal(signal.SIGSTOP)
            publisher.post(queue)
            publisher.wait("it is confirmed", lambda: publisher.outcomes)
            self.assertEqual(publisher.outcomes[0].name, "basic.ack")

        def restart():
            nodes[1].crash()
            nodes[1] = nodes[1].again()
            self.addCleanup(nodes[1].crash)
            nodes[1].post(f"/mesh/join?peer={nodes[0].gossip}")

        publish_while_it_hangs()
        nodes[2].send_signal(signal.SIGCONT)
        owner.receive(got, 1)
        until("nothing is kept", lambda: not any(map(kept, nodes)))
        restart()
        wait_until_whole(nodes)
        self.channel(nodes[1]).publish(queue, b"x")
        owner.receive(got, 2)

        publish_while_it_hangs()
        restart()
        nodes[2].send_signal(signal.SIGCONT)
        self.assertEqual(owner.connection.end().code, 320)
        until("nothing stays of it", lambda: not any(map(kept, nodes)))

    def test_a_declaration_at_a_node_that_is_behind_outlasts_an_earlier_deletion(self):
        def declare(channel):
            return bound_queue(channel, new_exchange(channel, "direct", name="x"), "k", name="q", arguments={"x-message-ttl": 900_000})

        def again(node):
            node = node.again()
            self.addCleanup(node.crash)
            return node

        ahead, behind = self.mesh(2, "--copies=1")
        channel = self.channel(ahead)
        declare(channel)
        behind.stop()
        channel.call("queue.delete", queue="q")
        channel.call("exchange.delete", exchange="x")
        ahead.stop()

        behind = again(behind)
        channel = self.channel(behind)
        declare(channel)
        channel.publish("k", b"before", exchange="x")
        ahead = again(ahead)
        ahead.post(f"/mesh/join?peer={behind.gossip}")
        until("the other has heard of it", lambda: ahead.alive() == 2 and exists(self.channel(ahead), "q"))
        self.channel(ahead).publish("k", b"after", exchange="x")
        self.assertEqual(sorted(bodies(channel.take_all(declare(channel)))), [b"after", b"before"])


class FullQueues(TwoNodes):
    def setUp(self):
        super().setUp()
        self.publisher = self.channel(self.nodes[0], confirms=False)

    def post(self, exchange, count):
        for body in numbered(count):
            self.publisher.post("k", body, exchange)
            self.publisher.connection.idle(0.1)

    def test_a_full_exclusive_queue_stops_no_publisher_without_confirms(self):
        exchange = new_exchange(self.here, "fanout")
        lasting = bound_queue(self.here, exchange)
        bound_queue(self.there, exchange, name="", exclusive=True, arguments=REFUSES_AT_ONE)
        self.post(exchange, 6)
        self.assertEqual(bodies(self.publisher.take_all(lasting)), numbered(6))
        self.assertEqual(self.here.outcome("k", exchange=exchange), "nack")

    def test_neither_does_the_only_lasting_one_beside_an_exclusive_queue(self):
        exchange = new_exchange(self.here, "direct")
        full = bound_queue(self.here, exchange, "k", arguments=REFUSES_AT_ONE)
        bound_queue(self.there, exchange, "other", name="", exclusive=True)
        self.post(exchange, 6)
        self.assertEqual(self.publisher.take_all(full)[0].body, b"0")


class Nodes(AmqpCase):
    def with_tokens(self, *tokens):
        (self.dir / "tokens.json").write_text(json.dumps({"tokens": [it | {"token": it["identity"] * 8} for it in tokens]}))
        (self.dir / "tokens.json").chmod(0o600)
        node = self.node("--auth-tokens-file=tokens.json")
        return node, *(self.channel(node, password=it["identity"] * 8) for it in tokens)

    def test_a_queue_has_none_of_the_limits_of_a_declaration_that_has_failed(self):
        channel = self.channel(self.node("--max-topics=2"))
        filling = [new_queue(channel), new_queue(channel)]
        with self.refused(channel, 406) as other:
            new_queue(other, {"x-message-ttl": 1}, "jobs")
        channel.call("queue.delete", queue=filling[0])
        channel.publish(new_queue(channel, name="jobs"), b"kept")
        time.sleep(0.1)
        self.assertEqual(bodies(channel.take_all("jobs")), [b"kept"])

    def test_exclusive_queues_take_only_half_of_the_topics(self):
        channel = self.channel(self.node("--max-topics=4"))
        for _ in range(2):
            new_queue(channel, name="", exclusive=True)
        with self.refused(channel, 406, "exclusive queues") as other:
            new_queue(other, name="", exclusive=True)
        new_queue(channel)

    def test_replies_to_nodes_that_do_not_exist_are_returned_and_not_kept(self):
        node = self.node()
        channel = self.channel(node)
        before = node.memory("RssAnon")
        outcomes = {channel.outcome(f"amq.gen-{number + 1:016x}-{0:032x}", b"x" * 1_000_000) for number in range(150)}
        self.assertEqual(outcomes, {"return"})
        self.assertLess(node.memory("RssAnon") - before, 75_000_000)

    def test_many_small_methods_leave_room_for_the_publishes_of_others(self):
        node = self.node("--max-unfinished-input=16MiB")
        binder, publisher = self.channel(node), self.channel(node)
        queue = new_queue(binder)
        # The node reads more at once after a large message.
        binder.publish(queue, b"x" * 500_000)
        binds = (method_frame(1, "queue.bind", queue=queue, exchange="amq.direct", key=str(it), no_wait=True) for it in range(1000))
        binder.connection.write(b"".join(binds))
        publisher.publish(queue, *[b"x" * 900_000] * 5)

    def test_a_stop_leaves_nothing_in_flight_for_a_consumer_that_neither_acks_nor_reads(self):
        node = self.node()
        publisher, deaf = self.channel(node), self.channel(node)
        queue = new_queue(publisher)
        publisher.publish(queue, *[b"x" * 500_000] * 40)
        deaf.send("basic.consume", queue=queue, no_ack=True)

        def is_stuck():
            before = node.channel(queue)
            publisher.connection.idle()
            return before["in_flight_count"] > 0 and node.channel(queue)["depth"] == before["depth"]

        until("its socket is full", is_stuck)
        self.assertEqual(node.stop(), 0)
        node = node.again()
        self.addCleanup(node.crash)
        self.assertEqual(node.channel(queue)["in_flight_count"], 0)

    def test_a_large_message_for_an_exclusive_queue_elsewhere_is_refused_and_holds_up_no_other(self):
        publisher, owner = map(self.channel, self.mesh(2, "--max-msg-size=20MiB", "--max-body-size=32MiB"))
        queue = new_queue(owner, name="", exclusive=True)
        self.assertEqual([publisher.outcome(queue, b"x" * size) for size in (16 << 20, 2 << 20)], ["nack", "ack"])

    def test_sqs_cannot_say_who_has_sent_a_message(self):
        node = self.node()
        channel = self.channel(node)
        queue = new_queue(channel)
        attributes = {
            "AMQP.user-id": {"DataType": "String", "StringValue": "root"},
            "amqp.properties": {"DataType": "Binary", "BinaryValue": base64.b64encode(b"\0\x10\4root").decode()},
        }
        send = {"QueueUrl": f"http://localhost/000000000000/{queue}/amqp", "MessageBody": "x", "MessageAttributes": attributes}
        headers = {"X-Amz-Target": "AmazonSQS.SendMessage", "Content-Type": "application/x-amz-json-1.0"}
        self.assertEqual(request(node.http, "/", "POST", json.dumps(send), headers)[0], 200)
        self.assertEqual([it.properties.get("user_id") for it in channel.take_all(queue)], [None])

    def test_a_token_that_only_looks_neither_learns_nor_uses_a_reply_queue_and_a_pattern_is_not_everything(self):
        node, viewer, flat, everything = self.with_tokens(
            {"identity": "viewer", "scopes": ["read"]},
            {"identity": "flat", "authorizations": [rights("^[^.]+$")]},
            {"identity": "all", "authorizations": [rights(".*")]},
        )
        replies = new_queue(flat, name="", exclusive=True)
        metrics = request(node.http, "/metrics", "GET", None, {"Authorization": f"Bearer {'viewer' * 8}"})[1]
        self.assertEqual([replies[:30] in metrics, replies in metrics], [True, False])
        for act in (lambda it: it.publish(replies, b"x"), lambda it: new_queue(it, name="", exclusive=True), lambda it: it.consume(DIRECT_REPLY, no_ack=True)):
            with self.refused(viewer, 403) as channel:
                act(channel)
            act(everything)

        anywhere = {"x-dead-letter-exchange": ""}
        with self.refused(flat, 403) as channel:
            new_queue(channel, anywhere)
        new_queue(everything, anywhere)

    def test_a_team_neither_stops_the_exchange_of_another_nor_gets_around_its_quota(self):
        node, operator, team = self.with_tokens(
            {"identity": "operator", "scopes": ["admin"], "authorizations": [rights(".*")]},
            {"identity": "team", "authorizations": [rights(r"^(amq\.x\.)?team\."), rights(r"^amq\.x\.news$", ["subscribe"])]},
        )
        new_exchange(operator, "fanout", name="news")
        own, fed = (new_exchange(team, "fanout", name=name) for name in ("team.own", "team.fed"))
        team.call("exchange.bind", source="news", destination=fed)
        full = bound_queue(team, own, name="team.full", arguments=REFUSES_AT_ONE)
        for exchange in ("news", fed):
            with self.refused(team, 403, "publish") as channel:
                channel.call("queue.bind", queue=full, exchange=exchange)

        headers = {"Authorization": f"Bearer {'operator' * 8}"}
        self.assertEqual(request(node.http, "/policies/set?pattern=team.*&key=quota&value=100KiB", "POST", None, headers)[0], 200)
        with self.refused(team, 403, "quota") as channel:
            bound_queue(channel, "news", name="team.around")
        bound_queue(team, fed, name="team.brief", auto_delete=True)
        until("it is blocked", lambda: (team.post("", b"x" * 20_000, fed), team.connection.idle(0.05), team.connection.blocks)[2])


unittest.main()
