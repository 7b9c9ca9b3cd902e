"""Keeps apart the messages whose last delivery got no answer, since any of them may have killed its process.

Tried together again, they would die together again. So all workers of a process share one room for them.
"""

from __future__ import annotations

import math
import threading
from fractions import Fraction

from ._leases import Lease, Leases
from ._threads import now, per_process

# In so many rounds, a worker gives all jobs of a dead one like it their second attempt.
ROUNDS = 8
# Seconds for which a suspect goes back if there is no room.
SHORTEST_DELAY = 0.1
LONGEST_DELAY = 5.0


class Suspects:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Each with its share of the room, and its start.
        self._running: dict[Lease, tuple[Fraction, float]] = {}
        self.neighbours: set[Leases] = set()
        """Those of all running workers, whose unconfirmed acks a crash would lose."""

    @property
    def are_running(self) -> bool:
        return bool(self._running)

    def admit(self, lease: Lease, concurrency: int) -> bool:
        share = Fraction(1, math.ceil(concurrency / ROUNDS) if lease.message.attempts <= 2 else 1)
        with self._lock:
            if share + sum(taken for taken, _ in self._running.values()) > 1:
                return False
            self._running[lease] = share, now()
        return True

    def release(self, lease: Lease) -> None:
        with self._lock:
            self._running.pop(lease, None)

    def delay(self) -> float:
        """A job that has run for long will probably run on, and its neighbours need not ask as often."""
        with self._lock:
            age = max((now() - began for _, began in self._running.values()), default=0)
        return min(max(age / 2, SHORTEST_DELAY), LONGEST_DELAY)


suspects = per_process(Suspects)
