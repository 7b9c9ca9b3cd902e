"""`manage.py bruit_worker`."""

from __future__ import annotations

import contextvars
import logging
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.utils.module_loading import import_string

import bruit
import bruit.django
from bruit._django import close_connections


class Command(BaseCommand):
    help = "Runs tasks and bruit workers until SIGTERM or Ctrl-C, and then finishes the running jobs."

    def add_arguments(self, parser: CommandParser) -> None:
        queues = parser.add_mutually_exclusive_group()
        queues.add_argument("--queue", action="append", help="Run only this of the QUEUES. Can be repeated.")
        queues.add_argument("--no-tasks", action="store_true", help="Run only what --worker names.")
        parser.add_argument("--backend", default="default", help='The entry of TASKS. Defaults to "default".')
        parser.add_argument("--concurrency", type=int, help="How many tasks of each queue run at a time.")
        parser.add_argument(
            "--worker", action="append", help="Also run this @bruit.worker, such as shop.jobs.bill. Can be repeated."
        )

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            workers = [_plain_worker(path) for path in dict.fromkeys(options["worker"] or [])]
            if not options["no_tasks"]:
                workers += _task_workers(options["backend"], options["queue"], options["concurrency"])
            if not workers:
                raise CommandError("there is nothing to run: pass --worker")

            _show_log(options["verbosity"])
            close_connections()  # Checks and imports may have opened some, which no job would use.
            # Async jobs inherit the context, where the checks have left cache clients that threads must not share.
            contextvars.Context().run(bruit.run, *workers)
        except (ImproperlyConfigured, bruit.BruitError) as error:
            raise CommandError(error) from error


def _plain_worker(path: str) -> bruit.Worker[Any]:
    try:
        found = import_string(path)
    except ImportError as error:
        raise CommandError(f"cannot import {path}: {error}") from error
    if not isinstance(found, bruit.Worker):
        raise CommandError(f"{path} is not a worker: name a function with @bruit.worker")
    return found


def _task_workers(backend: str, queues: list[str] | None, concurrency: int | None) -> list[bruit.Worker[None]]:
    if django.VERSION < (6, 0):
        raise CommandError("tasks need Django 6: pass --no-tasks to run only plain workers")
    from django.tasks import task_backends

    names = sorted(set(queues or task_backends[backend].queues))
    if not names:
        raise CommandError("QUEUES is empty, which allows any name: pass --queue")
    options = {} if concurrency is None else {"concurrency": concurrency}
    return [bruit.django.worker(name, backend=backend, **options) for name in names]


def _show_log(verbosity: int) -> None:
    """Django's default `LOGGING` covers only its own loggers."""
    log = logging.getLogger("bruit")
    if not log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        log.addHandler(handler)
        log.setLevel(log.level or (logging.INFO if verbosity else logging.WARNING))
