"""The group `broadcast` of README.md: workers with a channel of their own."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

from behaviours import SHORT_LEASE, behaviour, numbered, same
from harness import BRUIT, Node, Process, request, until
from stage import CHANNEL, TOPIC, Driver, Stage, unused_address


def subscribed(driver: Driver, concurrency: int = 10) -> Driver:
    driver.work(concurrency, channel=None)
    driver.until("the subscription stands", lambda: driver.resets)
    return driver


def publish(node: Node, *bodies: str) -> None:
    status, _ = request(node.http, f"/mpub?topic={TOPIC}", "POST", "\n".join(bodies), headers={"Authorization": "Bearer operator"})
    same(status, 200)


def own_channels(node: Node) -> list[dict[str, Any]]:
    [topic] = node.get(f"/stats?format=json&topic={TOPIC}")["topics"]
    return [channel for channel in topic["channels"] if channel["channel_name"] != CHANNEL]


def wait_for_figures(node: Node, **figures: int) -> None:
    until(f"the channel has {figures}", lambda: figures.items() <= own_channels(node)[0].items())


def proxy_that_edits(stage: Stage, edit: Callable[[str], str]) -> str:
    """It passes each request on with the target that `edit` returns, and tells of no way around itself."""
    def respond(target: str, method: str, body: str) -> tuple[int, Any]:
        if target.startswith("/mesh/"):
            return 404, {}
        return request(stage.nodes[0].http, edit(target), method, body, headers={"Bruit-Bookmark": "new"})

    return stage.proxy(respond)


def with_full_batches(stage: Stage) -> Driver:
    """A driver that gets the batches of a quick handler, however long the test holds its jobs."""
    return stage.driver(proxy_that_edits(stage, lambda target: re.sub(r"(?<=[?&]n=)\d+", "100", target)))


def in_batch(stage: Stage, bodies: list[str], concurrency: int = 1, **fields: object) -> Driver:
    """Start a worker that finds all `bodies` waiting. Its first jobs, one for each slot, have kept it from pulling until then."""
    node, driver = stage.start(), with_full_batches(stage)
    driver.work(concurrency, channel=None, **fields)
    driver.until("the subscription stands", lambda: driver.resets)
    publish(node, *["opener"] * concurrency)
    driver.job(concurrency)
    publish(node, *bodies)
    for opener in driver.jobs[:concurrency]:
        driver.finish(opener)
    driver.job(concurrency + 1)
    return driver


def receive(driver: Driver, *bodies: str) -> None:
    driver.ack_until(f"{bodies} have come", lambda: set(bodies) <= set(driver.bodies()))


def stop(driver: Driver) -> None:
    stopping = driver.send("stop")
    driver.ack_until("it has stopped", lambda: stopping in driver.replies)
    driver.reply(stopping)


@contextlib.contextmanager
def frozen(driver: Driver) -> Iterator[None]:
    """Otherwise it might subscribe again before the test publishes."""
    driver.process.send_signal(signal.SIGSTOP)
    os.waitpid(driver.process.pid, os.WUNTRACED)
    yield
    driver.process.send_signal(signal.SIGCONT)


@behaviour
def own_channel(stage: Stage) -> None:
    tokens = [
        {"token": "operator", "scopes": ["admin"], "authorizations": [{"topic": ".*", "permissions": ["publish"]}]},
        {"token": "web", "authorizations": [{"topic": f"^{TOPIC}$", "permissions": ["subscribe"]}]},
    ]
    node = stage.start(f"--auth-tokens-file={stage.write('tokens.json', json.dumps({'tokens': tokens}))}", "--http-auth=changes")
    token, address = stage.write("token", "web"), unused_address()
    flags = [f"--node={node.http}", f"--token-file={token}", f"--http-address={address}", "--tcp-address=127.0.0.1:0"]
    stage.callback(Process([BRUIT, "sidecar", *flags], stage.folder).crash)

    publish(node, "earlier")
    drivers = [subscribed(stage.driver(token_file=token)), subscribed(stage.driver(address))]
    names = [re.fullmatch(r"broadcast\.[\w-]+\.(\d+)\.[0-9a-f]{8}#ephemeral", it["channel_name"]) for it in own_channels(node)]
    same({name and int(name[1]) for name in names}, {driver.process.pid for driver in drivers})

    publish(node, *numbered(20))
    for driver in drivers:
        receive(driver, *numbered(20))
        stop(driver)
        same((driver.bodies(), driver.resets), (numbered(20), 1))
    # Sooner than an idle channel would go by itself.
    until("the channels are gone", lambda: not own_channels(node), timeout=45)


@behaviour
def own_failures(stage: Stage) -> None:
    node = stage.start()
    driver = subscribed(stage.driver())
    publish(node, "bad")
    driver.finish(driver.job(1), "fail", "not now")
    same(driver.job(2)["attempts"], 2)

    driver.finish(driver.job(2), "reject", "never")
    until("it is dropped", lambda: not any(map(own_channels(node)[0].get, ["depth", "in_flight_count", "deferred_count"])))
    same(len(driver.jobs), 2)


@behaviour
def own_batch_size(stage: Stage) -> None:
    node, concurrency, published = stage.start(), 2, 0
    sizes: list[int] = []

    def note(target: str) -> str:
        sizes.extend(map(int, parse_qs(urlsplit(target).query).get("n", [])))
        return target

    def work_until(what: str, condition: Callable[[], object], seconds_per_job: float) -> None:
        def step() -> object:
            nonlocal published
            if published < len(driver.finished) + 10:
                publish(node, *numbered(20))
                published += 20
            jobs = driver.jobs[len(driver.finished):]
            time.sleep(seconds_per_job)
            for job in jobs:
                driver.finish(job)
            return condition()

        driver.until(what, step, every=0.001)

    driver = subscribed(stage.driver(proxy_that_edits(stage, note)), concurrency)
    work_until("slow jobs have run", lambda: len(driver.finished) >= 10, seconds_per_job=0.1)
    same(set(sizes), {concurrency})
    work_until("the batches grow", lambda: sizes[-1] >= 3 * concurrency, seconds_per_job=0)
    work_until("the batches shrink", lambda: sizes[-1] == concurrency, seconds_per_job=0.1)


@behaviour
def own_batch(stage: Stage) -> None:
    bodies = numbered(110)
    driver = in_batch(stage, bodies)
    wait_for_figures(stage.nodes[0], in_flight_count=100, depth=10)
    for number, body in enumerate(bodies, start=2):
        same((driver.job(number)["body"], len(driver.jobs)), (body, number))
        driver.finish(driver.job(number))
    wait_for_figures(stage.nodes[0], in_flight_count=0, depth=0)


@behaviour
def own_batch_concurrency(stage: Stage) -> None:
    driver = in_batch(stage, numbered(10), concurrency=3)
    wait_for_figures(stage.nodes[0], in_flight_count=10)
    # Two jobs go on running, and the others pass through the third slot.
    for number in range(6, 14):
        driver.job(number)
        same(driver.bodies(), sorted(["opener"] * 3 + numbered(10)[:number - 3]))
        driver.finish(driver.job(number))


@behaviour
def own_batch_leases(stage: Stage) -> None:
    stage.lease = SHORT_LEASE
    driver = in_batch(stage, ["quick", "slow", "waiting"])
    driver.finish(driver.job(2))
    wait_for_figures(stage.nodes[0], in_flight_count=2, depth=0)
    time.sleep(1.5 * SHORT_LEASE)

    receive(driver, "waiting")
    wait_for_figures(stage.nodes[0], in_flight_count=0, depth=0, timeout_count=0)
    same(([job["body"] for job in driver.jobs], driver.lost), (["opener", "quick", "slow", "waiting"], set()))


@behaviour
def own_batch_failures(stage: Stage) -> None:
    driver = in_batch(stage, ["fails", "hangs", "hangs too", "last"], timeout_ms=3000)
    driver.finish(driver.job(2), "fail", "not now")
    # It has waited for twice its timeout, which begins only with its job.
    same([(driver.job(number)["body"], driver.job(number)["attempts"]) for number in (3, 4, 5)],
         [("hangs", 1), ("hangs too", 1), ("last", 1)])
    driver.finish(driver.job(5))
    driver.finished |= {3, 4}
    retried = {"fails", "hangs", "hangs too"}
    driver.ack_until("they are retried", lambda: retried <= {job["body"] for job in driver.jobs[5:]})


@behaviour
def own_batch_unanswered(stage: Stage) -> None:
    node = stage.start()
    driver = subscribed(with_full_batches(stage), concurrency=1)
    publish(node, "opener")
    driver.job(1)
    publish(node, *numbered(10))
    # As if a response had not reached the worker.
    stage.post(f"/pull?topic={TOPIC}&channel={quote(own_channels(node)[0]['channel_name'])}&n=10&lease=100ms")
    wait_for_figures(node, timeout_count=10, depth=10)

    driver.finish(driver.job(1))
    same(driver.job(2)["attempts"], 2)
    wait_for_figures(node, in_flight_count=10, depth=0, deferred_count=0)
    receive(driver, *numbered(10))


@behaviour
def own_batch_stop(stage: Stage) -> None:
    driver = in_batch(stage, numbered(10))
    wait_for_figures(stage.nodes[0], in_flight_count=10)
    stopping = driver.send("stop")
    wait_for_figures(stage.nodes[0], in_flight_count=1, depth=9)
    driver.finish(driver.job(2))
    driver.reply(stopping)
    same(len(driver.jobs), 2)
    until("the channel is gone", lambda: not own_channels(stage.nodes[0]), timeout=45)


@behaviour
def held_acks(stage: Stage) -> None:
    node, is_over = stage.start(), threading.Event()
    held: set[str] = set()

    def respond(target: str, method: str, body: str) -> tuple[int, Any]:
        """Hold acks as a node does while it waits for a dead owner, and tell of no way around this proxy."""
        if re.search(r"^/ack\?|[?&]ack=", target):
            held.add(target.partition("?")[0])
            is_over.wait()
        return (404, {}) if target.startswith("/mesh/") else request(node.http, target, method, body)

    driver = subscribed(stage.driver(stage.proxy(respond)), concurrency=1)
    stage.callback(is_over.set)
    for body in numbered(3):
        publish(node, body)
        receive(driver, body)
    is_over.set()
    stop(driver)
    # A pull that was held would have been given up after a while, and so have passed too.
    same(held, {"/ack"})


@behaviour
def own_node_restarts(stage: Stage) -> None:
    publish(stage.start(), "earlier")
    driver = subscribed(stage.driver())
    for end in (Node.stop, Node.crash):
        with frozen(driver):
            end(stage.nodes[0])
            stage.start_again()
            publish(stage.nodes[0], end.__name__)
        receive(driver, end.__name__)
    same((set(driver.bodies()), driver.resets), ({"stop", "crash"}, 1))


@behaviour
def own_node_dies(stage: Stage) -> None:
    publish(stage.start(count=3), "earlier")
    driver = subscribed(stage.driver(*(node.http for node in stage.nodes)), concurrency=1)
    stage.wait_until_safe()
    publish(stage.nodes[0], "running", "waiting")
    driver.job(1)

    with frozen(driver):
        stage.nodes[0].crash()
        publish(stage.nodes[1], "second")
        publish(stage.nodes[2], "third")
    receive(driver, "running", "waiting", "second", "third")
    assert "earlier" not in driver.bodies()


@behaviour
def gap(stage: Stage) -> None:
    node = stage.start("--mem-queue-size=5")
    driver = subscribed(stage.driver(), concurrency=1)
    publish(node, "slow")
    driver.job(1)

    publish(node, *numbered(20))
    receive(driver, *numbered(20)[-5:])
    same((len(driver.jobs), driver.resets), (6, 2))


@behaviour
def no_bookmarks(stage: Stage) -> None:
    node = stage.start()
    # It passes no headers on.
    driver = subscribed(stage.driver(stage.proxy(lambda target, method, body: request(node.http, target, method, body))))
    publish(node, "a")
    receive(driver, "a")
    stop(driver)
    same(driver.resets, 1)
