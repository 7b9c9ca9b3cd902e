"""The group `jobs` of README.md: what a job can ask for, and what it pays for."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from behaviours import SHORT_LEASE, behaviour, consume, numbered, same
from harness import request, until
from stage import QUEUE, TOPIC, Refused, Stage


@behaviour
def retry_later(stage: Stage) -> None:
    stage.start(policies=["backoff=50ms"])
    driver = stage.driver()
    later = driver.publish("later")
    driver.work()
    driver.finish(driver.job(1), "retry", "busy", after_ms=50, count=False)
    driver.finish(driver.job(2), "retry", "closed", after_ms=24 * 3600 * 1000, count=True)

    # The backoff of this one begins later, and ends first.
    driver.publish("soon")
    driver.finish(driver.job(3), "fail", "down")
    driver.finish(driver.job(4))
    until("the first still waits", lambda: stage.count("deferred_count") == 1)
    stage.post(f"/messages/promote?{QUEUE}&id={later}")
    driver.job(5)
    same([f"{job['body']} {job['attempts']}" for job in driver.jobs], ["later 1", "later 1", "soon 1", "soon 2", "later 2"])


@behaviour
def cause(stage: Stage) -> None:
    node = stage.start(policies=["max-attempts=1"])
    driver = stage.driver()
    driver.call("publish_many", topic=TOPIC, bodies=["404", "503", "503"])
    driver.work()
    for number in range(1, 4):
        driver.finish(driver.job(number), "wrapped", f"status code {driver.job(number)['body']}")

    until("each has its cause", lambda: sum(it["body"] in it.get("error", "") for it in stage.dead()) == 3)
    same(sorted(len(group["ids"]) for group in node.get(f"/messages/errors?{QUEUE}.dead")["groups"]), [1, 2])


@behaviour
def key(stage: Stage) -> None:
    stage.start(count=2)
    drivers = [stage.driver(node.http) for node in stage.nodes]
    policies = {"home": "one", "dedupe": "5m by header:idempotency-key"}
    for driver in drivers:
        driver.call("declare", topic=TOPIC, channel=None, policies=policies)
        driver.publish("a", key="order-17")
    same(stage.count("depth"), 1)


@behaviour
def crash(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    stage.start(count=2, policies=["max-attempts=3"])
    healthy = numbered(7)
    drivers = [stage.driver(stage.nodes[number % 2].http) for number in range(4)]
    drivers[0].call("publish_many", topic=TOPIC, bodies=[*healthy[:3], "guilty"])
    drivers[1].call("publish_many", topic=TOPIC, bodies=healthy[3:])
    drivers[0].work(concurrency=8)
    drivers[0].job(8)
    drivers[0].kill()

    for driver in drivers[1:3]:
        driver.work(concurrency=8)
        while (job := driver.job(len(driver.finished) + 1))["body"] != "guilty":
            same(len(driver.jobs), len(driver.finished) + 1)
            driver.finish(job)
        until("it holds no other", lambda: stage.count("in_flight_count") == 1)
        driver.kill()

    drivers[3].work(concurrency=8)
    consume(stage, drivers[3], [])
    same([letter["body"] for letter in until("it is dead", stage.dead)], ["guilty"])
    until("it says why", lambda: "vanished" in stage.dead()[0].get("error", ""))


@behaviour
def burst(stage: Stage) -> None:
    stage.start()
    driver = stage.driver()
    for ref in [driver.start_publish(body) for body in numbered(1500)]:
        driver.reply(ref)
    same(stage.count("depth"), 1500)


@behaviour
def client_per_call(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver()
    for body in numbered(60):
        driver.publish(body, fresh=True)
    port = int(node.http.rpartition(":")[2])
    with open("/proc/net/tcp") as table:
        established = [row for row in map(str.split, table) if row[1].endswith(f":{port:04X}") and row[3] == "01"]
    assert len(established) < 20, f"{len(established)} connections are open"


@behaviour
def timeout(stage: Stage) -> None:
    stage.start(policies=["max-attempts=1"])
    driver = stage.driver()
    driver.call("publish_many", topic=TOPIC, bodies=numbered(3))
    driver.work(timeout_ms=500)
    until("all have timed out", lambda: sum("time" in it.get("error", "") for it in stage.dead()) == 3)
    same(driver.bodies(), numbered(3))


@behaviour
def other_service(stage: Stage) -> None:
    node = stage.start()
    canned: list[object] = []

    def respond(target: str, method: str, body: str) -> tuple[int, Any]:
        return (200, canned.pop()) if target.startswith("/publish") and canned else request(node.http, target, method, body)

    driver = stage.driver(stage.proxy(respond))
    # As from a buffer, under `dedupe`, and under `store=off`.
    for own in ({}, {"duplicate": True}, {"routed": 0}):
        canned.append(own)
        same(driver.publish("a"), None)

    canned.append({"status": "ok"})
    with suppress(Refused):
        driver.publish("b")
        same(stage.count("depth"), 1)
