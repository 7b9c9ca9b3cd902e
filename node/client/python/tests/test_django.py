"""Programs without Django's tasks. Those with them are tested in tests/clients/django_site."""

import sys

import pytest
from conftest import TIMEOUT, Programs

from bruit.testing import Node

UNCONFIGURED = """
import sys, bruit, bruit.testing

async def work(message): pass

def drain(node):
    for handler in (print, work):
        node.client.publish("orders", 1)
        node.drain(bruit.worker("orders/billing", max_attempts=1)(handler))
    assert node.dead("orders/billing") == []

with bruit.testing.Node() as node:
    drain(node)
    assert "django" not in sys.modules and "asgiref" not in sys.modules
    import django.db
    drain(node)
"""

PROJECT = """
import bruit
from django.db import connection

INSTALLED_APPS = ["bruit.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}

@bruit.worker("orders/billing")
def bill(message):
    print(message.text(), "has", connection.connection, flush=True)
    connection.ensure_connection()
"""

ACTIVATED = """
import django, bruit, bruit.testing
from django.conf import settings
from django.core.cache import caches
from django.urls import get_script_prefix
from django.utils import timezone, translation

settings.configure(FORCE_SCRIPT_NAME="/shop")
django.setup()
translation.activate("de")
timezone.activate("Europe/Berlin")
main_cache = caches["default"]
seen = []

@bruit.worker("orders/billing", inherit_context={inherit})
def bill(message):
    zone = timezone.get_current_timezone_name()
    seen.append((translation.get_language(), zone, get_script_prefix(), caches["default"] is main_cache))
    translation.activate("fr")

with bruit.testing.Node() as node:
    node.client.publish_many("orders", range(2))
    node.drain(bill)
assert seen == [{expected}] * 2, seen
"""


def test_a_worker_neither_imports_nor_configures_django(programs: Programs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    programs.run(sys.executable, "-c", UNCONFIGURED)
    assert "Traceback" not in programs.log()


def test_the_command_runs_a_plain_worker_on_django_5(bruit_node: Node, programs: Programs) -> None:
    (programs.folder / "shop.py").write_text(PROJECT)
    bruit_node.client.publish_many("orders", ["first", "second"])
    flags = ["--settings=shop", "--no-tasks", "--worker=shop.bill"]
    worker = programs.start(sys.executable, "-m", "django", "bruit_worker", *flags)
    programs.wait_for("second has")

    worker.terminate()
    assert worker.wait(TIMEOUT) == 0
    assert "second has None" in programs.log()


@pytest.mark.parametrize(
    ("inherit", "expected"),
    [
        (None, ("de", "Europe/Berlin", "/shop/", False)),
        (True, ("de", "Europe/Berlin", "/shop/", True)),
        (False, ("en-us", "America/Chicago", "/", False)),
    ],
)
def test_plain_jobs_inherit_what_django_has_activated_but_not_its_cache(
    programs: Programs, inherit: bool | None, expected: tuple[str, str, str, bool]
) -> None:
    programs.run(sys.executable, "-c", ACTIVATED.format(inherit=inherit, expected=expected))
    assert "Traceback" not in programs.log()
