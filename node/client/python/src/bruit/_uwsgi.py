"""uWSGI loads an application once, and then forks without running Python's fork hooks.

No thread survives that fork, and a lock that one has held stays locked. So workers start in uWSGI's own hook.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from types import ModuleType

Hook = Callable[[], object]

# uWSGI reads this from its module's dictionary after each fork.
HOOK = "post_fork_hook"

_starts: list[Hook] = []
# What the application has set as its hook, under the same key.
_replaced: dict[str, Hook] = {}


class _ChainingModule(ModuleType):
    """Keeps our hook in place if the application sets its own later, as an import of `uwsgidecorators` does."""

    @property
    def post_fork_hook(self) -> Hook:
        return _replaced.get(HOOK) or (lambda: None)

    @post_fork_hook.setter
    def post_fork_hook(self, hook: Hook) -> None:
        _replaced[HOOK] = hook


def is_about_to_fork() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    # Mules and spoolers have no worker id either. Without `--master`, the master's pid is 0.
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


def after_fork(start: Hook) -> None:
    """Call `start` in each process that uWSGI makes, after the application's own hook."""
    uwsgi = sys.modules["uwsgi"]
    if not _starts:
        if HOOK in vars(uwsgi):
            _replaced[HOOK] = vars(uwsgi)[HOOK]
        vars(uwsgi)[HOOK] = _run_hooks
        uwsgi.__class__ = _ChainingModule
    _starts.append(start)


def _run_hooks() -> None:
    try:
        sys.modules["uwsgi"].post_fork_hook()
    finally:
        # uWSGI only prints an error of its hook, and the process serves requests all the same.
        for start in _starts:
            start()
