"""A worker's options, once they are checked."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ._broadcast import Broadcast
from ._message import Message
from ._requests import Policy
from ._schedule import Schedule
from ._wrapping import Around, Outcome


@dataclass(frozen=True)
class Options:
    queue: str
    concurrency: int
    lease: float
    timeout: float | None
    stop_timeout: float
    policies: Mapping[str, Policy]
    around: Around | None
    inherit_context: bool | None
    isolate: bool
    max_abandoned: int
    exit_when_stuck: float | None
    schedule: Schedule | None
    fail_fast: bool
    broadcast: Broadcast | None = None
    """With this, `queue` is `TOPIC/broadcast`, as in logs and spans. Each run adds the rest of its channel's name."""
    is_trial: bool = False
    """Whether the run ends after its start, without a job."""
    wait: float = 1.0
    """How long a pull waits. A stop waits for it too: hanging up could cost messages on their way an attempt."""
    observe: Callable[[Message, Outcome], None] | None = None
    """Tells the test fixture how each job has ended."""
    longest_uncounted_delay: float = math.inf
    """For the test fixture, which cannot promote a retry that uses no attempt."""
