"""Publishing, declaring and reading, for sync code and for asyncio."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Mapping, Sequence
from datetime import datetime

from . import _requests, _tracing
from ._calls import call, call_async
from ._credentials import File, Tls, Token
from ._declared import Declared, reported
from ._errors import InvalidMessageError, InvalidRequestError
from ._nodes import addresses_in_environment, nodes_at
from ._reading import BATCH_MAX, Batch, Reader
from ._requests import Duration, Key, Outgoing, Policy, Request
from ._transport import Response, Transport


class BaseClient:
    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        token: str | Callable[[], str] | None = None,
        token_file: File | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        name: str | None = None,
        timeout: Duration = 15,
        discover: bool = True,
        zone: str | None = None,
        spread: bool | None = None,
    ) -> None:
        """Make a client. It connects when it is used, and needs no closing.

        Args:
            nodes: HTTP addresses. By default `BRUIT_NODE` and `BRUIT_NODES`, or else 127.0.0.1:4151.
            token: The token, or a function that returns the current one. By default `BRUIT_TOKEN`.
                It goes to another host only if the address begins with `https://` or `http://`.
            token_file: A file with the token. It is read again every minute, and after a refusal.
            ca_file: The authorities to trust, instead of the system's.
            cert_file: A certificate for nodes that ask for one.
            key_file: The key of that certificate.
            name: How the client appears in the web UI.
            timeout: How long a call keeps trying. One try gets a third of it.
            discover: Whether to fail over also to nodes that the given ones name.
            zone: Prefer the nodes with this `--topology-zone`.
            spread: Whether to pick a node at random. By default, if the first address is that of a remote node itself.
        """
        if name and not name.isprintable():
            raise InvalidRequestError(f"name={name!r} is invalid: pass one line of text")
        self._addresses = nodes if nodes is None or isinstance(nodes, str) else ",".join(nodes)
        self._discover = discover
        self._zone = zone
        self._spread = spread
        self._token = Token(token, token_file)
        self._tls = Tls(ca_file, cert_file, key_file)
        self._name = name or f"{socket.gethostname()}-{os.getpid()}"
        self._timeout = _requests.seconds("timeout", timeout, least=0.001)

    def _transport(self) -> Transport:
        # The environment is read only now, so that a client made at import time follows a test to its node.
        addresses = addresses_in_environment() if self._addresses is None else self._addresses
        nodes = nodes_at(addresses, self._discover, self._zone, self._spread)
        return Transport(nodes, self._token, self._tls, self._name, self._timeout)


class Client(BaseClient):
    """A client whose calls block. Threads may share it, and it survives a fork."""

    def publish(
        self,
        topic: str,
        value: object,
        *,
        headers: Mapping[str, str] | None = None,
        key: Key | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
    ) -> str | None:
        """Publish `str` or `bytes` as they are, and any other value as JSON.

        Return the id once the message is durable, or `None` if the topic has not stored it, as under `dedupe`.
        `key` becomes `Message.key`, and is random by default. `delay` or `at` schedules the message.
        """
        with _tracing.sending(topic):
            message = Outgoing(value, headers=headers, key=key, delay=delay, at=at)
            return self._call(_requests.publish(topic, message)).get("id")

    def publish_many(self, topic: str, values: Iterable[object]) -> list[str | None]:
        """Publish up to 1,000 values in one request, and return their ids. `Outgoing` gives a value options."""
        with _tracing.sending(topic):
            batch = _listed(values)
            return _ids(self._call(_requests.publish_batch(topic, batch))) if batch else []

    def declare(self, name: str, **policies: Policy) -> Declared:
        """Create `TOPIC` or `TOPIC/CHANNEL`, with defaults for its policies. `None` removes a default.

        A default goes back to an earlier value that drops or deletes more only with `force=True`.
        """
        return reported(name, self._call(_requests.declare(name, policies)))

    def read(
        self, topic: str, start: str | datetime, *, follow: bool = False, batch_size: int = BATCH_MAX
    ) -> Generator[Batch]:
        """Iterate over a topic's messages, in batches that each have the position behind them.

        `start` is `"first"`, a time such as `"-1h"` or a `datetime`, or the position of an earlier batch.
        The iteration ends once all is read, or raises `UnavailableError` if a node's messages are out of reach.
        With `follow` it waits for new messages, and through outages. Check each batch's `gone` for a gap.
        """
        return Reader(self._transport, topic, start, follow, batch_size).batches()

    def _call(self, request: Request) -> Response:
        return call(self._transport(), request)


class AsyncClient(BaseClient):
    """A client for asyncio. It belongs to no particular event loop."""

    async def publish(
        self,
        topic: str,
        value: object,
        *,
        headers: Mapping[str, str] | None = None,
        key: Key | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
    ) -> str | None:
        """See `Client.publish`."""
        with _tracing.sending(topic):
            message = Outgoing(value, headers=headers, key=key, delay=delay, at=at)
            return (await self._call(_requests.publish(topic, message))).get("id")

    async def publish_many(self, topic: str, values: Iterable[object]) -> list[str | None]:
        """See `Client.publish_many`."""
        with _tracing.sending(topic):
            batch = _listed(values)
            return _ids(await self._call(_requests.publish_batch(topic, batch))) if batch else []

    async def declare(self, name: str, **policies: Policy) -> Declared:
        """See `Client.declare`."""
        return reported(name, await self._call(_requests.declare(name, policies)))

    def read(
        self, topic: str, start: str | datetime, *, follow: bool = False, batch_size: int = BATCH_MAX
    ) -> AsyncGenerator[Batch]:
        """See `Client.read`. Use it with `async for`."""
        return Reader(self._transport, topic, start, follow, batch_size).batches_async()

    async def _call(self, request: Request) -> Response:
        return await call_async(self._transport(), request)


def _listed(values: Iterable[object]) -> list[object]:
    if isinstance(values, str | bytes | Mapping):
        raise InvalidMessageError("publish_many would take this value apart: pass a list, or call publish")
    return list(values)


def _ids(response: Response) -> list[str | None]:
    return [message.get("id") for message in response["messages"]]
