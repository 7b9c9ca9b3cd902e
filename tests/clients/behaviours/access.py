"""The group `access` of README.md, in its order: where a token goes, and nodes that do not serve the client's host."""

from __future__ import annotations

from typing import Any

from behaviours import behaviour, fails, same
from harness import Node, request
from stage import Stage

UNTRUSTED = "untrusted client 10.0.0.9: it is on another host. Start this node with --trust 10.0.0.9, or set up tokens"


def elsewhere(address: str) -> str:
    """The same address under a name that leads to loopback, and that a client takes for another host."""
    return address.replace("127.0.0.1", "127.1")


class Front:
    """What a client takes for a node. It passes requests on to a real one."""

    def __init__(self, stage: Stage, node: Node, *, names: Front | None = None, refusal: tuple[int, str] | None = None) -> None:
        self.node, self.names, self.refusal = node, names, refusal
        self.is_down = False
        self.tokens: list[str] = []
        # The publishes that it has not passed on.
        self.turned_away = 0
        self.address = stage.proxy(self.respond, self.tokens)

    def respond(self, target: str, method: str, body: str) -> tuple[int, Any]:
        if self.is_down or (self.refusal and not target.startswith("/health/")):
            self.turned_away += target.startswith("/publish")
            return (self.refusal[0], {"message": self.refusal[1]}) if self.refusal else (502, "it is restarting")

        status, document = request(self.node.http, target, method, body)
        if self.names and target.startswith("/mesh/entrances"):
            host, port = elsewhere(self.names.address).split(":")
            document["others"] = [{"host": host, "http_port": int(port)}]
        return status, document


@behaviour
def clear_text(stage: Stage) -> None:
    front = Front(stage, stage.start())
    address, token = elsewhere(front.address), stage.write("token", "s3cret")
    for addresses in ([address], [front.address, address]):
        with fails("invalid", naming="https://HOST:4152, or http://HOST:4151"):
            stage.driver(*addresses, token_file=token).publish("withheld")
    stage.driver(address).publish("without a token")
    same(front.tokens, [])

    stage.driver(f"http://{address}", token_file=token).publish("in clear text")
    same((set(front.tokens), stage.count("depth")), ({"Bearer s3cret"}, 2))


@behaviour
def token_stays_here(stage: Stage) -> None:
    node = stage.start()
    other = Front(stage, node)
    own = Front(stage, node, names=other)
    driver = stage.driver(own.address, token_file=stage.write("token", "s3cret"))
    driver.publish("before")

    own.is_down = True
    waiting = driver.start_publish("meanwhile")
    driver.until("it keeps trying its own node", lambda: own.turned_away >= 5 or waiting in driver.replies)
    own.is_down = False
    driver.reply(waiting)
    same((set(own.tokens), other.tokens, stage.count("depth")), ({"Bearer s3cret"}, [], 2))


@behaviour
def token_follows(stage: Stage) -> None:
    node = stage.start()
    other = Front(stage, node)
    own = Front(stage, node, names=other)
    driver = stage.driver(f"http://{own.address}", token_file=stage.write("token", "s3cret"))
    driver.publish("before")
    driver.until("it has asked for the others", lambda: len(own.tokens) >= 2)

    own.is_down = True
    driver.publish("elsewhere")
    same((set(other.tokens), stage.count("depth")), ({"Bearer s3cret"}, 2))


@behaviour
def untrusted_host(stage: Stage) -> None:
    front = Front(stage, stage.start(), refusal=(403, UNTRUSTED))
    with fails("denied", naming=UNTRUSTED):
        stage.driver(front.address).publish("a")
    assert front.turned_away <= 1, "it has tried again"


@behaviour
def untrusted_elsewhere(stage: Stage) -> None:
    node = stage.start()

    def restart_beside(other: Front) -> None:
        own = Front(stage, node, names=other)
        driver = stage.driver(own.address)
        driver.publish("before")

        own.is_down = True
        waiting = driver.start_publish("meanwhile")
        driver.until("it keeps trying its own node", lambda: own.turned_away >= 6 or waiting in driver.replies)
        own.is_down = False
        driver.reply(waiting)
        assert other.turned_away <= 1, f"it has tried the other node {other.turned_away} times"

    restart_beside(Front(stage, node, refusal=(403, UNTRUSTED)))
    restart_beside(Front(stage, node, refusal=(401, "UNAUTHORIZED")))
    same(stage.count("depth"), 4)
