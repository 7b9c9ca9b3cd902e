"""The context variables with which a plain handler starts.

A copy of a context is shallow, so all threads share its values. That is what a program wants for its own, such as
Flask's application context. But `decimal` and asgiref use context variables as thread-local storage, so each job gets
a copy of their values.
"""

from __future__ import annotations

import contextvars
import decimal
import sys
from typing import Any

# The name of the variable behind each `asgiref.local.Local`.
ASGIREF_LOCAL = "asgiref.local"


class JobContexts:
    """Remembers the current context. `inherit` is the worker's option `inherit_context`."""

    def __init__(self, inherit: bool | None) -> None:
        self._shared = contextvars.copy_context() if inherit else contextvars.Context()
        self._copied: dict[contextvars.ContextVar[Any], decimal.Context | dict[str, object]] = {}
        if inherit is not None:
            return

        for variable, value in contextvars.copy_context().items():
            if isinstance(value, decimal.Context):
                self._copied[variable] = value
            elif variable.name != ASGIREF_LOCAL:
                self._shared.run(variable.set, value)
            # From 3.12 on, asgiref has another type here, whose content it hides from other threads.
            elif isinstance(value, dict):
                self._copied[variable] = _without_caches(value)

    def create(self) -> contextvars.Context:
        context = self._shared.copy()
        for variable, value in self._copied.items():
            context.run(variable.set, value.copy())
        return context


def _without_caches(attributes: dict[str, object]) -> dict[str, object]:
    """Django's language, time zone and URL prefix stay. Threads that share a cache read each other's responses."""
    cache_class = getattr(sys.modules.get("django.core.cache.backends.base"), "BaseCache", ())
    return {name: value for name, value in attributes.items() if not isinstance(value, cache_class)}
