"""A running worker. One thread pulls once there is room. Another watches the time, and waits for no node or handler."""

from __future__ import annotations

import asyncio
import math
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future

from . import _requests
from ._broadcast import OwnChannel
from ._cron import Cron
from ._declared import log_inherited, reported
from ._errors import BruitError, PermissionDeniedError, Reject, StuckError, UnavailableError
from ._failure import Retry, describe, unwrapped
from ._former_cron import FormerCron
from ._handlers import Tasks, Threads
from ._jobs import Interrupted, Jobs
from ._leases import Lease, Leases
from ._log import Log
from ._options import Options
from ._suspects import suspects
from ._threads import Pool, fulfil, halt_if_forked, now, start
from ._transport import Transport
from ._wrapping import Handler, Outcome, Wrapped, is_async

# All in seconds. After a pull that has failed:
PAUSE = 1.0
# After an empty pull, while a suspect runs:
SUSPECT_POLL = 0.2
# Between two looks at the time:
SHORTEST_TICK = 0.005
LONGEST_TICK = 0.25
# For cancelled handlers to return, before the log says that they hold the worker up:
CANCEL_GRACE = 0.5
# Before a retry that names no time and uses no attempt:
UNCOUNTED_DELAY = 1.0
# Without `fail_fast`. Between two tries to start, at most, and between two lines about them:
LONGEST_START_PAUSE = 5.0
START_LOG_PAUSE = 60.0
# For the response to such a try, after a stop:
START_GRACE = 1.0


