"""A Celery application. As a program, it calls its tasks and prints what it learns."""

import os
import time

from celery import Celery
from celery.exceptions import TaskRevokedError

app = Celery("shop", broker=os.environ["AMQP_URL"], backend="rpc://")
if "QUORUM" in os.environ:
    # With these, Celery keeps a countdown in a ladder of queues with a time to live, and not in the worker.
    app.conf.task_default_queue_type = "quorum"
    app.conf.task_default_exchange_type = "topic"
    app.conf.broker_transport_options = {"confirm_publish": True}


@app.task(name="add")
def add(a, b):
    return a + b


@app.task(name="now")
def now():
    return time.time()


@app.task(name="flaky", bind=True, acks_late=True)
def flaky(task):
    if not task.request.retries:
        raise task.retry(countdown=1)
    raise ValueError("failed twice")


def call_tasks():
    results = [add.delay(number, number) for number in range(5)]
    print("sums:", [result.get() for result in results])
    print("chain:", (add.s(1, 2) | add.s(4))().get())
    sent = time.time()
    print("waited:", now.apply_async(countdown=3).get() - sent >= 2)
    print("error:", repr(flaky.delay().get(propagate=False)))


def control_workers(count):
    # It returns as soon as all have replied.
    inspect = app.control.inspect(timeout=60, limit=count)
    print("pinged:", sorted(inspect.ping()))
    doomed = add.apply_async((0, 0), countdown=600)
    while doomed.id not in str(inspect.scheduled()):
        time.sleep(0.2)
    print("revoked at:", len(app.control.revoke(doomed.id, reply=True, timeout=60, limit=count)))
    print("all know:", all(doomed.id in ids for ids in inspect.revoked().values()))

    app.control.revoke("never-runs", reply=True, timeout=60, limit=count)
    try:
        add.apply_async((0, 0), task_id="never-runs").get()
    except TaskRevokedError:
        print("a revoked task does not run")


if __name__ == "__main__":
    call_tasks()
    if "WORKERS" in os.environ:
        control_workers(int(os.environ["WORKERS"]))
