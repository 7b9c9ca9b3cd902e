"""A Celery application whose task writes down where it ran. As a program, it sends tasks while the file `go` exists."""

import socket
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


def produce():
    for number in range(10_000):
        while not Path("go").exists():
            Path(f"{HOST}.idle").touch()
            time.sleep(0.1)
        job = f"{HOST}-{number}"
        try:
            # Workers hold those with a countdown through whatever happens next. A retry could itself repeat a task.
            work.apply_async([job], countdown=None if number % 3 else 2, retry=False)
            write_down("confirmed", job)
        except Exception as error:
            print(job, repr(error), flush=True)
        time.sleep(0.15)


if __name__ == "__main__":
    produce()
