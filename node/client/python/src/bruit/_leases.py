"""A worker's side of its leases: it takes them, extends them, and answers for them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from dataclasses import dataclass

from ._errors import BruitError
from ._message import Message, parse_message
from ._requests import BATCH_MAX, Request, batches, duration, names
from ._transport import Transport

log = logging.getLogger("bruit")

# For so many seconds an ack waits for a pull to ride on. Then it gets a request of its own.
ACK_LINGER = 0.005


@dataclass
class Lease:
    message: Message
    ends: float


class Leases:
    def __init__(self, transport: Transport, queue: str, length: float) -> None:
        self._transport = transport
        self._queue = queue
        self._names = names(queue)
        self._length = length
        self._held: dict[str, Lease] = {}
        # The declared defaults of the channel, which the first pull brings.
        self.defaults: dict[str, str] | None = None
        self._acks: list[str] = []
        self._linger: asyncio.TimerHandle | None = None
        self._sending: set[asyncio.Task[None]] = set()

    async def pull(self, room: int, wait: float, give_up: asyncio.Event) -> dict[str, Message]:
        """Take messages, and return them by their receipts."""
        query = {**self._names, "n": str(min(room, BATCH_MAX)), "wait": duration(wait), "lease": duration(self._length)}
        acks, self._acks = self._acks[:BATCH_MAX], self._acks[BATCH_MAX:]
        self._send_acks()
        if acks:
            query["ack"] = ",".join(acks)

        request = Request("/pull", query, wait=wait)
        if self.defaults is None:
            request.headers = {"Bruit-Defaults": "true"}
        try:
            response = await self._transport.send(request, give_up=give_up)
        except BruitError:
            self._acks += acks
            self._send_acks()
            raise

        if self.defaults is None:
            self.defaults = response.get("defaults", {})
        messages = {fields["receipt"]: parse_message(fields) for fields in response["messages"]}
        ends = time.monotonic() + self._length
        self._held.update((receipt, Lease(message, ends)) for receipt, message in messages.items())
        return messages

    def ack(self, receipt: str) -> None:
        self._held.pop(receipt, None)
        self._acks.append(receipt)
        self._linger = self._linger or asyncio.get_running_loop().call_later(ACK_LINGER, self._send_acks)

    async def nack(self, receipts: Sequence[str], **how: str) -> None:
        for receipt in receipts:
            self._held.pop(receipt, None)
        await self._answer("/nack", receipts, **how)

    async def flush(self) -> None:
        """Wait until a node has confirmed all acks."""
        self._send_acks()
        await asyncio.gather(*self._sending)

    async def keep_extending(self) -> None:
        """Three times in a lease, so that one round may fail."""
        interval = self._length / 3
        while True:
            extensions = [self._extend(receipts, interval) for receipts in batches(list(self._held))]
            await asyncio.gather(asyncio.sleep(interval), *extensions)
            # These are still extended: a node that restarts keeps leases beyond their end.
            for lease in self._held.values():
                if lease.ends < time.monotonic():
                    self._lose(lease.message)

    async def _extend(self, receipts: Sequence[str], timeout: float) -> None:
        ends = time.monotonic() + self._length
        query = {**self._names, "receipt": ",".join(receipts), "lease": duration(self._length)}
        try:
            response = await self._transport.send(Request("/extend", query), timeout=timeout)
        except BruitError as error:
            log.warning("%s: cannot extend leases: %s", self._queue, error)
            return

        for receipt in self._held.keys() & receipts:
            if receipt in response["expired"]:
                self._lose(self._held.pop(receipt).message)
            else:
                self._held[receipt].ends = ends

    def _lose(self, message: Message) -> None:
        if not message.lost.is_set():
            log.warning("%s: the lease of message %s is lost, so it may be delivered again", self._queue, message.id)
            message.lost.set()

    def _send_acks(self) -> None:
        if self._linger:
            self._linger.cancel()
        acks, self._acks, self._linger = self._acks, [], None
        for receipts in batches(acks):
            task = asyncio.create_task(self._answer("/ack", receipts))
            self._sending.add(task)
            task.add_done_callback(self._sending.discard)

    async def _answer(self, path: str, receipts: Sequence[str], **how: str) -> None:
        try:
            await self._transport.send(Request(path, {**self._names, "receipt": ",".join(receipts), **how}))
        except BruitError as error:
            log.warning("%s: %d messages may be delivered again: %s", self._queue, len(receipts), error)
