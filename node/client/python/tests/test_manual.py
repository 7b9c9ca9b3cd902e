"""The manual's examples, run as printed."""

import re
import signal
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
from conftest import TIMEOUT, Programs, received, until

from bruit.testing import Node

MANUAL = Path(__file__).parents[3] / "manual"


def examples(page: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", (MANUAL / page).read_text(), re.DOTALL)


@pytest.fixture(autouse=True)
def files(tmp_path: Path) -> None:
    named = {code.split()[1]: code for code in examples("python.md")}
    tested = ["billing.py", "test_billing.py", "shop.py", "jobs.py", "ledger.py", "web.py"]
    assert list(named) == tested, "each example needs a test here"
    for name, code in named.items():
        (tmp_path / name).write_text(code)


def test_the_worker_passes_its_tests(programs: Programs) -> None:
    programs.run(sys.executable, "-m", "pytest")
    assert "2 passed" in programs.log()


def test_the_shop_publishes(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "shop.py")
    assert [message.json()["total"] for message in received(bruit_node)] == [42, 1, 2]
    bruit_node.promote("reminders")
    assert {message.text() for message in received(bruit_node, "reminders/mail")} == {"call back", "renew"}


def test_two_workers_share_a_process(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", 1, key="order-17")
    programs.start(sys.executable, "jobs.py")
    for text in ("orders/labels: working at", "shipping order-17", "labelling order-17"):
        programs.wait_for(text)


def test_the_ledger_goes_on_where_it_was_killed(bruit_node: Node, programs: Programs, tmp_path: Path) -> None:
    def total() -> object:
        with closing(sqlite3.connect(tmp_path / "ledger.db")) as db, suppress(sqlite3.OperationalError):
            return db.execute("SELECT total FROM ledger").fetchone()[0]
        return None

    def add(amount: int, expected: int) -> None:
        bruit_node.client.publish("payments", {"amount": amount})
        ledger = programs.start(sys.executable, "ledger.py")
        until(lambda: total() == expected)
        ledger.kill()
        ledger.wait()

    add(40, expected=40)
    add(2, expected=42)


def test_a_worker_runs_inside_fastapi(bruit_node: Node, programs: Programs, unused_address: str) -> None:
    server = programs.start(sys.executable, "-m", "uvicorn", "web:app", "--port", unused_address.split(":")[1])
    programs.wait_for("Uvicorn running")
    urlopen(f"http://{unused_address}/orders?total=42", b"", TIMEOUT).close()
    programs.wait_for("confirmed {'total': 42}")

    server.terminate()
    assert server.wait(TIMEOUT) in (0, -signal.SIGTERM)
    assert "Application shutdown complete" in programs.log()
    assert received(bruit_node, "orders/mail") == []


def test_the_worker_without_a_client_takes_one_job_and_finishes_it(bruit_node: Node, programs: Programs) -> None:
    job = "import os\ndef print(_):\n    os.write(1, b'working')\n    stopping.wait()\n"
    code = examples("pull.md")[0].replace("127.0.0.1:4151", bruit_node.address)
    bruit_node.client.publish_many("orders", [1, 2])
    worker = programs.start(sys.executable, "-c", job + code)
    programs.wait_for("working")

    worker.terminate()
    assert worker.wait(TIMEOUT) == 0
    assert [(message.json(), message.attempts) for message in received(bruit_node, "orders/mail")] == [(2, 1)]


def test_the_worker_of_the_readme(bruit_node: Node, programs: Programs) -> None:
    [code] = examples("../../README.md")
    bruit_node.client.publish("orders", 42)
    programs.start(sys.executable, "-u", "-c", code)
    programs.wait_for("charging order 42")
