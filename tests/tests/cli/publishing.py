"""`bruit pub` and `to_nsq` at the end of a pipe: through restarts of their node, at signals, and with several nodes."""

from __future__ import annotations

import os
import re
import signal
import unittest
from typing import TextIO

from harness import BRUIT, TIMEOUT, Case, Node, Process, request, reserved_port, until


def bodies(node: Node, topic: str) -> list[str]:
    """Take what waits in the channel `c`."""
    _, pulled = request(node.http, f"/pull?topic={topic}&channel=c&n=100&wait=100ms&lease=1h", "POST", "")
    return [message["body"] for message in pulled["messages"]]


class Publishing(Case):
    def piped(self, *words: str | os.PathLike[str]) -> tuple[Process, TextIO]:
        fifo = self.dir / f"fifo{len(list(self.dir.glob('fifo*')))}"
        os.mkfifo(fifo)
        process = self.start("sh", "-c", f'exec "$@" < {fifo}', "sh", *map(str, words))
        pipe = fifo.open("w", buffering=1)
        self.addCleanup(pipe.close)
        return process, pipe

    def lasting_node(self, data: str = "data") -> Node:
        """A node that has the same ports at each start."""
        return self.node(f"--tcp-address=127.0.0.1:{reserved_port()}", f"--http-address=127.0.0.1:{reserved_port()}", data=data).serving()

    def again(self, node: Node) -> Node:
        node = node.again()
        self.addCleanup(node.crash)
        return node.serving()

    def receive(self, node: Node, topic: str, *expected: str) -> None:
        missing = set(expected)

        def has_all() -> bool:
            missing.difference_update(bodies(node, topic))
            return not missing

        until(f"{topic} has {expected}", has_all)

    def test_a_restart_between_lines_goes_unnoticed(self) -> None:
        node = self.lasting_node()
        publisher, pipe = self.piped(BRUIT, "pub", "t", f"--node={node.http}")
        pipe.write("before\n")
        self.receive(node, "t", "before")
        node.stop()
        node = self.again(node)
        pipe.write("after\n")
        pipe.close()

        self.assertEqual((publisher.wait(TIMEOUT), publisher.log()), (0, "2 acknowledged\n"))
        self.receive(node, "t", "after")

    def test_lines_that_come_while_the_node_is_away_wait_for_it(self) -> None:
        node = self.lasting_node()
        publishers = {
            "pub": self.piped(BRUIT, "pub", "pub", f"--node={node.http}", "-H", "kind: log"),
            "later": self.piped(BRUIT, "pub", "later", f"--node={node.http}", "--delay=1ms"),
            "classic": self.piped(self.link("to_nsq"), "--topic=classic", f"--nsqd-tcp-address={node.tcp}"),
        }
        for topic, (_, pipe) in publishers.items():
            pipe.write("before\n")
            self.receive(node, topic, "before")
        publishers["later"][0].says("[0-9a-f]{16}")

        node.crash()
        for publisher, pipe in publishers.values():
            pipe.write("one\ntwo\n")
            pipe.close()
            publisher.says("trying again for up to 60 s")
        node = self.again(node)

        for topic, (publisher, _) in publishers.items():
            self.assertEqual(publisher.wait(TIMEOUT), 0, publisher.log())
            self.assertIn("3 acknowledged", publisher.log())
            self.receive(node, topic, "one", "two")

    def test_a_signal_names_the_line_to_go_on_from(self) -> None:
        for number, code, flags in [(signal.SIGTERM, 143, []), (signal.SIGINT, 130, []), (signal.SIGTERM, 143, ["--delay=1ms"])]:
            node = self.node(data=f"data{code}{len(flags)}").serving()
            publisher, pipe = self.piped(BRUIT, "pub", "t", f"--node={node.http}", *flags)
            pipe.write("one\n")
            self.receive(node, "t", "one")
            if flags:
                publisher.says("[0-9a-f]{16}")
            node.stop()
            pipe.write("two\n")
            publisher.says("trying again")

            publisher.send_signal(number)
            self.assertEqual(publisher.wait(TIMEOUT), code)
            self.assertIn("2 is the first that was not acknowledged: go on with --skip 1", publisher.log())

    def test_scheduled_lines_go_in_batches_up_to_the_one_that_is_refused(self) -> None:
        node = self.node("--max-msg-size=100", "--max-body-size=20000").serving()
        node.create("t", "c")
        lines = [b"\xff%d" % number if number % 7 == 0 else b'"%d"' % number for number in range(1500)]
        (self.dir / "lines").write_bytes(b"\n".join([*lines, b"x" * 101, b"behind"]))

        said = self.call(BRUIT, "pub", "t", f"--node={node.http}", "--file=lines", "--delay=1h", "-H", "kind: reminder", code=1)
        self.assertIn("1501 is the first that was not acknowledged", said)
        ids = re.findall("^[0-9a-f]{16}$", said, re.MULTILINE)
        self.assertEqual((len(set(ids)), sorted(ids), node.channel("t")["deferred_count"]), (1500, ids, 1500))
        first, second = node.get("/messages?topic=t&channel=c&n=2")["messages"]
        self.assertEqual((first["body_base64"], second["body"], second["headers"]["kind"]), ("/zA=", '"1"', "reminder"))
        self.assertEqual(first["timestamp"], second["timestamp"], "they have come in one request")

    def test_each_of_several_nodes_gets_every_line_once(self) -> None:
        first, second = self.lasting_node("first"), self.lasting_node("second")
        addresses = [f"--nsqd-tcp-address={node.tcp}" for node in (first, second, first)]
        publisher, pipe = self.piped(self.link("to_nsq"), "--topic=t", *addresses)
        pipe.write("one\n")
        for node in first, second:
            self.receive(node, "t", "one")

        second.stop()
        pipe.write("two\n")
        pipe.close()
        publisher.says(f"{second.tcp}.*trying again")
        second = self.again(second)
        self.assertEqual(publisher.wait(TIMEOUT), 0)
        self.assertIn("2 acknowledged", publisher.log())
        self.receive(second, "t", "two")
        self.assertEqual(first.get("/stats?format=json&topic=t")["topics"][0]["message_count"], 2)


if __name__ == "__main__":
    unittest.main()
