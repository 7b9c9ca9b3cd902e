"""Who gets in: every port and route, for each kind of client, over IPv4, IPv6 and mapped addresses.

All addresses belong to loopback in a network of the test's own. A client chooses which one it calls from.
"""

import contextlib
import http.client
import json
import re
import socket
import ssl
import struct
from collections import namedtuple

from harness import BRUIT, ROOT, TIMEOUT, Case, main_in_namespaces
from harness.clients import sized

Caller = namedtuple("Caller", "who source server token")
# With IPv4, the server that listens on [::] sees mapped addresses. The third family also writes them, in the client and in --trust.
FAMILIES = {
    "IPv4": ("10.9.0.{}", "127.0.0.1", "10.9.0.2"),
    "IPv6": ("fd00:9::{}", "::1", "fd00:9::2/127"),
    "mapped": ("::ffff:10.9.0.{}", "::ffff:127.0.0.1", "::ffff:10.9.0.2"),
}
TOKEN = "0f3c9a7be1d24458a6c0"
TOKENS = f"""[[tokens]]
token = "{TOKEN}"
scopes = ["admin"]
authorizations = [{{ topic = ".*", permissions = ["publish", "subscribe"] }}]
"""

PROBES = "GET /ping, GET /health/live, GET /health/startup, GET /health/ready"
SIGN_IN = "GET /ui/, GET /ui/{*file}, POST /ui/login, POST /ui/logout"
LOOKS = """GET /info, GET /stats, GET /config/{option}, GET /lookup, GET /topics, GET /channels, GET /nodes, GET /debug, GET /health/safe,
    GET /openapi.json, GET /metrics, GET /events, GET /usage, GET /policies, GET /policies/losses, GET /routes, POST /routes/explain,
    GET /mesh/members, GET /mesh/entrances, GET /mesh/topics, GET /mesh/queues, GET /mesh/copies, GET /mesh/ping, GET /mesh/unauthorized,
    GET /mesh/stats, GET /mesh/buffers, GET /mesh/drain, GET /mesh/settings, GET /mesh/log, GET /mesh/keys, GET /ui/data,
    SQS GetQueueUrl, SQS GetQueueAttributes, SQS ListQueues, SQS ListQueueTags, SQS ListDeadLetterSourceQueues, SQS ListMessageMoveTasks,
    SQS AddPermission, SQS RemovePermission"""
CHANGES = """POST /pub, POST /mpub, POST /topic/create, POST /topic/delete, POST /topic/empty, POST /topic/pause, POST /topic/unpause,
    POST /channel/create, POST /channel/delete, POST /channel/empty, POST /channel/pause, POST /channel/unpause, PUT /config/{option},
    PUT /debug/setblockrate, POST /debug/freememory, POST /topic/tombstone, POST /declare, POST /publish, POST /publish/batch,
    POST /publish/check, POST /pull, POST /ack, POST /nack, POST /extend, POST /unsubscribe, POST /read, GET /messages, GET /messages/find,
    GET /messages/errors, POST /messages/finish, POST /messages/cancel, POST /messages/promote, POST /messages/give, GET /mesh/messages,
    POST /policies/set, POST /policies/unset, POST /routes/add, POST /routes/remove, POST /mesh/join, POST /mesh/leave, POST /mesh/forget,
    POST /mesh/dismiss, POST /mesh/buffers, POST /mesh/drain, POST /mesh/log_level, POST /mesh/disconnect, POST /mesh/keys, POST /ui/counts,
    SQS ReceiveMessage, SQS SendMessage, SQS SendMessageBatch, SQS DeleteMessage, SQS DeleteMessageBatch, SQS ChangeMessageVisibility,
    SQS ChangeMessageVisibilityBatch, SQS CreateQueue, SQS DeleteQueue, SQS PurgeQueue, SQS SetQueueAttributes, SQS TagQueue,
    SQS UntagQueue, SQS StartMessageMoveTask, SQS CancelMessageMoveTask"""
KINDS = {"probe": PROBES, "sign-in": SIGN_IN, "look": LOOKS, "change": CHANGES}
ROUTES = {route.strip(): kind for kind, routes in KINDS.items() for route in routes.split(",")}
OF_LOOKUPD = [*PROBES.split(", "), "GET /info", "GET /lookup", "GET /topics", "GET /channels", "GET /nodes", "GET /debug",
              "POST /topic/tombstone", "POST /topic/create", "POST /topic/delete", "POST /channel/create", "POST /channel/delete"]

