"""`--when-alone wait`: no OK on one disk, unless the node knows that no replica is running."""

import json
import select
import signal
import sys
import threading
import time
import unittest

from harness import BRUIT, ROOT, TIMEOUT, Case, Connection, free_ports, request, until
from harness.clients import sized

sys.path.insert(0, str(ROOT / "node/client/python/src"))
import bruit


class Nodes(Case):
    def member(self, name, *flags):
        return self.node(f"--cluster-name={self.dir.name}", *flags, data=name).serving()

    def pair(self, *flags_of_second):
        first, second = (f"--gossip-address=127.0.0.1:{port}" for port in free_ports(2))
        one = self.member("one", first)
        two = self.member("two", second, f"--join={one.gossip}", *flags_of_second)
        until("they have met", lambda: one.alive() == two.alive() == 2)
        one.create("t", "c")
        two.wait_for_copies()
        if not flags_of_second:
            one.wait_for_copies()
        return one, two

    def again(self, node):
        node = node.again()
        self.addCleanup(node.crash)
        return node.serving()

    def begin_publish(self, node, body):
        """Publish over NSQ's protocol, and return the connection on which the response is due."""
        connection = Connection(node.tcp)
        self.addCleanup(connection.close)
        connection.socket.sendall(b"PUB t\n" + sized(body))
        return connection

    def assert_unanswered(self, connection):
        self.assertEqual(select.select([connection.socket], [], [], 0)[0], [])

    def stored(self, node):
        return sum(topic["message_count"] for topic in node.get("/stats?format=json&topic=t")["topics"])

    def doctor(self, node):
        doctor = self.start(BRUIT, "doctor", "-o", "json", f"--node={node.http}")
        doctor.wait(TIMEOUT)
        return doctor.log()


