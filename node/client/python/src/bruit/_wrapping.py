"""What surrounds each call of a handler. This runs on the job's own thread or task, in its own context."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any

from . import _django, _tracing
from ._message import Message

Handler = Callable[[Message], Any]
Hook = AbstractContextManager[object] | AbstractAsyncContextManager[object]
Around = Callable[[Message], Hook]
# What a handler has raised, if anything. Even SystemExit only fails its job.
Outcome = BaseException | None


def is_async(handler: Callable[..., object]) -> bool:
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)


@dataclass(frozen=True)
class Wrapped:
    """A handler inside its hook, inside its span."""

    queue: str
    handler: Handler
    around: Around | None

    def call(self, message: Message) -> Outcome:
        try:
            _django.set_url_prefix()
            with _tracing.processing(self.queue, message), _django.recycling(), _plain(self._hook(message)):
                check_done(self.handler(message))
        except BaseException as error:
            return error
        return None

    async def call_async(self, message: Message) -> Outcome:
        try:
            _django.set_url_prefix()
            with _tracing.processing(self.queue, message):
                async with _django.recycling_async():
                    hook = self._hook(message)
                    if isinstance(hook, AbstractAsyncContextManager):
                        async with hook:
                            check_done(await self.handler(message))
                    else:
                        with _plain(hook):
                            check_done(await self.handler(message))
        except BaseException as error:
            return error
        return None

    def _hook(self, message: Message) -> Hook:
        return self.around(message) if self.around else nullcontext()


def _plain(hook: Hook) -> AbstractContextManager[object]:
    if not isinstance(hook, AbstractContextManager):
        raise TypeError("`around` has to return a context manager, and an async one needs an async handler")
    return hook


def check_done(result: object) -> None:
    """An ack for work that has never started would lose the message."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the handler has returned a coroutine: write it with `async def`, and await that")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler is a generator, so it has not run: remove its `yield`")
