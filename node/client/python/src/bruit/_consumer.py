"""A worker's loop: pull what can start, run it, and answer. This runs on the background thread."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from . import _requests
from ._declared import log_inherited, reported
from ._errors import BruitError, Reject, UnavailableError
from ._failure import Retry, describe, unwrapped
from ._handlers import Tasks, Threads, conclude
from ._leases import Leases
from ._message import Message
from ._transport import Transport
from ._wrapping import Around, Outcome

log = logging.getLogger("bruit")

# Seconds after a pull that has failed.
PAUSE = 1.0


@dataclass(frozen=True)
class Options:
    queue: str
    concurrency: int
    lease: float
    timeout: float | None
    stop_timeout: float
    policies: Mapping[str, _requests.Policy]
    around: Around | None
    wait: float = 1.0
    """How long a pull waits. A stop waits for it too: hanging up could cost messages on their way an attempt."""
    observe: Callable[[Message, Outcome], None] | None = None
    """Tells the test fixture how each job has ended."""


class Interrupted(Exception):
    """The outcome of a job that has outlasted `stop_timeout`."""


class Consumer:
    def __init__(self, transport: Transport, options: Options, handlers: Threads | Tasks) -> None:
        self._transport = transport
        self._options = options
        self._handlers = handlers
        self._leases = Leases(transport, options.queue, options.lease)
        self._jobs: dict[asyncio.Future[Outcome], tuple[Message, asyncio.Task[None]]] = {}
        self._stopping = asyncio.Event()
        self._changed = asyncio.Event()

    @property
    def is_busy(self) -> bool:
        return bool(self._jobs)

    async def run(self, on_start: Callable[[], None]) -> None:
        """Work until `stop`. Only the start can fail, so that a wrong address, name or token shows at once."""
        extending = asyncio.create_task(self._leases.keep_extending())
        try:
            await self._start()
            on_start()
            while not self._stopping.is_set():
                await self._step()
        finally:
            await asyncio.gather(*(task for _, task in self._jobs.values()), return_exceptions=True)
            extending.cancel()
            self._handlers.close()
            await self._leases.flush()

    def stop(self) -> None:
        self._stopping.set()
        self._changed.set()
        asyncio.get_running_loop().call_later(self._options.stop_timeout, self._interrupt)

    async def _start(self) -> None:
        queue, policies = self._options.queue, self._options.policies
        try:
            # Declaring needs the permission `manage`, and a pull creates the channel too.
            if policies:
                response = await self._transport.send(_requests.declare(queue, policies), give_up=self._stopping)
                if overridden := reported(queue, response).overridden:
                    log.info("%s: an operator's policies apply instead: %s", queue, overridden)
            await self._pull(wait=0)
            named = {key.replace("_", "-") for key in policies}
            log_inherited(queue, {key: it for key, it in (self._leases.defaults or {}).items() if key not in named})
        except UnavailableError:
            if not self._stopping.is_set():
                raise

    async def _step(self) -> None:
        if len(self._jobs) >= self._options.concurrency:
            self._changed.clear()
            await self._changed.wait()
            return

        try:
            await self._pull(self._options.wait)
        except BruitError as error:
            if not self._stopping.is_set():
                log.warning("%s: cannot pull, and will try again: %s", self._options.queue, error)
                await asyncio.sleep(PAUSE)

    async def _pull(self, wait: float) -> None:
        messages = await self._leases.pull(self._options.concurrency - len(self._jobs), wait, self._stopping)
        if messages and self._stopping.is_set():
            await self._leases.nack(list(messages), unseen="true")
            return

        for receipt, message in messages.items():
            job = asyncio.get_running_loop().create_future()
            self._handlers.start(message, job)
            self._jobs[job] = message, asyncio.create_task(self._supervise(receipt, message, job))

    async def _supervise(self, receipt: str, message: Message, job: asyncio.Future[Outcome]) -> None:
        timeout = self._options.timeout
        timer = job.get_loop().call_later(timeout, self._time_out, job) if timeout else None
        try:
            outcome = await job
            if self._options.observe:
                self._options.observe(message, outcome)
            await self._answer(receipt, message, outcome)
        finally:
            if timer:
                timer.cancel()
            del self._jobs[job]
            self._changed.set()

    async def _answer(self, receipt: str, message: Message, outcome: Outcome) -> None:
        queue = self._options.queue
        outcome = None if outcome is None else unwrapped(outcome)
        if outcome is None:
            self._leases.ack(receipt)
        elif isinstance(outcome, Interrupted):
            log.warning("%s: message %s has outlasted stop_timeout, and goes back", queue, message.id)
            await self._leases.nack([receipt], unseen="true")
        elif isinstance(outcome, Reject):
            log.warning("%s: message %s is rejected: %s", queue, message.id, outcome)
            await self._leases.nack([receipt], dead="true", backoff="true", error=describe(outcome))
        elif isinstance(outcome, Retry):
            log.info("%s: message %s is to be retried: %s", queue, message.id, describe(outcome))
            how = {"backoff": "true"} if outcome.count else {"unseen": "true", "delay": "1s"}
            if outcome.after is not None:
                how["delay"] = _requests.duration(outcome.after)
            await self._leases.nack([receipt], error=describe(outcome), **how)
        else:
            log.error("%s: message %s has failed in attempt %d", queue, message.id, message.attempts, exc_info=outcome)
            await self._leases.nack([receipt], backoff="true", error=describe(outcome))

    def _time_out(self, job: asyncio.Future[Outcome]) -> None:
        self._abandon(job, TimeoutError(f"the job took longer than its timeout of {self._options.timeout:g} s"))

    def _interrupt(self) -> None:
        for job in self._jobs:
            self._abandon(job, Interrupted())

    def _abandon(self, job: asyncio.Future[Outcome], why: Exception) -> None:
        message, _ = self._jobs[job]
        message.lost.set()
        conclude(job, why)
        self._handlers.cancel(job)
