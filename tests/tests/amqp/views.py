"""What an operator sees of AMQP's queues, in commands, findings, events and the log."""

import json
import re
import subprocess
import time
import unittest
import uuid

from amqp_case import NAMES, AmqpCase, TwoNodes, bodies, bound_queue, dying_into, new_exchange, new_queue
from harness import BRUIT, ENV, TIMEOUT, request, until


def bruit(node, *words, output="table"):
    line = [BRUIT, *words, f"--node={node.address()}", f"--output={output}"]
    done = subprocess.run(line, env=ENV, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.stdout, done
    return done.stdout


def rows(node, *words):
    """The cells of a table by its first column, in its order."""
    lines = [re.split(r"  +", line) for line in bruit(node, *words).splitlines()[1:]]
    return {name: cells for name, *cells in lines}


def findings(node):
    return [f"{it['what']} {it['says']}" for it in json.loads(bruit(node, "doctor", output="json"))]


class Names(TwoNodes):
    def found(self, queue, text):
        return [it["body"] for it in json.loads(bruit(self.nodes[1], "find", queue, text, output="json"))["messages"]]

    def test_a_message_is_found_by_the_whole_of_an_id_outside_its_body(self):
        queue, task, trace = new_queue(self.here), str(uuid.uuid4()), uuid.uuid4().hex
        others = {"content_type": "text/plain", "delivery_mode": 2, "priority": 1, "reply_to": "replies"}
        self.here.publish(queue, b"header", headers={"id": task, "parent_id": "parent"})
        self.here.publish(queue, b"correlation", correlation_id=task, headers={"a": 1}, **others)
        self.here.publish(queue, b"message", message_id=trace, correlation_id="c-17", expiration="900000", **others)
        self.assertEqual(self.found(queue, task), ["header", "correlation"])
        self.assertEqual([self.found(queue, text) for text in (trace, "c-17")], [["message"]] * 2)
        self.assertEqual([self.found(queue, text) for text in (task[:13], "parent", "replies")], [[]] * 3)

    def test_peek_shows_which_task_a_message_is(self):
        queue, task = new_queue(self.here), str(uuid.uuid4())
        self.here.publish(queue, b"x", headers={"argsrepr": "a" * 90, "id": task, "task": "shop.work"})
        self.assertIn(f"id: {task}, task: shop.work", bruit(self.nodes[1], "peek", f"{queue}/amqp"))

    def test_policies_have_full_names_and_the_wide_table_their_patterns(self):
        queue = new_queue(self.here, {"x-message-ttl": 900_000}, "billing: invoices (EU)")
        self.assertEqual(rows(self.nodes[1], "policy", "ls")["expire"][1], f"{queue}/amqp")
        self.assertRegex(bruit(self.nodes[1], "policy", "ls", output="wide"), r"billing__invoices__EU_\.\w+/amqp")

    def test_nothing_waits_in_an_exchange(self):
        exchange = new_exchange(self.here, "fanout")
        bound_queue(self.here, exchange)
        for _ in range(5):
            self.here.publish("", b"x", exchange=exchange)
            cells = rows(self.nodes[0], "topics")[f"{exchange} (exchange)"]
            self.assertEqual((cells[0], cells[-1]), ("0", "0"), cells)


class Letters(AmqpCase):
    def setUp(self):
        super().setUp()
        self.nodes = self.mesh(2, "--warn-unread=1s", "--warn-after=1s")
        self.here, self.there = map(self.channel, self.nodes)

    def test_a_delay_queue_needs_no_consumer_but_a_queue_that_had_one_does(self):
        arguments = {"x-message-ttl": 900_000, **dying_into("later")}
        delay, left, plain = (new_queue(self.here, it) for it in (arguments, arguments, None))
        self.here.publish(delay, b"oldest")
        worker = self.channel(self.nodes[0])
        self.here.publish(left, b"x")
        worker.receive(worker.consume(left), 1)
        until("the node has noticed it", lambda: self.nodes[0].get(f"/mesh/queues?topic={left}")["topics"][0]["channels"][0]["served_ms"])
        worker.connection.close()
        self.here.publish(plain, b"x")

        unread = lambda: {it.split()[0] for it in findings(self.nodes[1]) if "has no consumer" in it}
        until("both are reported", lambda: {left, plain} <= unread(), every=0.5)
        self.assertNotIn(delay, unread())
        for command, end in (("channels", "/amqp"), ("topics", "")):
            table = rows(self.nodes[1], command)
            self.assertEqual(list(table)[:2], [left + end, plain + end])
            self.assertEqual(["no consumer" in table[it + end][-1] for it in (left, delay)], [True, False])

    def test_letters_are_reported_by_the_name_of_their_queue_only_if_they_stay(self):
        target = new_queue(self.here)
        moving = new_queue(self.here, {"x-message-ttl": 1, **dying_into(target)})
        staying = new_queue(self.here, {"x-message-ttl": 1, **dying_into("nowhere")}, "no way: out")
        self.here.publish(staying, b"x")
        self.there.consume(target, no_ack=True)

        def events():
            for _ in range(200):
                self.here.post(moving)
            self.assertEqual([it for it in findings(self.nodes[0]) if moving in it and "dead letter" in it], [])
            return [it["text"] for it in self.nodes[0].get("/events")["events"] if "dead letter" in it["text"]]

        [event] = until("there is an event", events)
        self.assertRegex(event, r"^no way: out/amqp on \S+ has 1 dead letter")
        self.assertIn("no way: out / amqp has 1 dead letter.", findings(self.nodes[1]))
        self.assertNotIn("messages are dead letters now", self.nodes[0].log())

        # The mover is no consumer, and a worker is.
        table = rows(self.nodes[1], "channels")
        self.assertEqual([table[f"{moving}/amqp.dead"][-1], table[f"{staying}/amqp.dead"][-2:]], ["0", ["0", "dead letters"]])
        request(self.nodes[0].address(), f"/pull?topic={moving}&channel=amqp.dead&wait=0", "POST")
        self.assertEqual(rows(self.nodes[1], "channels")[f"{moving}/amqp.dead"][-1], "1")

    def test_rejected_messages_are_dead_letters_in_their_queue_and_go_back(self):
        exchange = new_exchange(self.here, "direct")
        target, _ = bound_queue(self.here, exchange, "failed"), bound_queue(self.here, exchange, "others")
        source = new_queue(self.here, {"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "failed"})
        self.here.publish(source, b"x", headers={"id": "7"})
        self.here.send("basic.reject", tag=until("it has come", lambda: self.here.get(source)).tag, requeue=False)

        until("it is reported", lambda: f"{target} / amqp has 1 dead letter." in findings(self.nodes[1]), every=0.5)
        self.assertEqual([it for it in findings(self.nodes[1]) if "has no consumer" in it], [])
        self.assertEqual(list(rows(self.nodes[1], "dead")), [f"{target}/amqp"])
        self.call(BRUIT, "dead", "redrive", f"{source}/amqp", f"--node={self.nodes[1].address()}")
        back = until("it is back", lambda: self.here.get(source, no_ack=True))
        self.assertEqual((back.body, back.headers["id"], back.exchange, back.key), (b"x", "7", "", source))
        self.assertEqual(self.here.counts(target)[0], 0)

    def test_a_queue_expires_only_once_its_letters_have_moved(self):
        target = next(NAMES)
        queue = new_queue(self.here, {"x-message-ttl": 1, "x-expires": 3000, **dying_into(target)})
        self.there.publish(queue, b"late")
        exists = lambda name: "amqp" in self.nodes[0].get(f"/channels?topic={name}")["channels"]
        # This one is younger, and has the same limit.
        empty = new_queue(self.here, {"x-expires": 3000, **dying_into(target)})
        until("the empty one has expired", lambda: not exists(empty))
        time.sleep(1)
        self.assertTrue(exists(queue))

        letters = self.here.consume(new_queue(self.here, name=target))
        until("the letter has moved", lambda: self.here.connection.idle() or letters)
        self.assertEqual(bodies(letters), [b"late"])
        until("its queue has expired", lambda: not exists(queue))


unittest.main()
