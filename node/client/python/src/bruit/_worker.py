"""A handler with its options, and the ways to run it."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent import futures
from dataclasses import replace
from datetime import tzinfo
from typing import Any, Generic, TypeVar

from . import _exit, _uwsgi
from ._broadcast import Broadcast
from ._client import AsyncClient, Client
from ._connections import connections
from ._consumer import Consumer
from ._errors import BruitError, InvalidRequestError
from ._executor import TrackingExecutor
from ._fork_gate import ForkGate
from ._late_patch import spawn_after_patch
from ._message import Message
from ._options import Options
from ._requests import Duration, Policy, queue_names, seconds
from ._schedule import Schedule
from ._signals import Signals
from ._threads import fulfil, start
from ._wrapping import Around, Handler, is_async

R = TypeVar("R")

log = logging.getLogger("bruit")

# The least default of `max_abandoned`.
ABANDONED_MIN = 8
# Python handles a signal that has hit another thread only when the main one wakes.
SIGNAL_POLL = 0.25


class Worker(Generic[R]):
    """What `@worker` makes of a handler. Calling it calls the handler."""

    def __init__(self, handler: Callable[[Message], R], options: Options, client: Client | AsyncClient) -> None:
        self.handler = handler
        self._options = options
        self._client = client
        self._background: _Background | None = None
        self._awaits_fork = False

    def __call__(self, message: Message) -> R:
        return self.handler(message)

    def run(self) -> None:
        """Work until SIGTERM or SIGINT, and then finish the running jobs."""
        run(self)

    def running(self) -> Running:
        """Work beside the rest of the program, for the length of a `with` or `async with`."""
        return Running(self.handler, self._options, self._client)

    def start(self) -> None:
        """Work beside the rest of the program until it exits, as in a WSGI application.

        With `broadcast`, each process that this thread forks later gets a worker and a channel of its own.
        In uWSGI's master it starts and stops again. It then runs in one serving process, or with `broadcast` in each.
        """
        if is_async(self.handler):
            raise InvalidRequestError("an async handler needs an event loop: write `async with worker.running()`")
        if not self._options.broadcast and (reason := _uwsgi.why_jobs_may_be_cut_off()):
            log.warning("%s: %s", self._options.queue, reason)
        if not _uwsgi.can_wait_for_fork(bool(self._options.broadcast)):
            self._start_once(self._options)
        elif not self._awaits_fork:
            if self._options.fail_fast:
                self._try_start()
            after_fork = _uwsgi.in_each_process if self._options.broadcast else _uwsgi.in_one_process
            after_fork(self._start_under_uwsgi)
            self._awaits_fork = True

    def _try_start(self) -> None:
        """The application's next line may count on the channel, on `on_reset`, or on an error."""
        try:
            with _uwsgi.leaving_no_thread(), Running(self.handler, replace(self._options, is_trial=True), self._client):
                pass
        finally:
            connections().close_idle()

    def _start_once(self, options: Options) -> None:
        if not (self._background and self._background.pid == os.getpid()):
            self._background = _Background(self, options)

    def _start_under_uwsgi(self) -> None:
        """The process serves requests even if this fails, so it must not stay without its worker."""
        try:
            self._start_once(self._options)
        except BruitError as error:
            log.warning("%s: cannot start yet, and will keep trying: %s", self._options.queue, error)
            self._start_once(replace(self._options, fail_fast=False))


