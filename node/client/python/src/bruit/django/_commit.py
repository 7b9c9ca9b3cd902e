"""Puts work off until the caller's transactions have committed."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from django.db import connections


def after_commit(databases: Collection[str], work: Callable[[], None]) -> None:
    """Run it once all transactions that are open in these databases have committed, or now if there are none.

    Django forgets the hooks of a transaction or savepoint that is rolled back, and the work then never runs.
    """
    # Without `commit_on_exit`, the program commits by hand, and Django may never call a hook.
    pending = {
        connection.alias
        for connection in connections.all(initialized_only=True)
        if connection.alias in databases and connection.in_atomic_block and connection.commit_on_exit
    }

    def committed(alias: str) -> None:
        pending.discard(alias)
        if not pending:
            work()

    for alias in pending:
        connections[alias].on_commit(partial(committed, alias))
    if not pending:
        work()
