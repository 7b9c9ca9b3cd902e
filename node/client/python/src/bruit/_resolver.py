"""Keeps a slow DNS server from holding up requests: while a lookup is slow, the addresses before it are used."""

from __future__ import annotations

import ipaddress
import socket
from contextlib import suppress
from typing import Any

from ._threads import is_done_within, now, single_flight

# In seconds. A lookup that takes longer counts as slow.
PROMPT = 0.25

# A socket's family and address.
Target = tuple[int, Any]

_known: dict[tuple[str, int], list[Target]] = {}


def resolve(host: str, port: int, timeout: float) -> list[Target]:
    with suppress(ValueError):
        return [(socket.AF_INET, (str(ipaddress.IPv4Address(host)), port))]

    lookup = single_flight().start((host, port), lambda: _look_up(host, port))
    is_done = is_done_within(lookup, min(PROMPT, timeout) if (host, port) in _known else timeout)
    if targets := _known.get((host, port)):
        return targets
    if not is_done:
        raise OSError(f"DNS has not resolved the name within {timeout:.1f} s")
    return lookup.result()


def _look_up(host: str, port: int) -> list[Target]:
    began = now()
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        # A prompt error says that the name is gone. A late one only says that the servers are.
        if now() - began < PROMPT:
            _known.pop((host, port), None)
        raise
    _known[host, port] = [(family, address) for family, _, _, _, address in found]
    return _known[host, port]