QUEUE = "000000000000/q"
ARN = "arn:aws:sqs:local:000000000000:q"
ENTRY = {"Id": "1", "MessageBody": "x", "ReceiptHandle": "x", "VisibilityTimeout": 1}
SQS_PARAMETERS = {"QueueUrl": f"http://localhost/{QUEUE}", "QueueName": "q", "Entries": [ENTRY], "SourceArn": ARN, "TaskHandle": "x",
                  "Attributes": {"DelaySeconds": "0"}, "Tags": {"a": "b"}, "TagKeys": ["a"], **ENTRY}


def callers(family):
    address, loopback, _ = FAMILIES[family]
    server, trusted, stranger = (address.format(host) for host in (1, 2, 9))
    every = [
        Caller("own host", loopback, loopback, None),
        Caller("own host", server, server, None),
        Caller("trusted", trusted, server, None),
        Caller("stranger", stranger, server, None),
        Caller("stranger", stranger, server, "a-wrong-token"),
        Caller("token", stranger, server, TOKEN),
    ]
    # As Istio's proxy delivers the calls of other pods.
    return [*every, Caller("stranger", "127.0.0.6", server, None)] if family == "IPv4" else every


def connect(caller, port):
    connection = socket.create_connection((caller.server, port), TIMEOUT, (caller.source, 0))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def ask(caller, port, route, tls=None, headers=()):
    """Return the status, and the text of the body and the hint."""
    method, path = route.split()
    headers, body = dict(headers), None
    if method == "SQS":
        headers["X-Amz-Target"], method, path, body = f"AmazonSQS.{path}", "POST", "/", json.dumps(SQS_PARAMETERS)
    elif path == "/pub":
        path, body = "/pub?topic=t", "x"
    elif path == "/ui/login":
        body = TOKEN
    elif path.startswith("/mesh/") and method == "POST":
        # Whoever is served hears that the parameter is unknown, and the node stays in its mesh.
        path += "?unknown=1"
    if caller.token:
        headers["Authorization"] = f"Bearer {caller.token}"

    with contextlib.closing(http.client.HTTPConnection(caller.server, port)) as web:
        web.sock = tls.wrap_socket(connect(caller, port)) if tls else connect(caller, port)
        web.request(method, path.replace("{option}", "log_level").replace("{*file}", "none.js"), body, headers)
        answer = web.getresponse()
        return answer.status, answer.read().decode(errors="replace") + answer.getheader("X-Bruit-Hint", "")


def frames(connection, has_kind=True):
    with connection, connection.makefile("rb") as file:
        while len(size := file.read(4)) == 4:
            yield file.read(struct.unpack(">I", size)[0])[4 * has_kind:].decode(errors="replace")


def ask_nsq(caller, port, command, has_tokens):
    """Return OK, or the first error."""
    connection = connect(caller, port)
    auth = b"AUTH\n" + sized(caller.token.encode()) if caller.token and has_tokens else b""
    connection.sendall(b"  V2" + auth + command)
    return next(frame for frame in frames(connection) if not frame.startswith("{"))


def register(caller, port):
    connection = connect(caller, port)
    about = {"broadcast_address": "10.9.0.77", "hostname": "classic", "tcp_port": 1, "http_port": 2, "version": "1.3.0"}
    connection.sendall(b"  V1IDENTIFY\n" + sized(json.dumps(about).encode()))
    return next(frames(connection, has_kind=False))


