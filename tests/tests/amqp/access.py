"""Who gets in over AMQP, and what a token may do there."""

import contextlib
import json
import ssl

from amqp_case import DIRECT_REPLY, AmqpCase, bodies, bound_queue, new_exchange, new_queue
from harness import ENV, main_in_namespaces, request, until
from harness.amqp import Closed

EVERYTHING = [{"topic": ".*", "permissions": ["publish", "subscribe"]}]
# The names of queues and exchanges say what the token `app` may do with them.
TOKENS = [
    {"token": "operator-" * 3, "identity": "operator", "scopes": ["admin"], "authorizations": EVERYTHING},
    {"token": "app-" * 6, "identity": "app", "authorizations": [
        {"topic": r"^(amq\.x\.)?(write|both)\b", "permissions": ["publish"]},
        {"topic": r"^(amq\.x\.)?(read|both)\b", "permissions": ["subscribe"]},
    ]},
]
OPERATOR, APP = (token["token"] for token in TOKENS)
RIGHTS = ["none", "write", "read", "both"]
ENV["BRUIT_CLUSTER_SECRET"] = "ab" * 32


class Access(AmqpCase):
    def write_tokens(self, tokens):
        (self.dir / "tokens.json").write_text(json.dumps({"tokens": tokens}))
        (self.dir / "tokens.json").chmod(0o600)
        return "--auth-tokens-file=tokens.json"

    def http(self, node, token, target, method="POST", body=None):
        status, answer = request(node.http, target, method, body, {"Authorization": f"Bearer {token}"})
        self.assertEqual(status, 200, answer)
        return answer


class Entrance(Access):
    def test_without_a_token_only_the_own_host_and_trusted_addresses_get_in(self):
        self.sh("for host in 1 2; do ip address add 10.9.0.$host dev lo; done")
        node = self.node("--trust=10.9.0.1")
        for source in ("127.0.0.1", "10.9.0.1"):
            self.dial(node, source=source).open("anybody", "anything")
        with self.closes("connection", 403, "--trust 10.9.0.2"):
            self.dial(node, source="10.9.0.2").open()

        node = self.node(self.write_tokens(TOKENS), "--trust=10.9.0.1", data="with-tokens")
        self.dial(node, source="10.9.0.1").open()
        self.dial(node, source="10.9.0.2").open(password=APP)
        for source in ("127.0.0.1", "10.9.0.2"):
            with self.closes("connection", 403):
                self.dial(node, source=source).open()

    def test_the_token_is_the_password_in_either_mechanism(self):
        node = self.node(self.write_tokens(TOKENS))
        for mechanism in ("PLAIN", "AMQPLAIN"):
            self.assertIn(mechanism, self.dial(node).open("any name", APP, mechanism=mechanism).start.mechanisms.split())
            for user, password in [("app", APP[:-1]), ("app", ""), (APP, "guest")]:
                with self.closes("connection", 403):
                    self.dial(node).open(user, password, mechanism=mechanism)
        self.assertNotIn(APP[:-1], node.log())

    def test_tls_is_served_at_the_same_port_and_can_be_required(self):
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout node.key"
        self.sh(f"openssl req -x509 {key} -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 -out node.pem")
        tls = ssl.create_default_context(cafile=self.dir / "node.pem")
        flags = ["--tls-cert=node.pem", "--tls-key=node.key", "--https-address=127.0.0.1:0"]
        offering = self.node(*flags, data="offering")
        requiring = self.node(*flags, "--tls-required=true", f"--join={offering.gossip}", data="requiring")
        until("they see each other", lambda: offering.alive() == 2)

        plain, large = self.channel(offering), b"x" * 300_000
        queue = new_queue(plain)
        for node in (offering, requiring):
            channel = self.dial(node, tls=tls).open().channel()
            channel.publish(queue, large)
            self.assertTrue(bodies(channel.take_all(queue)) == [large])
        with self.closes("connection", 403, "TLS"):
            self.dial(requiring).open()

        mutual = self.node(*flags, "--tls-client-auth-policy=require-verify", "--tls-root-ca-file=node.pem", data="mutual")
        with self.assertRaises((Closed, ssl.SSLError)):
            self.dial(mutual, tls=tls).open()
        tls.load_cert_chain(self.dir / "node.pem", self.dir / "node.key")
        self.dial(mutual, tls=tls).open()

    def test_without_tokens_a_user_id_has_to_be_the_login(self):
        channel = self.channel(self.node(), user="alice")
        queue = new_queue(channel)
        with self.refused(channel, 406, "user_id") as other:
            other.publish(queue, b"x", user_id="guest")
        channel.publish(queue, b"x", user_id="alice")
        self.assertEqual([it.properties for it in channel.take_all(queue)], [{"user_id": "alice"}])


