"""A recurring job, without a leader. Every worker schedules the next run, and the topic's `dedupe` keeps one.

The TypeScript client writes the same messages, so the two can share a queue.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from datetime import datetime, timedelta, timezone

from . import _requests
from ._errors import BruitError, InvalidRequestError
from ._leases import Lease, Leases
from ._log import Log
from ._schedule import Schedule
from ._threads import halt_if_forked, now, start
from ._transport import Response, Transport

# It holds CHANNEL@TIME. Messages without it are never dropped as repeats.
RUN_HEADER = "cron-run"
TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"
TOPIC_POLICIES = {"home": "one", "dedupe": f"40d by header:{RUN_HEADER}"}
# A run is published at most so early, which leaves it within the window of `dedupe` until it is due.
HORIZON = timedelta(days=35)
# A worker that was held up, as by a failover, still publishes the runs of so long ago.
CATCH_UP = timedelta(minutes=1)
# During a deploy, neither version knows whether it is the old one. So each leaves the other's runs alone for so long.
DEPLOY_GRACE = timedelta(hours=1)
# In seconds. The same under `order=all`, once such a run holds up one of this version.
ORDER_GRACE = 60.0
# The wall clock can jump during a sleep.
LONGEST_SLEEP = 30.0
PAUSE = 1.0


class Cron:
    def __init__(self, transport: Transport, queue: str, schedule: Schedule, log: Log, stopping: threading.Event):
        self._transport = transport
        self._queue = queue
        self._topic, _, self._channel = queue.partition("/")
        self._schedule = schedule
        self._log = log
        self._stopping = stopping
        self._started = _now()
        # The run that holds this version up, and until when it may.
        self._blocker = (self._started, 0.0)

    def start(self) -> None:
        """Only the first run can fail, so that a missing permission shows at once."""
        due = self._schedule.next_after(_now())
        if due - HORIZON <= _now():
            self._publish(due)
        else:
            self._declare()
        self._log.info("the next run is at %s", due.strftime(TIME_FORMAT))
        start("bruit-cron", lambda: self._keep_publishing(due))

    def admits(self, lease: Lease, leases: Leases) -> bool:
        """Whether a message is for the handler. Any other gets its answer here."""
        channel, _, time = lease.message.headers.get(RUN_HEADER, "").partition("@")
        try:
            due = datetime.strptime(time, TIME_FORMAT).replace(tzinfo=timezone.utc)
            # This schedule says nothing about a run that has begun, or an earlier one that was missed or redriven.
            is_wanted = lease.message.attempts > 1 or due < self._started or self._schedule.has(due)
        except (ValueError, OverflowError, InvalidRequestError):
            return True

        if channel != self._channel:
            leases.ack(lease)
        elif is_wanted:
            return True
        elif delay := self._delay_for_other_version(due):
            leases.nack([lease], delay, unseen="true")
        else:
            self._log.warning("the run at %s is skipped, since it is not in this worker's schedule", time)
            leases.ack(lease)
        return False

    def _delay_for_other_version(self, due: datetime) -> float | None:
        """When to offer its run again, unless that has waited long enough."""
        late = _now() - due
        if late >= DEPLOY_GRACE:
            return None
        delay = max(late.total_seconds() / 10, PAUSE)
        if self._schedule.next_after(due) > _now() + timedelta(seconds=delay) or not self._is_ordered():
            return delay

        if self._blocker[0] != due:
            self._blocker = (due, now() + ORDER_GRACE)
        return PAUSE if now() < self._blocker[1] else None

    def _is_ordered(self) -> bool:
        try:
            policies = self._send(_requests.Request("/policies", _requests.names(self._queue), method="GET"))
        except BruitError:
            return False
        applied = {it["key"].removeprefix("default:"): it["value"] for it in policies["policies"] if it.get("holds")}
        return applied.get("order") == "all"

    def _keep_publishing(self, due: datetime) -> None:
        while self._sleep_until(due - HORIZON):
            has_to_wait = (due - _now()).total_seconds() > PAUSE
            try:
                self._publish(due)
            except BruitError as error:
                if not self._stopping.wait(PAUSE):
                    self._log.warning("cannot schedule the next run, and will try again: %s", error)
                continue
            if not self._sleep_until(due):
                return
            following = self._schedule.next_after(max(due, _now() - CATCH_UP))
            if has_to_wait:
                # The topic may have been deleted meanwhile. If not, `dedupe` drops this.
                with suppress(BruitError):
                    self._publish(due)
            due = following

    def _sleep_until(self, time: datetime) -> bool:
        """Return whether the worker still runs."""
        pid = os.getpid()
        while (left := (time - _now()).total_seconds()) > 0 and not self._stopping.wait(min(left, LONGEST_SLEEP)):
            halt_if_forked(pid)
        return not self._stopping.is_set()

    def _publish(self, due: datetime) -> None:
        # Each time, since a queue that was deleted comes back without its policies.
        self._declare()
        time = due.strftime(TIME_FORMAT)
        run = f"{self._channel}@{time}"
        message = _requests.Outgoing({"due": time}, headers={RUN_HEADER: run}, key=run, at=due)
        self._send(_requests.publish(self._topic, message))

    def _declare(self) -> None:
        self._refuse_other(self._send(_requests.declare(self._topic, {})).get("inherited", {}))
        declared = self._send(_requests.declare(self._topic, TOPIC_POLICIES))
        # Somebody has removed the default, and no other has replaced it.
        if declared.get("kept"):
            declared = self._send(_requests.declare(self._topic, {**TOPIC_POLICIES, "force": True}))
        self._refuse_other(declared.get("overridden", {}))
        self._send(_requests.declare(self._queue, {}))

    def _refuse_other(self, policies: dict[str, str]) -> None:
        for key, needed in TOPIC_POLICIES.items():
            if policies.get(key, needed) != needed:
                conflict = f"cron needs {key}={needed!r}, but the topic {self._topic} has {policies[key]!r}"
                raise InvalidRequestError(f"{conflict}: use another topic, or set that policy on this one")

    def _send(self, request: _requests.Request) -> Response:
        return self._transport.send(request, give_up=self._stopping)


def _now() -> datetime:
    return datetime.now(timezone.utc)
