"""The connections of a process. All its clients share them, so a client needs no closing."""

from __future__ import annotations

import socket
import ssl
import threading
from contextlib import suppress

from . import _uwsgi
from ._http import Connection, Overtime, Reply
from ._nodes import Address
from ._resolver import Target, resolve
from ._threads import now, per_process, sleep, try_start

# In seconds. An idle connection takes one of the node's places.
IDLE_MAX = 15
# What each of a name's addresses gets at first, so that a silent one holds up little.
QUICK_CONNECT = 0.25

Key = tuple[Address, ssl.SSLContext | None]


class Connections:
    def __init__(self) -> None:
        self._lock = threading.RLock()
        # Each with the time at which it expires, the earliest first.
        self._idle: dict[Key, list[tuple[Connection, float]]] = {}
        self._is_sweeping = False

    def exchange(
        self,
        node: Address,
        tls: ssl.SSLContext | None,
        request: bytes,
        timeout: float,
        overtime: Overtime | None = None,
    ) -> Reply:
        began = now()
        connection = self._take((node, tls)) or Connection(_open(node, tls, began + timeout))
        try:
            # A request that is sent deserves time for its response, even if this process has stalled.
            reply = connection.exchange(request, max(timeout - (now() - began), timeout / 2), overtime)
        except BaseException:
            connection.close()
            raise

        if connection.is_reusable:
            self._keep((node, tls), connection)
        else:
            connection.close()
        return reply

    def close_idle(self) -> None:
        with self._lock:
            while self._idle:
                for connection, _ in self._idle.popitem()[1]:
                    connection.close()

    def _take(self, key: Key) -> Connection | None:
        while True:
            with self._lock:
                if not (idle := self._idle.get(key)):
                    return None
                connection, expires = idle.pop()
            if now() < expires and connection.is_quiet():
                return connection
            connection.close()

    def _keep(self, key: Key, connection: Connection) -> None:
        with self._lock:
            self._idle.setdefault(key, []).append((connection, now() + IDLE_MAX))
            if not (self._is_sweeping or _uwsgi.is_about_to_fork()):
                self._is_sweeping = try_start(self._sweep)

    def _sweep(self) -> None:
        while True:
            sleep(IDLE_MAX / 3)
            with self._lock:
                for key, idle in list(self._idle.items()):
                    while idle and idle[0][1] <= now():
                        idle.pop(0)[0].close()
                    if not idle:
                        del self._idle[key]
                if not self._idle:
                    self._is_sweeping = False
                    return


connections = per_process(Connections)


def _open(node: Address, tls: ssl.SSLContext | None, deadline: float) -> socket.socket:
    if node.unix_socket:
        return _connect((socket.AF_UNIX, node.unix_socket), _left(deadline))

    sock = _connect_any(resolve(node.host, node.port, _left(deadline)), deadline)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(_left(deadline))
        return tls.wrap_socket(sock, server_hostname=(node.certified_as or node.host).rstrip(".")) if tls else sock
    except BaseException:
        sock.close()
        raise


def _connect_any(targets: list[Target], deadline: float) -> socket.socket:
    if len(targets) > 1:
        for target in targets:
            with suppress(OSError):
                return _connect(target, min(QUICK_CONNECT, _left(deadline)))
    for target in targets[:-1]:
        with suppress(OSError):
            return _connect(target, _left(deadline) / len(targets))
    return _connect(targets[-1], _left(deadline))


def _connect(target: Target, timeout: float) -> socket.socket:
    family, address = target
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.settimeout(timeout)
        sock.connect(address)
    except BaseException:
        sock.close()
        raise
    return sock


def _left(deadline: float) -> float:
    # To a socket, 0 means that it must not block.
    return max(deadline - now(), 0.001)
