"""A backend for Django's tasks, and the command `bruit_worker`. `bruit help django` has the manual."""

import django

# Earlier versions have no tasks, but can run plain workers with the command.
if django.VERSION >= (6, 0):
    from ._backend import Backend, worker
    from ._running import TaskContext

    __all__ = ["Backend", "TaskContext", "worker"]
