"""AMQP's queues and exchanges are topics to NSQ, HTTP and SQS."""

import base64
import json
import unittest

from amqp_case import TwoNodes, bodies, bound_queue, new_exchange, new_queue
from harness import Connection, request


class Protocols(TwoNodes):
    def nsq(self):
        connection = Connection(self.nodes[0].tcp)
        self.addCleanup(connection.close)
        return connection

    def http(self, target, body=None, headers=None):
        status, answer = request(self.nodes[0].http, target, "POST", body, headers)
        self.assertEqual(status, 200, answer)
        return answer

    def sqs(self, action, queue, **parameters):
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        return self.http("/", json.dumps({"QueueUrl": f"http://localhost/000000000000/{queue}", **parameters}), headers)

    def publish_by_each(self, topic, channel):
        self.nsq().publish(topic, b"nsq")
        self.http(f"/publish?topic={topic}", "http", {"Bruit-Header-Country": "de"})
        self.sqs("SendMessage", f"{topic}/{channel}", MessageBody="sqs")

    def test_they_publish_to_a_queue(self):
        queue = new_queue(self.there)
        self.publish_by_each(queue, "amqp")
        got = self.exactly(self.there, self.there.consume(queue), 3)
        self.assertEqual((bodies(got), got[1].headers["country"]), ([b"nsq", b"http", b"sqs"], "de"))

    def test_they_publish_to_an_exchange_whose_queues_are_at_another_node(self):
        exchange = new_exchange(self.there, "fanout")
        queues = [bound_queue(self.there, exchange), bound_queue(self.there, exchange, name="", exclusive=True)]
        # An SQS queue is a channel.
        self.http(f"/declare?topic=amq.x.{exchange}&channel=sqs")
        self.publish_by_each(f"amq.x.{exchange}", "sqs")
        for queue in queues:
            self.assertEqual(bodies(self.exactly(self.there, self.there.consume(queue), 3)), [b"nsq", b"http", b"sqs"])

    def test_a_header_is_their_routing_key(self):
        exchange = new_exchange(self.there, "topic")
        queues = [bound_queue(self.there, exchange, "order.*", **flags) for flags in ({}, {"exclusive": True})]
        for key in ("user.joined", "order.paid"):
            self.http(f"/publish?topic=amq.x.{exchange}", key, {"Bruit-Header-amqp.routing-key": key})
        for queue in queues:
            self.assertEqual([(it.key, it.body) for it in self.there.take_all(queue)], [("order.paid", b"order.paid")])

    def test_they_read_the_topic_of_a_queue_and_take_nothing_from_it(self):
        queue = new_queue(self.there)
        subscriber = self.nsq().subscribe(queue, "nsq", 1)
        for channel in ("http", "sqs"):
            self.http(f"/declare?topic={queue}&channel={channel}")
        self.there.publish(queue, b"order", headers={"country": "de"})

        self.assertEqual(next(subscriber.messages()), b"order")
        [pulled] = self.http(f"/pull?topic={queue}&channel=http&wait=20s")["messages"]
        self.assertEqual((pulled["body"], pulled["headers"]["country"]), ("order", "de"))
        [received] = self.sqs("ReceiveMessage", f"{queue}/sqs", WaitTimeSeconds=20)["Messages"]
        self.assertEqual(received["Body"], "order")
        self.assertEqual(bodies(self.there.take_all(queue)), [b"order"])

    def test_damaged_properties_from_another_protocol_break_no_consumer(self):
        queue = new_queue(self.there)
        damaged = [b"\xff", b"\xff\xff\1", b"\x20\0\xff\xff\xff\xff", b"\x20\0\0\0\0\3\1k?"]
        for properties in damaged:
            self.http(f"/publish?topic={queue}", "x", {"Bruit-Base64-amqp.properties": base64.b64encode(properties).decode()})
        self.http(f"/publish?topic={queue}", "x", {"Bruit-Header-amqp.routing-key": "k" * 300})
        self.http(f"/publish?topic={queue}", "x", {"Bruit-Base64-amqp.exchange": "YQBi"})
        self.assertEqual(bodies(self.there.take_all(queue)), [b"x"] * (len(damaged) + 2))

    def test_deleting_its_channel_deletes_a_queue_with_its_bindings(self):
        exchange = new_exchange(self.there, "fanout")
        queue = bound_queue(self.there, exchange)
        self.there.consume(queue)
        self.http(f"/channel/delete?topic={queue}&channel=amqp")
        self.there.wait("it is cancelled", lambda: self.there.cancelled)
        self.assertEqual(self.there.outcome("", exchange=exchange), "return")


unittest.main()