def worker(
    queue: str,
    *,
    client: Client | AsyncClient | None = None,
    concurrency: int = 1,
    lease: Duration = 30,
    timeout: Duration | None = None,
    stop_timeout: Duration = 25,
    cron: str | None = None,
    zone: str | tzinfo | None = None,
    around: Around | None = None,
    inherit_context: bool | None = None,
    isolate: bool = True,
    max_abandoned: int | None = None,
    exit_when_stuck: Duration | None = None,
    fail_fast: bool = True,
    broadcast: bool = False,
    on_reset: Callable[[], object] | None = None,
    **policies: Policy,
) -> Callable[[Callable[[Message], R]], Worker[R]]:
    """Make a worker of a function, plain or async. A message is finished when it returns, and retried if it raises.

    Args:
        queue: `TOPIC/CHANNEL`, or `TOPIC` with `broadcast`.
        client: Says where the nodes are. By default the environment does.
        concurrency: How many jobs run at a time.
        lease: How soon a message comes again if this process dies. It is extended while the job runs.
        timeout: How long a job may take before it counts as failed.
        stop_timeout: How long a stop waits for running jobs.
        cron: Run at these times, such as `"0 3 * * *"`: once, however many workers there are.
        zone: The time zone of `cron`, such as `"Europe/Berlin"`. By default UTC.
        around: Takes the message, and returns a context manager in which the handler runs.
        inherit_context: Whether a plain handler shares all context variables of the worker's start, or none.
            By default it shares all, but has its own `decimal` context and its own connections to Django's caches.
        isolate: Whether the messages of a worker that has died are tried apart from each other.
        max_abandoned: Pull nothing while so many handlers run beyond `timeout`. By default `concurrency`, at least 8.
        exit_when_stuck: End with `StuckError` after so long at that bound without another job.
        fail_fast: Whether the start waits for a node, and can fail. If not, the worker keeps trying in the background.
        broadcast: Get every message of the topic, on a channel that belongs to this process and goes with it.
        on_reset: With `broadcast`, called once the subscription stands, and whenever messages may have been missed.
        policies: Declared at the start, such as `max_attempts=3` or `backoff="1s 10m"`. `None` removes one.
    """
    if broadcast:
        _check_broadcast(queue, cron, policies)
        queue += "/broadcast"
    if on_reset is not None and not (broadcast and callable(on_reset)):
        raise InvalidRequestError("on_reset has to be a function, and needs broadcast=True")
    queue_names(queue)
    _check_count("concurrency", concurrency)
    if max_abandoned is not None:
        _check_count("max_abandoned", max_abandoned)
    if around is not None and not callable(around):
        raise InvalidRequestError(f"around={around!r} is invalid: pass a function that returns a context manager")
    if zone is not None and cron is None:
        raise InvalidRequestError("zone is the time zone of cron: pass that too, or give a node's zone to the client")

    options = Options(
        queue=queue,
        concurrency=concurrency,
        lease=seconds("lease", lease, least=1),
        timeout=None if timeout is None else seconds("timeout", timeout, least=0.001),
        stop_timeout=seconds("stop_timeout", stop_timeout),
        policies=policies,
        schedule=None if cron is None else Schedule(cron, zone),
        around=around,
        inherit_context=inherit_context,
        isolate=isolate,
        fail_fast=fail_fast,
        broadcast=Broadcast(on_reset) if broadcast else None,
        max_abandoned=max_abandoned or max(concurrency, ABANDONED_MIN),
        exit_when_stuck=None if exit_when_stuck is None else seconds("exit_when_stuck", exit_when_stuck),
    )

    def decorate(handler: Callable[[Message], R]) -> Worker[R]:
        if on_reset and is_async(on_reset) and not is_async(handler):
            raise InvalidRequestError("an async on_reset needs an async handler, on whose event loop it runs")
        return Worker(handler, options, client or Client())

    return decorate


def _check_broadcast(topic: str, cron: str | None, policies: Mapping[str, Policy]) -> None:
    if not isinstance(topic, str) or not topic or "/" in topic:
        raise InvalidRequestError(f"{topic!r} is no topic: broadcast names its own channel, so write only TOPIC")
    if cron is not None:
        raise InvalidRequestError("cron runs once for all workers, and broadcast in each: choose one")
    if policies:
        commands = " and ".join(_command_to_set(topic, key.replace("_", "-")) for key in policies)
        raise InvalidRequestError(f"a broadcast worker cannot declare {', '.join(policies)}: use {commands}")


def _command_to_set(topic: str, key: str) -> str:
    is_for_topics = key in ("copies", "dedupe", "durability", "home", "keep", "quota", "store", "unclaimed")
    pattern = topic if is_for_topics else f"{topic}/broadcast.*"
    return f"`bruit policy set '{pattern}' {key}=VALUE`"


def _check_count(option: str, count: int) -> None:
    if not isinstance(count, int) or count < 1:
        raise InvalidRequestError(f"{option}={count!r} is invalid: pass a whole number, at least 1")


class Running:
    """One run of a worker. Entering waits for a node under `fail_fast`, and leaving until its jobs are finished."""

    def __init__(self, handler: Handler, options: Options, client: Client | AsyncClient) -> None:
        self._handler = handler
        self._options = options
        self._client = client

    def __enter__(self) -> None:
        if is_async(self._handler):
            raise InvalidRequestError("an async handler needs an event loop: write `async with`")
        started = self._start()
        try:
            started.result()
        except BaseException:
            self._stop()
            raise

    def __exit__(self, *_: object) -> None:
        self._stop()
        self._ended.result()

    async def __aenter__(self) -> None:
        started = self._start()
        try:
            await asyncio.wrap_future(started)
        except BaseException:
            self._stop()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._stop()
        await asyncio.shield(asyncio.wrap_future(self._ended))

    def _start(self) -> futures.Future[None]:
        self._consumer = Consumer(self._client._transport(), self._options, self._handler)
        self._ended: futures.Future[None] = futures.Future()
        started: futures.Future[None] = futures.Future()
        started.set_running_or_notify_cancel()  # A caller that is cancelled must not cancel it.

        def consume() -> None:
            try:
                self._consumer.run(on_start=lambda: started.set_result(None))
            except Exception as error:
                if not started.done():
                    started.set_exception(error)
                raise

        start("bruit-worker", lambda: fulfil(self._ended, consume))
        return started

    def _stop(self) -> None:
        self._consumer.stop()


