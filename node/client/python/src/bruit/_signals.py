"""SIGTERM and SIGINT while `run()` runs: the first stops the workers, and a later one ends the process."""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from ._http import wait_for
from ._threads import halt_if_forked, now, sleep, start

NUMBERS = (signal.SIGTERM, signal.SIGINT)
# In seconds. A launcher such as `uv run` forwards a signal that the whole process group has got already.
REPEAT_WINDOW = 1.0


class Signals:
    """A signal's handler interrupts code that may hold any lock. So it only wakes a thread, which calls `stop`."""

    def __init__(self, stop: Callable[[], None]) -> None:
        self._stop = stop
        self._pid = os.getpid()
        self._previous: dict[int, Any] = {number: signal.getsignal(number) for number in NUMBERS}
        self._first: int | None = None
        self._window_ends = 0.0
        self._expects_own = False
        self._is_over = False

    def __enter__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._thread = start("bruit-signals", self._watch)
        _active.append(self)
        for number in NUMBERS:
            signal.signal(number, self._handle)

    def __exit__(self, *_: object) -> None:
        self._is_over = True
        self._writer.send(b".")
        # This waits out the window, in which a repeat would kill the program's own cleanup.
        self._thread.join()
        self.restore()
        self._reader.close()
        self._writer.close()

        # The program's handler comes only now, because it may end the process. `run()` returns all the same.
        if self._first and callable(previous := self._previous[self._first]):
            with suppress(SystemExit, KeyboardInterrupt):
                previous(self._first, None)

    def restore(self) -> None:
        _active.remove(self)
        for number, previous in self._previous.items():
            if signal.getsignal(number) in (self._handle, signal.SIG_DFL):
                signal.signal(number, signal.SIG_DFL if previous is None else previous)

    def _handle(self, number: int, _: object) -> None:
        if self not in _active:
            return  # A handler that was installed over this one still calls it.
        if self._first is None:
            self._first, self._window_ends = number, now() + REPEAT_WINDOW
            self._writer.send(b".")
        elif self._expects_own:
            self._expects_own = False
            for each in self._ours():
                signal.signal(each, signal.SIG_DFL)
        elif now() >= self._window_ends:
            os._exit(128 + number)

    def _watch(self) -> None:
        while self._first is None and not self._is_over:
            wait_for(self._reader, 60)
            halt_if_forked(self._pid)
        if self._first is None:
            return
        self._stop()
        sleep(self._window_ends - now())
        halt_if_forked(self._pid)

        # The default action works even while a job holds the GIL, except for PID 1. Only the main thread can restore
        # it, and a handler may be blocking that, so it takes a signal of our own.
        if not self._is_over and self._pid != 1 and os.name == "posix" and (ours := self._ours()):
            self._expects_own = True
            os.kill(self._pid, ours[0])
            while self._expects_own and ours[0] in self._ours():
                sleep(0.01)

    def _ours(self) -> list[int]:
        return [number for number in NUMBERS if signal.getsignal(number) == self._handle]


_active: list[Signals] = []
# The signal masks of the threads that are forking.
_masks: dict[int, Iterable[int]] = {}


def _before_fork() -> None:
    # Python drops a signal that reaches the child before it has restored the handlers.
    if _active:
        _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, NUMBERS)


def _after_fork() -> None:
    if (mask := _masks.pop(threading.get_ident(), None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_child() -> None:
    """A job's child would swallow the SIGTERM with which `multiprocessing` ends it."""
    while _active:
        _active[-1].restore()
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
