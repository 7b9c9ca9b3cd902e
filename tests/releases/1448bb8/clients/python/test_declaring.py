from urllib.request import urlopen

import pytest
from conftest import QUEUE, until

import bruit
from bruit._declared import reported
from bruit.testing import Node


def test_going_back_warns_and_takes_force(bruit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    client = bruit.Client()
    client.declare(QUEUE, expire="1m", max_attempts=3)
    client.declare(QUEUE, expire="1h")
    old = client.declare(QUEUE, expire="1m", force=False)
    assert (old.changed, old.kept, old.inherited) == (False, {"expire": "1h"}, {"max-attempts": "3"})
    assert old.warnings[0] in caplog.text
    assert client.declare(QUEUE, expire="1m", force=True).changed


def test_a_worker_logs_a_default_and_can_remove_it(bruit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    for worker in (bruit.worker(QUEUE, only="body = a"), bruit.worker(QUEUE), bruit.worker(QUEUE, only=None)):
        with worker(print).running():
            pass
    assert caplog.text.count("only='body = a' applies") == 1
    assert not bruit.Client().declare(QUEUE).inherited


def test_a_worker_declares_again_after_a_deletion_and_only_then(bruit_node: Node) -> None:
    seen: list[str] = []
    with bruit.worker(QUEUE, only="body = a", force=True)(lambda it: seen.append(it.text())).running():
        for target in ("channel/delete?topic=orders&channel=billing", "topic/delete?topic=orders"):
            urlopen(f"http://{bruit_node.address}/{target}", b"").close()
            bruit_node.client.publish_many("orders", ["b", "a"])
            until(lambda: seen)
            assert seen.pop(0) == "a"

        bruit_node.client.declare(QUEUE, only=None)
        bruit_node.client.publish_many("orders", ["b"] * 3)
        until(lambda: seen == ["b"] * 3)


def test_a_missing_node_is_named(caplog: pytest.LogCaptureFixture) -> None:
    missing = [{"node": "0" * 16, "host": "h2", "why": "is not running"}]
    assert reported(QUEUE, {"changed": True, "missing": missing}).missing == missing
    assert "h2 does not follow" in caplog.text
    reported(QUEUE, {"changed": True, "missing": [{"host": "any other node", "why": "is not running"}]})
    assert "the rest of the mesh does not follow" in caplog.text
