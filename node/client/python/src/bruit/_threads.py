"""Threads, and the state that they share, in a process that may fork, be patched by gevent, or be exiting.

gevent may patch after this package was imported. So no module makes a lock at import, or imports a name from
`threading`, `queue`, `select` or `socket`.
"""

from __future__ import annotations

import _thread
import contextvars
import functools
import os
import queue
import threading
import time
import weakref
from collections.abc import Callable, Hashable, Iterator
from concurrent import futures
from contextlib import contextmanager
from typing import Any, TypeVar

T = TypeVar("T")

# Wrapped, so that freezegun does not find it. It would give some of our threads the real time, and others not.
now: Callable[[], float] = functools.partial(time.monotonic)

# Its result is true until a thread has run its last line of Python, which comes a while after its work.
IsAlive = Callable[[], object]

_short_lived: set[IsAlive] = set()
# Each learns of every new thread.
_watchers: list[list[IsAlive]] = []


def sleep(seconds: float) -> None:
    """Tests like to replace `time.sleep`."""
    threading.Event().wait(max(seconds, 0))


def per_process(make: Callable[[], T]) -> Callable[[], T]:
    """A getter for a value that is made anew after a fork, and after gevent has replaced the locks."""
    values: dict[Hashable, T] = {}

    def get() -> T:
        key = os.getpid(), threading.Lock
        return values[key] if key in values else values.setdefault(key, make())

    return get


def halt_if_forked(pid: int) -> None:
    """Unlike threads, greenlets live on in a forked child. There they would take their parent's messages."""
    if os.getpid() != pid:
        threading.Event().wait()


@contextmanager
def watching() -> Iterator[list[IsAlive]]:
    """Yields a list that has the short-lived threads, and grows by all that this package starts meanwhile."""
    threads: list[IsAlive] = []
    _watchers.append(threads)
    threads.extend(_short_lived.copy())
    try:
        yield threads
    finally:
        _watchers.pop()


def start(name: str, work: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=work, name=name, daemon=True)
    thread.start()
    for watcher in _watchers:
        watcher.append(thread.is_alive)
    return thread


def try_start(work: Callable[[], object]) -> bool:
    """Start a short-lived thread, which Python refuses in `atexit`."""
    # Only the thread keeps `run`, and lets go of it in its end.
    run = functools.partial(contextvars.copy_context().run, work)
    is_alive = weakref.ref(run, _short_lived.discard)
    _short_lived.add(is_alive)
    for watcher in _watchers:
        watcher.append(is_alive)
    try:
        # A `threading.Thread` ends with a KeyError if gevent has patched meanwhile.
        _thread.start_new_thread(run, ())
    except RuntimeError:
        return False
    return True


def fulfil(future: futures.Future[T], work: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)


def spawn(work: Callable[[], T], future: futures.Future[T] | None = None) -> futures.Future[T]:
    """Run beside the caller if possible, or else at once."""
    result = future or futures.Future()
    if not try_start(lambda: fulfil(result, work)):
        fulfil(result, work)
    return result


def is_done_within(future: futures.Future[Any], timeout: float) -> bool:
    return bool(futures.wait([future], max(timeout, 0)).done)


class SingleFlight:
    """Runs a function once for all who need it at the same time."""

    def __init__(self) -> None:
        self._running: dict[Hashable, futures.Future[Any]] = {}

    def start(self, key: Hashable, work: Callable[[], T]) -> futures.Future[T]:
        new: futures.Future[T] = futures.Future()

        def run() -> T:
            try:
                return work()
            finally:
                self.forget(key, new)

        running = self._running.setdefault(key, new)
        return spawn(run, new) if running is new else running

    def forget(self, key: Hashable, future: futures.Future[Any]) -> None:
        if self._running.get(key) is future:
            self._running.pop(key, None)


single_flight = per_process(SingleFlight)


class Pool:
    """Unlike `ThreadPoolExecutor`, it works in `atexit`, and a thread that hangs does not hold up the exit."""

    def __init__(
        self,
        name: str,
        *,
        limit: int | None = None,
        idle_max: float | None = None,
        at_thread_end: Callable[[], None] = lambda: None,
    ) -> None:
        self._name = name
        self._limit = limit
        self._idle_max = idle_max
        self._at_thread_end = at_thread_end
        self._inbox: queue.SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = queue.SimpleQueue()
        self._lock = threading.RLock()
        self._threads = 0
        self.unfinished = 0

    def submit(self, work: Callable[[], T], then: Callable[[T], None] = lambda _: None) -> None:
        """Neither may raise. During `then` the thread counts as free, so work that follows from it starts no other."""
        with self._lock:
            if self.unfinished >= self._threads and self._threads != self._limit:
                try:
                    start(self._name, self._serve)
                    self._threads += 1
                except RuntimeError:
                    pass  # The process is exiting, or at its limit.
            if self._threads:
                self.unfinished += 1
                self._inbox.put((work, then))
                return
        then(work())

    def close(self) -> None:
        for _ in range(self._threads):
            self._inbox.put(None)

    def _serve(self) -> None:
        while self._serve_one():
            pass
        self._at_thread_end()

    def _serve_one(self) -> bool:
        try:
            item = self._inbox.get(timeout=self._idle_max)
        except queue.Empty:
            with self._lock:
                is_needed = self.unfinished >= self._threads
                if not is_needed:
                    self._threads -= 1
            return is_needed
        if item is None:
            return False

        work, then = item
        result = work()
        with self._lock:
            self.unfinished -= 1
        then(result)
        return True
