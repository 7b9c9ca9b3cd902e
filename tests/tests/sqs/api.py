"""The SQS API, through Amazon's SDK for Python. `Queues`, `Messages` and `DeadLetters` run in both protocols."""

import base64
import hashlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from botocore import UNSIGNED
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import BRUIT, Connection, main_in_namespaces, request, until
from sqs_case import FIFO, NO_QUEUE, Queue, SqsCase, arn, bodies, client, redrive

INVALID = "InvalidParameterValue"
OLD = "AWS.SimpleQueueService."


def text(value, kind="String"):
    return {"DataType": kind, "StringValue": value}


class Queues(SqsCase):
    def test_a_change_at_one_node_holds_at_the_next_at_once(self):
        nodes = self.mesh(2)
        here, there = map(client, nodes)
        for seconds in range(1, 8):
            Queue(here, "q", {"VisibilityTimeout": str(seconds)})
            self.assertEqual(there.get_queue_url(QueueName="q")["QueueUrl"], f"http://{nodes[1].http}/000000000000/q")
            self.assertEqual(Queue(there).attributes()["VisibilityTimeout"], str(seconds))
            self.assertEqual(Queue(there).counts(), [0, 0, 0])
            Queue(there).send("dropped with its queue")
            Queue(here).delete_queue()
            gone = self.refused(NO_QUEUE, Queue(there).send, "x", says="The specified queue does not exist.")
            self.assertIsInstance(gone, there.exceptions.QueueDoesNotExist)
            self.refused(NO_QUEUE, Queue(there).receive, 0)
            here, there, nodes = there, here, nodes[::-1]
        self.assertNotIn("QueueUrls", here.list_queues())
        self.assertEqual([node.get("/policies")["policies"] for node in nodes], [[], []])

    def test_attributes_are_policies_and_survive_a_crash_and_an_export(self):
        node = self.node("--policy=*/sqs: lease=5m")
        given = {"DelaySeconds": "7", "MaximumMessageSize": "2048", "ReceiveMessageWaitTimeSeconds": "3"}
        name = "x" * 80
        tags = {"team": "billing", "ä" * 128: "é=& " * 64, "empty": ""}
        url = client(node).create_queue(QueueName=name, Attributes=given, tags=tags)["QueueUrl"]
        self.assertTrue(url.endswith(f"/{name}"))
        node.crash()
        node = self.again(node)
        (self.dir / "queues.toml").write_text(self.call(BRUIT, "export", BRUIT_NODE=node.http))
        other = self.node("--policy=*/sqs: lease=5m", data="other")
        self.call(BRUIT, "import", "queues.toml", BRUIT_NODE=other.http)

        usual = {"VisibilityTimeout": "300", "MessageRetentionPeriod": "345600", "QueueArn": arn(name)}
        for sqs in map(client, (node, other)):
            self.assertLessEqual((given | usual).items(), Queue(sqs, name).attributes().items())
            self.assertEqual(Queue(sqs, name).list_queue_tags()["Tags"], tags)
            self.assertEqual([url.rsplit("/")[-1] for url in sqs.list_queues()["QueueUrls"]], [name])
        self.assertAlmostEqual(int(Queue(client(node), name).attributes()["CreatedTimestamp"]), time.time(), delta=600)

    def test_creating_again_compares_only_what_is_given(self):
        sqs = client(self.node())
        queue = Queue(sqs, "q", {"VisibilityTimeout": "60"})
        self.assertEqual({Queue(sqs, "q", given).url for given in ({}, {"VisibilityTimeout": "60", "DelaySeconds": "0"})}, {queue.url})
        self.refused("QueueAlreadyExists", Queue, sqs, "q", {"VisibilityTimeout": "61"}, says="VisibilityTimeout")
        queue.set_queue_attributes(Attributes={"VisibilityTimeout": "0", "MessageRetentionPeriod": "60"})
        asked = queue.get_queue_attributes(AttributeNames=["VisibilityTimeout", "MessageRetentionPeriod", "RedrivePolicy"])
        self.assertEqual(asked["Attributes"], {"VisibilityTimeout": "0", "MessageRetentionPeriod": "60"})
        self.assertNotIn("Attributes", queue.get_queue_attributes())

    def test_bad_names_and_attributes_get_amazons_errors_and_create_nothing(self):
        sqs = client(self.node())
        for code, name, attributes in [
            *[(INVALID, name, {}) for name in ("a.b", "a b", "x" * 81, "q.fifo")],
            (INVALID, "q", FIFO),
            ("InvalidAttributeName", "q", {"FifoQueue": "false"}),
            ("InvalidAttributeName", "q", {"ContentBasedDeduplication": "true"}),
            ("InvalidAttributeName", "q", {"Colour": "red"}),
            ("InvalidAttributeValue", "q", {"VisibilityTimeout": "43201"}),
            ("InvalidAttributeValue", "q", {"MessageRetentionPeriod": "59"}),
            ("InvalidAttributeValue", "q", {"DelaySeconds": "soon"}),
            (INVALID, "q", redrive("missing", 3)),
            (INVALID, "q", {"RedrivePolicy": "{"}),
            (OLD + "UnsupportedOperation", "q", {"KmsMasterKeyId": "alias/key"}),
            (OLD + "UnsupportedOperation", "q", {"SqsManagedSseEnabled": "true"}),
            (OLD + "UnsupportedOperation", "q", {"Policy": "{}"}),
        ]:
            with self.subTest(name=name, attributes=attributes):
                self.refused(code, Queue, sqs, name, attributes)
        self.assertNotIn("QueueUrls", sqs.list_queues())
        queue = Queue(sqs, "q", {"Policy": "", "SqsManagedSseEnabled": "false"})
        self.refused("InvalidAttributeName", queue.get_queue_attributes, AttributeNames=["Colour"])
        self.refused(OLD + "UnsupportedOperation", queue.remove_permission, Label="x", says="use tokens")

    def test_queues_are_listed_by_prefix_and_in_pages(self):
        sqs = client(self.node())
        for name in ("b1", "a", "b3", "b2"):
            Queue(sqs, name, {})
        pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix="b", PaginationConfig={"PageSize": 2})
        self.assertEqual([[url[-2:] for url in page["QueueUrls"]] for page in pages], [["b1", "b2"], ["b3"]])
        self.refused(INVALID, sqs.list_queues, MaxResults=1001)

    def test_tags_are_replaced_removed_and_limited(self):
        queue = Queue(client(self.node()), "q", {})
        queue.tag_queue(Tags={"a": "long " * 50, "b": "2"})
        queue.tag_queue(Tags={"a": "short"})
        queue.untag_queue(TagKeys=["b", "unknown"])
        self.assertEqual(queue.list_queue_tags()["Tags"], {"a": "short"})
        for tags in ({str(number): "" for number in range(50)}, {"k" * 129: ""}, {"k": "v" * 257}):
            self.refused(INVALID, queue.tag_queue, Tags=tags)
        queue.untag_queue(TagKeys=["a"])
        self.assertNotIn("Tags", queue.list_queue_tags())

    def test_purging_and_deleting_leave_other_channels_alone(self):
        node = self.node()
        queue, audit = Queue(client(node), "q", {}), Queue(client(node), "q/audit")
        node.create("q", "audit")
        queue.send("one")
        queue.send("two", DelaySeconds=900)
        queue.purge_queue()
        self.assertEqual((queue.counts(), audit.counts()), ([0, 0, 0], [1, 0, 1]))
        queue.delete_queue()
        self.refused(NO_QUEUE, queue.receive, 0)
        self.assertEqual(bodies(audit.receive()), ["one"])


