"""A link named nsqadmin, in front of bruit nodes and of stand-ins for classic nsqds."""

import unittest

from harness import BRUIT, LIBRARIES, ROOT, Case, request, until

DONE = (200, {"message": ""})


class Nsqadmin(Case):
    def admin(self, *flags):
        self.address = self.start(self.link("nsqadmin"), "-http-address=127.0.0.1:0", *flags).address()
        return lambda *words, **more: request(self.address, *words, **more)

    def classic(self, depth):
        latency = {"count": depth, "percentiles": [{"quantile": 0.99, "value": depth * 100}]}
        channel = {"channel_name": "mail", "depth": depth, "backend_depth": 1, "e2e_processing_latency": latency}
        # A broken server must not take nsqadmin with it.
        topics = [{"topic_name": "orders", "depth": 0, "channels": [channel, 7]}, "nonsense"]
        answers = {"/info": {"version": f"1.{depth}.0"}, "/stats": {"topics": topics}, "/channel/pause": ""}
        return self.server(lambda it: (200, answers[path]) if (path := it.path.split("?")[0]) in answers else (404, {}))

    def test_the_api_manages_a_mesh(self):
        one = self.node("--broadcast-address=127.0.0.1")
        two = self.node("--broadcast-address=127.0.0.1", "--join", one.address("gossip"), data="two")
        ask = self.admin("-lookupd-http-address=" + one.address())
        self.assertEqual(ask("/api/topics", "POST", {"topic": "orders", "channel": "mail"}), DONE)
        for node in (one, two):
            node.post("/mpub?topic=orders", "a\nb")
        mail = "/api/topics/orders/mail"
        until("both nodes count", lambda: ask(mail)[1].get("depth") == 4)
        self.assertEqual(ask("/api/topics")[1]["topics"], ["orders"])
        self.assertEqual(ask("/api/topics?inactive=true")[1]["topics"], {})
        self.assertEqual(ask("/api/topics/orders")[1]["channels"][0]["depth"], 4)
        self.assertEqual(ask("/api/nodes")[1]["nodes"][1]["topics"], [{"topic": "orders", "tombstoned": False}])
        self.assertEqual(ask("/api/nodes/" + two.address())[1]["total_messages"], 2)
        self.assertEqual(ask("/api/counter")[1]["stats"]["orders:mail:" + two.address()]["message_count"], 2)
        self.assertEqual(ask("/topics/orders"), (302, "/ui/#/topics/orders"))
        self.assertEqual((ask("/"), ask("/topics")), ((302, "/ui/"), (200, {"topics": ["orders"]})))
        for call, refusal in [
            ((mail, "POST", {"action": "delete"}), (400, "INVALID_ACTION")),
            ((mail, "POST", "{"), (400, "INVALID_BODY")),
            (("/api/topics/orders/", "DELETE"), (400, "INVALID_CHANNEL")),
            (("/api/topics", "POST", {}), (400, "INVALID_TOPIC")),
            (("/api/nodes/" + self.address,), (404, "NODE_NOT_FOUND")),
        ]:
            self.assertEqual(ask(*call), (refusal[0], {"message": refusal[1]}))
        self.assertEqual(ask("/api/nodes/" + two.address(), "DELETE", {"topic": "orders"}), DONE)
        self.assertEqual((one.channel("orders")["depth"], two.channel("orders")), (2, {}))
        for action, key, value in (("pause", "paused", True), ("unpause", "paused", False), ("empty", "depth", 0)):
            self.assertEqual(ask(mail, "POST", {"action": action})[0], 200)
            self.assertEqual(ask(mail)[1][key], value)
        self.assertEqual(ask("/api/topics/orders", "DELETE")[0], 200)
        until("it is gone", lambda: ask("/api/topics")[1]["topics"] == [])

    def test_classic_nsqds_alone_are_shown_and_managed(self):
        (one, _), (two, seen), (broken, _) = self.classic(1), self.classic(3), self.server(lambda _: (500, {}))
        ask = self.admin(*(f"-nsqd-http-address={address}" for address in (one, two, broken)))
        mail = ask("/api/topics/orders/mail")[1]
        self.assertEqual((mail["depth"], mail["memory_depth"], len(mail["nodes"])), (4, 2, 2))
        [p99] = mail["e2e_processing_latency"]["percentiles"]
        self.assertEqual((p99["min"], p99["average"], p99["max"]), (100, 250, 300))
        self.assertIn(f"WARNING: http://{broken}: 500", mail["message"])
        self.assertEqual([node["out_of_date"] for node in ask("/api/nodes")[1]["nodes"]], [True, False])
        browse = ["node", ROOT / "tests/ui/nsqadmin.mjs", f"http://{self.address}/topics/orders"]
        self.assertRegex(self.call(*browse, UI_MODULES=str(LIBRARIES / "ui")), r"Total\s+4\s")
        self.assertIn("/channel/pause?topic=orders&channel=mail", [asked.path for asked in seen])
        self.assertEqual((ask("/ping"), ask("/topics/orders")), ((200, "OK"), (302, "/nsq/#/topics/orders")))
        self.assertIn("name the node with --node", self.call(BRUIT, "members", "--node", one, code=1))

    def test_only_admin_users_change_anything(self):
        node = self.node()
        (self.dir / "admin.cfg").write_text('admin_users = ["mara"]\r\nacl_http_header = "X-User"', "utf-16")
        for flag, header in (("-admin-user=mara", "X-Forwarded-User"), ("-config=admin.cfg", "X-User")):
            ask = self.admin("-nsqd-http-address=" + node.address(), flag)
            for target in ("/api/topics", "/topic/create?topic=orders"):
                for headers, status in (({}, 403), ({header: "eve"}, 403), ({header: "mara"}, 200)):
                    self.assertEqual(ask(target, "POST", {"topic": "orders"}, headers)[0], status)
            self.assertEqual(ask("/api/topics")[0], 200)

    def test_a_refused_token_is_no_fault_of_the_servers(self):
        (self.dir / "tokens.toml").write_text('[[tokens]]\ntoken = "reader"\nscopes = ["read"]')
        node = self.node("--auth-tokens-file=tokens.toml", "--http-auth=all", "--broadcast-address=127.0.0.1")
        reader = {"Authorization": "Bearer reader"}
        for kind in ("nsqd", "lookupd"):
            ask = self.admin(f"-{kind}-http-address={node.address()}")
            self.assertEqual(ask("/api/topics")[0], 401)
            self.assertEqual(ask("/api/topics", headers=reader)[0], 200)
            self.assertEqual(ask("/api/topics", "POST", {"topic": "orders"}, reader)[0], 403)


unittest.main()
