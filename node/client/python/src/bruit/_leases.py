"""A worker's side of its leases: it takes them, extends them, and answers for them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from ._broadcast import OwnChannel
from ._errors import BruitError, InvalidRequestError
from ._log import Log
from ._message import Message, parse_message
from ._requests import BATCH_MAX, Request, batches, duration, names
from ._threads import Pool, now, spawn, start
from ._transport import Transport

# For so many seconds an ack waits for a pull to ride on. Then it gets a request of its own.
ACK_LINGER = 0.005
# The most requests with a broadcast worker's acks that are on their way at a time.
ACK_REQUESTS_MAX = 16


@dataclass(eq=False)
class Lease:
    receipt: str
    message: Message
    ends: float
    was_unanswered: bool
    """Whether the delivery before this one has ended without an ack or a nack."""
    began: float | None = None
    """When its handler was called."""


class Leases:
    def __init__(
        self,
        transport: Transport,
        queue: str,
        length: float,
        log: Log,
        on_deletion: Callable[[], None] | None,
        own_channel: OwnChannel | None,
    ) -> None:
        self._transport = transport
        self._own_channel = own_channel
        self._names = names(own_channel.queue if own_channel else queue)
        self._length = length
        self._log = log
        # The declared defaults of the channel, which the first pull brings.
        self.defaults: dict[str, str] | None = None
        # After a later deletion of the queue than this, a pull takes nothing until `on_deletion` has succeeded.
        self._last_deletion = "0"
        self._on_deletion = on_deletion
        self._has_acks = threading.Event()
        self._closed = threading.Event()
        self._ack_requests = Pool("bruit-ack", limit=ACK_REQUESTS_MAX)

        # It guards what follows, and is never held during a request.
        self._lock = threading.Lock()
        self._held: dict[str, Lease] = {}
        self._unsent_acks: list[str] = []
        self._unconfirmed_acks: set[str] = set()

    def __enter__(self) -> None:
        start("bruit-extend", self._keep_extending)
        start("bruit-ack", self._keep_acking)

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        self._has_acks.set()
        self.confirm_acks()
        self._ack_requests.close()
        if self._own_channel:
            self._own_channel.leave(self._transport)

    def pull(self, room: int, wait: float, give_up: threading.Event) -> list[Lease]:
        query = {**self._names, "n": str(min(room, BATCH_MAX)), "wait": duration(wait), "lease": duration(self._length)}
        acks = self._take_acks()
        if acks and self._own_channel:
            # A pull waits for its acks, and so for a publisher's node that has just died.
            self._ack_requests.submit(partial(self._send_acks, acks))
            acks = []
        elif acks:
            query["ack"] = ",".join(acks)

        headers = {"Bruit-Last-Deletion": self._last_deletion} if self._on_deletion else {}
        if self.defaults is None:
            headers["Bruit-Defaults"] = "true"
        if self._own_channel:
            headers["Bruit-Bookmark"] = self._own_channel.bookmark
        try:
            response = self._transport.send(Request("/pull", query, headers=headers, wait=wait), give_up=give_up)
        except BruitError:
            with self._lock:
                self._unsent_acks += acks
            self._has_acks.set()
            raise

        if self.defaults is None:
            self.defaults = response.get("defaults", {})
        ends = now() + self._length
        leases = [Lease(it["receipt"], parse_message(it), ends, "unanswered" in it) for it in response["messages"]]
        with self._lock:
            self._unconfirmed_acks.difference_update(acks)
            self._held.update((lease.receipt, lease) for lease in leases)
        if self._on_deletion and "last_deletion" in response:
            self._on_deletion()
            self._last_deletion = response["last_deletion"]
        if self._own_channel:
            self._own_channel.note(response)
            self._own_channel.reset_if_needed(give_up)
        return leases

    def ack(self, lease: Lease) -> None:
        """This does not wait."""
        with self._lock:
            self._held.pop(lease.receipt, None)
            self._unsent_acks.append(lease.receipt)
            self._unconfirmed_acks.add(lease.receipt)
        if not self._has_acks.is_set():
            self._has_acks.set()

    def confirm_acks(self) -> None:
        """Wait until a node has all acks. Those on their way are repeated, since a pull confirms only at its end."""
        with self._lock:
            acks, self._unsent_acks = list(self._unconfirmed_acks), []
        for receipts in batches(acks):
            self._send_acks(receipts)

    def nack(self, leases: Sequence[Lease], delay: float | None = None, **how: str) -> None:
        receipts = [lease.receipt for lease in leases]
        with self._lock:
            for receipt in receipts:
                self._held.pop(receipt, None)
        try:
            if delay is None:
                self._transport.send(self._request("/nack", receipts, **how))
            else:
                self._nack_for(delay, receipts, how)
        except BruitError as error:
            self._log.warning("%d messages may be delivered again: %s", len(receipts), error)

    def _nack_for(self, wanted: float, receipts: Sequence[str], how: dict[str, str]) -> None:
        """Halve a delay until the node allows it. Without a nack, the message would be back when its lease ends."""
        delay, refusal = wanted, None
        while True:
            try:
                self._transport.send(self._request("/nack", receipts, delay=duration(delay), **how))
                break
            except InvalidRequestError as error:
                if error.code != "delay_too_long" or delay < 0.001:
                    raise
                delay, refusal = delay / 2, refusal or error
        if refusal:
            self._log.error("a message comes again after %g s instead of %g s: %s", delay, wanted, refusal)

    def _keep_acking(self) -> None:
        while self._has_acks.wait() and not self._closed.wait(ACK_LINGER):
            self._has_acks.clear()
            while acks := self._take_acks():
                self._send_acks(acks)
            if self._closed.is_set():
                return  # Its wake-up may have been cleared.

    def _take_acks(self) -> list[str]:
        with self._lock:
            acks, self._unsent_acks = self._unsent_acks[:BATCH_MAX], self._unsent_acks[BATCH_MAX:]
        return acks

    def _send_acks(self, receipts: Sequence[str]) -> None:
        try:
            self._transport.send(self._request("/ack", receipts))
        except BruitError as error:
            self._log.warning("%d messages may be delivered again: %s", len(receipts), error)
        with self._lock:
            self._unconfirmed_acks.difference_update(receipts)

    def _keep_extending(self) -> None:
        """Three times in a lease, so that one round may fail."""
        interval, began = self._length / 3, now()
        while not self._closed.wait(max(began + interval - now(), 0)):
            began = now()
            with self._lock:
                held = list(self._held)
                # These are still extended: a node that restarts keeps leases beyond their end.
                overdue = [lease for lease in self._held.values() if lease.ends < began]
            self._lose(overdue)
            for extension in [spawn(partial(self._extend, receipts, interval)) for receipts in batches(held)]:
                if error := extension.exception():
                    self._log.warning("cannot extend leases: %s", error)

    def _extend(self, receipts: Sequence[str], timeout: float) -> None:
        ends = now() + self._length
        request = self._request("/extend", receipts, lease=duration(self._length))
        response = self._transport.send(request, timeout=timeout)
        with self._lock:
            expired = [self._held.pop(receipt) for receipt in self._held.keys() & response["expired"]]
            for receipt in self._held.keys() & receipts:
                self._held[receipt].ends = ends
        self._lose(expired)

    def _lose(self, leases: Sequence[Lease]) -> None:
        for lease in leases:
            if not lease.message.lost.is_set():
                self._log.warning("the lease of message %s is lost, so it may be delivered again", lease.message.id)
                lease.message.lost.set()

    def _request(self, path: str, receipts: Sequence[str], **how: str) -> Request:
        return Request(path, {**self._names, "receipt": ",".join(receipts), **how})
