"""The state of a worker's jobs, which all its threads share. Nothing here sends a request or runs a handler."""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Sequence

from ._leases import Lease
from ._options import Options
from ._threads import now
from ._wrapping import Outcome

# Seconds that a job may wait for its start, if its timeout is shorter.
START_TIMEOUT = 1.0


class Interrupted(Exception):
    """The outcome of a job that goes back through no fault of its own."""


class Jobs:
    """A job waits for its start, runs, and keeps its slot until it is answered. Only its first outcome counts.

    A broadcast worker pulls more messages than it has slots. They stand in line for one, without a deadline.
    """

    def __init__(self, options: Options, on_outcome: Callable[[Lease, Outcome], None]) -> None:
        self._options = options
        self._timeout = options.timeout or math.inf
        self._on_outcome = on_outcome
        self._changed = threading.Condition()
        self._stop_deadline: float | None = None
        self._line: deque[Lease] = deque()
        # Both with their deadlines.
        self._waiting: dict[Lease, float] = {}
        self._running: dict[Lease, float] = {}
        self.slots_taken = 0
        self.abandoned: set[Lease] = set()
        """Those that have run out of time, and whose handlers have not returned."""

    @property
    def is_at_bound(self) -> bool:
        return len(self.abandoned) >= self._options.max_abandoned

    @property
    def has_line(self) -> bool:
        return bool(self._line)

    def wait_for_room(self) -> int:
        """How many jobs can start, or 0 after a stop."""
        with self._changed:
            while self._stop_deadline is None:
                if room := self._room():
                    return room
                self._changed.wait()
        return 0

    def add(self, leases: Sequence[Lease]) -> None:
        with self._changed:
            self.slots_taken += len(leases)
            self._waiting.update(dict.fromkeys(leases, now() + max(self._timeout, START_TIMEOUT)))

    def line_up(self, leases: Sequence[Lease]) -> None:
        with self._changed:
            self._line.extend(leases)

    def advance_line(self) -> list[Lease]:
        """Give the free slots to the first in line, which the caller has to start."""
        with self._changed:
            if not self._line or self._stop_deadline is not None:
                return []
            leases = [self._line.popleft() for _ in range(min(self._room(), len(self._line)))]
            self.add(leases)
        return leases

    def clear_line(self) -> list[Lease]:
        with self._changed:
            leases, self._line = list(self._line), deque()
        return leases

    def begin(self, lease: Lease) -> bool:
        """Start its time, unless it has gone back meanwhile. Either way, `returned` follows."""
        with self._changed:
            if self._waiting.pop(lease, None) is None:
                return False
            lease.began = now()
            self._running[lease] = lease.began + self._timeout
            self._tell_of_room()
        return True

    def returned(self, lease: Lease, outcome: Outcome) -> None:
        with self._changed:
            if self._running.pop(lease, None) is None and self._waiting.pop(lease, None) is None:
                self.abandoned.discard(lease)
                self._tell_of_room()
                return
        self._on_outcome(lease, outcome)

    def answered(self) -> list[Lease]:
        """Free a slot, and advance the line. Waking another thread for each job would cost a wait for the GIL."""
        with self._changed:
            self.slots_taken -= 1
            leases = self.advance_line()
            self._tell_of_room()
        return leases

    def stop(self) -> None:
        with self._changed:
            if self._stop_deadline is None:
                self._stop_deadline = now() + self._options.stop_timeout
            self._changed.notify()

    def take_overdue(self) -> dict[Lease, Exception]:
        """The jobs whose time is up, with their outcomes."""
        overdue: dict[Lease, Exception] = {}
        with self._changed:
            time = now()
            for lease, deadline in (self._running | self._waiting).items():
                if deadline <= time:
                    self.abandoned.add(lease)
                    overdue[lease] = (
                        TimeoutError(f"the job took longer than its timeout of {self._timeout:g} s")
                        if lease in self._running
                        else Interrupted("cannot start while another handler blocks")
                    )
                elif self._stop_deadline is not None and self._stop_deadline <= time:
                    overdue[lease] = Interrupted("has outlasted stop_timeout")
            for lease in overdue:
                self._running.pop(lease, None)
                self._waiting.pop(lease, None)
        return overdue

    def time_to_deadline(self) -> float:
        """No job times out sooner, not even one that has yet to start."""
        with self._changed:
            return min(min(self._running.values(), default=math.inf) - now(), self._timeout)

    def _room(self) -> int:
        # While a job waits for its start, a further one could not start either.
        return 0 if self._waiting or self.is_at_bound else self._options.concurrency - self.slots_taken

    def _tell_of_room(self) -> None:
        if self._room():
            self._changed.notify()
