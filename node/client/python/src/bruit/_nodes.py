"""The addresses of a mesh, and which of them to use next.

To spread, each client draws a lot for each node, and prefers the lowest in its zone. It keeps the lots by the nodes'
ids, so it returns to its node after a restart. Messages have no order across nodes, so a node that is found after the
first publish comes behind the others.
"""

from __future__ import annotations

import functools
import ipaddress
import os
import random
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal
from urllib.parse import urlsplit

from ._errors import InvalidRequestError
from ._threads import now

PORTS = {"http": 4151, "https": 4152}
LOOPBACK = ("127.0.0.1", "::1", "localhost")
# Beyond this many lots, those of absent nodes are dropped.
LOTS_MAX = 256
# Seconds for which a node that does not serve this host is left alone. It is ready, so no probe tells when that ends.
SET_ASIDE_FOR = 60.0

# Each fails over by itself: a node that has too many pulls must not lose its publishers.
Traffic = Literal["publish", "other"]


@dataclass(frozen=True)
class Address:
    scheme: str
    host: str
    port: int
    unix_socket: str | None = None
    certified_as: str | None = None
    """The name that its certificate has to have, if not `host`."""
    node_id: str | None = field(default=None, compare=False)
    """Of a discovered node. From this host, its address may lead to another mesh, which then refuses."""
    allows_clear_text: bool = field(default=False, compare=False)
    """Whether the program has written `http://` before it, or before the first seed if it is a discovered node."""

    @property
    def may_get_token(self) -> bool:
        """A token leaves this host only over TLS, unless the program has said otherwise."""
        return self.scheme == "https" or self.allows_clear_text or _is_own_host(self.host)

    @property
    def authority(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if (self.scheme, self.port) in (("http", 80), ("https", 443)) else f"{host}:{self.port}"

    @property
    def url(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"

    def __str__(self) -> str:
        return self.unix_socket or self.url


@functools.lru_cache(maxsize=256)
def _is_own_host(host: str) -> bool:
    """No other name counts, since DNS may lead elsewhere next time. A Unix socket has the host `localhost`."""
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(ip, "ipv4_mapped", None) or ip).is_loopback


def parse_address(text: str) -> Address:
    if text.startswith(("/", "./", "unix:")):
        return Address("http", "localhost", PORTS["http"], unix_socket=text.removeprefix("unix:"))
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        if url.scheme in PORTS and url.hostname and url.path in ("", "/") and not url.username and " " not in text:
            host, port = url.hostname.encode("idna").decode(), url.port or PORTS[url.scheme]
            return Address(url.scheme, host, port, allows_clear_text=text.lower().startswith("http://"))
    except ValueError:
        pass
    raise InvalidRequestError(f"{text!r} is no address: write HOST, HOST:PORT, https://HOST:PORT or a socket's path")


class Nodes:
    """The seeds, which the program has named, and the nodes that those have named.

    Any thread may read it. Those that change it take turns, and never leave a list half sorted.
    """

    def __init__(self, seeds: Sequence[Address], discovers: bool, zone: str | None, spread: bool | None) -> None:
        self.seeds = list(dict.fromkeys(seeds))
        self.named: list[Address] = []
        self.all = list(self.seeds)
        """The seeds and the named nodes that have responded, the best first. The others may be out of reach."""
        self.current: dict[Traffic, Address] = {"publish": self.seeds[0], "other": self.seeds[0]}
        self.discovers = discovers
        self.zone = zone
        self.spread = spread
        """`None` until the first seed turns out to be one node, on another host."""
        self.has_published = False
        self.refresh_at = 0.0
        self.refresh_pause = 1.0
        self.has_chosen = False
        self._entrances: dict[Address, dict[str, Any]] = {}
        # By id: whether it was drawn after the first publish, and its number.
        self._lots: dict[str, tuple[bool, float]] = {}
        self._aside_until: dict[Address, float] = {}

    @property
    def usable(self) -> list[Address]:
        """`all` without those that are set aside. The first seed never is."""
        return [node for node in self.all if self._aside_until.get(node, 0.0) <= now()]

    def set_aside(self, node: Address) -> None:
        """Note that a node other than the first seed does not serve this host."""
        still_aside = {other: until for other, until in self._aside_until.items() if until > now()}
        self._aside_until = still_aside | {node: now() + SET_ASIDE_FOR}
        for traffic, current in list(self.current.items()):
            if current == node:
                self.current[traffic] = self.usable[0]

    def may_prefer_others(self) -> bool:
        """Whether the mesh may name a better node than the first seed."""
        may_spread = self.seeds[0].host not in LOOPBACK if self.spread is None else self.spread
        return self.discovers and (may_spread or bool(self.zone))

    def next_after(self, traffic: Traffic, tried: Collection[Address]) -> Address:
        """The node for a request's next try. There is time for only three silent ones, so none should come twice."""
        current = self.current[traffic]
        if not tried:
            return current

        ranked = self.usable
        place = ranked.index(current) if current in ranked else 0
        # If this host is cut off, each remote node would take a whole timeout.
        local = ranked[:1] if ranked[0].host in LOOPBACK else []
        untried = [node for node in local + ranked[place:] + ranked[:place] if node not in tried]
        others = [node for node in untried if not any(self._is_same(node, failed) for failed in tried)]
        return (others or untried or [current])[0]

    def _is_same(self, one: Address, other: Address) -> bool:
        """A node may be known as a seed, by its own address, and under each name in its certificate."""
        one_id, other_id = (self._entrances.get(node, {}).get("id") for node in (one, other))
        return str(one) == str(other) or (one_id is not None and one_id == other_id)

    def move_on(self, traffic: Traffic, failed: Address) -> None:
        # Requests that fail together must move on by one node, not by one each.
        if failed != self.current[traffic]:
            return
        if traffic == "publish":
            # Publishes have to move anyway, so nodes that have joined since get their share.
            self._lots = {node_id: (False, number) for node_id, (_, number) in self._lots.items()}
            self.all = sorted(self.all, key=self._rank)
        usable, place = self.usable, self.all.index(failed) + 1
        self.current[traffic] = next(node for node in self.all[place:] + self.all[:place] if node in usable)

    def move_to(self, traffic: Traffic, node: Address) -> None:
        if node in self.all:
            self.current[traffic] = node

    def learn(self, teller: Address, response: dict[str, Any]) -> None:
        """Take in the response of `/mesh/entrances`."""
        own, others, reached = response.get("node", {}), response.get("others", []), response.get("reached")
        if self.spread is None and teller == self.seeds[0] and reached == "directly":
            self.spread = True
        if teller in self.seeds:
            # A load balancer may lead to another node next time, so it gets no lot.
            is_balancer = reached == "indirectly"
            self._entrances.setdefault(teller, {**own, "id": None} if is_balancer else own)
            if is_balancer and self.spread:
                others = [*others, own]

        # A mesh's certificate is often for the name of its service, and not for each node.
        names = [self.seeds[0].host, None] if teller.scheme == "https" else [None]
        discovered = functools.partial(Address, teller.scheme, allows_clear_text=self.seeds[0].allows_clear_text)
        found = {
            discovered(entrance["host"], port, certified_as=name, node_id=entrance.get("id")): entrance
            for entrance in others
            if (port := entrance.get(f"{teller.scheme}_port"))
            for name in names
        }
        # A node that is cut off names nobody, just when the others are needed.
        if found:
            self.named = list(found)
            kept = [*self.seeds, *(node for node in found if node in self.all), *self.current.values()]
            self.all = list(dict.fromkeys(kept))
            self._entrances = {node: it for node, it in self._entrances.items() if node in kept} | found
        self._draw_lots()

    def admit(self, node: Address) -> None:
        """Note that a named node has responded."""
        if node not in self.all:
            self.all.append(node)
            self._draw_lots()

    def _draw_lots(self) -> None:
        ids = [self._entrances.get(node, {}).get("id") for node in self.all]
        if len(self._lots) > LOTS_MAX:
            self._lots = {node_id: lot for node_id, lot in self._lots.items() if node_id in ids}
        for node_id in filter(None, ids):
            # The first is for the seed, which has had any publishes so far. A program may have seeded `random`.
            self._lots.setdefault(node_id, (self.has_published and bool(self._lots), random.SystemRandom().random()))
        self.all = sorted(self.all, key=self._rank)

    def _rank(self, node: Address) -> tuple[bool, int, bool, float]:
        entrance = self._entrances.get(node, {})
        is_far = bool(self.zone) and entrance.get("zone") != self.zone
        place = self.seeds.index(node) if node in self.seeds and not self.spread else len(self.seeds)
        return is_far, place, *self._lots.get(entrance.get("id", ""), (True, 1.0))


def addresses_in_environment() -> str:
    return ",".join(filter(None, map(os.environ.get, ("BRUIT_NODE", "BRUIT_NODES")))) or "127.0.0.1"


@functools.lru_cache(maxsize=64)
def nodes_at(addresses: str, discovers: bool, zone: str | None, spread: bool | None) -> Nodes:
    """Clients with the same addresses share what they know, so that even a short-lived one fails over."""
    seeds = [parse_address(text.strip()) for text in addresses.split(",") if text.strip()]
    if not seeds:
        raise InvalidRequestError("the list of nodes is empty: name one, such as '127.0.0.1:4151'")
    return Nodes(seeds, discovers, zone, spread)
