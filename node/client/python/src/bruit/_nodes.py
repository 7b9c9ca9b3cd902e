"""The addresses of a mesh, and which of them to use next."""

from __future__ import annotations

import functools
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from ._errors import InvalidRequestError

PORTS = {"http": 4151, "https": 4152}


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

    @property
    def url(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"

    def __str__(self) -> str:
        return self.unix_socket or self.url


def parse_address(text: str) -> Address:
    if text.startswith(("/", "./", "unix:")):
        return Address("http", "localhost", PORTS["http"], unix_socket=text.removeprefix("unix:"))
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        if url.scheme in PORTS and url.hostname and url.path in ("", "/") and not url.username and " " not in text:
            return Address(url.scheme, url.hostname.encode("idna").decode(), url.port or PORTS[url.scheme])
    except ValueError:
        pass
    raise InvalidRequestError(f"{text!r} is no address: write HOST, HOST:PORT, https://HOST:PORT or a socket's path")


class Nodes:
    """The seeds, which the program has named, and the nodes that those have named."""

    def __init__(self, seeds: Sequence[Address], discovers: bool) -> None:
        self.seeds = list(dict.fromkeys(seeds))
        self.all = self.seeds
        self.current = self.seeds[0]
        self.discovers = discovers
        self.refresh_at = 0.0
        self.refresh_pause = 1.0

    def move_on(self, failed: Address) -> None:
        # Requests that fail together must move on by one node, not by one each.
        if failed == self.current:
            self.current = self.all[(self.all.index(failed) + 1) % len(self.all)]

    def learn(self, teller: Address, entrances: Iterable[dict[str, Any]]) -> None:
        """Take in the response of `/mesh/entrances`."""
        # A mesh's certificate is often for the name of its service, and not for each node.
        names = [self.seeds[0].host, None] if teller.scheme == "https" else [None]
        found = [
            Address(teller.scheme, entrance["host"], port, certified_as=name, node_id=entrance.get("id"))
            for entrance in entrances
            if (port := entrance.get(f"{teller.scheme}_port"))
            for name in names
        ]
        # A node that is cut off names nobody, just when the others are needed.
        if found:
            self.all = list(dict.fromkeys([*self.seeds, self.current, *found]))


def addresses_in_environment() -> str:
    return ",".join(filter(None, map(os.environ.get, ("BRUIT_NODE", "BRUIT_NODES")))) or "127.0.0.1"


@functools.lru_cache(maxsize=64)
def nodes_at(addresses: str, discovers: bool) -> Nodes:
    """Clients with the same addresses share what they know, so that even a short-lived one fails over."""
    seeds = [parse_address(text.strip()) for text in addresses.split(",") if text.strip()]
    if not seeds:
        raise InvalidRequestError("the list of nodes is empty: name one, such as '127.0.0.1:4151'")
    return Nodes(seeds, discovers)
