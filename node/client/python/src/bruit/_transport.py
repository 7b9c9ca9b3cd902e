"""Sends a request to one node after the other, until one serves it. It blocks the calling thread."""

from __future__ import annotations

import json
import os
import random
import ssl
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import quote

from ._connections import connections
from ._credentials import Tls, Token
from ._errors import BruitError, InvalidRequestError, UnavailableError
from ._http import Overtime, Reply
from ._nodes import Address, Nodes, Traffic
from ._requests import Request
from ._responses import ProxyError, TokenRefusedError, host_refusal, interpret
from ._responses import Response as Response
from ._threads import halt_if_forked, is_done_within, now, per_process, single_flight, sleep, spawn

# Seconds between two rounds over all nodes, and between two questions about the mesh.
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
LONGEST_REFRESH_PAUSE = 30.0
# Seconds that a named node has to respond, and that a request waits for those that stay silent.
PROBE_TIMEOUT = 3.0
PROBE_WAIT = 0.5

# For changes to any `Nodes`.
_lock = per_process(lambda: threading.RLock())


@dataclass
class Transport:
    nodes: Nodes
    token: Token
    tls: Tls
    name: str
    timeout: float
    pid: int = field(default_factory=os.getpid)

    def send(
        self, request: Request, *, timeout: float | None = None, give_up: threading.Event | None = None
    ) -> Response:
        """Try until the timeout. `give_up` prevents further tries, but interrupts none."""
        deadline = now() + (self.timeout if timeout is None else timeout)
        failures: dict[Address, BruitError] = {}
        tries, pause = 0, FIRST_PAUSE
        traffic: Traffic = "publish" if request.path.startswith("/publish") else "other"
        self._wait_for_choice(min(deadline - now(), self.timeout / 3))

        while (left := deadline - now()) > 0 and not (give_up and give_up.is_set()):
            token = self.token.read(left)
            node = self.nodes.next_after(traffic, failures)
            try:
                # A silent node must leave time for others.
                share = min(max(deadline - now(), FIRST_PAUSE), self.timeout / 3)
                overtime = partial(self._overtime, node, share, deadline) if traffic == "publish" else None
                response = self._authorized(node, request, token, request.wait + share, overtime)
            except TokenRefusedError as refusal:
                failures[node] = refusal
                if self.nodes.named:  # This node would name none.
                    self._search(node, deadline - now())
            except (UnavailableError, ProxyError) as failure:
                if node not in failures or isinstance(failure, ProxyError):
                    failures[node] = failure
                self._search(node, deadline - now())
                # A proxy may refuse this request alone, which must not move the others.
                if not all(isinstance(it, ProxyError) for it in [failure, *failures.values()]):
                    with _lock():
                        self.nodes.move_on(traffic, node)
            else:
                if failures:
                    with _lock():
                        self.nodes.move_to(traffic, node)
                if traffic == "publish":
                    self.nodes.has_published = True
                self._refresh_if_due(node)
                return response

            # A refused token or request gets one round, also while another address is down.
            is_refused = any(isinstance(it, (TokenRefusedError, ProxyError)) for it in failures.values())
            if is_refused and self.nodes.next_after(traffic, failures) in failures:
                break
            tries += 1
            if tries % len(self.nodes.usable) == 0:
                if all(isinstance(it.__cause__, ssl.SSLCertVerificationError) for it in failures.values()):
                    break
                sleep(min(pause * random.uniform(0.5, 1), deadline - now()))
                pause = min(2 * pause, LONGEST_PAUSE)

        raise _unserved(request, failures)

    def _overtime(self, node: Address, share: float, deadline: float) -> float:
        """A node that is ready may be waiting for a replica. To send a publish again would store it twice."""
        is_ready = now() < deadline and self._passes(node, "/health/ready", share / 4)
        return min(share, deadline - now()) if is_ready else 0

    def _authorized(
        self, node: Address, request: Request, token: str, timeout: float, overtime: Overtime | None = None
    ) -> Response:
        reply = self._exchange(node, request, token, timeout, overtime)
        if reply.status in (401, 403) and (renewed := self.token.read(timeout, fresh=True)) != token:
            reply = self._exchange(node, request, renewed, timeout, overtime)
        # If a seed wants a token, the program has to hear that.
        is_anonymous = not token and node not in self.nodes.seeds
        # The program's own node may only be restarting, so what another one thinks of this host fails no call.
        if node != self.nodes.seeds[0] and (why := host_refusal(reply, is_anonymous=is_anonymous)):
            with _lock():
                self.nodes.set_aside(node)
            raise UnavailableError(why)
        return interpret(node, request, reply)

    def _exchange(
        self, node: Address, request: Request, token: str, timeout: float, overtime: Overtime | None
    ) -> Reply:
        headers = {"Host": node.authority, "User-Agent": "bruit-python", "Bruit-Client": self.name, **request.headers}
        if token:
            self._check_way_of_token(node)
            headers["Authorization"] = f"Bearer {token}"
        if node.node_id:
            headers["Bruit-Mesh-Of"] = node.node_id

        halt_if_forked(self.pid)
        tls = self.tls.context() if node.scheme == "https" else None
        try:
            return connections().exchange(node, tls, _encoded(request, headers), timeout, overtime)
        except TimeoutError as error:
            raise UnavailableError(f"no response within {timeout:.1f} s") from error
        except ssl.SSLCertVerificationError as error:
            raise UnavailableError(f"{error}; pass its authority as ca_file") from error
        except OSError as error:
            raise UnavailableError(str(error)) from error

    def _check_way_of_token(self, node: Address) -> None:
        # Every seed is checked, so that a wrong one shows now and not in the first failover.
        for address in [*self.nodes.seeds, node]:
            if not address.may_get_token:
                kind = InvalidRequestError if address in self.nodes.seeds else UnavailableError
                raise kind(
                    f"the token is not sent to {address.authority} in clear text: write https://HOST:4152, "
                    "or http://HOST:4151 where a service mesh or the network encrypts"
                )

    def _start(self, job: str, work: Callable[[], None]) -> Future[None]:
        """Start a job that all requests share, unless it is running."""
        return single_flight().start((self.nodes, job), work)

    def _wait_for_choice(self, timeout: float) -> None:
        """Let the first publish go to the same node as the later ones."""

        def choose() -> None:
            try:
                self._refresh(self.nodes.seeds[0])
            finally:
                self.nodes.has_chosen = True

        if not self.nodes.has_chosen and self.nodes.may_prefer_others():
            is_done_within(self._start("choose", choose), timeout)

    def _search(self, failed: Address, timeout: float) -> None:
        """Look for other nodes to go to."""

        def search() -> None:
            if not self.nodes.named:
                self._discover(failed)  # A full node still names the others.
            self._probe_named()

        is_done_within(self._start("search", search), min(timeout, PROBE_WAIT))

    def _refresh_if_due(self, node: Address) -> None:
        nodes = self.nodes
        if now() < nodes.refresh_at:
            return
        # Often at first: a node that has started together with its client has yet to meet the others.
        nodes.refresh_at = now() + nodes.refresh_pause
        nodes.refresh_pause = min(2 * nodes.refresh_pause, LONGEST_REFRESH_PAUSE)
        self._start("refresh", lambda: self._refresh(node))

    def _refresh(self, node: Address) -> None:
        """Learn of other nodes, and go to the best one that is ready."""
        nodes = self.nodes
        self._discover(node)
        if nodes.spread or nodes.zone:
            is_done_within(self._start("probe", self._probe_named), PROBE_WAIT)

        for traffic in nodes.current:
            with _lock():
                candidates = nodes.all[: nodes.all.index(nodes.current[traffic])]
            for better in candidates:
                if better in nodes.usable and self._passes(better, "/health/ready"):
                    with _lock():
                        nodes.move_to(traffic, better)
                    break

    def _discover(self, node: Address) -> None:
        if self.nodes.discovers:
            query = {"tls": json.dumps(node.scheme == "https")} | ({"zone": self.nodes.zone} if self.nodes.zone else {})
            with suppress(BruitError):  # A sidecar names no nodes.
                # A node serves a connection more slowly once it has carried a GET.
                request = Request("/mesh/entrances", query, headers={"Connection": "close"}, method="GET")
                response = self._authorized(node, request, self.token.read(self.timeout), self.timeout / 3)
                with _lock():
                    self.nodes.learn(node, response)

    def _probe_named(self) -> None:
        """Try them all at once. Behind a load balancer, they may all be silent."""

        def probe(node: Address) -> None:
            if self._passes(node, "/health/live"):
                with _lock():
                    self.nodes.admit(node)

        for probing in [spawn(partial(probe, node)) for node in self.nodes.named if node not in self.nodes.all]:
            probing.result()

    def _passes(self, node: Address, probe: str, timeout: float = PROBE_TIMEOUT) -> bool:
        # An idle connection would take one of the node's places.
        request = Request(probe, {}, headers={"Connection": "close"}, method="GET")
        try:
            self._authorized(node, request, self.token.read(self.timeout), timeout)
        except BruitError:
            return False
        return True