class Tokens(Access):
    def setUp(self):
        super().setUp()
        flags = [self.write_tokens(TOKENS), "--http-auth=changes"]
        self.nodes = self.mesh(2, *flags)
        self.operator, self.app = self.channel(self.nodes[0], password=OPERATOR), self.channel(self.nodes[1], password=APP)

    def allows(self, act):
        try:
            act(self.app.connection.channel())
        except Closed as closed:
            self.assertEqual((closed.what, closed.code), ("channel", 403), closed.text)
            return False
        return True

    def allowed(self, act):
        return [name for name in RIGHTS if self.allows(lambda channel: act(channel, name))]

    def declare_all(self):
        for name in RIGHTS:
            new_queue(self.operator, name=name)
            new_exchange(self.operator, "fanout", name=name)

    def test_each_action_on_one_name_needs_its_permission(self):
        self.declare_all()
        any_right, write, read = ["write", "read", "both"], ["write", "both"], ["read", "both"]
        for what, wanted, act in [
            ("declare a queue", any_right, lambda it, name: new_queue(it, name=f"{name}.new")),
            ("an exclusive one", any_right, lambda it, name: new_queue(it, name=f"{name}.own", exclusive=True)),
            ("an auto-delete one", any_right, lambda it, name: new_queue(it, name=f"{name}.brief", auto_delete=True)),
            ("declare an exchange", any_right, lambda it, name: new_exchange(it, "topic", name=f"{name}.new")),
            ("count", any_right, lambda it, name: it.counts(name)),
            ("publish to an exchange", write, lambda it, name: it.outcome("", exchange=name)),
            ("publish to a queue", write, lambda it, name: it.outcome(name)),
            ("get", read, lambda it, name: it.get(name, no_ack=True)),
            ("consume", read, lambda it, name: (it.consume(name), it.close())),
            ("purge", read, lambda it, name: it.call("queue.purge", queue=name)),
            ("delete a queue", read, lambda it, name: it.call("queue.delete", queue=name)),
            ("delete an exchange", ["both"], lambda it, name: it.call("exchange.delete", exchange=name)),
        ]:
            with self.subTest(what):
                self.assertEqual(self.allowed(act), wanted)
        self.assertEqual([self.operator.counts(name) for name in ("none", "write")], [(0, 0), (1, 0)])

    def test_to_pass_messages_on_it_has_to_read_the_source_and_write_the_target(self):
        self.declare_all()
        for what, act in {
            "bind": lambda it, source, target: it.call("queue.bind", exchange=source, queue=target),
            "unbind": lambda it, source, target: it.call("queue.unbind", exchange=source, queue=target),
            "bind exchanges": lambda it, source, target: it.call("exchange.bind", source=source, destination=target),
            "unbind them": lambda it, source, target: it.call("exchange.unbind", source=source, destination=target),
            "dead letters": lambda it, source, target: new_queue(it, {"x-dead-letter-exchange": target}, f"{source}.x.{target}"),
            "dead letters to a queue": lambda it, source, target: new_queue(
                it, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}, f"{source}.q.{target}"),
            "alternate": lambda it, source, target: new_exchange(it, "direct", {"alternate-exchange": target}, f"{source}.{target}"),
        }.items():
            with self.subTest(what):
                self.assertEqual(self.allowed(lambda it, source: act(it, source, "both")), ["read", "both"])
                self.assertEqual(self.allowed(lambda it, target: act(it, "both", target)), ["write", "both"])

    def test_any_token_may_have_replies_but_listens_only_to_what_it_may_read(self):
        self.declare_all()
        self.assertEqual(self.allowed(lambda it, name: bound_queue(it, name, name="", exclusive=True)), ["read", "both"])
        own = new_queue(self.app, name="", exclusive=True)
        self.operator.publish(own, b"reply")
        self.assertEqual(bodies(self.app.take_all(own)), [b"reply"])

        replies = self.operator.consume(DIRECT_REPLY, no_ack=True)
        self.operator.publish("read", b"request", reply_to=DIRECT_REPLY)
        self.app.publish(self.app.get("read").properties["reply_to"], b"reply")
        self.assertEqual(bodies(self.operator.receive(replies, 1)), [b"reply"])
        self.app.consume(DIRECT_REPLY, no_ack=True)

    def test_only_an_operator_limits_the_length_of_a_topic_that_others_consume(self):
        limit = {"x-max-length": 5}
        self.http(self.nodes[0], OPERATOR, "/declare?topic=both.shared&channel=audit")
        self.assertEqual([self.allows(lambda it: new_queue(it, limit, name)) for name in ("both.shared", "both.own")], [False, True])
        new_queue(self.operator, limit, "both.shared")

    def test_a_revoked_token_ends_its_connections_and_gives_back_what_they_hold(self):
        new_queue(self.app, name="both")
        self.app.publish("both", b"held")
        self.app.receive(self.app.consume("both"), 1)
        idle = self.channel(self.nodes[0], password=APP)
        self.write_tokens(TOKENS[:1])
        self.assertEqual([it.connection.end().code for it in (self.app, idle)], [403, 403])
        self.assertEqual(bodies(self.operator.receive(self.operator.consume("both"), 1)), [b"held"])

    def test_a_narrowed_token_loses_its_consumer(self):
        new_queue(self.app, name="both")
        got = self.app.consume("both")
        self.write_tokens([TOKENS[0], TOKENS[1] | {"authorizations": TOKENS[1]["authorizations"][:1]}])
        with contextlib.suppress(Closed):
            self.app.wait("it is cancelled", lambda: self.app.cancelled)
        self.channel(self.nodes[1], password=APP).publish("both", b"unseen")
        self.assertEqual((bodies(self.operator.take_all("both")), got), ([b"unseen"], []))

    def test_a_user_id_is_the_identity_of_the_token_and_cannot_be_forged_over_http(self):
        posing = self.channel(self.nodes[1], user="operator", password=APP)
        new_queue(posing, name="both")
        with self.refused(posing, 406, "user_id") as channel:
            channel.publish("both", b"x", user_id="operator")
        posing.publish("both", b"x", user_id="app")
        self.assertEqual([it.properties for it in posing.take_all("both")], [{"user_id": "app"}])

        self.operator.publish("both", b"genuine", user_id="operator")
        [stored] = self.http(self.nodes[0], APP, "/pull?topic=both&channel=amqp&wait=20s")["messages"]
        copy = {"body": "copy", **{part: stored[part] for part in ("headers", "headers_base64") if part in stored}}
        for token, user_id in [(APP, None), (OPERATOR, "operator")]:
            self.http(self.nodes[0], token, "/publish/batch?topic=both", body={"messages": [copy]})
            self.assertEqual([(it.body, it.properties.get("user_id")) for it in posing.take_all("both")], [(b"copy", user_id)])

    def test_what_amqp_has_not_declared_it_neither_deletes_nor_purges(self):
        def depths(topic):
            stats = self.nodes[0].get(f"/stats?format=json&topic={topic}")["topics"] or []
            return [{channel["channel_name"]: channel["depth"] for channel in it["channels"] or []} for it in stats]

        def attempt(queue):
            for method in ("queue.purge", "queue.delete"):
                with contextlib.suppress(Closed):
                    self.app.connection.channel().call(method, queue=queue)

        for topic, channel in [("both.a", "amqp"), ("both.b", "audit")]:
            self.http(self.nodes[0], OPERATOR, f"/declare?topic={topic}&channel={channel}")
            self.http(self.nodes[0], OPERATOR, f"/pub?topic={topic}", body="kept")
            until("the channel has it", lambda: depths(topic) == [{channel: 1}])
            attempt(topic)
            # Nor does declaring it make it AMQP's.
            with contextlib.suppress(Closed):
                new_queue(self.app.connection.channel(), name=topic)
            attempt(topic)
            self.assertEqual(depths(topic), [{channel: 1}])

        self.http(self.nodes[0], OPERATOR, "/declare?topic=both.before&keep=1h")
        for topic in ("both.before", "both.new"):
            new_queue(self.app, name=topic)
            self.app.call("queue.delete", queue=topic)
        self.assertEqual([depths("both.before"), depths("both.new")], [[{}], []])
        self.assertIn("default:keep", [it["key"] for it in self.nodes[0].get("/policies?topic=both.before")["policies"]])


main_in_namespaces()
