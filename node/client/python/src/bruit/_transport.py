"""Sends a request to one node after the other, until one serves it. This runs on the background thread."""

from __future__ import annotations

import asyncio
import io
import json
import random
import ssl
import time
from collections.abc import Callable, Coroutine, Mapping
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
from ._nodes import Address, Nodes, Traffic
from ._requests import Request

Response = dict[str, Any]

# Seconds between two rounds over all nodes, and between two questions about the mesh.
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
LONGEST_REFRESH_PAUSE = 30.0
# Seconds that a named node has to respond, and that a request waits for those that stay silent.
PROBE_TIMEOUT = 3.0
PROBE_WAIT = 0.5
# aiohttp wants a body of a megabyte as a stream, which is slower for small ones.
STREAM_FROM = 1 << 19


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
        traffic: Traffic = "publish" if request.path.startswith("/publish") else "other"
        await self._wait_for_choice(min(deadline - time.monotonic(), self.timeout / 3))

        while (left := deadline - time.monotonic()) > 0 and not (give_up and give_up.is_set()):
            node = self.nodes.next_after(traffic, failures)
            try:
                # A silent node must leave time for others.
                response = await self._authorized(node, request, request.wait + min(left, self.timeout / 3))
            except UnavailableError as failure:
                failures.setdefault(node, failure)
                await self._fail_over(traffic, node, deadline - time.monotonic())
            else:
                if failures and node == self.nodes.all[0]:
                    self.nodes.current[traffic] = node
                self.nodes.has_published |= traffic == "publish"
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

    def _running(self, job: str) -> asyncio.Task[None] | None:
        task = self.nodes.tasks.get(job)
        # A forked child has its parent's tasks, which nothing runs.
        return task if task and not task.done() and task.get_loop() is asyncio.get_running_loop() else None

    def _start(self, job: str, work: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
        """Start a job that all requests share, unless it is running."""
        self.nodes.tasks[job] = self._running(job) or asyncio.create_task(work())
        return self.nodes.tasks[job]

    async def _wait_for_choice(self, timeout: float) -> None:
        """Let the first publish go to the same node as the later ones."""
        if "choose" not in self.nodes.tasks and self.nodes.may_prefer_others():
            self._start("choose", lambda: self._refresh(self.nodes.seeds[0]))
        if choosing := self._running("choose"):
            await asyncio.wait([choosing], timeout=timeout)

    async def _fail_over(self, traffic: Traffic, failed: Address, timeout: float) -> None:
        async def search() -> None:
            if not self.nodes.named:
                await self._discover(failed)  # A full node still names the others.
            await self._probe_named()

        await asyncio.wait([self._start("search", search)], timeout=min(timeout, PROBE_WAIT))
        self.nodes.move_on(traffic, failed)

    def _refresh_if_due(self, node: Address) -> None:
        nodes = self.nodes
        if time.monotonic() < nodes.refresh_at:
            return
        # Often at first: a node that has started together with its client has yet to meet the others.
        nodes.refresh_at = time.monotonic() + nodes.refresh_pause
        nodes.refresh_pause = min(2 * nodes.refresh_pause, LONGEST_REFRESH_PAUSE)
        self._start("refresh", lambda: self._refresh(node))

    async def _refresh(self, node: Address) -> None:
        """Learn of other nodes, and go to the best one that is ready."""
        nodes = self.nodes
        await self._discover(node)
        if nodes.spread or nodes.zone:
            await asyncio.wait([self._start("probe", self._probe_named)], timeout=PROBE_WAIT)

        for traffic in nodes.current:
            for better in nodes.all[: nodes.all.index(nodes.current[traffic])]:
                if await self._passes(better, "/health/ready") and better in nodes.all:
                    nodes.current[traffic] = better
                    break

    async def _discover(self, node: Address) -> None:
        if self.nodes.discovers:
            query = {"tls": json.dumps(node.scheme == "https")} | ({"zone": self.nodes.zone} if self.nodes.zone else {})
            with suppress(BruitError):  # A sidecar names no nodes.
                request = Request("/mesh/entrances", query, method="GET")
                self.nodes.learn(node, await self._authorized(node, request, self.timeout / 3))

    async def _probe_named(self) -> None:
        """Try them all at once. Behind a load balancer, they may all be silent."""

        async def probe(node: Address) -> None:
            if await self._passes(node, "/health/live"):
                self.nodes.admit(node)

        await asyncio.gather(*(probe(node) for node in self.nodes.named if node not in self.nodes.all))

    async def _passes(self, node: Address, probe: str) -> bool:
        # An idle connection would take one of the node's places.
        request = Request(probe, {}, headers={"Connection": "close"}, method="GET")
        try:
            await self._authorized(node, request, PROBE_TIMEOUT)
        except BruitError:
            return False
        return True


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
