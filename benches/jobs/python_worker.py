"""For benches/workers: `python_worker.py KIND ADDRESS CONCURRENCY COUNT` queues empty jobs, works, and prints its rate."""

import itertools
import sys
import time

KIND, ADDRESS = sys.argv[1:3]
CONCURRENCY, COUNT = map(int, sys.argv[3:])
WARM_UP = COUNT // 5
numbers = itertools.count(1)
began: list[float] = []


def job(_: object) -> None:
    number = next(numbers)
    if number == WARM_UP:
        began.extend([time.monotonic(), time.process_time()])
    elif number == COUNT:
        print("measured", COUNT - WARM_UP, time.monotonic() - began[0], time.process_time() - began[1], flush=True)


def with_bruit() -> None:
    # The tests' environment has it, and Celery's does not.
    sys.modules["opentelemetry"] = None  # type: ignore[assignment]
    import bruit

    def handle(message: bruit.Message) -> None:
        job(message.json())

    async def handle_async(message: bruit.Message) -> None:
        job(message.json())

    client = bruit.Client(ADDRESS, timeout=60)
    client.declare("jobs/bench")
    for start in range(0, COUNT, 1000):
        client.publish_many("jobs", [{"number": number} for number in range(start, min(start + 1000, COUNT))])
    bruit.worker("jobs/bench", client=client, concurrency=CONCURRENCY)(handle if KIND == "sync" else handle_async).run()


def with_celery() -> None:
    from celery import Celery

    app = Celery(broker=f"redis://{ADDRESS}")
    # It acknowledges after the job, as the others do. With a limit on prefetching, its threads stall for seconds.
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=0, worker_redirect_stdouts=False)
    task = app.task(name="job")(job)
    for number in range(COUNT):
        task.delay({"number": number})
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel=error"]
    app.worker_main(["worker", f"--pool={'solo' if CONCURRENCY == 1 else 'threads'}", f"--concurrency={CONCURRENCY}", *quiet])


if KIND == "celery":
    with_celery()
else:
    with_bruit()
