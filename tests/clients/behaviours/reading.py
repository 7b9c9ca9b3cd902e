"""The group `reading` of README.md, in its order: reading a topic from a position."""

from __future__ import annotations

from behaviours import behaviour, fails, numbered, same
from harness import Node, request, until
from stage import QUEUE, TOPIC, Driver, Stage, unused_address


def start_reading(driver: Driver, start: str = "first", **fields: object) -> int:
    return driver.send("read", **{"topic": TOPIC, "start": start, "follow": False, "batch_size": 100, **fields})


def read(driver: Driver, start: str = "first", **fields: object) -> list[str]:
    """The bodies from there to the end."""
    driver.batches.clear()
    driver.reply(start_reading(driver, start, **fields))
    return bodies(driver)


def follow(driver: Driver, start: str = "first") -> int:
    ref = start_reading(driver, start, follow=True)
    driver.until("it has a position", lambda: driver.batches or ref in driver.replies)
    return ref


def bodies(driver: Driver) -> list[str]:
    return [message["body"] for batch in driver.batches for message in batch["messages"]]


def gets(driver: Driver, ref: int, expected: list[str]) -> None:
    driver.until("it has all messages", lambda: set(expected) <= set(bodies(driver)) or ref in driver.replies)
    same((driver.replies.get(ref), bodies(driver)), (None, expected))


def publish(node: Node, *texts: str) -> None:
    status, answer = request(node.http, f"/mpub?topic={TOPIC}", "POST", "\n".join(texts))
    assert status == 200, answer


def node_id(node: Node) -> str:
    return node.says(r" node (\w+) ready")[1]


@behaviour
def read_resumes(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver()
    body, headers = 'two\nlines, "ü" and 🐇', {"city": "Zürich"}
    published = driver.publish(body, headers=headers)
    publish(node, *numbered(249))
    same(read(driver), [body, *numbered(249)])
    same(([len(it["messages"]) for it in driver.batches], stage.count("depth")), ([100, 100, 50, 0], 250))

    first, [stored] = driver.batches[0]["messages"][0], node.get(f"/messages?{QUEUE}&n=1")["messages"]
    same((first["id"], first["headers"]["city"], first["attempts"]), (published, "Zürich", 0))
    assert abs(first["timestamp_ms"] - stored["timestamp"] // 10**6) <= 1, (first, stored)

    other = stage.driver()
    same(read(other, driver.batches[0]["position"]), numbered(249)[99:])
    same(read(other, driver.batches[-1]["position"]), [])
    publish(node, "later")
    same(read(other, driver.batches[-1]["position"]), ["later"])


@behaviour
def read_outage(stage: Stage) -> None:
    node = stage.start()
    publish(node, "earlier")
    driver = stage.driver(timeout=3)
    ref = follow(driver, "now")
    publish(node, "a")
    gets(driver, ref, ["a"])

    node.crash()
    driver.until("it logs the outage", lambda: f"{TOPIC}: cannot read, and will try again" in stage.log.read_text())
    stage.start_again()
    publish(stage.nodes[0], "b")
    gets(driver, ref, ["a", "b"])


@behaviour
def read_failover(stage: Stage) -> None:
    # The last publish is tried until the topic has a new home, and must be stored once.
    stage.start(*(f"--policy={TOPIC}: {it}" for it in ("keep=1h", "home=one", "dedupe=1h by body")), count=3)
    publish(stage.nodes[0], *numbered(10))
    home = stage.nodes[stage.published().index(10)]
    other = next(node for node in stage.nodes if node is not home)
    driver = stage.driver(home.http)
    ref = follow(driver)
    gets(driver, ref, numbered(10))

    stage.wait_until_safe()
    publish(other, *numbered(20)[10:])
    home.crash()
    until("it has a new home", lambda: request(other.http, f"/pub?topic={TOPIC}", "POST", "020")[0] == 200)
    gets(driver, ref, numbered(21))
    same([node for batch in driver.batches for node in batch["gone"]], [])


@behaviour
def read_gone(stage: Stage) -> None:
    node = stage.start()
    driver = stage.driver()
    publish(node, "a")
    same(read(driver), ["a"])
    position = driver.batches[-1]["position"]

    publish(node, "unread")
    stage.post(f"/topic/delete?topic={TOPIC}")
    publish(node, "b")
    same(read(driver, position), ["b"])
    same([it["node"] for batch in driver.batches for it in batch["gone"]], [node_id(node)])
    same(stage.log.read_text().count("had messages that went unread"), 1)


@behaviour
def read_missing(stage: Stage) -> None:
    node = stage.start("--copies=1", count=2)
    absent = stage.nodes[1]
    publish(node, "here")
    publish(absent, "there")
    driver, follower, name = stage.driver(), stage.driver(), node_id(absent)
    until("both are found", lambda: len(read(driver)) == 2)

    absent.crash()
    with fails("unavailable", naming=name):
        read(driver)
    same((bodies(driver), [it["node"] for it in driver.batches[-1]["missing"]]), (["here"], [name]))

    ref = follow(follower)
    stage.start_again(1)
    gets(follower, ref, ["here", "there"])


@behaviour
def read_token(stage: Stage) -> None:
    node = stage.start(*stage.allow("old", "new"))
    driver, publisher = stage.driver(token_file=stage.write("token", "old\n")), stage.driver(token_file=stage.write("other", "new"))
    ref = follow(driver)

    stage.write("token", "new\n")
    stage.allow("new")
    until("it is revoked", lambda: request(node.http, "/mesh/entrances", headers={"Authorization": "Bearer old"})[0] == 401)
    # The request that is under way may still get the first.
    for count in (1, 2):
        publisher.publish(numbered(count)[-1])
        gets(driver, ref, numbered(count))

    stage.allow()
    with fails("denied"):
        driver.reply(ref)


@behaviour
def read_refused(stage: Stage) -> None:
    publish(stage.start(), "a")
    driver = stage.driver()
    same(read(driver), ["a"])
    with fails("invalid", naming="cut off or damaged"):
        read(driver, driver.batches[0]["position"][:-5], follow=True)
    with fails("invalid"):
        read(driver, topic="unknown", follow=True)

    other_service = stage.proxy(lambda *_: (200, {"messages": []}))
    with fails("unavailable", naming="is not bruit"):
        read(stage.driver(unused_address(), other_service, timeout=3), follow=True)