class Room(SqsCase):
    def test_queues_stop_short_of_the_meshs_limit_and_free_their_policies(self):
        node = self.node()
        node.post("/policies/set?pattern=precious&key=keep&value=7d")
        sqs = client(node, attempts=5)  # On busy cores, saving so many can take longer than a request may.
        # Each such tag takes about 30 policies.
        tags = {f"{number:02}" + "🙂" * 126: "🙂" * 256 for number in range(50)}
        fill = lambda name: sqs.create_queue(QueueName=name, tags=tags)  # noqa: E731
        self.refused("OverLimit", lambda: [fill(f"q{number}") for number in range(50)], says="49,152")
        node.post("/policies/set?pattern=another&key=keep&value=7d")
        Queue(sqs, "q0").delete_queue()
        fill("again")
        self.assertEqual(Queue(sqs, "again").list_queue_tags()["Tags"], tags)
        self.assertEqual([it["value"] for it in node.get("/policies?topic=precious")["policies"]], ["7d"])


class Messages(SqsCase):
    def test_a_message_is_received_and_deleted_at_other_nodes_than_it_was_sent_to(self):
        nodes = self.mesh(3)
        Queue(client(nodes[0]), "q", {})
        sender, receiver, deleter = (Queue(client(node)) for node in nodes)
        listener = Connection(nodes[0].tcp).subscribe("q", "audit", 1)
        self.addCleanup(listener.close)
        attributes = {"n": text("1.50", "Number.float"), "N": text("ä"), "b": {"DataType": "Binary", "BinaryValue": b"\0\xff"}}
        body = "<a>\r\n\t&amp; + ä 🙂"
        sent = sender.send(body, MessageAttributes=attributes, MessageSystemAttributes={"AWSTraceHeader": text("Root=1")})

        [message] = receiver.receive()
        self.assertEqual((message["Body"], message["MessageAttributes"], message["MessageId"]), (body, attributes, sent["MessageId"]))
        self.assertEqual({message["MD5OfBody"], sent["MD5OfMessageBody"]}, {hashlib.md5(body.encode()).hexdigest()})
        self.assertEqual(message["MD5OfMessageAttributes"], sent["MD5OfMessageAttributes"])
        self.assertLessEqual({"ApproximateReceiveCount": "1", "AWSTraceHeader": "Root=1"}.items(), message["Attributes"].items())
        self.assertEqual(next(listener.messages()), body.encode())
        deleter.delete(message, message)
        until("it is gone", lambda: sender.counts() == [0, 0, 0])

    def test_attributes_come_only_if_asked_for_and_their_checksum_covers_those(self):
        queue = Queue(client(self.node()), "q", {"VisibilityTimeout": "0"})
        sent = queue.send("x", MessageAttributes={"shopping": text("v"), "n": text("1", "Number.java.lang.Long")})
        sized = lambda *parts: b"".join(len(part).to_bytes(4, "big") + part for part in parts)  # noqa: E731
        shopping = sized(b"shopping", b"String") + b"\1" + sized(b"v")
        both = sized(b"n", b"Number.java.lang.Long") + b"\1" + sized(b"1") + shopping
        self.assertEqual(sent["MD5OfMessageAttributes"], hashlib.md5(both).hexdigest())

        [message] = queue.receive(MessageAttributeNames=["shop.*"], AttributeNames=["ApproximateReceiveCount"])
        self.assertEqual((list(message["MessageAttributes"]), message["Attributes"]), (["shopping"], {"ApproximateReceiveCount": "1"}))
        self.assertEqual(message["MD5OfMessageAttributes"], hashlib.md5(shopping).hexdigest())
        [message] = queue.receive_message()["Messages"]
        self.assertEqual(set(message), {"MessageId", "ReceiptHandle", "MD5OfBody", "Body"})
        queue.delete(message)
        self.assertEqual(queue.receive(0), [])

    def test_a_long_poll_gets_what_is_delayed_given_back_or_timed_out(self):
        here, there = (Queue(client(node), "q", {}) for node in self.mesh(2))
        here.send("x", DelaySeconds=1)
        [first] = there.receive(VisibilityTimeout=600)
        self.assertEqual(here.counts(), [0, 1, 0])
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(there.receive, VisibilityTimeout=1)
            here.hide(first, 0)
            [second] = waiting.result()
        [third] = there.receive(VisibilityTimeout=600)
        attributes = [message["Attributes"] for message in (first, second, third)]
        self.assertEqual([it["ApproximateReceiveCount"] for it in attributes], ["1", "2", "3"])
        self.assertEqual(len({it["ApproximateFirstReceiveTimestamp"] for it in attributes}), 1)

        self.refused(OLD + "MessageNotInflight", here.hide, second, 5)
        here.delete(second)
        self.assertEqual(here.counts(), [0, 1, 0], "another worker has it")
        here.hide(third, 1)
        self.assertEqual(bodies(here.take(1)), ["x"])

    def test_a_batch_succeeds_in_part_or_is_refused_as_a_whole(self):
        queue = Queue(client(self.node()), "q", {"MaximumMessageSize": "1024"})
        entries = lambda *texts: [{"Id": str(number), "MessageBody": body} for number, body in enumerate(texts)]  # noqa: E731
        sent = queue.send_message_batch(Entries=entries("a", "x" * 1025, "\0", "b"))
        self.assertEqual([(it["Id"], it["Code"], it["SenderFault"]) for it in sent["Failed"]], [("1", INVALID, True), ("2", "InvalidMessageContents", True)])
        for code, wrong in [
            ("EmptyBatchRequest", []),
            ("TooManyEntriesInBatchRequest", entries(*"x" * 11)),
            ("BatchEntryIdsNotDistinct", entries("x") * 2),
            ("InvalidBatchEntryId", [{"Id": "a.b", "MessageBody": "x"}]),
            ("BatchRequestTooLong", entries(*["x" * 600_000] * 2)),
        ]:
            self.refused(OLD + code, queue.send_message_batch, Entries=wrong)

        a, b = queue.receive()
        self.assertEqual([a["MessageId"], b["MessageId"]], [it["MessageId"] for it in sent["Successful"]])
        handles = [{"Id": it["Body"], "ReceiptHandle": it["ReceiptHandle"]} for it in (a, b)]
        changed = queue.change_message_visibility_batch(Entries=[handles[0] | {"VisibilityTimeout": 0}, handles[1] | {"VisibilityTimeout": 43201}])
        self.assertEqual(([it["Id"] for it in changed["Successful"]], queue.counts()), (["a"], [1, 1, 0]))
        deleted = queue.delete_message_batch(Entries=[*handles, {"Id": "c", "ReceiptHandle": "damaged"}])
        self.assertEqual(([it["Code"] for it in deleted["Failed"]], queue.counts()), (["ReceiptHandleIsInvalid"], [0, 0, 0]))

    def test_each_limit_has_amazons_error(self):
        sqs = client(self.node())
        queue, other = Queue(sqs, "q", {"MaximumMessageSize": "1024"}), Queue(sqs, "other", {})
        self.refused("MissingParameter", queue.send, "", says="MessageBody")
        self.refused("InvalidMessageContents", queue.send, "\ufffe")
        too_long = "One or more parameters are invalid. Reason: Message must be shorter than 1024 bytes."
        self.refused(INVALID, queue.send, "x" * 1020, MessageAttributes={"a": text("v")}, says=too_long)
        for wrong in [
            {"DelaySeconds": 901},
            {"MessageDeduplicationId": "only for FIFO"},
            {"MessageAttributes": {f"a{number}": text("v") for number in range(11)}},
            {"MessageAttributes": {"AWS.x": text("v")}},
            {"MessageAttributes": {"a": text("")}},
            {"MessageSystemAttributes": {"SenderId": text("me")}},
        ]:
            self.refused(INVALID, queue.send, "x", **wrong)
        eleven = "Value 11 for parameter MaxNumberOfMessages is invalid. Reason: Must be between 1 and 10, if provided."
        self.refused(INVALID, queue.receive, MaxNumberOfMessages=11, says=eleven)
        self.refused(INVALID, queue.receive, 21, says="WaitTimeSeconds")
        self.refused(INVALID, queue.receive, VisibilityTimeout=-1, says="VisibilityTimeout")
        other.send("x")
        self.refused("ReceiptHandleIsInvalid", queue.delete, *other.receive())
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_the_largest_message_passes_between_nodes(self):
        here, there = (Queue(client(node), "q", {}) for node in self.mesh(2))
        attributes = {f"{'n' * 255}{number}": text("ä" * 20_000, "String.label") for number in range(10)}
        body = "ä" * ((2**20 - 10 * (256 + 12 + 40_000)) // 2)
        self.refused(INVALID, here.send, body + "x", MessageAttributes=attributes)
        here.send(body, MessageAttributes=attributes)
        [message] = there.receive()
        self.assertTrue((message["Body"], message["MessageAttributes"]) == (body, attributes))

    def test_what_other_protocols_publish_never_blocks_a_queue(self):
        node = self.node()
        queue = Queue(client(node), "q", {})
        headers = {f"Bruit-Header-h{number:02}": "v" for number in range(20)}
        headers |= {"Bruit-Header-aws.receives": "many", "Bruit-Header-aws.source": "a b", "Bruit-Header-a*b": "x"}
        self.assertEqual(request(node.http, "/publish?topic=q", "POST", b"\xff\0", headers)[0], 200)
        [message] = queue.receive()
        self.assertEqual((base64.b64decode(message["Body"]), message["MessageAttributes"]["encoding"]), (b"\xff\0", text("base64")))
        self.assertEqual(message["MD5OfBody"], hashlib.md5(message["Body"].encode()).hexdigest())
        self.assertEqual((len(message["MessageAttributes"]), message["Attributes"]["ApproximateReceiveCount"]), (10, "1"))


class DeadLetters(SqsCase):
    def test_max_attempts_shows_as_a_redrive_policy_that_can_be_written_back(self):
        node = self.node()
        queue, _ = Queue(client(node), "q", {}), Queue(client(node), "dead", {})
        policy = lambda *words: self.call(BRUIT, "policy", *words, f"--node={node.http}")
        shown = lambda: json.loads(queue.attributes().get("RedrivePolicy", "null"))
        self.assertIsNone(shown())
        policy("set", "*/sqs", "max-attempts=1 drop")
        self.assertIsNone(shown())

        policy("set", "*/sqs", "max-attempts=1")
        queue.set_queue_attributes(Attributes={"RedrivePolicy": json.dumps(shown())})
        self.assertEqual(shown(), {"deadLetterTargetArn": arn("q/sqs.dead"), "maxReceiveCount": 1})
        queue.send("x")
        queue.hide(*queue.receive(), 0)
        until("it is a dead letter", lambda: "q/sqs.dead" in self.call(BRUIT, "dead", f"--node={node.http}"))
        self.assertEqual(bodies(Queue(client(node), "q/sqs.dead").receive()), ["x"])

        queue.set_queue_attributes(Attributes=redrive("dead", 4))
        self.assertEqual(shown(), {"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 4})

    def test_the_commands_list_and_redrive_the_letters_in_the_target(self):
        node = self.node()
        bruit = lambda *words: self.call(BRUIT, "dead", *words, f"--node={node.http}")
        for end, kind, group in (("", {}, None), (".fifo", FIFO, "g")):
            dead = Queue(client(node), f"dead{end}", kind)
            source = Queue(client(node), f"q{end}", kind | redrive(f"dead{end}", 1))
            source.send("x", group, MessageAttributes={"k": text("v")})
            source.hide(*source.receive(), 0)
            until("it is listed", lambda name=f"dead{end}/sqs": name in json.loads(bruit()))

            self.assertIn(f"delivering 1 message of dead{end}/sqs", bruit("redrive", f"q{end}/sqs"))
            [back] = source.take(1)
            self.assertEqual((back["Body"], back["MessageAttributes"]), ("x", {"k": text("v")}))
            self.assertEqual((back["Attributes"]["ApproximateReceiveCount"], dead.counts()), ("1", [0, 0, 0]))

    def test_dead_letters_of_all_nodes_reach_their_queue_and_are_moved_back(self):
        here, there = map(client, self.mesh(2))
        dead = Queue(here, "dead", {})
        sources = [Queue(here, "a", redrive("dead", "2")), Queue(there, "b", redrive("dead", 2))]
        self.assertEqual(json.loads(sources[0].attributes()["RedrivePolicy"]), {"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 2})
        self.assertEqual([url[-1] for url in dead.list_dead_letter_source_queues()["queueUrls"]], ["a", "b"])
        ids = {}
        for name, source in zip("ab", sources, strict=True):
            ids[name] = source.send(name, MessageAttributes={"k": text("v")})["MessageId"]
            for _ in range(2):
                source.hide(*source.receive(), 0)

        until("both have been moved", lambda: dead.counts() == [2, 0, 0])
        letters = []
        until("both have come", lambda: letters.extend(dead.receive(1, VisibilityTimeout=600)) or len(letters) == 2)
        for letter in letters:
            name = letter["Body"]
            self.assertEqual((letter["MessageId"], letter["MessageAttributes"]), (ids[name], {"k": text("v")}))
            self.assertLessEqual({"DeadLetterQueueSourceArn": arn(name), "ApproximateReceiveCount": "3"}.items(), letter["Attributes"].items())
            dead.hide(letter, 0)

        until("both wait again", lambda: dead.counts() == [2, 0, 0])
        here.start_message_move_task(SourceArn=arn("dead"))
        task = self.ended(there, "COMPLETED")
        self.assertEqual((task["ApproximateNumberOfMessagesMoved"], task["ApproximateNumberOfMessagesToMove"], "TaskHandle" in task), (2, 2, False))
        for name, source in zip("ab", sources, strict=True):
            [message] = source.take(1)
            self.assertEqual((message["Body"], message["Attributes"]["ApproximateReceiveCount"]), (name, "1"))
            self.assertNotEqual(message["MessageId"], ids[name])

    def ended(self, sqs, status):
        latest = lambda: sqs.list_message_move_tasks(SourceArn=arn("dead"))["Results"][0]  # noqa: E731
        until(f"the task is {status}", lambda: latest()["Status"] == status)
        return latest()

    def test_a_task_is_refused_cancelled_or_fails_without_losing_a_message(self):
        here, there = map(client, self.mesh(2))
        dead, elsewhere = Queue(here, "dead", {}), Queue(here, "elsewhere", {})
        self.refused(INVALID, here.start_message_move_task, SourceArn=arn("dead"), says="Dead Letter Queue")
        self.refused("ResourceNotFoundException", here.start_message_move_task, SourceArn=arn("missing"))
        Queue(here, "q", redrive("dead", 1))
        for _ in range(20):
            dead.send_message_batch(Entries=[{"Id": str(number), "MessageBody": "x"} for number in range(10)])

        here.start_message_move_task(SourceArn=arn("dead"))
        self.assertEqual(self.ended(there, "FAILED")["FailureReason"], "CouldNotDetermineMessageSource")
        slowly = {"SourceArn": arn("dead"), "DestinationArn": arn("elsewhere"), "MaxNumberOfMessagesPerSecond": 1}
        handle = here.start_message_move_task(**slowly)["TaskHandle"]
        self.refused(INVALID, there.start_message_move_task, **slowly, says="already a task running")
        until("one has been moved", lambda: elsewhere.counts()[0])
        there.cancel_message_move_task(TaskHandle=handle)
        moved = self.ended(there, "CANCELLED")["ApproximateNumberOfMessagesMoved"]
        self.refused("ResourceNotFoundException", there.cancel_message_move_task, TaskHandle=handle)
        self.assertEqual((elsewhere.counts(), dead.counts()), ([moved, 0, 0], [200 - moved, 0, 0]))

    def test_dead_letters_wait_for_a_target_that_is_gone(self):
        node = self.node()
        sqs = client(node)
        dead, queue = Queue(sqs, "dead", {}), Queue(sqs, "q", redrive("dead", 1))
        self.refused(INVALID, Queue, sqs, "q.fifo", FIFO | redrive("dead", 1), says="same type")
        dead.delete_queue()
        queue.send("x")
        queue.hide(*queue.receive(), 0)
        channels = lambda: node.get("/mesh/queues?topic=q")["topics"][0]["channels"]  # noqa: E731
        until("it is a dead letter", lambda: [it["depth"] for it in channels()] == [0, 1])
        self.assertEqual(bodies(Queue(sqs, "dead", {}).take(1)), ["x"])
        queue.set_queue_attributes(Attributes={"RedrivePolicy": ""})
        self.assertEqual([it["key"] for it in node.get("/policies?topic=q&channel=sqs")["policies"]], ["expire"])


TOKENS = """
[[tokens]]
access_key = "admin"
token = "secret of admin"
identity = "operator"
scopes = ["admin", "read"]

[[tokens]]
access_key = "shop"
token = "secret/of+shop"
authorizations = [{ topic = "^q$", permissions = ["publish"] }]

[[tokens]]
access_key = "worker"
token = "secret of worker"
authorizations = [{ topic = "^q$", channels = ["^sqs$"], permissions = ["subscribe"] }]
"""


class Signatures(SqsCase):
    def guarded(self, *flags):
        (self.dir / "tokens.toml").write_text(TOKENS)
        node = self.node("--auth-tokens-file=tokens.toml", *flags)
        self.admin, self.worker = (client(node, key, f"secret of {key}") for key in ("admin", "worker"))
        self.shop = client(node, "shop", "secret/of+shop")
        return node

    def test_each_key_may_do_what_its_token_allows(self):
        node = self.guarded("--http-auth=all")
        for name in ("q", "other"):
            Queue(self.admin, name, {"VisibilityTimeout": "60"})
        shop, worker = Queue(self.shop), Queue(self.worker, "q", {"VisibilityTimeout": "60"})
        shop.send("x")
        [message] = worker.take(1)
        self.assertEqual(message["Attributes"]["SenderId"], "shop")
        self.assertEqual([len(sqs.list_queues()["QueueUrls"]) for sqs in (self.shop, self.admin)], [1, 2])

        self.refused("AccessDenied", shop.receive, 0, says="subscribe")
        self.refused("AccessDenied", shop.delete, message)
        self.refused("AccessDenied", worker.send, "x", says="publish")
        for name in ("other", "missing"):
            self.refused("AccessDenied", Queue(self.worker, name).attributes)
            self.refused("AccessDenied", Queue, self.worker, name, {})
        for action in (worker.purge_queue, worker.delete_queue, worker.list_queue_tags):
            self.refused("AccessDenied", action)
        until("the change is audited", lambda: "operator created channel q/sqs" in str(
            request(node.http, "/events", headers={"Authorization": "Bearer secret of admin"})))

    def test_wrong_keys_and_signatures_are_told_apart(self):
        node = self.guarded("--http-auth=all")
        Queue(self.admin, "q", {})
        self.refused("InvalidClientTokenId", Queue(client(node, "nobody", "secret of admin")).send, "x")
        self.refused("InvalidClientTokenId", Queue(client(node, "nobody")).send, "x" * 100_000)
        self.refused("SignatureDoesNotMatch", Queue(client(node, "shop", "guess")).send, "x")
        self.refused("MissingAuthenticationToken", client(node, signature_version=UNSIGNED).list_queues)
        bearer = {"Authorization": "Bearer secret/of+shop"}
        self.assertEqual(request(node.http, "/000000000000/q?Action=SendMessage&MessageBody=x", headers=bearer)[0], 200)

    def test_a_signed_url_does_only_what_was_signed(self):
        node = self.guarded("--http-auth=all")
        Queue(self.admin, "q", {})
        signed = AWSRequest("GET", f"http://{node.http}/000000000000/q", params={"Action": "SendMessage", "MessageBody": "a b+ä"})
        SigV4QueryAuth(Credentials("shop", "secret/of+shop"), "sqs", "eu-west-1").add_auth(signed)
        target = "?".join(urlsplit(signed.url)[2:4])
        self.assertEqual([request(node.http, it)[0] for it in (target, target.replace("Body=a", "Body=b"))], [200, 403])
        self.assertEqual(bodies(Queue(self.worker).receive()), ["a b+ä"])

    def test_optional_tokens_refuse_nobody_and_list_who_lacks_one(self):
        node = self.guarded("--trust=any")
        Queue(client(node), "q", {}).send("x")
        self.assertIn("No token has this access key", str(node.get("/mesh/unauthorized")))

    def test_an_old_and_a_new_token_share_an_access_key(self):
        entry = '[[tokens]]\naccess_key = "a"\nscopes = ["admin"]\ntoken = "{}"\n'
        (self.dir / "tokens.toml").write_text(entry.format("old") + entry.format("new"))
        node = self.node("--auth-tokens-file=tokens.toml", "--http-auth=all")
        for secret in ("old", "new"):
            Queue(client(node, "a", secret), secret, {})
        self.refused("SignatureDoesNotMatch", client(node, "a", "guess").list_queues)

    def test_an_access_key_needs_the_token_itself(self):
        (self.dir / "tokens.toml").write_text(f'[[tokens]]\naccess_key = "a"\nsha256 = "{"0" * 64}"\n')
        node = self.node("--auth-tokens-file=tokens.toml")
        node.says("tokens.toml:1: access_key needs token")


def post(node, action, body, **headers):
    return request(node.http, "/", "POST", body, {"X-Amz-Target": f"AmazonSQS.{action}", **headers})


class ByHand(SqsCase):
    def test_other_requests_get_the_answers_that_they_always_got(self):
        node = self.node()
        for method, target in [("GET", "/"), ("POST", "/"), ("GET", "/000000000000/q"), ("GET", "/x?Action=ListQueues"), ("POST", "/sqs/sees?nodes=here")]:
            self.assertEqual(request(node.http, target, method), (404, {"message": "NOT_FOUND"}), target)
        self.assertEqual(request(node.http, "/", "POST", b"x=\xff")[0], 404)

    def test_bad_requests_are_refused_with_a_reason(self):
        node = self.node()
        for action, body, kind in [
            ("Sing", "{}", "UnknownOperationException"),
            ("SendMessage", "{}", "MissingRequiredParameterException"),
            *[("SendMessage", body, "InvalidParameterValueException") for body in ("{", "[]", '{"QueueUrl":1}', b"\xff", '{"a":' + "[" * 9999)],
            ("SendMessage", " " * (7 * 2**20 + 1), "InvalidParameterValueException"),
        ]:
            status, answer = post(node, action, body)
            self.assertEqual((status, answer["__type"]), (400, f"com.amazonaws.sqs#{kind}"), body[:20])
        self.assertEqual(post(node, "ListQueues", " " * 7 * 2**20), (200, {}))

    def test_urls_have_the_clients_host_and_requests_may_go_to_them(self):
        node = self.node()
        _, answer = post(node, "CreateQueue", {"QueueName": "q"}, **{"Host": "queues.example:8443", "X-Forwarded-Proto": "https"})
        self.assertEqual(answer, {"QueueUrl": "https://queues.example:8443/000000000000/q"})
        self.assertEqual(request(node.http, "/123456789012/q", "POST", "Action=SendMessage&MessageBody=a+b")[0], 200)
        _, answer = post(node, "ReceiveMessage", {"QueueUrl": "http://localhost:9324/queue/q", "MaxNumberOfMessages": "2"})
        self.assertEqual(bodies(answer["Messages"]), ["a b"])

    def test_a_web_page_cannot_change_anything(self):
        node = self.node()
        Queue(client(node), "q", {})
        delete = "/000000000000/q?Action=DeleteQueue"
        self.assertEqual([request(node.http, delete)[0], request(node.http, delete, "POST", headers={"Origin": "http://evil.example"})[0]], [403, 403])
        self.assertIn("/000000000000/q</QueueUrl>", request(node.http, "/?Action=ListQueues")[1])
        self.assertEqual(request(node.http, delete, headers={"Authorization": "x"})[0], 200)

    def test_a_long_poll_that_hangs_up_delays_no_message_and_an_idle_one_writes_nothing(self):
        node = self.node("--events=false")
        queue = Queue(client(node), "q", {"VisibilityTimeout": "3600"})
        ready = lambda: sum(it["ready_count"] for it in node.get("/stats?format=json")["topics"][0]["channels"][0]["clients"])  # noqa: E731
        commits = lambda: [line for line in node.get("/metrics").splitlines() if line.startswith("bruit_journal_commits_total")]  # noqa: E731
        before = commits()
        self.assertEqual((queue.receive(0), queue.receive(1), len(before)), ([], [], 1))
        host, port = node.http.split(":")
        with socket.create_connection((host, int(port))) as poll:
            poll.sendall(b"POST /000000000000/q?Action=ReceiveMessage&WaitTimeSeconds=20 HTTP/1.1\r\nHost: x\r\n\r\n")
            until("it waits", ready)
        until("it has gone", lambda: not ready())
        self.assertEqual(commits(), before)
        queue.send("x")
        self.assertEqual([it["Attributes"]["ApproximateReceiveCount"] for it in queue.receive()], ["1"])

    def test_a_full_disk_is_an_error_that_sdks_retry(self):
        node = self.node()
        Queue(client(node), "q", {})
        node.crash()
        full = self.node("--min-free-disk=1000TiB")
        refusal = self.refused("ServiceUnavailable", Queue(client(full)).send, "x").response
        self.assertEqual((refusal["ResponseMetadata"]["HTTPStatusCode"], refusal["Error"]["Type"]), (503, "Receiver"))


if __name__ == "__main__":
    main_in_namespaces()
