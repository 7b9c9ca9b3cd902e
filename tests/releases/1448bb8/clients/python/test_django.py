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

PREFIXED = """
import bruit
from django.urls import path, reverse

INSTALLED_APPS = ["bruit.django"]
FORCE_SCRIPT_NAME = {prefix!r}
ROOT_URLCONF = "shop"
urlpatterns = [path("orders/", print, name="orders")]

@bruit.worker("orders/billing")
def bill(message):
    print("the bill links to " + reverse("orders"), flush=True)

@bruit.worker("receipts/mail")
async def mail(message):
    print("the mail links to " + reverse("orders"), flush=True)
"""

ACTIVATED = """
import django, bruit, bruit.testing
from django.conf import settings
from django.core.cache import caches
from django.urls import get_script_prefix, set_script_prefix
from django.utils import timezone, translation

settings.configure(FORCE_SCRIPT_NAME="/shop")
django.setup()
set_script_prefix("/own")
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
        (None, ("de", "Europe/Berlin", "/own/", False)),
        (True, ("de", "Europe/Berlin", "/own/", True)),
        (False, ("en-us", "America/Chicago", "/shop/", False)),
    ],
)
def test_plain_jobs_inherit_what_django_has_activated_but_not_its_cache(
    programs: Programs, inherit: bool | None, expected: tuple[str, str, str, bool]
) -> None:
    programs.run(sys.executable, "-c", ACTIVATED.format(inherit=inherit, expected=expected))
    assert "Traceback" not in programs.log()


@pytest.mark.parametrize(("prefix", "link"), [("/shop", "/shop/orders/"), (None, "/orders/")])
def test_jobs_of_the_command_make_links_as_requests_do(
    bruit_node: Node, programs: Programs, prefix: str | None, link: str
) -> None:
    (programs.folder / "shop.py").write_text(PREFIXED.format(prefix=prefix))
    for topic in ("orders", "receipts"):
        bruit_node.client.publish(topic, 1)
    flags = ["--settings=shop", "--no-tasks", "--worker=shop.bill", "--worker=shop.mail"]
    programs.start(sys.executable, "-m", "django", "bruit_worker", *flags)
    for job in ("bill", "mail"):
        programs.wait_for(f"the {job} links to")
        assert f"the {job} links to {link}" in programs.log()