class Waiting(Nodes):
    def test_a_dead_replica_delays_the_ok_until_it_is_back_while_the_node_delivers_and_is_ready(self):
        one, two = self.pair()
        two.crash()
        producer = self.begin_publish(one, b"waits")
        one.says("lets publishes wait.*--when-alone accept")
        until("the doctor names the remedy", lambda: "members --forget" in self.doctor(one))
        self.assertEqual(request(one.http, "/health/ready")[0], 200)
        self.assertEqual([it["body"] for it in request(one.http, "/pull?topic=t&channel=c&wait=5s", "POST")[1]["messages"]], ["waits"])
        self.assertEqual(request(one.http, "/pub?topic=other%23ephemeral", "POST", "x"), (200, "OK"))
        self.assert_unanswered(producer)

        self.again(two)
        self.assertEqual(producer.frame(), b"OK")
        one.says("publishes wait no longer")
        self.assertEqual(one.get("/mesh/copies?nodes=here")["lone_oks"], 0)

    def test_a_request_that_gives_up_is_not_stored_and_forgetting_ends_the_wait_also_after_a_restart(self):
        one, two = self.pair()
        dead = two.get("/mesh/members")["node"]
        two.crash()
        one.says("lets publishes wait")
        status, answer = request(one.http, "/pub?topic=t", "POST", "in vain")
        self.assertEqual((status, self.stored(one)), (503, 0))
        self.assertIn("was not stored", json.dumps(answer))

        producer = self.begin_publish(one, b"waits")
        until("it is stored", lambda: self.stored(one))
        self.assert_unanswered(producer)
        self.forget(one, dead)
        self.assertEqual(producer.frame(), b"OK")
        self.assertEqual(one.stop(), 0)
        self.assertEqual(self.begin_publish(self.again(one), b"alone").frame(), b"OK")

    def forget(self, node, absent):
        until("it is down", lambda: "is down or cut off" in self.doctor(node))
        self.call(BRUIT, "members", "--forget", absent, f"--node={node.http}")

    def test_a_node_that_was_forgotten_while_it_ran_is_waited_for_again_once_it_is_back(self):
        one, two = self.pair()
        absent = two.get("/mesh/members")["node"]
        two.send_signal(signal.SIGSTOP)
        self.forget(one, absent)

        def is_missed():
            two.send_signal(signal.SIGCONT)
            until("they have met", lambda: one.alive() == two.alive() == 2)
            time.sleep(2)
            two.send_signal(signal.SIGSTOP)
            until("it is gone", lambda: all(it["state"] == "down" for it in one.get("/mesh/members")["members"] if it["id"] == absent))
            return request(one.http, "/pub?topic=t", "POST", "x")[0] == 503

        # Nothing tells when it has taken the verdict back.
        self.assertTrue(is_missed() or is_missed())

    def test_a_node_that_was_forgotten_in_an_earlier_life_is_waited_for_after_a_restart(self):
        one, two = self.pair()
        absent = two.get("/mesh/members")["node"]
        two.crash()
        self.forget(one, absent)
        two = self.again(two)
        until("they have met", lambda: one.alive() == two.alive() == 2)
        self.assertEqual([two.stop(), one.stop()], [0, 0])
        self.assertEqual(request(self.again(one).http, "/pub?topic=t", "POST", "x")[0], 503)

    def test_a_request_that_was_under_way_hears_that_it_is_stored(self):
        one, two = self.pair()
        two.send_signal(signal.SIGSTOP)
        status, answer = request(one.http, "/pub?topic=t", "POST", "x")
        self.assertEqual((status, self.stored(one)), (503, 1))
        self.assertIn("may still be delivered", json.dumps(answer))

    def test_the_python_client_does_not_send_a_publish_again_to_a_node_that_is_ready(self):
        ended = threading.Event()
        self.addCleanup(ended.set)
        address, requests = self.server(lambda it: (200, ended.wait() if it.path.startswith("/publish") else {"ready": True}))
        # One try gets a third of the timeout.
        self.assertRaises(bruit.UnavailableError, bruit.Client(address, timeout=18, discover=False).publish, "t", "once")
        self.assertEqual(sum(it.path.startswith("/publish") for it in requests), 1)

    def test_a_stop_refuses_what_waits(self):
        one, two = self.pair()
        two.crash()
        producer = self.begin_publish(one, b"waits")
        until("it is stored", lambda: self.stored(one))
        self.assertEqual(one.stop(), 0)
        self.assertRaisesRegex(ConnectionError, "E_PUB_FAILED .* may still be delivered", producer.frame)

    def test_a_goodbye_counts_only_until_the_node_that_has_heard_it_stops(self):
        one, two = self.pair()
        self.assertEqual(two.stop(), 0)
        self.assertEqual(self.begin_publish(one, b"alone").frame(), b"OK")
        self.assertEqual(one.stop(), 0)

        one = self.again(one)
        producer = self.begin_publish(one, b"waits")
        until("it says why", lambda: "had stopped before this node started" in self.doctor(one))
        self.assert_unanswered(producer)
        self.again(two)
        self.assertEqual(producer.frame(), b"OK")

    def test_a_new_node_stores_nothing_before_it_has_the_policies_of_its_mesh(self):
        seed = self.member("seed", "--copies=1")
        seed.create("t", "c")
        self.call(BRUIT, "policy", "set", "t", "home=one", "dedupe=1h by body", f"--node={seed.http}")
        seed.post("/pub?topic=t", "payment")
        seed.send_signal(signal.SIGSTOP)

        new = self.member("new", "--copies=1", f"--join={seed.gossip}")
        producer = self.begin_publish(new, b"payment")
        new.says("lets publishes wait, since it is new")
        self.assert_unanswered(producer)
        seed.send_signal(signal.SIGCONT)
        self.assertEqual(producer.frame(), b"OK")
        self.assertEqual(self.stored(seed) + self.stored(new), 1)


class Alone(Nodes):
    def assert_accepts(self, node):
        self.assertEqual(self.begin_publish(node, b"x").frame(), b"OK")
        self.assertEqual(request(node.http, "/pub?topic=t", "POST", "y"), (200, "OK"))

    def test_a_node_whose_seeds_name_only_itself(self):
        address = f"127.0.0.1:{free_ports(1)[0]}"
        self.assert_accepts(self.member("one", f"--gossip-address={address}", f"--join={address}"))

    def test_new_nodes_that_reach_each_other_while_a_seed_is_silent(self):
        silent = f"--join=127.0.0.1:{free_ports(1)[0]}"
        one = self.member("one", silent)
        two = self.member("two", silent, f"--join={one.gossip}")
        self.assert_accepts(one)
        self.assert_accepts(two)

    def test_a_permanent_node_beside_a_host_that_keeps_no_copies_also_after_a_restart(self):
        permanent, host = self.pair("--hold-copies=false")
        until("it has saved that", lambda: "no-copies" in "".join(it.read_text() for it in permanent.data.glob("peers")))
        host.crash()
        self.assert_accepts(permanent)
        self.assertEqual(permanent.stop(), 0)
        self.assert_accepts(self.again(permanent))

    def test_a_new_node_under_accept(self):
        self.assert_accepts(self.member("one", f"--join=127.0.0.1:{free_ports(1)[0]}", "--when-alone=accept"))


if __name__ == "__main__":
    unittest.main()
