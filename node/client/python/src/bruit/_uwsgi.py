"""uWSGI loads an application once, and then forks without running Python's fork hooks.

No thread survives that fork, and a lock that one has held stays locked. So workers start in uWSGI's own hook,
and the master only tries whether they can.
"""

from __future__ import annotations

import atexit
import errno
import importlib
import os
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import ModuleType

from . import _threads

Hook = Callable[[], object]

# uWSGI reads this from its module's dictionary after each fork.
HOOK = "post_fork_hook"
GRACEFUL_STOP = "unix_signal:15 gracefully_kill_them_all"
# All in seconds. For threads to end, since the application's function for a token may never return:
THREADS_TIMEOUT = 30.0
THREADS_POLL = 0.01
# Between two looks whether the process that runs a worker has gone:
TAKEOVER_POLL = 0.25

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


def can_wait_for_fork(is_broadcast: bool) -> bool:
    """Whether a worker that the master leaves to the serving processes will run. If not, the master has to run it."""
    if not is_about_to_fork() or not _is_first_interpreter():
        return False
    # With these, there is no serving process between requests. Nobody then needs a broadcast, but jobs would wait.
    options = getattr(sys.modules["uwsgi"], "opt", {})
    return is_broadcast or not ("cheap" in options or "idle" in options)


def why_jobs_may_be_cut_off() -> str | None:
    """A process that is busy when SIGTERM comes skips `atexit`, and one under gevent always does."""
    options = getattr(sys.modules.get("uwsgi"), "opt", None)
    if options is None:
        return None
    if "gevent" in options:
        return "uWSGI with gevent stops without waiting for running jobs: run the worker in a process of its own"
    if "gracefully_kill_them_all" in repr(options):
        return None
    return f'uWSGI may stop without waiting for running jobs: add --hook-master-start "{GRACEFUL_STOP}"'


def _is_first_interpreter() -> bool:
    """Each further application gets an interpreter of its own, whose hook uWSGI never calls."""
    with suppress(ImportError):
        interpreters = importlib.import_module("_interpreters" if sys.version_info >= (3, 13) else "_xxsubinterpreters")
        return bool(interpreters.get_current() == interpreters.get_main())
    return True


@contextmanager
def leaving_no_thread() -> Iterator[None]:
    """In the end, wait for the threads that this package has started meanwhile, or for earlier requests."""
    with _threads.watching() as threads:
        try:
            yield
        finally:
            deadline = _threads.now() + THREADS_TIMEOUT
            # A thread adds those that it starts to the list before it ends.
            for is_alive in threads:
                while is_alive() and _threads.now() < deadline:
                    _threads.sleep(THREADS_POLL)


def in_one_process(start: Hook) -> None:
    """Call `start` in one serving process, and in another whenever that has gone.

    No worker id will do, since `--cheaper` may stop any. The system frees a lock however its process ends.
    """
    import fcntl  # Windows has none.

    file = _nameless_file()

    def try_to_start() -> bool:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EAGAIN):
                return False
            raise
        start()
        return True

    def stand_by(exiting: threading.Event) -> None:
        # Waiting in `lockf` would block all of gevent's greenlets.
        while not (exiting.wait(TAKEOVER_POLL) or try_to_start()):
            pass

    def compete() -> None:
        if not try_to_start():
            exiting = threading.Event()
            atexit.register(exiting.set)
            _threads.try_start(lambda: stand_by(exiting))

    in_each_process(compete)


def _nameless_file() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("bruit")  # A container may have no folder to write in.
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def in_each_process(start: Hook) -> None:
    """Call `start` in each serving process, after the application's own hook."""
    uwsgi = sys.modules["uwsgi"]
    if not _starts:
        if HOOK in vars(uwsgi):
            _replaced[HOOK] = vars(uwsgi)[HOOK]
        vars(uwsgi)[HOOK] = _run_hooks
        uwsgi.__class__ = _ChainingModule
    _starts.append(start)


def _run_hooks() -> None:
    uwsgi = sys.modules["uwsgi"]
    try:
        uwsgi.post_fork_hook()
    finally:
        # uWSGI only prints an error of its hook, and the process serves requests all the same.
        if uwsgi.worker_id() != 0:
            for start in _starts:
                start()