class Consumer:
    """Make it in the context, and on the event loop, that the jobs are to have."""

    def __init__(self, transport: Transport, options: Options, handler: Handler) -> None:
        self._transport = transport
        self._options = options
        self._log = Log(options.queue)
        on_deletion = self._declare_again if options.policies else None
        loop = asyncio.get_running_loop() if is_async(handler) else None
        self.own_channel = OwnChannel(options.queue, options.broadcast, self._log, loop) if options.broadcast else None
        self._leases = Leases(transport, options.queue, options.lease, self._log, on_deletion, self.own_channel)
        self._jobs = Jobs(options, self._conclude)
        wrapped = Wrapped(options.queue, handler, options.around)
        self._handlers = (
            Tasks(wrapped, self._jobs) if is_async(handler) else Threads(wrapped, self._jobs, options.inherit_context)
        )
        self._nacks = Pool("bruit-nack")
        self._suspects = suspects()
        self._stopping = threading.Event()
        self._cron = options.schedule and Cron(transport, options.queue, options.schedule, self._log, self._stopping)
        self._runs = self._cron or FormerCron(transport, options.queue, self._log, self._stopping)
        self._wake = threading.Event()
        self._has_started = False
        self._stopped_at = math.inf

    @property
    def is_busy(self) -> bool:
        return self._jobs.slots_taken > 0

    @property
    def has_abandoned(self) -> bool:
        return bool(self._jobs.abandoned)

    @property
    def has_abandoned_tasks(self) -> bool:
        return isinstance(self._handlers, Tasks) and self.has_abandoned

    def run(self, on_start: Callable[[], None]) -> None:
        """Work until `stop`. Requests fail it only at the start, and only under `fail_fast`."""
        pulling: Future[None] = Future()
        pulling.add_done_callback(lambda _: self.stop())
        self._suspects.neighbours.add(self._leases)
        try:
            with self._leases:
                start("bruit-pull", lambda: fulfil(pulling, lambda: self._keep_pulling(on_start)))
                self._watch(pulling)
            if pulling.done():
                pulling.result()
        except Exception as error:
            if self._has_started:
                # Inside a server, nobody would look until it stops.
                self._log.error("the worker has ended", cause=error)
            raise
        finally:
            self._suspects.neighbours.discard(self._leases)
            self._handlers.close()
            self._nacks.close()
            self._log.close()

    def stop(self) -> None:
        self._stopped_at = min(self._stopped_at, now())
        self._stopping.set()
        self._jobs.stop()
        self._wake.set()

    def _watch(self, pulling: Future[None]) -> None:
        pid, bound = os.getpid(), BoundWatch(self._jobs, self._options, self._log)
        is_stuck = False
        while not (pulling.done() or self._has_given_up_start()) or self.is_busy:
            self._wake.wait(min(max(self._jobs.time_to_deadline(), SHORTEST_TICK), LONGEST_TICK))
            self._wake.clear()
            halt_if_forked(pid)
            for lease, why in self._jobs.take_overdue().items():
                lease.message.lost.set()
                self._handlers.cancel(lease)
                self._conclude(lease, why)
            if not self._stopping.is_set() and bound.look():
                is_stuck = True
                self.stop()

        if is_stuck:
            raise StuckError(f"{self._options.queue}: only handlers that have timed out are left: restart the process")

    def _has_given_up_start(self) -> bool:
        """A sidecar that is cut off holds a request for seconds. What a late response brings still goes back."""
        has_pulled = self._leases.defaults is not None
        return not self._options.fail_fast and not has_pulled and now() > self._stopped_at + START_GRACE

    def _keep_pulling(self, on_start: Callable[[], None]) -> None:
        steps = [self._declare, *([self._cron.start] if self._cron else []), self._pull_first]
        if self._options.fail_fast:
            self._start_or_fail(steps)
        self._has_started = True
        on_start()
        if self._options.is_trial:
            return
        if not self._options.fail_fast:
            for step in steps:
                self._keep_trying(step)

        while room := self._jobs.wait_for_room():
            if self._jobs.has_line:
                self._start(self._jobs.advance_line())
                continue
            try:
                # A suspect may hold the GIL until it dies. A waiting pull would take the others in meanwhile.
                if not self._suspects.are_running:
                    self._pull(room, self._options.wait)
                elif not self._pull(room, wait=0):
                    self._stopping.wait(SUSPECT_POLL)
            except BruitError as error:
                if not self._stopping.is_set():
                    self._log.warning("cannot pull, and will try again: %s", error)
                    self._stopping.wait(PAUSE)
        if unstarted := self._jobs.clear_line():
            self._leases.nack(unstarted, unseen="true")

    def _start_or_fail(self, steps: list[Callable[[], None]]) -> None:
        try:
            for step in steps:
                step()
        except (UnavailableError, PermissionDeniedError) as error:
            if isinstance(error, UnavailableError) and self._stopping.is_set():
                return
            error.args = (f"{error}. With fail_fast=False, the worker starts anyway and keeps trying",)
            raise

    def _keep_trying(self, step: Callable[[], None]) -> None:
        """No refusal is final: a token may be renewed, and a 404 may be a proxy's."""
        pause, log_at = PAUSE, now()
        while not self._stopping.is_set():
            try:
                return step()
            except BruitError as error:
                if now() >= log_at and not self._stopping.is_set():
                    self._log.warning("cannot start yet, and will keep trying: %s", error)
                    log_at = now() + START_LOG_PAUSE
            self._stopping.wait(pause)
            pause = min(2 * pause, LONGEST_START_PAUSE)

    def _declare(self) -> None:
        queue, policies = self._options.queue, self._options.policies
        # Declaring needs the permission `manage`, and a pull creates the channel too.
        if policies:
            response = self._transport.send(_requests.declare(queue, policies), give_up=self._stopping)
            if overridden := reported(queue, response).overridden:
                self._log.info("an operator's policies apply instead: %s", overridden)

    def _declare_again(self) -> None:
        """A queue that was deleted has lost its defaults."""
        try:
            self._declare()
        except UnavailableError:
            raise
        except BruitError as error:
            self._log.warning("the queue was deleted, and comes back without this worker's policies: %s", error)

    def _pull_first(self) -> None:
        queue, policies, concurrency = self._options.queue, self._options.policies, self._options.concurrency
        if self._options.is_trial:
            # Only a pull proves the token and creates the channel, and no pull can ask for nothing.
            if leases := self._leases.pull(1, 0, self._stopping):
                self._leases.nack(leases, unseen="true")
            return

        self._pull(concurrency, wait=0)
        if self._stopping.is_set() and not self._options.fail_fast:
            return
        self._log.info("working at %s with a concurrency of %d", self._transport.nodes.current["other"], concurrency)
        named = {key.replace("_", "-") for key in policies}
        log_inherited(queue, {key: it for key, it in (self._leases.defaults or {}).items() if key not in named})

    def _pull(self, room: int, wait: float) -> bool:
        """Return whether any message has come."""
        # Nobody else wants the messages of its own channel, so those may wait here.
        count = self.own_channel.batch_size(self._options.concurrency) if self.own_channel else room
        leases = self._leases.pull(count, wait, self._stopping)
        if not leases:
            return False
        if self._stopping.is_set() or self._jobs.is_at_bound:
            self._leases.nack(leases, unseen="true")
            return True

        leases = [lease for lease in leases if self._runs.admits(lease, self._leases)]
        if self.own_channel:
            # None is a suspect: a message that kills the process takes its channel along.
            self._jobs.line_up(leases)
            leases = self._jobs.advance_line()
        else:
            if self._options.isolate and any(lease.was_unanswered for lease in leases):
                leases = self._isolate(leases)
            self._jobs.add(leases)
        self._start(leases)
        return True

    def _start(self, leases: list[Lease]) -> None:
        if leases:
            self._handlers.start(leases)

    def _isolate(self, leases: list[Lease]) -> list[Lease]:
        """Return those that may start, once a crash can cost nothing to other suspects or to finished jobs."""
        suspected = [lease for lease in leases if lease.was_unanswered]
        refused = [lease for lease in suspected if not self._suspects.admit(lease, self._options.concurrency)]
        if refused:
            self._leases.nack(refused, self._suspects.delay(), unseen="true")
        if len(refused) < len(suspected):
            for neighbour in self._suspects.neighbours.copy():
                neighbour.confirm_acks()
        return [lease for lease in leases if lease not in refused]

    def _conclude(self, lease: Lease, outcome: Outcome) -> None:
        """This may run on the program's event loop, so it waits for no request."""
        if self.own_channel and lease.began is not None:
            self.own_channel.note_job(now() - lease.began)
        if self._options.observe:
            self._options.observe(lease.message, outcome)
        if outcome is None:
            self._leases.ack(lease)
            self._release(lease)
        else:
            self._nacks.submit(lambda: self._give_back(lease, outcome), then=lambda _: self._release(lease))

    def _release(self, lease: Lease) -> None:
        if lease.was_unanswered:
            self._suspects.release(lease)
        self._start(self._jobs.answered())
        if self._stopping.is_set():
            self._wake.set()

    def _give_back(self, lease: Lease, error: BaseException) -> None:
        try:
            self._nack(lease, unwrapped(error))
        except Exception as failure:
            # An exception is the program's code too, and its `__str__` can raise.
            self._log.error("message %s has failed with an error that cannot be read", lease.message.id, cause=failure)
            self._leases.nack([lease], backoff="true", error=type(error).__name__)

    def _nack(self, lease: Lease, error: BaseException) -> None:
        message, text = lease.message, describe(error)
        if isinstance(error, Interrupted):
            self._log.warning("message %s %s, and goes back", message.id, error)
            self._leases.nack([lease], unseen="true")
        elif isinstance(error, Reject) and self.own_channel:
            # Without dead letters, a nack would bring it back.
            self._log.warning("message %s is rejected, and dropped: %s", message.id, text)
            self._leases.ack(lease)
        elif isinstance(error, Reject):
            self._log.warning("message %s is rejected: %s", message.id, text)
            self._leases.nack([lease], dead="true", backoff="true", error=text)
        elif isinstance(error, Retry):
            self._log.info("message %s is to be retried: %s", message.id, text)
            if error.count:
                self._leases.nack([lease], error.after, backoff="true", error=text)
            else:
                delay = UNCOUNTED_DELAY if error.after is None else error.after
                self._leases.nack([lease], min(delay, self._options.longest_uncounted_delay), unseen="true", error=text)
        else:
            self._log.error("message %s has failed in attempt %d", message.id, message.attempts, cause=error)
            self._leases.nack([lease], backoff="true", error=text)


class BoundWatch:
    """Tells the log when abandoned handlers hold a worker up, and when that is over."""

    FREE = "enough handlers have returned, so the worker pulls again"
    PAUSED = "max_abandoned handlers have timed out and still run, so the worker pulls nothing until one returns"
    STUCK = f"{PAUSED}. It has no other jobs left"

    def __init__(self, jobs: Jobs, options: Options, log: Log) -> None:
        self._jobs = jobs
        self._patience = options.exit_when_stuck
        self._log = log
        self._state = self._told = self.FREE
        self._since = now()

    def look(self) -> bool:
        """Return whether the worker should give up."""
        state = self.FREE
        if self._jobs.is_at_bound:
            state = self.PAUSED if self._jobs.slots_taken else self.STUCK
        if state != self._state:
            self._state, self._since = state, now()

        lasted = now() - self._since
        if lasted < CANCEL_GRACE:
            return False
        if state != self._told:
            self._told = state
            needs_advice = state == self.STUCK and self._patience is None
            self._log.warning(f"{state}; exit_when_stuck can end it" if needs_advice else state)
        return state == self.STUCK and self._patience is not None and lasted >= self._patience
