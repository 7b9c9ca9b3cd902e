"""The context variables with which a plain handler starts.

A copy of a context is shallow, so all threads share its values. That is what a program wants for its own, such as
Flask's application context. But `decimal` and asgiref use context variables as thread-local storage.
"""

from __future__ import annotations

import contextvars
import decimal

# The name of the variable behind each `asgiref.local.Local`. One of them has Django's cache connections.
ASGIREF_LOCAL = "asgiref.local"


class JobContexts:
    """Remembers the current context. `inherit` is the worker's option `inherit_context`."""

    def __init__(self, inherit: bool | None) -> None:
        self._shared = contextvars.copy_context() if inherit else contextvars.Context()
        self._decimals: dict[contextvars.ContextVar[decimal.Context], decimal.Context] = {}
        if inherit is not None:
            return

        for variable, value in contextvars.copy_context().items():
            if isinstance(value, decimal.Context):
                self._decimals[variable] = value
            elif variable.name != ASGIREF_LOCAL:
                self._shared.run(variable.set, value)

    def create(self) -> contextvars.Context:
        context = self._shared.copy()
        for variable, value in self._decimals.items():
            context.run(variable.set, value.copy())
        return context
