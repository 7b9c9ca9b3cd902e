"""A Celery application whose task writes down where it ran. As a program, it sends tasks while the file `go` exists."""

import random
import socket
import sys
import time
from pathlib import Path

from celery import Celery

HOST = socket.gethostname()
app = Celery("ledger", broker="amqp://localhost:4150")
app.conf.update(broker_transport_options={"confirm_publish": True}, task_acks_late=True)


def write_down(file, line):
    with open(file, "a") as lines:
        lines.write(f"{line}\n")


@app.task(name="work")
def work(job):
    time.sleep(0.05)
    write_down("ran", f"{job} {HOST}")


@app.task(name="outlast")
def outlast(job):
    write_down("begun", job)
    while Path("go").exists():
        time.sleep(0.1)
    work(job)


def send(task, job, **options):
    try:
        # A retry could itself repeat a task.
        task.apply_async([job], retry=False, **options)
        write_down("confirmed", job)
    except Exception as error:
        print(job, repr(error), flush=True)


def produce(far_queue):
    """Each round begins with a task that lasts as long as the round, for the worker of another host."""
    jobs = (f"{HOST}-{number}" for number in range(10_000))
    for job in jobs:
        while not Path("go").exists():
            Path(f"{HOST}.idle").touch()
            time.sleep(0.1)
        send(outlast, job, queue=far_queue)
        while Path("go").exists():
            send(work, next(jobs), countdown=random.choice([None, None, 2]))
            time.sleep(0.15)


if __name__ == "__main__":
    produce(sys.argv[1])