class Gate(Case):
    maxDiff = None

    def setUp(self):
        super().setUp()
        self.sh("for host in 1 2 9; do ip address replace 10.9.0.$host dev lo; ip address replace fd00:9::$host dev lo nodad; done")
        (self.dir / "tokens.toml").write_text(TOKENS)
        self.wrong = []

    def certificate(self, name):
        self.sh(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem")

    def tls(self, shown=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if shown:
            context.load_cert_chain(self.dir / f"{shown}.pem", self.dir / f"{shown}.key")
        return context

    def judge(self, cell, caller, is_served, text, should_be_served):
        """Note a cell that is not as the rule says. A refusal has to name the caller and the flag."""
        if is_served != should_be_served:
            self.wrong.append(f"{cell}: {caller} is {'served' if is_served else 'refused'}: {text[:200]}")
        elif not is_served and not (caller.source.removeprefix("::ffff:") in text and "--trust" in text):
            self.wrong.append(f"{cell}: {caller} is not told what to do: {text[:200]}")

    def check_http(self, caller, port, routes, is_open_to, tls=None):
        for route in routes:
            if route == "GET /mesh/entrances" and caller.token not in (None, TOKEN) and is_open_to("look"):
                # This is where a client learns at its start that its token is wrong.
                continue
            status, text = ask(caller, port, route, tls)
            is_refused = status in (401, 403) or re.search("AccessDenied|InvalidClientTokenId|MissingAuthenticationToken", text)
            self.judge(f"{route} at {port}", caller, not is_refused, text, is_open_to(ROUTES[route]))

    def check_nsq(self, caller, port, has_tokens, should_be_served):
        large = sized(b"x" * 100_000)
        for command in (b"PUB t\n" + sized(b"x"), b"PUB t\n" + large, b"MPUB t\n" + sized(struct.pack(">I", 1) + large),
                        b"DPUB t 1\n" + sized(b"x"), b"SUB t c\n"):
            answer = ask_nsq(caller, port, command, has_tokens)
            self.judge(f"{command[:6]} at {port}", caller, answer == "OK", answer, should_be_served)

    def check_node(self, flags, trusted, open_kinds=("probe",)):
        """`trusted` are the callers that need no token. All others get only the `open_kinds` of route without one."""
        self.certificate("node")
        has_tokens = any("tokens" in flag for flag in flags)
        for family, (_, _, trust) in FAMILIES.items():
            node = self.start(
                BRUIT, "--min-free-disk=0", f"--data-path={family}", "--tls-cert=node.pem", "--tls-key=node.key", "--lookupd-http-address=:4161",
                "--lookupd-listen-tcp-address=:4160", *(flag.format(trust) for flag in flags),
            )
            node.says("(?m)^data: ")
            for caller in callers(family):
                is_served = caller.who in trusted or (has_tokens and caller.who == "token")
                is_open_to = lambda kind: is_served or kind in open_kinds
                self.check_http(caller, 4151, ROUTES, is_open_to)
                self.check_http(caller, 4152, ROUTES, is_open_to, self.tls())
                self.check_http(caller, 4161, OF_LOOKUPD, is_open_to)
                self.check_nsq(caller, 4150, has_tokens, is_served)
                answer = register(caller, 4160)
                self.judge("a registration", caller, answer.startswith("{"), answer, caller.who in trusted)
            node.crash()
        self.assertEqual(self.wrong[:30], [])


class WithoutTokens(Gate):
    def test_every_route_has_a_cell(self):
        # A unit test holds this page to the node's table of routes.
        paths = re.findall(r"(?m)^\| `([A-Z]+ /\S*)` \|", (ROOT / "node/manual/http.md").read_text())
        actions = re.findall(r'(?m)^    \("(\w+)", \|', (ROOT / "node/api/sqs/src/dispatch.rs").read_text())
        self.assertEqual(set(ROUTES), {*paths, *(f"SQS {action}" for action in actions)})

    def test_by_default_only_the_own_host_is_served(self):
        self.check_node([], ["own host"])

    def test_trust_adds_to_the_own_host(self):
        self.check_node(["--trust={}"], ["own host", "trusted"])

    def test_a_verified_certificate_passes_but_replaces_no_token(self):
        for name in ("node", "client"):
            self.certificate(name)
        mutual = ["--min-free-disk=0", "--tls-cert=node.pem", "--tls-key=node.key", "--tls-client-auth-policy=require-verify",
                  "--tls-root-ca-file=client.pem", "--tls-required=false"]
        stranger = callers("IPv4")[3]
        for flags, is_served in (([], True), (["--auth-tokens-file=tokens.toml"], False)):
            node = self.start(BRUIT, *mutual, *flags)
            node.says("(?m)^data: ")
            self.check_http(stranger, 4152, ["POST /pub", "GET /stats", "SQS ListQueues"], lambda _: is_served, self.tls("client"))
            self.check_http(stranger, 4151, ["POST /pub", "GET /stats"], lambda _: False)
            self.check_nsq(stranger, 4150, bool(flags), False)

            plain = connect(stranger, 4150)
            plain.sendall(b"  V2IDENTIFY\n" + sized(b'{"feature_negotiation":true,"tls_v1":true}'))
            plain.recv(struct.unpack(">I", plain.recv(4, socket.MSG_WAITALL))[0], socket.MSG_WAITALL)
            encrypted = self.tls("client").wrap_socket(plain)
            answers = frames(encrypted)
            self.assertEqual(next(answers), "OK")
            encrypted.sendall(b"PUB t\n" + sized(b"x" * (100_000 if is_served else 1)))
            answer = next(answers)
            self.judge("PUB with a certificate", stranger, answer == "OK", answer, is_served)
            node.crash()
        self.assertEqual(self.wrong, [])


class WithTokens(Gate):
    def test_by_default_only_a_token_is_served(self):
        self.check_node(["--auth-tokens-file=tokens.toml"], [], ["probe", "sign-in"])

    def test_trust_has_only_what_is_written(self):
        self.check_node(["--auth-tokens-file=tokens.toml", "--trust={}"], ["trusted"], ["probe", "sign-in"])

    def test_looking_can_be_left_open(self):
        flags = ["--auth-tokens-file=tokens.toml", "--trust=localhost", "--http-auth=changes"]
        self.check_node(flags, ["own host"], ["probe", "sign-in", "look"])


class OtherServers(Gate):
    def each_set_up(self):
        """The flags of a server without tokens, and each caller with whether it is served."""
        for family, (_, _, trust) in FAMILIES.items():
            for flags, trusted in (([], ["own host"]), ([f"--trust={trust}"], ["own host", "trusted"])):
                yield flags, [(caller, caller.who in trusted) for caller in callers(family)]

    def test_nsqd_and_nsqlookupd(self):
        for flags, cells in self.each_set_up():
            nsqd, lookupd = self.start(self.link("nsqd"), "--min-free-disk=0", *flags), self.start(self.link("nsqlookupd"), *flags)
            nsqd.address(), lookupd.address()
            for caller, is_served in cells:
                self.check_http(caller, 4151, ["GET /ping", "POST /pub", "GET /messages"], lambda kind: is_served or kind == "probe")
                self.check_nsq(caller, 4150, False, is_served)
                self.check_http(caller, 4161, OF_LOOKUPD, lambda kind: is_served or kind == "probe")
                answer = register(caller, 4160)
                self.judge("a registration", caller, answer.startswith("{"), answer, is_served)
            nsqd.crash(), lookupd.crash()
        self.assertEqual(self.wrong[:30], [])

    def test_nsqadmin(self):
        node = self.node()
        for flags, cells in self.each_set_up():
            admin = self.start(self.link("nsqadmin"), f"--nsqd-http-address={node.http}", *flags)
            admin.address()
            for caller, is_served in cells:
                self.check_http(caller, 4171, ROUTES, lambda kind: is_served or kind == "probe")
                status, text = ask(caller, 4171, "GET /api/topics")
                self.judge("nsqadmin's API", caller, status == 200, text, is_served)
            admin.crash()
        self.assertEqual(self.wrong[:30], [])

    def test_a_sidecar(self):
        node = self.node()
        ports = ["--tcp-address=:5150", "--http-address=:5151", "--metrics-address=:5153"]
        for number, (flags, cells) in enumerate(self.each_set_up()):
            buffer = [f"--buffer=buffer{number}"] if number % 3 == 1 else []
            sidecar = self.start(BRUIT, "sidecar", f"--node={node.http}", *ports, *buffer, *flags)
            sidecar.address()
            for caller, is_served in cells:
                is_open_to = lambda kind: is_served or kind == "probe"
                self.check_http(caller, 5151, ROUTES, is_open_to)
                self.check_http(caller, 5153, [*PROBES.split(", "), "GET /metrics"], is_open_to)
                self.check_nsq(caller, 5150, False, is_served)
            sidecar.crash()
        self.assertEqual(self.wrong[:30], [])

    def test_a_page_reads_only_under_a_name_of_the_server(self):
        node = self.node("--ui-host=queues.test")
        node.post("/pub?topic=t", "x")
        # It reaches the node under a name that the node does not know.
        self.sh("printf '127.0.0.1 localhost inner.test\\n' > hosts; mount --bind hosts /etc/hosts")
        upstream = node.http.replace("127.0.0.1", "inner.test")
        self.start(self.link("nsqadmin"), f"--nsqd-http-address={upstream}", "--ui-host=queues.test").address()
        self.start(BRUIT, "sidecar", f"--node={node.http}", "--tcp-address=:5150", "--http-address=:5151").address()

        own, node_port = callers("IPv4")[0], int(node.http.split(":")[1])
        for port in (node_port, 4171, 5151):
            def status(host, agent, route="GET /messages?topic=t"):
                return ask(own, port, route, headers={"Host": f"{host}:{port}", "User-Agent": agent})[0]

            names = ["localhost", "127.0.0.1", "[::1]"] + ["queues.test"] * (port != 5151)
            self.assertEqual([status(name, "Mozilla/5.0") for name in names], [200] * len(names), port)
            self.assertEqual(status("elsewhere.test", "Mozilla/5.0"), 403, port)
            self.assertEqual(status("elsewhere.test", "Mozilla/5.0", "GET /?Action=ListQueues"), 403, port)
            self.assertEqual(status("elsewhere.test", "Mozilla/5.0", "GET /ping"), 200, port)
            self.assertEqual(status("elsewhere.test", "curl/8"), 200, port)


if __name__ == "__main__":
    main_in_namespaces()
