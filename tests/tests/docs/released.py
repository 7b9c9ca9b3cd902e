"""The Python and JavaScript programs of 0.7.0's manual, run as printed against today's node and clients.

They have a network of their own, so the node is at the addresses that they name.
"""

import os
import runpy
import shutil
import sqlite3
import threading
import time
from pathlib import Path
from typing import Any

from harness import BRUIT, LIBRARIES, ROOT, Case, Process, main_in_namespaces, request, until

MANUAL = ROOT / "tests/releases/00aabd7/manual"
PYTHON = LIBRARIES / "apps/bin/python"
WEB = "127.0.0.1:8000"

# What django.md leaves to the reader's project.
DJANGO_SETTINGS = """
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "TEST": {"NAME": "test.db"}}}
"""
DJANGO_MODELS = """
from django.db import models

class Order(models.Model):
    paid = models.BooleanField(default=False)
"""


class Reader(Case):
    def setUp(self) -> None:
        super().setUp()
        self.bruit = self.node("--tcp-address=127.0.0.1:4150", "--http-address=127.0.0.1:4151").serving()

    def copy(self, page: str) -> None:
        shutil.copytree(MANUAL / page, self.dir, dirs_exist_ok=True)

    def start(self, *words: str | Path, **env: str | Path) -> Process:
        return super().start(*words, BRUIT_BIN=BRUIT, PYTHONUNBUFFERED="1", **env)

    def publish(self, topic: str, body: str) -> None:
        self.bruit.post(f"/pub?topic={topic}", body)

    def wait_for(self, topic: str, figure: str, count: int) -> None:
        """Wait for a figure of the topic's first channel."""
        until(f"{topic} has {count} as {figure}", lambda: self.bruit.channel(topic).get(figure) == count)

    def works_off_the_shop(self, shop: list[str | Path], worker: list[str | Path]) -> None:
        """The shop of either client's page publishes three orders, and schedules two reminders."""
        self.bruit.create("reminders", "mail")
        self.call(*shop)
        self.wait_for("reminders", "deferred_count", 2)
        self.wait_for("orders", "depth", 3)
        billing = self.start(*worker)
        self.bruit.wait_until_consumed("orders")
        self.assertEqual(billing.stop(), 0, billing.log())
        self.assertEqual(self.bruit.channel("orders")["requeue_count"], 0)


class Python(Reader):
    def test_the_worker_passes_its_tests(self) -> None:
        self.copy("python")
        self.assertIn("2 passed", self.call(PYTHON, "-m", "pytest"))

    def test_the_worker_finishes_what_the_shop_publishes(self) -> None:
        self.copy("python")
        self.works_off_the_shop([PYTHON, "shop.py"], [PYTHON, "billing.py"])

    def test_two_workers_share_a_process(self) -> None:
        self.copy("python")
        for channel in ("shipping", "labels"):
            self.bruit.create("orders", channel)
        request(self.bruit.http, "/publish?topic=orders", "POST", "1", {"Bruit-Header-Idempotency-Key": "order-17"})
        jobs = self.start(PYTHON, "jobs.py")
        jobs.says("shipping order-17")
        jobs.says("labelling order-17")

    def test_a_worker_runs_inside_fastapi(self) -> None:
        self.copy("python")
        server = self.start(PYTHON, "-m", "uvicorn", "web:app")
        server.says("Uvicorn running")
        self.assertEqual(request(WEB, "/orders?total=42", "POST")[0], 200)
        server.says("confirmed {'total': 42}")

    def test_a_broadcast_invalidates_a_cache(self) -> None:
        self.copy("broadcast")
        (self.dir / "1.price").write_text("5")
        self.start(PYTHON, "-m", "flask", "--app=prices", "run", "--port=8000").says("Running on")
        self.assertEqual(request(WEB, "/prices/1"), (200, "5"))
        self.assertEqual(request(WEB, "/prices/1", "PUT", "6")[0], 204)
        until("the new price is served", lambda: request(WEB, "/prices/1") == (200, "6"))

    def test_a_recurring_job_is_scheduled_and_can_be_run_now(self) -> None:
        code = (MANUAL / "scheduling/render.py").read_text()
        worker = self.start(PYTHON, "-c", f"import bruit\n{code}\nrender.run()")
        self.wait_for("reports", "deferred_count", 1)
        self.publish("reports", '{"due": "2027-01-02T02:00:00Z"}')
        worker.says("the nightly report of 2027-01-02T02:00:00Z")

    def test_the_worker_of_the_readme(self) -> None:
        self.publish("orders", "42")
        self.start(PYTHON, MANUAL / "readme/bill.py").says("charging order 42")

    def test_the_tutorial(self) -> None:
        self.copy("tutorial")
        self.call(PYTHON, "shop.py", "7")
        self.start(PYTHON, "billing.py", "EUR").says("charged order 7")


