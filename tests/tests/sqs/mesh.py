"""FIFO queues of the SQS API, and what queues do when nodes go."""

import threading
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import BotoCoreError, ClientError

from harness import main_in_namespaces, until
from sqs_case import FIFO, Queue, SqsCase, arn, bodies, client, counts_in, redrive

INVALID = "InvalidParameterValue"


def fifos(nodes, attributes=None, **config):
    """One FIFO queue as each node shows it. The first node is its home."""
    return [Queue(client(node, **config), "q.fifo", FIFO | (attributes or {})) for node in nodes]


class Fifo(SqsCase):
    def test_order_and_deduplication_hold_whichever_node_a_message_is_sent_to(self):
        queues = fifos(self.mesh(3))
        sent = [queues[number % 3].send(str(number), f"g{number % 2}") for number in range(12)]
        repeats = [queues[(number + 1) % 3].send("other", "g0", id=str(number)) for number in range(12)]
        identities = lambda answers: [(it["SequenceNumber"], it["MessageId"]) for it in answers]  # noqa: E731
        self.assertEqual(identities(repeats), sorted(identities(sent)))
        self.assertEqual((queues[0].counts(), len(sent[0]["SequenceNumber"])), ([12, 0, 0], 20))

        taken = queues[2].take(12)
        for group in range(2):
            own = [it for it in taken if it["Attributes"]["MessageGroupId"] == f"g{group}"]
            self.assertEqual(identities(it | it["Attributes"] for it in own), identities(sent[group::2]))

    def test_a_receive_gets_several_of_a_group_and_they_return_in_order(self):
        [queue] = fifos(self.mesh(1), {"VisibilityTimeout": "600"})
        for body in "abcd":
            queue.send(body, "g")
        a, b, c = queue.receive(MaxNumberOfMessages=3)
        queue.send("x", "other")
        self.assertEqual(bodies(queue.receive()), ["x"], "d waits for its group")

        queue.hide(c, 0)
        queue.hide(a, 0)
        [again] = queue.receive()
        self.assertEqual(again["Body"], "a", "b is still hidden")
        self.refused(INVALID, queue.delete, a, says="The receipt handle has expired.")
        queue.delete(again, again)
        self.assertEqual(queue.receive(0), [])
        queue.hide(b, 0)
        self.assertEqual(bodies(queue.receive()), ["b", "c", "d"])

    def test_a_repeated_attempt_gets_the_same_messages_until_one_is_touched(self):
        here, there = fifos(self.mesh(2), {"VisibilityTimeout": "600"})
        for body in "ab":
            here.send(body, "g")
        first = here.receive(ReceiveRequestAttemptId="1")
        self.assertEqual((here.receive(0, ReceiveRequestAttemptId="1"), here.receive(0, ReceiveRequestAttemptId="2")), (first, []))
        there.hide(first[1], 500)
        self.assertEqual(here.receive(0, ReceiveRequestAttemptId="1"), [])

    def test_ids_come_from_the_content_and_may_hold_for_one_group(self):
        node = self.node()
        [queue] = fifos([node])
        self.refused("MissingParameter", queue.send, "x", says="MessageGroupId")
        self.refused(INVALID, queue.send, "x", MessageGroupId="g", says="ContentBasedDeduplication")
        self.refused(INVALID, queue.send, "x", "with space")
        self.refused(INVALID, queue.send, "x", "g", DelaySeconds=1)
        whole = {"Id": "0", "MessageBody": "x", "MessageGroupId": "g"}
        queue.set_queue_attributes(Attributes={"ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"})
        self.refused("MissingParameter", queue.send_message_batch, Entries=[whole, {"Id": "1", "MessageBody": "y"}])

        sent = queue.send_message_batch(Entries=[whole, whole | {"Id": "1"}, whole | {"Id": "2", "MessageGroupId": "h"}])
        first, repeat, other = (it["MessageId"] for it in sent["Successful"])
        node.crash()
        [queue] = fifos([self.again(node)])
        self.assertEqual({repeat, queue.send("x", MessageGroupId="g", DelaySeconds=0)["MessageId"]}, {first})
        taken = queue.take(2)
        self.assertEqual(([it["MessageId"] for it in taken], queue.counts()), ([first, other], [0, 0, 0]))
        self.assertEqual({len(it["Attributes"]["MessageDeduplicationId"]) for it in taken}, {64})

    def test_a_dead_letter_frees_its_group_and_can_return_at_once(self):
        here, there = map(client, self.mesh(2))
        dead, queue = Queue(there, "dead.fifo", FIFO), Queue(here, "q.fifo", FIFO | redrive("dead.fifo", 1))
        for body in ("bad", "good"):
            queue.send(body, "g")
        queue.hide(*queue.receive(MaxNumberOfMessages=1), 0)
        self.assertEqual(bodies(queue.take(1)), ["good"])
        until("it has been moved", lambda: dead.counts() == [1, 0, 0])
        here.start_message_move_task(SourceArn=arn("dead.fifo"))
        self.assertEqual([(it["Body"], it["Attributes"]["MessageGroupId"]) for it in queue.take(1)], [("bad", "g")])