class _Background:
    """A run that lasts as long as its process."""

    def __init__(self, worker: Worker[Any], options: Options) -> None:
        self._worker = worker
        self._options = options
        # The id of the thread whose fork it follows. In the child, gevent replaces the object of that thread.
        self._forking: int | None = None
        self._starting: futures.Future[Any] | None = None
        self._prepare()
        self._running.__enter__()

        atexit.register(self._stop)
        if self._options.broadcast and hasattr(os, "register_at_fork"):
            os.register_at_fork(
                before=self._before_fork, after_in_parent=self._after_fork, after_in_child=self._in_child
            )

    def _prepare(self) -> None:
        self.pid, self._thread = os.getpid(), threading.current_thread()
        self._gate, options = ForkGate(), self._options
        if (broadcast := options.broadcast) and broadcast.on_reset:
            options = replace(options, broadcast=replace(broadcast, on_reset=self._gate.guard(broadcast.on_reset)))
        self._running = Running(self._gate.guard(self._worker.handler), options, self._worker._client)

    def _before_fork(self) -> None:
        # Not the fork of a handler, whose child would get the same message, and fork again.
        if threading.current_thread() is self._thread:
            self._forking = threading.get_ident()
            self._gate.close()

    def _after_fork(self) -> None:
        if self._forking == threading.get_ident():
            self._gate.open()

    def _in_child(self) -> None:
        if self._forking != threading.get_ident():
            return
        broadcast, has_started = self._options.broadcast, self._starting is None or self._starting.done()
        if broadcast and has_started and (of_parent := self._running._consumer.own_channel):
            broadcast = replace(broadcast, bookmark=of_parent.bookmark)

        self._options = replace(self._options, broadcast=broadcast, fail_fast=False)
        self._prepare()
        # This must not wait: under gevent, the parent's greenlets would run in a child that is about to exec.
        self._starting = spawn_after_patch(self._running._start)

    def _stop(self) -> None:
        if self.pid == os.getpid() and not (self._starting and (self._starting.cancel() or self._starting.exception())):
            self._running.__exit__()


def run(first: Worker[Any], *others: Worker[Any]) -> None:
    """Run workers until SIGTERM or SIGINT, and then finish their running jobs. A second signal ends the process."""
    if threading.current_thread() is not threading.main_thread() or is_in_event_loop():
        raise InvalidRequestError("run() needs the main thread to itself: use `with` or `async with worker.running()`")
    workers = (first, *others)
    group = _Group(workers)
    with Signals(group.stop):
        # No event loop without need: under gevent, it would count as running in every job.
        if any(is_async(each.handler) for each in workers):
            group.run_with_loop()
        else:
            group.run()


def is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class _Group:
    """The workers of one `run()`. When one ends, all stop."""

    def __init__(self, workers: Sequence[Worker[Any]]) -> None:
        self._workers = workers
        self._runs: list[Running] = []
        self._is_stopping = False
        self._loop_has_ended = threading.Event()

    def run(self) -> None:
        try:
            self._start()
            self._wait()
        finally:
            self.stop()
            self._wait()
        self._finish()

    def run_with_loop(self) -> None:
        # Abandoned jobs must not use up the threads before they reach their bound.
        options = [each._options for each in self._workers if is_async(each.handler)]
        executor = TrackingExecutor(spare_threads=sum(each.max_abandoned for each in options if each.timeout))

        async def main() -> None:
            asyncio.get_running_loop().set_default_executor(executor)
            try:
                self._start()
                start("bruit-exit", self._exit_if_loop_hangs)
                await self._wait_async()
            finally:
                self.stop()
                await self._wait_async()

        try:
            asyncio.run(main())
        finally:
            self._loop_has_ended.set()
        self._finish()

    def stop(self) -> None:
        self._is_stopping = True
        for each in self._runs:
            each._stop()

    def _start(self) -> None:
        for each in self._workers:
            running = each.running()
            running._start()
            self._runs.append(running)
            running._ended.add_done_callback(lambda _: self.stop())
        if self._is_stopping:
            self.stop()

    def _wait(self) -> None:
        while futures.wait([each._ended for each in self._runs], SIGNAL_POLL).not_done:
            pass

    async def _wait_async(self) -> None:
        ends = asyncio.gather(*(asyncio.wrap_future(each._ended) for each in self._runs), return_exceptions=True)
        while not ends.done():
            await asyncio.wait([ends], timeout=SIGNAL_POLL)

    def _has_abandoned(self) -> bool:
        return any(each._consumer.has_abandoned for each in self._runs)

    def _finish(self) -> None:
        if self._has_abandoned():
            _exit.limit_wait_for_threads(self._has_abandoned)
        for each in self._runs:
            each._ended.result()

    def _exit_if_loop_hangs(self) -> None:
        """`run()` cannot return while a handler blocks the loop or its executor, or ignores its cancellation."""
        self._wait()
        has_ended = self._loop_has_ended.wait(_exit.GRACE)
        if not has_ended and any(each._consumer.has_abandoned_tasks for each in self._runs):
            _exit.force("the event loop")