class Django(Reader):
    def test_the_tasks_pass_their_tests_and_the_command_runs_a_job(self) -> None:
        self.copy("django")
        settings = self.dir / "settings.py"
        settings.write_text(DJANGO_SETTINGS + settings.read_text())
        (self.dir / "shop/__init__.py").touch()
        (self.dir / "shop/models.py").write_text(DJANGO_MODELS)
        python, env = LIBRARIES / "django/bin/python", {"DJANGO_SETTINGS_MODULE": "settings"}
        self.assertIn("2 passed", self.call(python, "-m", "pytest", **env))

        self.call(python, "-m", "django", "migrate", "--run-syncdb", **env)
        database = sqlite3.connect(self.dir / "shop.db", isolation_level=None)
        self.addCleanup(database.close)
        database.execute("INSERT INTO shop_order VALUES (1, true)")
        self.publish("refunds", '{"order": 1}')
        self.start(python, "-m", "django", "bruit_worker", "--worker", "shop.jobs.refund", **env)
        until("the order is refunded", lambda: database.execute("SELECT paid FROM shop_order").fetchall() == [(0,)])


class TypeScript(Reader):
    def copy(self, page: str) -> None:
        super().copy(page)
        (self.dir / "node_modules").symlink_to(LIBRARIES / "typescript/node_modules")
        (self.dir / "package.json").write_text('{ "type": "module" }')

    # One test, because compiling takes most of the time.
    def test_the_page(self) -> None:
        self.copy("typescript")
        self.call("node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--module", "node16", *self.dir.glob("*.ts"))
        tested = self.call("node_modules/.bin/vitest", "run", "--no-cache", "--testTimeout=120000", "billing.test.ts", NO_COLOR="1")
        self.assertIn("2 passed", tested)
        self.works_off_the_shop(["node", "shop.js"], ["node", "main.js"])

        self.bruit.create("orders", "shipping")
        request(self.bruit.http, "/publish?topic=orders", "POST", '{"total":1}', {"Bruit-Header-Tenant": "north"})
        carrier, _ = self.server(lambda _: (429, {}))
        workers = self.start("node", "workers.js", CARRIER=f"http://{carrier}")
        workers.says("north is over its limit")
        self.assertEqual(workers.stop(), 0, workers.log())

        server = self.start("node", "web.js", PORT="8000")
        server.says('"port":8000')
        self.assertEqual(request(WEB, "/orders", "POST", {"total": 42}, {"Content-Type": "application/json"})[0], 200)
        server.says("confirmed.*42")
        self.assertEqual(server.stop(), 0, server.log())

    def test_the_tutorial(self) -> None:
        self.copy("tutorial")
        self.call("node_modules/.bin/tsc")
        self.call("node", "dist/shop.js", "7")
        self.start("node", "dist/billing.js", "EUR").says("charged order 7")


class WithoutOurClients(Reader):
    def test_pynsq_and_nsqjs_publish_and_consume(self) -> None:
        self.copy("consuming")
        for program, extension in ((LIBRARIES / "py/bin/python", "py"), ("node", "js")):
            pair = [self.start(program, f"{name}.{extension}", NODE_PATH=LIBRARIES / "js/node_modules") for name in ("writer", "reader")]
            pair[1].says("hello")
            self.bruit.wait_until_consumed("orders")
            for process in pair:
                process.crash()

    def test_a_worker_over_http_finishes_one_job_and_defers_another(self) -> None:
        self.bruit.post("/mpub?topic=orders", "no JSON\n4711")
        worker = self.start(PYTHON, MANUAL / "pull/worker.py")
        worker.says("4711")
        self.wait_for("orders", "deferred_count", 1)
        self.wait_for("orders", "in_flight_count", 0)

    def test_the_recipes(self) -> None:
        recipes: dict[str, Any] = runpy.run_path(str(MANUAL / "recipes/recipes.py"))
        now = time.time() + 3600
        for _ in range(2):
            recipes["schedule_next"](now)
        self.wait_for("reports", "deferred_count", 1)

        threading.Thread(target=recipes["serve_one"], args=[str.upper], daemon=True).start()
        self.assertEqual(recipes["ask"]("anybody there?"), "ANYBODY THERE?")

        database = sqlite3.connect(":memory:")
        self.addCleanup(database.close)
        database.executescript("""
            CREATE TABLE orders (body); CREATE TABLE outbox (id, body); CREATE TABLE positions (topic PRIMARY KEY, position);
            CREATE TABLE accounts (id, balance); INSERT INTO accounts VALUES (1, 0);
        """)
        self.bruit.create("orders")
        recipes["place_order"](database, "order 4711")
        recipes["send_outbox"](database)
        self.wait_for("orders", "depth", 1)

        self.publish("payments", '{"account": 1, "amount": 42}')
        recipes["apply_payments"](database)
        self.assertEqual(database.execute("SELECT balance FROM accounts").fetchall(), [(42,)])


if __name__ == "__main__":
    # The recipes run in this process, and nothing here goes through a proxy.
    os.environ["no_proxy"] = "*"
    main_in_namespaces()
