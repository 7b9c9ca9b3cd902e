"""What a worker without `cron` does with the runs of other channels, which its topic gives it like any message.

It may be there to follow them, as for an audit. Or its own `cron` was removed, and it must not run at their times.
Only in that case does the topic have a run of its channel.
"""

from __future__ import annotations

import threading

from ._cron import PAUSE, RUN_HEADER
from ._errors import BruitError, UnavailableError
from ._leases import Lease, Leases
from ._log import Log
from ._requests import Request
from ._transport import Transport

WARNING = (
    "this was a recurring job, so it skips the runs of the other jobs in its topic. "
    "That is remembered for only 40 days: delete this channel, or move the worker to another topic"
)


class FormerCron:
    def __init__(self, transport: Transport, queue: str, log: Log, stopping: threading.Event) -> None:
        self._transport = transport
        self._topic, _, self._channel = queue.partition("/")
        self._log = log
        self._stopping = stopping
        self._was_recurring: bool | None = None

    def admits(self, lease: Lease, leases: Leases) -> bool:
        """Whether a message is for the handler. Any other gets its answer here."""
        channel, _, time = lease.message.headers.get(RUN_HEADER, "").partition("@")
        if not time or channel == self._channel:
            return True

        if self._was_recurring is None:
            try:
                self._was_recurring = self._finds_own_run()
            except UnavailableError as error:
                self._log.warning("cannot tell yet whether the run of %s is for this worker: %s", channel, error)
                leases.nack([lease], PAUSE, unseen="true")
                return False
            except BruitError:
                self._was_recurring = False  # A proxy may refuse searches. In doubt, a message is delivered.
            if self._was_recurring:
                self._log.warning(WARNING)

        if self._was_recurring:
            leases.ack(lease)
        return not self._was_recurring

    def _finds_own_run(self) -> bool:
        query = {"topic": self._topic, "only": f"header:{RUN_HEADER} ~ {self._channel}@*", "n": "1"}
        while True:
            found = self._transport.send(Request("/messages", query, method="GET"), give_up=self._stopping)
            if found.get("messages") or not found.get("next_ms"):
                return bool(found.get("messages"))
            query["from"] = str(found["next_ms"])
