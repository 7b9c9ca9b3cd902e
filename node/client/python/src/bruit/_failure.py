"""What a handler's exception asks for, and the text that the node keeps of it."""

from __future__ import annotations

import traceback
from collections.abc import Sequence

from ._errors import Reject
from ._requests import Duration, seconds

# As many bytes of an error as the node keeps.
ERROR_MAX = 500
# Bytes for one of several exceptions. The node groups by the start of the first line, where the root cause has to fit.
SUMMARY_MAX = 80
CAUSES_MAX = 50


class Retry(Exception):
    """Raise `Retry("why", after=30)` in a handler to get its message again after that time.

    Without `after`, the usual backoff applies. With `count=False` it uses no attempt, and waits 1 s by default.
    """

    def __init__(self, reason: str = "", *, after: Duration | None = None, count: bool = True) -> None:
        super().__init__(reason)
        self.after = None if after is None else seconds("after", after)
        self.count = count


def unwrapped(error: BaseException) -> BaseException:
    """The `Reject` or `Retry` that all members of a group agree on, or else the error itself."""
    members = [unwrapped(member) for member in _members(error)]
    if members and all(isinstance(member, Reject) for member in members):
        return members[0]

    retries = [member for member in members if isinstance(member, Retry)]
    if len(retries) == len(members) and len({retry.count for retry in retries}) == 1:
        return max(retries, key=lambda retry: retry.after or 0)
    return error


def describe(error: BaseException) -> str:
    """The exception and its root cause on one line, then other causes, then where it was raised, innermost first."""
    if isinstance(error, Reject | Retry):
        text = str(error) or ("rejected" if isinstance(error, Reject) else "retry")
        frames = []
    else:
        text = "".join(traceback.format_exception_only(error)).strip()
        frames = traceback.format_tb(error.__traceback__)[1:]

    # The reason of a Reject is the whole text, which programs compare.
    causes = [] if isinstance(error, Reject) and str(error) else _causes(error)
    if causes:
        root = next((cause for cause in causes if not _direct_causes(cause)), causes[-1])
        start = _cut(text.partition("\n")[0], SUMMARY_MAX)
        lines = [f"{start}, caused by {_cut(_summary(root), 2 * SUMMARY_MAX)}"]
        lines += dict.fromkeys(f"and {_cut(_summary(cause), SUMMARY_MAX)}" for cause in causes if cause is not root)
        text = "\n".join(lines if start == text else [*lines, text])
        if members := _members(error):
            frames = traceback.format_tb(members[0].__traceback__)

    return _cut("".join([text, "\n", *reversed(frames)]).strip(), ERROR_MAX)


def _causes(error: BaseException) -> list[BaseException]:
    """Depth first. A chain can be a cycle."""
    found: dict[int, BaseException] = {}
    pending = [error]
    while pending and len(found) <= CAUSES_MAX:
        cause = pending.pop()
        if id(cause) not in found:
            found[id(cause)] = cause
            pending += reversed(_direct_causes(cause))
    return list(found.values())[1:]


def _direct_causes(error: BaseException) -> Sequence[BaseException]:
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    return _members(error) or ([] if cause is None else [cause])


def _members(error: BaseException) -> Sequence[BaseException]:
    # By name, since Python 3.10 has groups only from a library.
    is_group = any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__)
    return getattr(error, "exceptions", ()) if is_group else ()


def _summary(error: BaseException) -> str:
    return " ".join("".join(traceback.format_exception_only(error)).split())


def _cut(text: str, size: int) -> str:
    return text.encode(errors="replace")[:size].decode(errors="ignore")
