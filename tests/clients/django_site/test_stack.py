"""The site as it is deployed: gunicorn, the worker's command, and a database that restarts."""

import os
import select
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest
from bruit.testing import Node
from django.db import connection
from processes import TIMEOUT, Postgres, Programs, until
from shop.models import Order
from shop.tasks import hang

QUEUES = ["tasks.default/django", "tasks.mail/django", "orders/shipping"]
ORDERS = 8


@pytest.mark.parametrize(("flags", "max_age"), [("--preload --workers=2", "600"), ("--worker-class=gevent", "0")])
def test_no_job_fails_after_a_restart_of_the_database(
    node: Node, database: Postgres, programs: Programs, flags: str, max_age: str
) -> None:
    for queue in QUEUES:
        node.client.declare(queue)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/order"
        words = [*flags.split(), f"--bind=fd://{listener.fileno()}", "--timeout=0", "--no-control-socket"]
        web = programs.start("-m", "gunicorn", *words, "shop.wsgi", pass_fds=[listener.fileno()])
    words = ["bruit_worker", "--concurrency=2", "--worker=shop.tasks.ship"]
    worker = programs.start("-m", "django", *words, env=os.environ | {"SHOP_CONN_MAX_AGE": max_age})

    def finished() -> int:
        assert worker.poll() is None
        assert [letter.error for queue in QUEUES for letter in node.dead(queue)] == []
        return Order.objects.filter(paid=True, mailed=True, shipped=True).count()

    def place_orders() -> None:
        with ThreadPoolExecutor(4) as customers:
            list(customers.map(lambda _: urlopen(url, b"", TIMEOUT).close(), range(ORDERS)))

    def is_idle() -> bool:
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1 FROM pg_stat_activity WHERE state <> 'idle' AND pid <> pg_backend_pid()")
            return not cursor.fetchall()

    place_orders()
    until(lambda: finished() == ORDERS and is_idle())

    connection.close()
    database.stop()
    database.start()
    place_orders()
    until(lambda: finished() == 2 * ORDERS)

    web.terminate()
    worker.terminate()
    assert (web.wait(TIMEOUT), worker.wait(TIMEOUT)) == (0, 0)


def test_a_hanging_async_task_does_not_hold_up_the_exit(programs: Programs) -> None:
    hang.enqueue()
    # Nothing but the worker imports shop.tasks here.
    code = "import django, bruit.django; django.setup(); bruit.django.worker(stop_timeout=0).run()"
    worker = programs.start("-c", code, stdout=subprocess.PIPE)
    until(lambda: select.select([worker.stdout], [], [], 0)[0])
    assert worker.stdout.readline() == b"hanging\n"
    worker.terminate()
    assert worker.wait(TIMEOUT) == 0
