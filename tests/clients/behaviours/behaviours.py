"""The group `behaviours` of README.md, in its order: publishing, consuming and failover."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

from harness import Failed, Node, request, until
from stage import CHANNEL, QUEUE, TOPIC, Driver, Refused, Stage, unused_address

Behaviour = Callable[[Stage], None]
BEHAVIOURS: dict[str, Behaviour] = {}
# In seconds: short enough to wait for, and long enough to be extended on a busy machine.
SHORT_LEASE = 6


def behaviour(test: Behaviour) -> Behaviour:
    BEHAVIOURS[test.__name__] = test
    return test


def same(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


@contextlib.contextmanager
def fails(kind: str, naming: str = "") -> Iterator[None]:
    try:
        yield
    except Refused as error:
        assert error.kind == kind and naming in str(error), f"expected {kind} with {naming!r}, found {error}"
    else:
        raise Failed(f"expected {kind}, but it has succeeded")


def numbered(count: int) -> list[str]:
    return [f"{number:03}" for number in range(count)]


def consume(stage: Stage, driver: Driver, bodies: list[str]) -> None:
    driver.ack_until("all messages are finished", lambda: set(bodies) <= set(driver.bodies()) and stage.is_empty())


@behaviour
def round_trip(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver()
    body, headers = 'two\nlines, "ü" and 🐇', {"tenant": "north", "city": "Zürich"}
    published = driver.publish(body, headers=headers)
    [stored] = node.get(f"/messages?{QUEUE}")["messages"]
    same(published, stored["id"])

    driver.work()
    job = driver.job(1)
    same((job["id"], job["body"], job["attempts"]), (published, body, 1))
    same({name: job["headers"].get(name) for name in headers}, headers)
    assert abs(job["timestamp_ms"] - stored["timestamp"] // 10**6) <= 1, (job, stored)
    consume(stage, driver, [body])


@behaviour
def batch(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    driver.call("publish_many", topic=TOPIC, bodies=numbered(250))
    same(stage.count("depth"), 250)

    # More than one pull or ack can carry.
    driver.work(concurrency=120)
    driver.job(120)
    consume(stage, driver, numbered(250))
    same(driver.bodies(), numbered(250))


@behaviour
def delay(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    driver.work()
    later = driver.publish("tomorrow", delay_ms=24 * 3600 * 1000)
    driver.publish("now")
    same(driver.job(1)["body"], "now")
    same(stage.count("deferred_count"), 1)

    stage.post(f"/messages/promote?{QUEUE}&id={later}")
    consume(stage, driver, ["tomorrow"])


@behaviour
def declare(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver()
    for _ in range(2):
        driver.call("declare", topic="mail", channel=CHANNEL, policies={"max-attempts": "3", "backoff": "2s 5m"})
    same(node.channels("mail"), {CHANNEL})
    same(stage.post(f"/declare?topic=mail&channel={CHANNEL}&max-attempts=3&backoff=2s%205m")["changed"], False)


@behaviour
def concurrency(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    driver.call("publish_many", topic=TOPIC, bodies=numbered(10))
    driver.work(concurrency=3)
    driver.finish(driver.job(3))
    driver.job(4)

    # All the rest is left for another worker.
    other = stage.driver()
    other.work(concurrency=10)
    other.job(6)
    same(sorted(driver.bodies() + other.bodies()), numbered(10))


@behaviour
def retry(stage: Stage) -> None:
    stage.start(policies=["max-attempts=3", "backoff=50ms"])
    driver = stage.driver()
    driver.call("publish_many", topic=TOPIC, bodies=["bad", "good"])
    driver.work()
    for number in range(1, 5):
        job = driver.job(number)
        driver.finish(job, "fail" if job["body"] == "bad" else "ack", "no such customer")

    same([letter["body"] for letter in until("it is dead", stage.dead)], ["bad"])
    until("the queue is empty", stage.is_empty)
    same([job["attempts"] for job in driver.jobs if job["body"] == "bad"], [1, 2, 3])


@behaviour
def reject(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    driver.publish("bad")
    driver.work()
    driver.finish(driver.job(1), "reject", "no VAT & no €")
    until("it is dead", stage.dead)
    until("it has its reason", lambda: "no VAT & no €" in stage.dead()[0].get("error", ""))
    until("the queue is empty", stage.is_empty)
    same(driver.bodies(), ["bad"])


@behaviour
def long_job(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    stage.start()
    driver = stage.driver()
    driver.publish("long")
    driver.work(concurrency=2)
    driver.job(1)
    time.sleep(2.5 * stage.lease)  # This is the job.
    same(driver.lost, set())
    consume(stage, driver, ["long"])
    same((driver.bodies(), stage.count("timeout_count")), (["long"], 0))


@behaviour
def drain(stage: Stage) -> None:
    stage.start(policies=["max-attempts=1"])
    driver = stage.driver()
    bodies = numbered(40)
    driver.call("publish_many", topic=TOPIC, bodies=bodies[:2])
    driver.work(concurrency=4)
    driver.job(2)

    # These arrive while the worker stops, and has room for some of them.
    stop = driver.send("stop")
    driver.call("publish_many", topic=TOPIC, bodies=bodies[2:])
    assert stop not in driver.replies, "it has stopped before its jobs"
    driver.ack_until("it has stopped", lambda: stop in driver.replies)
    driver.reply(stop)
    driver.kill()

    successor = stage.driver()
    successor.work(concurrency=40)
    consume(stage, successor, [])
    same(stage.dead(), [])
    same(sorted(driver.bodies() + successor.bodies()), bodies)
    same({job["attempts"] for job in successor.jobs}, {1})


@behaviour
def worker_dies(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    stage.start()
    first, second = stage.driver(), stage.driver()
    published = first.publish("a")
    first.work()
    first.job(1)
    first.kill()
    second.work()
    same((second.job(1)["id"], second.job(1)["attempts"]), (published, 2))


@behaviour
def lost_lease(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    node = stage.start()
    driver = stage.driver()
    driver.publish("a")
    driver.work()
    job = driver.job(1)
    node.crash()
    stage.start_again()
    driver.until("the job hears of it", lambda: job["job"] in driver.lost)

    driver.publish("b")
    consume(stage, driver, ["a", "b"])


@behaviour
def node_restarts(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    stage.start()
    driver = stage.driver()
    driver.work(concurrency=4)
    for ending in (signal.SIGTERM, signal.SIGKILL):
        bodies = [f"{ending.name} {number}" for number in range(20)]
        publishes = [driver.start_publish(body) for body in bodies[:10]]
        driver.reply(publishes[0])
        stage.nodes[0].send_signal(ending)
        driver.ack_until("the node has ended", lambda: stage.nodes[0].poll() is not None)

        publishes += [driver.start_publish(body) for body in bodies[10:]]
        stage.start_again()
        for publish in publishes:
            driver.reply(publish)
        consume(stage, driver, bodies)


@behaviour
def node_dies(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    node = stage.start(count=3)
    driver = stage.driver()
    driver.work(concurrency=4)
    for body in numbered(10):
        driver.publish(body)
    node.wait_for_copies()
    node.crash()

    for body in numbered(20)[10:]:
        driver.publish(body)
    consume(stage, driver, numbered(20))


@behaviour
def other_mesh(stage: Stage) -> None:
    stage.start(count=2)
    driver = stage.driver(timeout=10)
    for body in numbered(10):
        driver.publish(body)
    for node in stage.nodes:
        node.crash()
    address = f"--http-address={stage.nodes[1].http}"
    stranger = stage.adopt(Node(stage.folder, "--min-free-disk=0", address, data="stranger"))

    with contextlib.suppress(Refused):
        driver.publish("astray")
    assert not stranger.get(f"/stats?format=json&topic={TOPIC}")["topics"], "another mesh has got the message"


@behaviour
def first_node_is_down(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver(unused_address(), node.http)
    driver.work()
    driver.publish("a")
    consume(stage, driver, ["a"])


@behaviour
def cut_off(stage: Stage) -> None:
    local = stage.start("--when-alone=accept", count=4)
    local.stop()
    driver = stage.driver(*(node.http for node in stage.nodes), timeout=20)
    driver.publish("elsewhere")
    stage.start_again()
    for node in stage.nodes[1:]:
        node.send_signal(signal.SIGSTOP)
        os.waitpid(node.pid, os.WUNTRACED)
    driver.publish("here")
    same(stage.nodes[0].channel(TOPIC)["message_count"], 1)


@behaviour
def spread(stage: Stage) -> None:
    stage.start(count=3, host="127.0.0.2")

    def another_client_leaves_the_seed() -> bool:
        before, driver = stage.published(), stage.driver()
        for body in numbered(5):
            driver.publish(body)
        driver.kill()
        taken = [now - earlier for now, earlier in zip(stage.published(), before)]
        same(sorted(taken), [0, 0, 5])
        return taken[0] == 0

    assert any(another_client_leaves_the_seed() for _ in range(20)), "all clients use the seed"


@behaviour
def full_node(stage: Stage) -> None:
    node = stage.start("--max-http-connections=40", count=2)
    host, port = node.http.split(":")
    # Three quarters of the connections may wait for messages.
    pulls = [stage.enter_context(socket.create_connection((host, int(port)))) for _ in range(31)]
    for pull in pulls:
        pull.sendall(b"POST /pull?topic=idle&channel=c&wait=60s HTTP/1.1\r\nHost: localhost\r\n\r\n")
    until("one is refused", lambda: select.select(pulls, [], [], 0)[0])

    driver = stage.driver()
    driver.work()
    until("it pulls at the other node", lambda: "bruit-pull" in str(stage.nodes[1].get(f"/stats?format=json&{QUEUE}")))
    driver.publish("a")
    same(stage.published(), [1, 0])
    consume(stage, driver, ["a"])


@behaviour
def balancer(stage: Stage) -> None:
    node = stage.start()
    silent = [stage.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(6)]
    failures: list[int] = []

    def respond(target: str, method: str, body: str) -> tuple[int, Any]:
        if target.startswith("/publish") and failures:
            return failures.pop(), "no upstream"
        status, document = request(node.http, target, method, body)
        if target.startswith("/mesh/entrances"):
            document["others"] = [{"host": "127.0.0.1", "http_port": it.getsockname()[1]} for it in silent]
        return status, document

    driver = stage.driver(stage.proxy(respond))
    driver.publish("a")
    failures += [502, 504]
    driver.publish("b")
    same(stage.count("depth"), 2)


@behaviour
def owner_restarts(stage: Stage) -> None:
    stage.lease = 30
    stage.start(count=3)
    driver = stage.driver()
    driver.work(concurrency=2)
    stage.nodes[1].post(f"/pub?topic={TOPIC}", "long")
    driver.job(1)

    stage.wait_until_safe()
    stage.nodes[1].stop()
    stage.start_again(1)
    stage.wait_until_safe()
    consume(stage, driver, ["long"])
    same(driver.bodies(), ["long"])


@behaviour
def rolling_restart(stage: Stage) -> None:
    stage.lease = 15
    stage.start(count=3)
    driver = stage.driver()
    driver.work(concurrency=12)
    for number, body in enumerate(numbered(6)):
        stage.nodes[number % 3].post(f"/pub?topic={TOPIC}", body)
    driver.job(6)

    for number in range(3):
        stage.wait_until_safe()
        stage.nodes[number].stop()
        stage.start_again(number)
    stage.wait_until_safe()
    time.sleep(1.2 * stage.lease)  # The jobs go on, so their leases need extensions from the new processes.
    consume(stage, driver, numbered(6))
    same(driver.bodies(), numbered(6))


@behaviour
def no_node(stage: Stage) -> None:
    address = unused_address()
    with fails("unavailable", naming=address):
        stage.driver(address, timeout=1).publish("a")


@behaviour
def frozen_node(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver(timeout=10)
    driver.publish("before")
    node.send_signal(signal.SIGSTOP)
    os.waitpid(node.pid, os.WUNTRACED)

    first = driver.start_publish("first")
    driver.until("it gives up", lambda: driver.start_publish("more") and first in driver.replies, every=0.5)
    with fails("unavailable"):
        driver.reply(first)


@behaviour
def wrong_token(stage: Stage) -> None:
    stage.start(*stage.allow("right"))
    with fails("denied"):
        stage.driver(token_file=stage.write("token", "wrong\n")).publish("a")
    assert stage.is_empty()


@behaviour
def renewed_token(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    node = stage.start(*stage.allow("old", "new"))
    driver = stage.driver(token_file=stage.write("token", "old\n"))
    driver.work()
    driver.publish("a")
    consume(stage, driver, ["a"])

    stage.write("token", "new\n")
    stage.allow("new")
    until("it is revoked", lambda: request(node.http, "/mesh/entrances", headers={"Authorization": "Bearer old"})[0] == 401)
    driver.publish("b")
    consume(stage, driver, ["b"])


@behaviour
def full_queue(stage: Stage) -> None:
    node = stage.start(policies=["max-depth=10 refuse"])
    driver = stage.driver()
    until("it is full", lambda: request(node.http, f"/pub?topic={TOPIC}", "POST", "filler")[0] == 503, every=0.01)
    with fails("full"):
        driver.publish("refused")

    driver.work(concurrency=10)
    driver.ack_until("there is room", lambda: stage.is_empty() and not node.channel(TOPIC).get("full"))
    driver.publish("taken")
    consume(stage, driver, ["taken"])
    assert "refused" not in driver.bodies()


@behaviour
def invalid_request(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    with fails("invalid"):
        driver.publish("a", topic="no such&name")
    driver.publish("b")
    same(stage.count("depth"), 1)
