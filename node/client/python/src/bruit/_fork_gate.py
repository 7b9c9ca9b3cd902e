"""Has a fork wait for a moment between jobs. A lock that a handler holds would stay locked in the child."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import ParamSpec

P = ParamSpec("P")

# In seconds. A handler may be waiting for the very thread that forks.
PATIENCE = 5.0


class ForkGate:
    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._calls = 0
        self._is_closed = False

    def guard(self, function: Callable[P, object]) -> Callable[P, object]:
        def guarded(*args: P.args, **kwargs: P.kwargs) -> object:
            with self._changed:
                self._changed.wait_for(lambda: not self._is_closed)
                self._calls += 1
            try:
                return function(*args, **kwargs)
            finally:
                with self._changed:
                    self._calls -= 1
                    self._changed.notify_all()

        return guarded

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.wait_for(lambda: self._calls == 0, PATIENCE)

    def open(self) -> None:
        with self._changed:
            self._is_closed = False
            self._changed.notify_all()
