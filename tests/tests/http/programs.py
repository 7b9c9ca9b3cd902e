"""Programs that speak only HTTP: the manual's recipes, other people's SDKs, and tools that read the OpenAPI document."""

import contextlib
import itertools
import json
import multiprocessing
import os
import re
import sqlite3
import sys
import threading
import time
from http.client import HTTPException
from pathlib import Path
from urllib.request import Request, urlopen

from cloudevents.v1.conversion import to_binary
from cloudevents.v1.http import CloudEvent, from_http
from opentelemetry import baggage, propagate, trace
from opentelemetry.sdk.trace import TracerProvider

from harness import BRUIT, ROOT, Case, main_in_namespaces, request, until

TOOLS = Path(sys.executable).parent


class TwoNodes(Case):
    def mesh(self, *flags):
        """Start two nodes. The second gets the flags."""
        first = self.node(data="first")
        second = self.node(f"--join={first.gossip}", *flags, data="second")
        until("they see each other", lambda: first.alive() == second.alive() == 2)
        return first, second


def recipes_at(node):
    """Run the code of the manual's page, and return what it defines."""
    defined = {}
    for code in re.findall(r"```python\n(.*?)```", (ROOT / "node/manual/recipes.md").read_text(), re.S):
        exec(code.replace("127.0.0.1:4151", node.http), defined)
    return defined


def pulled(node, topic, channel):
    status, answer = request(node.http, f"/pull?topic={topic}&channel={channel}&n=100", "POST")
    assert status == 200, answer
    return [message["body"] for message in answer["messages"]]