def _token_refusal(failures: Mapping[Address, BruitError]) -> BruitError | None:
    return next((it.error for it in failures.values() if isinstance(it, TokenRefusedError)), None)


def _unserved(request: Request, failures: Mapping[Address, BruitError]) -> BruitError:
    """A node's refusal says most, then a proxy's, then silence."""
    if refusal := _token_refusal(failures):
        return refusal
    of_node = next((it for it in failures.values() if it.code), None)
    of_proxy = next((it for it in failures.values() if isinstance(it, ProxyError)), None)
    if of_proxy and not of_node:
        return of_proxy.error

    reasons = "; ".join(f"{node}: {why}" for node, why in failures.items()) or "too many requests are waiting"
    advice = (
        "Check that one is running, and that BRUIT_NODE or Client(nodes) names its HTTP port. "
        "A sidecar that runs may be cut off, or have its token refused: see its log"
    )
    if of_node and of_node.code == "too_few_nodes":
        advice = "An earlier try may have been stored. `bruit doctor` says what the node lacks"
    error = UnavailableError(f"no node has served {request.path} ({reasons}). {advice}")
    if of_node:
        error.code, error.index, error.limit = of_node.code, of_node.index, of_node.limit
    return error


def _encoded(request: Request, headers: Mapping[str, str]) -> bytes:
    body = request.body or b""
    query = "&".join([f"{_quoted(name)}={_quoted(value)}" for name, value in request.query.items()])
    lines = [f"{request.method} {request.path}{'?' if query else ''}{query} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if request.method != "GET":
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode() + body


def _quoted(value: str | int) -> str:
    return quote(str(value) if isinstance(value, int) else value, safe=",", errors="replace")