class Failures(SqsCase):
    def test_nothing_is_lost_when_a_node_is_killed_while_workers_poll_at_others(self):
        # On a busy machine, a send might otherwise be answered on one disk.
        doomed, *others = self.mesh(3, "--when-alone=refuse")
        queue = Queue(client(doomed), "q", {"VisibilityTimeout": "2"})
        doomed.wait_for_copies()
        acknowledged, worked, is_over = set(), set(), threading.Event()

        def work(queue):
            while not is_over.is_set():
                messages = queue.receive(1, MaxNumberOfMessages=1)
                worked.update(bodies(messages))
                try:
                    queue.delete(*messages)
                except ClientError as error:
                    self.assertEqual(error.response["Error"]["Code"], "ServiceUnavailable")
                is_over.wait(0.02)

        def send():
            for batch in range(10_000):
                entries = [{"Id": str(number), "MessageBody": f"{batch}.{number}"} for number in range(10)]
                try:
                    queue.send_message_batch(Entries=entries)
                except BotoCoreError:
                    return
                except ClientError:
                    continue
                acknowledged.update(entry["MessageBody"] for entry in entries)

        with ThreadPoolExecutor() as pool:
            try:
                workers = [pool.submit(work, Queue(client(node))) for node in others * 2]
                sender = pool.submit(send)
                until("there is a backlog", lambda: worked and len(acknowledged - worked) > 100)
                doomed.crash()
                sender.result()
                until("all have been worked on", lambda: acknowledged <= worked or any(it.done() for it in workers))
            finally:
                is_over.set()
            self.assertEqual(([it.result() for it in workers], acknowledged - worked), ([None] * 4, set()))

    def test_a_fifo_queue_keeps_its_order_and_its_ids_when_its_home_is_killed_and_returns(self):
        home, *others = nodes = self.mesh(3)
        _, here, there = fifos(nodes, {"VisibilityTimeout": "600"}, attempts=5)
        home.wait_for_copies()
        sent = [here.send(str(number), "g")["SequenceNumber"] for number in range(6)]
        for _ in range(2):
            here.delete(*here.receive(MaxNumberOfMessages=1))
        until("the home has finished them", lambda: here.counts() == [4, 0, 0])
        home.wait_for_copies()
        home.crash()

        numbers = [(here, there)[number % 2].send(str(number), "g")["SequenceNumber"] for number in range(12)]
        self.assertEqual((numbers[:6], numbers), (sent, sorted(set(numbers))))
        [oldest] = there.receive(MaxNumberOfMessages=1)
        # The last deletes may not have reached the replica.
        self.assertLessEqual(int(oldest["Body"]), 2)
        self.assertEqual(here.receive(1), [], "the new home holds its messages back")
        there.hide(oldest, 0)

        home = self.again(home)
        home.post(f"/mesh/join?peer={others[0].gossip}")
        until("the old home is back", lambda: all(node.alive() == 3 for node in [home, *others]))
        self.assertEqual(Queue(client(home, attempts=5), "q.fifo").send("11", "g")["SequenceNumber"], numbers[11])
        self.assert_drains_in_order(here, 12)

    def test_messages_stay_hidden_and_their_receipts_work_while_all_nodes_restart_in_turn(self):
        nodes = self.mesh(3)
        names = {"here": 0, "there": 1, "here.fifo": 0, "there.fifo": 1}
        held = {}
        for name, place in names.items():
            is_fifo = name.endswith(".fifo")
            queue = Queue(client(nodes[0]), name, {"VisibilityTimeout": "600"} | (FIFO if is_fifo else {}))
            queue.send("job", "g" if is_fifo else None)
            [held[name]] = Queue(client(nodes[place]), name).receive()
        for place in range(3):
            nodes[0].wait_for_copies()
            nodes[place].stop()
            nodes[place] = self.again(nodes[place])
            nodes[place].post(f"/mesh/join?peer={nodes[place - 1].gossip}")
            until("it is back", lambda: all(node.alive() == 3 for node in nodes))
        for name in names:
            queue = Queue(client(nodes[2], attempts=5), name)
            queue.hide(held[name], 900)
            self.assertEqual((queue.receive(0), queue.counts()), ([], [0, 1, 0]), name)
            queue.delete(held[name])
            self.assertEqual(queue.counts(), [0, 0, 0], name)

    def test_counts_and_deletes_are_true_just_after_the_owner_has_stopped(self):
        owner, other, _ = self.mesh(3)
        Queue(client(owner), "q", {"VisibilityTimeout": "600"}).send("job")
        queue = Queue(client(other, attempts=5))
        [message] = queue.receive()
        owner.wait_for_copies()
        owner.stop()
        with ThreadPoolExecutor() as pool:
            extended = pool.submit(queue.hide, message, 900)
            answer = queue.get_queue_attributes(AttributeNames=["All"])
            # What the owner was last known to have may be from before the receive. The answer then says that it is partial.
            is_partial = "last known" in answer["ResponseMetadata"]["HTTPHeaders"].get("x-bruit-hint", "")
            self.assertIn(counts_in(answer["Attributes"]), [[0, 1, 0], [1, 0, 0]] if is_partial else [[0, 1, 0]])
            extended.result()
        self.assertEqual(queue.counts(), [0, 1, 0])
        queue.delete(message)
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_a_late_change_or_delete_counts_while_nobody_else_has_the_message(self):
        here, there = (Queue(client(node), "q", {"VisibilityTimeout": "0"}) for node in self.mesh(2))
        for number in range(50):
            here.send(str(number))
            [message] = there.receive()
            self.assertEqual(message["Body"], str(number), "the one before was deleted")
            there.delete(message)
        self.refused(INVALID, there.hide, message, 60, says="Message does not exist")
        here.send("late")
        there.hide(*there.receive(), 600)
        self.assertEqual(here.counts(), [0, 1, 0])

    def assert_drains_in_order(self, queue, end):
        """A message may come again after a failure, but none before all that were sent earlier."""
        seen = []

        def has_last():
            for message in queue.receive(1):
                seen.append(int(message["Body"]))
                try:
                    queue.delete(message)
                except ClientError as error:
                    self.assertIn("has expired", str(error))
            return end - 1 in seen

        until("the last one has come", has_last)
        self.assertEqual(list(dict.fromkeys(seen)), list(range(seen[0], end)))
        self.assertLessEqual(seen[0], 2)

    def test_a_drained_home_hands_its_queues_over(self):
        home, _ = nodes = self.mesh(2)
        _, queue = fifos(nodes, attempts=5)
        home.wait_for_copies()
        first = queue.send("0", "g")
        home.post("/mesh/drain")
        self.assertEqual(queue.send("0", "g")["MessageId"], first["MessageId"])
        self.assertEqual(queue.send("1", "g")["SequenceNumber"][:5], "00002")
        self.assert_drains_in_order(queue, 2)

    def test_without_a_copy_a_fifo_queue_waits_for_its_home_until_that_is_forgotten(self):
        home, other = nodes = self.mesh(2, "--copies=1")
        _, queue = fifos(nodes)
        forget = f"/mesh/forget?node={home.get('/mesh/queues')['node']}"
        home.crash()
        self.refused("ServiceUnavailable", queue.send, "0", "g", says="is away, and no replica has taken over")
        until("it is down", lambda: any(it["state"] == "down" for it in other.get("/mesh/members")["members"]))
        other.post(forget)
        [queue] = fifos([other], attempts=5)
        queue.send("0", "g")
        self.assert_drains_in_order(queue, 1)


if __name__ == "__main__":
    main_in_namespaces()