class Recipes(TwoNodes):
    def test_a_reply_comes_from_another_node(self):
        caller, service = map(recipes_at, self.mesh())
        over = threading.Event()
        self.addCleanup(over.set)

        def serve():
            while not over.is_set():
                service["serve_one"](lambda body: over.set() or body.upper())

        threading.Thread(target=serve, daemon=True).start()
        self.assertEqual(caller["ask"]("anybody there?"), "ANYBODY THERE?")

    def test_a_recurring_job_is_scheduled_once_by_all_instances(self):
        nodes = self.mesh()
        instances = [recipes_at(node)["schedule_next"] for node in nodes]
        tomorrow = (int(time.time()) // 3600 + 24) * 3600

        def schedule():
            for seconds, schedule_next in itertools.product([0, 3599.5, 3600], instances):
                schedule_next(tomorrow + seconds)
            return [sum(node.channel("reports").get(count, 0) for node in nodes) for count in ("message_count", "deferred_count")]

        until("two runs are scheduled", lambda: schedule() == [2, 2])
        self.call(BRUIT, "cancel", "reports", f"--contains={tomorrow + 3600}", "--yes", BRUIT_NODE=nodes[0].http)
        self.assertEqual(schedule(), [2, 1])
        self.call(BRUIT, "promote", "reports", "--yes", BRUIT_NODE=nodes[0].http)
        self.assertEqual(until("a run is due", lambda: pulled(nodes[1], "reports", "render")), [str(tomorrow + 7200)])

    def test_an_outbox_publishes_what_was_committed_once(self):
        node = self.node()
        node.create("orders", "billing")
        recipes = recipes_at(node)
        db = sqlite3.connect(":memory:")
        self.addCleanup(db.close)
        db.executescript("""
            CREATE TABLE orders (body);
            CREATE TABLE outbox (id, body CHECK (body != 'rolled back'));
            CREATE TRIGGER crash BEFORE DELETE ON outbox BEGIN SELECT RAISE(ABORT, 'crash'); END;
        """)
        recipes["place_order"](db, "first")
        self.assertRaises(sqlite3.IntegrityError, recipes["place_order"], db, "rolled back")
        self.assertRaises(sqlite3.IntegrityError, recipes["send_outbox"], db)
        db.execute("DROP TRIGGER crash")
        recipes["send_outbox"](db)
        self.assertEqual(node.channel("orders")["message_count"], 1)
        self.assertEqual(pulled(node, "orders", "billing"), ["first"])
        self.assertEqual(db.execute("SELECT body FROM orders").fetchall(), [("first",)])

    def test_each_payment_is_applied_once_through_crashes_of_reader_and_nodes(self):
        nodes = list(self.mesh())
        recipes_at(nodes[0])
        for target in ["key=home&value=one", "key=dedupe&value=1h+by+body"]:
            nodes[0].post(f"/policies/set?pattern=payments&{target}")
        path = self.dir / "accounts.db"
        with contextlib.closing(sqlite3.connect(path)) as db:
            db.executescript("CREATE TABLE positions (topic PRIMARY KEY, position); CREATE TABLE accounts (id PRIMARY KEY, balance);")
            with db:
                db.executemany("INSERT INTO accounts VALUES (?, 0)", [[number] for number in range(1200)])

        def read(apply_payments, crashes_at):
            db, statements = sqlite3.connect(path), itertools.count()
            db.set_trace_callback(lambda _: next(statements) == crashes_at and os._exit(1))
            while True:
                with contextlib.suppress(OSError, HTTPException):
                    apply_payments(db)
                time.sleep(0.01)

        def balances():
            with contextlib.closing(sqlite3.connect(path, timeout=60)) as db:
                return dict(db.execute("SELECT balance, count(*) FROM accounts GROUP BY balance"))

        def reader_at(node, crashes_at):
            reader = multiprocessing.get_context("fork").Process(target=read, args=[recipes_at(node)["apply_payments"], crashes_at])
            reader.start()
            self.addCleanup(reader.kill)
            return reader

        for turn in range(4):
            victim, other = nodes[turn % 2], nodes[1 - turn % 2]
            payments = "\n".join(json.dumps({"account": number, "amount": 1}) for number in range(300 * turn, 300 * turn + 300))
            until("they are published", lambda node=victim, body=payments: request(node.http, "/mpub?topic=payments", "POST", body.encode())[0] == 200)
            for node in nodes:
                node.wait_for_copies()
            reader = reader_at(other, crashes_at=150 + turn)
            victim.crash()
            reader.join(60)
            self.assertEqual(reader.exitcode, 1, "it has died inside a transaction")
            nodes[turn % 2] = self.node(f"--join={other.gossip}", data=["first", "second"][turn % 2])
            until("they see each other", lambda: all(node.alive() == 2 for node in nodes))

        reader_at(nodes[0], crashes_at=None)
        until("all are applied", lambda: 0 not in balances())
        self.assertEqual(balances(), {1: 1200})


class Sdks(TwoNodes):
    def pushed(self, headers, body):
        """Publish at one node, and return the request that the application beside the other one gets."""
        address, seen = self.server(lambda _: (200, {}))
        first, _ = self.mesh(f"--push=orders/billing=http://{address}/")
        urlopen(Request(f"http://{first.http}/publish?topic=orders", body, headers)).close()
        until("the application is called", lambda: seen)
        return seen[0]

    def test_a_trace_goes_on_behind_the_queue(self):
        headers = {}
        with TracerProvider().get_tracer("shop").start_as_current_span("checkout") as span:
            propagate.inject(headers, baggage.set_baggage("customer", "Zoë & Co"))
        context = propagate.extract(self.pushed(headers, b"{}").headers)
        sent, parent = span.get_span_context(), trace.get_current_span(context).get_span_context()
        self.assertEqual((parent.trace_id, parent.span_id), (sent.trace_id, sent.span_id))
        self.assertEqual(baggage.get_baggage("customer", context), "Zoë & Co")

    def test_a_cloud_event_arrives_whole(self):
        attributes = {"type": "order.paid", "source": "/shop", "subject": "17", "datacontenttype": "application/json"}
        event = CloudEvent(attributes, {"total": 12.5, "name": "Zoë"})
        arrived = self.pushed(*to_binary(event))
        self.assertEqual(from_http(dict(arrived.headers), arrived.body), event)


GENERATED_WORKER = """
import io, sys
from client import Client
from client.api.default import post_ack, post_publish, post_pull
from client.types import File

client = Client(f"http://{sys.argv[1]}")
post_publish.sync(client=client, topic="orders", body=File(io.BytesIO(b"hello")))
[message] = post_pull.sync(client=client, topic="orders", channel="billing").messages
print(message.body, post_ack.sync(client=client, topic="orders", channel="billing", receipt=message.receipt).done)
"""


class OpenApi(Case):
    def setUp(self):
        super().setUp()
        self.served = self.node()
        (self.dir / "openapi.json").write_text(json.dumps(self.served.get("/openapi.json")))

    def test_the_document_is_valid_and_a_generated_client_works(self):
        self.call(TOOLS / "openapi-spec-validator", "openapi.json")
        generate = [TOOLS / "openapi-python-client", "generate", "--path=openapi.json", "--meta=none"]
        self.call(*generate, "--output-path=client", "--fail-on-warning", PATH=f"{TOOLS}:/usr/bin:/bin")
        self.assertEqual(self.call(sys.executable, "-c", GENERATED_WORKER, self.served.http), "hello 1\n")

    def test_no_generated_request_gets_a_server_error(self):
        # Otherwise each pull would wait for ten seconds.
        (self.dir / "schemathesis.toml").write_text('[parameters]\nwait = "1ms"\n')
        # These contact other hosts, take the node out of service, or answer without end.
        left_out = "--exclude-path-regex=^/(config|debug|mesh/(join|leave|drain))"
        checks = ["--checks=not_a_server_error", "--phases=fuzzing", "--max-examples=10", "--seed=1"]
        self.call(TOOLS / "schemathesis", "run", "openapi.json", f"--url=http://{self.served.http}", left_out, *checks)
        self.assertNotIn("panicked", self.served.log())


main_in_namespaces()
