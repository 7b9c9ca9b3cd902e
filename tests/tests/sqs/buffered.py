"""Sends at `bruit sidecar --buffer`."""

import signal
from typing import Any

from harness import BRUIT, Process, main_in_namespaces, until
from sqs_case import FIFO, NO_QUEUE, Queue, SqsCase, bodies, client

ATTRIBUTES = {
    "n": {"DataType": "Number.int", "StringValue": "007"},
    "N": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    "longer-than-headers-may-be": {"DataType": "String", "StringValue": "x" * 20_000},
}
TOKENS = 'tokens = [{ token = "shop", authorizations = [{ topic = "^q$", permissions = ["publish", "subscribe", "manage"] }] }]'
TRACE = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}}


def entries(*texts: str) -> list[dict[str, str]]:
    return [{"Id": str(place), "MessageBody": text} for place, text in enumerate(texts)]


class Buffered(SqsCase):
    def setUp(self) -> None:
        super().setUp()
        self.hub = self.node()
        self.direct = client(self.hub)

    def sidecar(self, *flags: str) -> tuple[Process, Any]:
        ports = ["--tcp-address=127.0.0.1:0", "--http-address=127.0.0.1:0"]
        sidecar = self.start(BRUIT, "sidecar", f"--node={self.hub.http}", "--buffer=buffer", *ports, *flags)
        sidecar.http = sidecar.address()
        return sidecar, client(sidecar)

    def test_sends_keep_their_meaning_through_a_cut_and_a_kill(self) -> None:
        queue = Queue(self.direct, "q", {})
        slow = Queue(self.direct, "slow", {"DelaySeconds": "900"})
        fifo = Queue(self.direct, "f.fifo", FIFO | {"ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"})
        expected = Queue(self.direct, "other", {}).send("ä", MessageAttributes=ATTRIBUTES, MessageSystemAttributes=TRACE)
        fifo.send("direct", "a", "once")
        self.hub.send_signal(signal.SIGSTOP)

        sidecar, sqs = self.sidecar()
        self.assertEqual(sqs.get_queue_url(QueueName="q")["QueueUrl"], f"http://{sidecar.address()}/000000000000/q")
        sent = Queue(sqs).send("ä", MessageAttributes=ATTRIBUTES, MessageSystemAttributes=TRACE)
        for checksum in ("MD5OfMessageBody", "MD5OfMessageAttributes", "MD5OfMessageSystemAttributes"):
            self.assertEqual(sent[checksum], expected[checksum])
        self.assertEqual(sent["ResponseMetadata"]["HTTPHeaders"]["x-bruit-buffered"], "true")
        sidecar.post("/pub?topic=q", "by HTTP")
        batch = Queue(sqs).send_message_batch(Entries=entries(*"012345678", "\0"))
        self.assertEqual([(it["Id"], it["Code"]) for it in batch["Failed"]], [("9", "InvalidMessageContents")])
        Queue(sqs).send("later", DelaySeconds=900)
        ten = {f"a{number}": ATTRIBUTES["n"] for number in range(10)}
        Queue(sqs).send("full", MessageAttributes=ten)
        Queue(sqs, "slow").send("by the queue's delay")
        Queue(sqs, "slow").send("now", DelaySeconds=0)
        self.refused("MissingParameter", Queue(sqs, "f.fifo").send, "no group")
        Queue(sqs, "f.fifo").send("repeat", "a", "once")
        Queue(sqs, "f.fifo").send("other group", "b", "once")
        for body in ("same", "same", "last"):
            Queue(sqs, "f.fifo").send(body, MessageGroupId="a")

        sidecar.crash()
        self.sidecar()
        self.hub.send_signal(signal.SIGCONT)
        taken = queue.take(12)
        self.assertEqual(bodies(taken), ["ä", "by HTTP", *"012345678", "full"])
        attributes = taken[0]["MessageAttributes"]
        self.assertEqual(attributes.pop("idempotency-key")["StringValue"], sent["MessageId"])
        self.assertLessEqual(int(attributes.pop("bruit.time")["StringValue"]), int(taken[0]["Attributes"]["SentTimestamp"]))
        self.assertEqual([attributes, taken[-1]["MessageAttributes"]], [ATTRIBUTES, ten])
        self.assertEqual(taken[0]["Attributes"]["AWSTraceHeader"], "Root=1")
        self.assertEqual(bodies(slow.take(1)), ["now"])
        self.assertEqual([queue.counts()[2], slow.counts()[2]], [1, 1])
        by_group = sorted(fifo.take(4), key=lambda it: it["Attributes"]["MessageGroupId"])
        self.assertEqual(bodies(by_group), ["direct", "same", "last", "other group"])

    def test_a_send_waits_for_its_queue(self) -> None:
        # A plain publish would go to this channel, and never reach the queue.
        self.hub.create("q", "other")
        sidecar, sqs = self.sidecar()
        Queue(sqs).send("early")
        sidecar.says("holds the messages of q")
        self.refused(NO_QUEUE, sqs.get_queue_url, QueueName="q")
        self.refused(NO_QUEUE, Queue(sqs).send, "refused")
        queue = Queue(sqs, "q", {})
        queue.send("late")
        self.assertEqual(bodies(queue.take(2)), ["early", "late"])

    def test_a_wrong_token_holds_all_queues_and_a_missing_permission_one(self) -> None:
        (self.dir / "tokens.toml").write_text(TOKENS)
        (self.dir / "token").write_text("expired")
        self.hub = self.node("--auth-tokens-file=tokens.toml", "--http-auth=all", data="guarded")
        sidecar, sqs = self.sidecar("--token-file=token")
        Queue(sqs, "forbidden").send("kept")
        sidecar.says("holds all messages: InvalidClientTokenId")
        sqs.send_message(QueueUrl=sqs.get_queue_url(QueueName="q")["QueueUrl"], MessageBody="allowed")

        (self.dir / "token").write_text("shop")
        sidecar.says("holds the messages of forbidden")
        self.refused("AccessDenied", Queue(sqs, "forbidden").send, "refused")
        self.assertEqual(bodies(Queue(sqs, "q", {}).take(1)), ["allowed"])
        until("only the forbidden one waits", lambda: sidecar.get("/buffer")["messages"] == 1)

    def test_what_only_the_queue_refuses_becomes_a_dead_letter(self) -> None:
        queue, fifo = Queue(self.direct, "q", {"MaximumMessageSize": "1024"}), Queue(self.direct, "f.fifo", FIFO)
        sidecar, sqs = self.sidecar()
        Queue(sqs).send_message_batch(Entries=entries("1", "x" * 2000, "2"))
        Queue(sqs, "f.fifo").send("no id", MessageGroupId="g")
        Queue(sqs, "f.fifo").send("3", "g")
        self.assertEqual(bodies(queue.take(2) + fifo.take(1)), ["1", "2", "3"])
        until("both are dead letters", lambda: sidecar.get("/buffer")["dead_letters"] == 2)

        queue.set_queue_attributes(Attributes={"MaximumMessageSize": "4096"})
        sidecar.post("/buffer/messages/give?topic=q&channel=upstream&out_of=upstream.dead")
        self.assertEqual(bodies(queue.take(1)), ["x" * 2000])


if __name__ == "__main__":
    main_in_namespaces()
