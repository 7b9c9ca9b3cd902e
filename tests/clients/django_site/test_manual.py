"""The examples of the manual's page, run as printed."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
from bruit.testing import Node
from django.core.management import load_command_class
from processes import SITE, TIMEOUT, Postgres, Programs, until
from shop.models import Order
from shop.tasks import charge

PAGE = (SITE.parents[2] / "node/manual/django.md").read_text()


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, database: Postgres) -> None:
    files = {code.split()[1]: code for code in re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)}
    names = ["settings.py", "shop/tasks.py", "shop/orders.py", "test_orders.py", "shop/jobs.py"]
    assert list(files) == names, "each example needs a test here"

    files["settings.py"] = "from shop.settings import DATABASES\nINSTALLED_APPS = ['shop']\n" + files["settings.py"]
    files["manage.py"] = "from django.core import management\nmanagement.execute_from_command_line()"
    shutil.copytree(SITE / "shop", tmp_path / "shop")
    for name, code in files.items():
        (tmp_path / name).write_text(code)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("SHOP_CONN_MAX_AGE", "600")


def test_the_tests_pass(programs: Programs, tmp_path: Path) -> None:
    # pytest-django only warns if a worker's connection keeps it from dropping the database.
    assert programs.start("-m", "pytest", "-Werror::pytest.PytestWarning", cwd=tmp_path).wait(TIMEOUT) == 0


def test_the_command_runs_tasks_and_a_plain_worker(node: Node, programs: Programs, tmp_path: Path) -> None:
    commands = [shlex.split(line, comments=True) for line in re.findall(r"^python (.*)", PAGE, re.MULTILINE)]
    for program, name, *flags in commands:
        load_command_class("bruit.django", name).create_parser(program, name).parse_args(flags)

    new, refunded = Order.objects.create(), Order.objects.create(paid=True)
    charge.enqueue(new.id)
    node.client.publish("refunds", {"order": refunded.id})
    programs.start(*commands[-1], cwd=tmp_path)
    until(lambda: list(Order.objects.filter(paid=True)) == [new])
