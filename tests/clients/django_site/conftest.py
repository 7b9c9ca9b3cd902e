"""A Django site on PostgreSQL. `tests/run one django` installs what these tests need, and runs them."""

import os
import shutil
from collections.abc import Iterator

import django
import pytest
from bruit.testing import Node
from django.apps import apps
from django.core.management import call_command
from django.db import connection
from processes import Postgres, Programs

POSTGRES = Postgres()
os.environ.update(DJANGO_SETTINGS_MODULE="shop.settings", SHOP_DATABASE=POSTGRES.folder, no_proxy="*")
if "BRUIT_BIN" in os.environ:
    os.environ["BRUIT_BIN"] = os.path.abspath(os.environ["BRUIT_BIN"])
django.setup()


def pytest_unconfigure() -> None:
    shutil.rmtree(POSTGRES.folder)


@pytest.fixture(scope="session")
def server() -> Iterator[Postgres]:
    POSTGRES.create()
    try:
        POSTGRES.start()
        call_command("migrate", run_syncdb=True, verbosity=0)
        yield POSTGRES
    finally:
        POSTGRES.stop()


@pytest.fixture
def database(server: Postgres) -> Postgres:
    connection.close()
    apps.get_model("shop.Order").objects.all().delete()
    return server


@pytest.fixture(autouse=True)
def node(bruit_node: Node) -> Node:
    """Every test has one, so that none can reach the developer's."""
    return bruit_node


@pytest.fixture
def programs() -> Iterator[Programs]:
    with Programs() as programs:
        yield programs
