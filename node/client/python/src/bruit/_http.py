"""HTTP/1.1 on one connection.

Not `http.client`: tracers patch that, which would make a span of each idle pull. It also has no timeout for a whole
request, and misses a refusal that comes while it is still sending.
"""

from __future__ import annotations

import os
import re
import select
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass

from ._threads import halt_if_forked, now

HEAD_MAX = 1 << 16
BODY_MAX = 1 << 31
READ_SIZE = 1 << 16
# The longest single wait, in seconds.
SLICE = 0.25
STATUS = re.compile(r"HTTP/1\.([01]) ([0-9]{3})")
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
# How a TLS server begins its response to plain text.
TLS_ALERT = b"\x15\x03"
NOT_HTTP = "what responds there does not speak HTTP"

# Asked whenever the time for a response is up. Returns how many seconds longer to wait.
Overtime = Callable[[], float]


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    """By their names in lower case."""
    body: bytes


def wait_for(sock: socket.socket, timeout: float, *, or_writable: bool = False) -> None:
    """Wait until it is readable."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(sock, select.POLLIN | (select.POLLOUT if or_writable else 0))
        poll.poll(timeout * 1000)
    else:
        select.select([sock], [sock] if or_writable else [], [], timeout)


class Connection:
    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._pid = os.getpid()
        self._buffer = bytearray()
        self._has_ended = False
        self._time_left = 0.0
        self._overtime: Overtime | None = None
        self.is_reusable = False

    def close(self) -> None:
        self._socket.close()

    def is_quiet(self) -> bool:
        """Whether the other side has neither closed it nor said anything since the last response."""
        try:
            return not self._buffer and not self._try_read()
        except OSError:
            return False

    def exchange(self, request: bytes, timeout: float, overtime: Overtime | None = None) -> Reply:
        """Each failure is an `OSError`."""
        self._time_left, self._overtime, self.is_reusable = timeout, overtime, False
        is_sent = self._send(memoryview(request))
        status, headers = self._head()
        while status < 200:
            status, headers = self._head()

        body = b"" if status in (204, 304) else self._body(headers)
        self.is_reusable = is_sent and not self._has_ended and "close" not in headers.get("connection", "").lower()
        return Reply(status, headers, body)

    def _send(self, rest: memoryview) -> bool:
        """Return whether all has gone out. A node refuses what is too large without reading it."""
        while True:
            try:
                rest = rest[self._socket.send(rest) :]
            except WOULD_BLOCK:
                pass
            except OSError:
                return False
            if not rest or self._try_read():
                return not rest
            self._wait(or_writable=True)

    def _head(self) -> tuple[int, dict[str, str]]:
        while len(self._buffer) < len(TLS_ALERT):
            self._read(HEAD_MAX)
        if self._buffer.startswith(TLS_ALERT):
            raise ConnectionError("that port speaks TLS, so write https://")

        first, *lines = self._until(b"\r\n\r\n").split("\r\n")
        if not (status := STATUS.match(first)):
            raise ConnectionError(NOT_HTTP)
        headers = {"connection": "close"} if status[1] == "0" else {}
        for line in lines:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        return int(status[2]), headers

    def _body(self, headers: dict[str, str]) -> bytes:
        if "chunked" in headers.get("transfer-encoding", "").lower():
            return self._chunks()
        if "content-length" in headers:
            return self._take(_size(headers["content-length"], 10, BODY_MAX))
        while not self._has_ended:
            self._read(BODY_MAX)
        return self._take(len(self._buffer))

    def _chunks(self) -> bytes:
        body = bytearray()
        while size := _size(self._until(b"\r\n").partition(";")[0], 16, BODY_MAX - len(body)):
            body += self._take(size)
            self._until(b"\r\n")
        while self._until(b"\r\n"):
            pass  # A trailer.
        return bytes(body)

    def _until(self, end: bytes) -> str:
        while (size := self._buffer.find(end)) < 0:
            self._read(HEAD_MAX)
        return self._take(size + len(end))[:size].decode(errors="replace")

    def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            self._read(BODY_MAX)
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    def _read(self, limit: int) -> None:
        if self._has_ended:
            raise ConnectionError("the connection was closed without a whole response")
        if len(self._buffer) > limit:
            raise ConnectionError(NOT_HTTP)
        while not self._try_read():
            self._wait()

    def _try_read(self) -> bool:
        try:
            data = self._socket.recv(READ_SIZE)
        except WOULD_BLOCK:
            return False
        self._buffer += data
        self._has_ended = not data
        return True

    def _wait(self, *, or_writable: bool = False) -> None:
        """Only waiting for the node uses up the timeout, and a read follows each wait.

        A job may hold the GIL for longer than that. To give up then would cost the messages that have come an attempt.
        """
        if self._time_left <= 0 and self._overtime:
            self._time_left = self._overtime()
        if self._time_left <= 0:
            raise TimeoutError
        began, length = now(), min(self._time_left, SLICE)
        wait_for(self._socket, length, or_writable=or_writable)
        halt_if_forked(self._pid)
        self._time_left -= min(now() - began, length)


def _size(text: str, base: int, limit: int) -> int:
    try:
        if 0 <= (size := int(text, base)) <= limit:
            return size
    except ValueError:
        pass
    raise ConnectionError(NOT_HTTP)
