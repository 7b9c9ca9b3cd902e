"""Sends a request to one node after the other, until one serves it. This runs on the background thread."""

from __future__ import annotations

import asyncio
import io
import json
import random
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import aiohttp

from ._background import background
from ._credentials import Token
from ._errors import (
    BruitError,
    InvalidMessageError,
    InvalidRequestError,
    PermissionDeniedError,
    QueueFullError,
    UnavailableError,
)
from ._nodes import Address, Nodes
from ._requests import Request

Response = dict[str, Any]

# Seconds between two rounds over all nodes, and between two questions about the mesh.
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
LONGEST_REFRESH_PAUSE = 30.0
# aiohttp wants a body of a megabyte as a stream, which is slower for small ones.
STREAM_FROM = 1 << 19

# The event loop keeps only weak references to its tasks.
_refreshes: set[asyncio.Task[None]] = set()


@dataclass
class Transport:
    nodes: Nodes
    token: Token
    tls: ssl.SSLContext | None
    name: str
    timeout: float

    async def call(self, request: Request) -> Response:
        """Send one of the program's own requests. The wait for its turn counts towards its timeout."""
        deadline = time.monotonic() + self.timeout
        async with background().calls:
            return await self.send(request, timeout=deadline - time.monotonic())

    async def send(
        self, request: Request, *, timeout: float | None = None, give_up: asyncio.Event | None = None
    ) -> Response:
        """Try until the timeout. `give_up` prevents further tries, but interrupts none."""
        deadline = time.monotonic() + (self.timeout if timeout is None else timeout)
        failures: dict[Address, UnavailableError] = {}
        tries, pause = 0, FIRST_PAUSE

        while (left := deadline - time.monotonic()) > 0 and not (give_up and give_up.is_set()):
            node = self.nodes.current
            try:
                # A silent node must leave time for others.
                response = await self._authorized(node, request, request.wait + min(left, self.timeout / 3))
            except UnavailableError as failure:
                failures.setdefault(node, failure)
                self.nodes.move_on(node)
            else:
                self._refresh_if_due(node)
                return response

            tries += 1
            if tries % len(self.nodes.all) == 0:
                if all(isinstance(it.__cause__, ssl.SSLCertVerificationError) for it in failures.values()):
                    break
                await asyncio.sleep(min(pause * random.uniform(0.5, 1), deadline - time.monotonic()))
                pause = min(2 * pause, LONGEST_PAUSE)

        reasons = "; ".join(f"{node}: {why}" for node, why in failures.items()) or "too many requests are waiting"
        raise UnavailableError(
            f"no node has served {request.path} ({reasons}). "
            "Check that one is running, and that BRUIT_NODE or Client(nodes) names its HTTP port"
        )

    async def _authorized(self, node: Address, request: Request, timeout: float) -> Response:
        token = await self.token.read()
        try:
            return await self._exchange(node, request, token, timeout)
        except PermissionDeniedError:
            renewed = await self.token.read(fresh=True)
            if renewed == token:
                raise
        return await self._exchange(node, request, renewed, timeout)

    async def _exchange(self, node: Address, request: Request, token: str, timeout: float) -> Response:
        headers = {"Bruit-Client": self.name, **request.headers}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        if node.node_id:
            headers["Bruit-Mesh-Of"] = node.node_id

        session = background().session(node.unix_socket)
        try:
            async with session.request(
                request.method,
                node.url + request.path,
                params=request.query,
                data=io.BytesIO(request.body) if request.body and len(request.body) >= STREAM_FROM else request.body,
                headers=headers,
                ssl=self.tls or True,
                server_hostname=node.certified_as,
                timeout=aiohttp.ClientTimeout(total=timeout),
                allow_redirects=False,
            ) as response:
                body = await response.read()
        except asyncio.TimeoutError as error:
            raise UnavailableError(f"no response within {timeout:.1f} s") from error
        except aiohttp.ClientConnectorCertificateError as error:
            raise UnavailableError(f"{error.certificate_error}; pass its authority as ca_file") from error
        except (aiohttp.ClientError, OSError) as error:
            raise UnavailableError(str(error)) from error

        document = _json_object(body)
        if response.status != 200:
            raise _refusal(request, response.status, response.headers, document or {})
        if document is None:
            raise UnavailableError("what responds there is not bruit")
        return document

    def _refresh_if_due(self, node: Address) -> None:
        nodes = self.nodes
        if time.monotonic() < nodes.refresh_at:
            return
        # Often at first: a node that has started together with its client has yet to meet the others.
        nodes.refresh_at = time.monotonic() + nodes.refresh_pause
        nodes.refresh_pause = min(2 * nodes.refresh_pause, LONGEST_REFRESH_PAUSE)
        task = asyncio.create_task(self._refresh(node))
        _refreshes.add(task)
        task.add_done_callback(_refreshes.discard)

    async def _refresh(self, node: Address) -> None:
        """Learn of other nodes, and return to the first seed, which is usually the nearest, once it is back."""
        if self.nodes.discovers:
            with suppress(BruitError):  # A sidecar names no nodes.
                request = Request("/mesh/entrances", {"tls": json.dumps(node.scheme == "https")}, method="GET")
                self.nodes.learn(node, (await self._authorized(node, request, self.timeout)).get("others", []))

        first = self.nodes.seeds[0]
        if node != first:
            with suppress(BruitError):
                await self._authorized(first, Request("/health/ready", {}, method="GET"), self.timeout)
                self.nodes.current = first


def _json_object(body: bytes) -> Response | None:
    try:
        document = json.loads(body)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _refusal(request: Request, status: int, headers: Mapping[str, str], document: Response) -> BruitError:
    said = str(document.get("message", f"HTTP status {status}"))
    if hint := headers.get("X-Bruit-Hint"):
        said += f" ({hint})"

    if headers.get("X-Bruit-Refused") == "full":
        return QueueFullError(f"{said}: publish again later, add workers, or raise the policy max-depth")
    if status >= 500 or status in (408, 429):
        return UnavailableError(said)
    if said.startswith(('there is no parameter "ack"', 'there is no parameter "backoff"')):
        # During an upgrade, another node may do.
        return UnavailableError("it is older than 0.4.0")
    if "https_port" in document:
        return InvalidRequestError(f"the node requires TLS: write https://HOST:{document['https_port']}")
    if status in (401, 403):
        return PermissionDeniedError(f"{said}: set BRUIT_TOKEN or Client(token=) to a token that allows {request.path}")
    if status == 413:
        return InvalidMessageError(f"{said}: publish less at a time")
    if status == 404:
        return InvalidRequestError(f"{said}: check the name, and that the node runs bruit 0.4.0 or later")
    return InvalidRequestError(said)
