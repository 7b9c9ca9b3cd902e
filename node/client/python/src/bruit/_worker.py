"""A handler with its options, and the ways to run it."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent import futures
from contextlib import contextmanager
from typing import Any, Generic, TypeVar

from ._background import background, submit
from ._client import AsyncClient, Client
from ._consumer import Consumer, Options
from ._errors import InvalidRequestError
from ._handlers import Tasks, Threads
from ._message import Message
from ._requests import Duration, Policy, queue_names, seconds
from ._wrapping import Around, Handler, Wrapped, is_async

R = TypeVar("R")

log = logging.getLogger("bruit")


class Worker(Generic[R]):
    """What `@worker` makes of a handler. Calling it calls the handler."""

    def __init__(self, handler: Callable[[Message], R], options: Options, client: Client | AsyncClient) -> None:
        self.handler = handler
        self._options = options
        self._client = client

    def __call__(self, message: Message) -> R:
        return self.handler(message)

    def run(self) -> None:
        """Work until SIGTERM or SIGINT, and then finish the running jobs."""
        run(self)

    def running(self) -> Running:
        """Work beside the rest of the program, for the length of a `with` or `async with`."""
        return Running(self.handler, self._options, self._client)


def worker(
    queue: str,
    *,
    client: Client | AsyncClient | None = None,
    concurrency: int = 1,
    lease: Duration = 30,
    timeout: Duration | None = None,
    stop_timeout: Duration = 25,
    around: Around | None = None,
    **policies: Policy,
) -> Callable[[Callable[[Message], R]], Worker[R]]:
    """Make a worker of a function, plain or async. A message is finished when it returns, and retried if it raises.

    Args:
        queue: `TOPIC/CHANNEL`.
        client: Says where the nodes are. By default the environment does.
        concurrency: How many jobs run at a time.
        lease: How soon a message comes again if this process dies. It is extended while the job runs.
        timeout: How long a job may take before it counts as failed.
        stop_timeout: How long a stop waits for running jobs.
        around: Takes the message, and returns a context manager in which the handler runs.
        policies: Declared at the start, such as `max_attempts=3` or `backoff="1s 10m"`. `None` removes one.
    """
    queue_names(queue)
    if not isinstance(concurrency, int) or concurrency < 1:
        raise InvalidRequestError(f"concurrency={concurrency!r} is invalid: pass a whole number, at least 1")
    if around is not None and not callable(around):
        raise InvalidRequestError(f"around={around!r} is invalid: pass a function that returns a context manager")

    options = Options(
        queue=queue,
        concurrency=concurrency,
        lease=seconds("lease", lease, least=1),
        timeout=None if timeout is None else seconds("timeout", timeout, least=0.001),
        stop_timeout=seconds("stop_timeout", stop_timeout),
        policies=policies,
        around=around,
    )
    return lambda handler: Worker(handler, options, client or Client())


class Running:
    """One run of a worker. Entering waits until it has reached a node, and leaving until its jobs are finished."""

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
        queue, handler = self._options.queue, self._handler
        wrapped = Wrapped(queue, handler, self._options.around)
        handlers = Tasks(queue, wrapped, asyncio.get_running_loop()) if is_async(handler) else Threads(queue, wrapped)
        self._consumer = Consumer(self._client._transport(), self._options, handlers)
        started: futures.Future[None] = futures.Future()
        started.set_running_or_notify_cancel()  # A caller that is cancelled must not cancel it.

        async def consume() -> None:
            try:
                await self._consumer.run(on_start=lambda: started.set_result(None))
            except Exception as error:
                if started.done():
                    # As when no thread can be started. Inside a server, nobody would look until it stops.
                    log.exception("%s: the worker has ended", queue)
                else:
                    started.set_exception(error)
                raise

        self._ended = submit(consume())
        return started

    def _stop(self) -> None:
        background().loop.call_soon_threadsafe(self._consumer.stop)


def run(first: Worker[Any], *others: Worker[Any]) -> None:
    """Run workers until SIGTERM or SIGINT, and then finish their running jobs. A second signal ends the process."""
    if threading.current_thread() is not threading.main_thread() or is_in_event_loop():
        raise InvalidRequestError("run() needs the main thread to itself: use `with` or `async with worker.running()`")
    asyncio.run(_run_all([each.running() for each in (first, *others)]))


def is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


async def _run_all(runs: Sequence[Running]) -> None:
    stopped: futures.Future[None] = futures.Future()
    ends = []
    with _on_signal(lambda: stopped.set_result(None)):
        try:
            for each in runs:
                each._start()
                ends.append(asyncio.wrap_future(each._ended))
            # Straight from the signal, since a handler may be blocking this loop.
            stopped.add_done_callback(lambda _: _stop_all(runs))
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        finally:
            _stop_all(runs[: len(ends)])
            await asyncio.gather(*ends, return_exceptions=True)

    for end in ends:
        end.result()


def _stop_all(runs: Sequence[Running]) -> None:
    for each in runs:
        each._stop()


@contextmanager
def _on_signal(action: Callable[[], None]) -> Iterator[None]:
    numbers = (signal.SIGTERM, signal.SIGINT)

    def handle(*_: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
        action()

    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
