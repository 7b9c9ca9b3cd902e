"""The group `recurring` of README.md: workers with `cron`."""

from __future__ import annotations

import calendar
import json
import time

from behaviours import behaviour, fails, same
from harness import until
from stage import CHANNEL, TOPIC, Driver, Stage

TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"
# More than ever run, so that no test has to finish its jobs.
CONCURRENCY = 100


def runs(*drivers: Driver) -> list[int]:
    """When their jobs were due, in seconds."""
    times = [json.loads(job["body"])["due"] for driver in drivers for job in driver.jobs]
    return sorted(calendar.timegm(time.strptime(it, TIME_FORMAT)) for it in times)


def working(stage: Stage, cron: str, node: int = 0, channel: str = CHANNEL) -> Driver:
    driver = stage.driver(stage.nodes[node].http)
    driver.work(CONCURRENCY, channel, cron=cron)
    return driver


def stop(driver: Driver) -> None:
    stopping = driver.send("stop")
    driver.ack_until("it has stopped", lambda: stopping in driver.replies)


def wait_for_each_run(every: int, *drivers: Driver, since: float = 0) -> None:
    first = until("there is a run", lambda: [it for it in runs(*drivers) if it > since])[0]
    expected = range(first, int(time.time()) + 2 * every, every)
    until("each time has had its run", lambda: set(expected) <= set(runs(*drivers)))
    same([it for it in runs(*drivers) if expected[0] <= it <= expected[-1]], list(expected))


@behaviour
def cron(stage: Stage) -> None:
    stage.start(count=2)
    drivers = [working(stage, "* * * * * *", node) for node in (0, 1)]
    neighbour = working(stage, "*/2 * * * * *", channel="other")
    wait_for_each_run(1, *drivers)

    # A deploy.
    drivers.append(working(stage, "* * * * * *", 1))
    for old in drivers[:2]:
        stop(old)
    wait_for_each_run(1, *drivers)
    wait_for_each_run(2, neighbour)


@behaviour
def cron_changes(stage: Stage) -> None:
    stage.start()
    old, new = working(stage, "0-58/2 * * * * *"), working(stage, "1-59/2 * * * * *")
    both_run = time.time()
    new.job(2)
    stop(old)
    wait_for_each_run(2, new, since=both_run)
    same([it for it in runs(old) if it % 2], [])


@behaviour
def cron_missed(stage: Stage) -> None:
    stage.start()
    hour = (time.gmtime().tm_hour + 12) % 24
    stop(working(stage, f"0 {hour} * * *"))
    same(stage.count("deferred_count"), 1)

    driver = stage.driver()
    for body, minute in (("of an earlier schedule", "30"), ("missed", "00")):
        driver.publish(body, headers={"cron-run": f"{CHANNEL}@2020-01-01T{hour:02}:{minute}:00Z"})
    driver.publish("by hand")
    driver.work(cron=f"0 {hour} * * *")
    driver.ack_until("only the next run is left", lambda: stage.count("depth", "in_flight_count", "deferred_count") == 1)
    same(driver.bodies(), ["by hand", "missed", "of an earlier schedule"])


@behaviour
def cron_removed(stage: Stage) -> None:
    stage.start()
    stop(working(stage, f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"))
    former, follower = stage.driver(), stage.driver()
    former.work()
    follower.work(channel="audit")

    for body, channel in (("of another job", "other"), ("its own", CHANNEL)):
        former.publish(body, headers={"cron-run": f"{channel}@2020-01-01T00:00:00Z"})
    former.publish("by hand")
    follower.ack_until("it has got them all", lambda: len(follower.jobs) == 3)
    former.ack_until("only the next run is left", lambda: stage.count("depth", "in_flight_count", "deferred_count") == 1)
    same(former.bodies(), ["by hand", "its own"])


@behaviour
def cron_deleted(stage: Stage) -> None:
    stage.start()
    driver = working(stage, "*/5 * * * * *")

    def delete_next_run() -> int:
        """Return when it was due, or 0 if the deletion may not have come between its publish and that time."""
        until("a run is scheduled", lambda: stage.count("deferred_count"))
        due = (int(time.time()) // 5 + 1) * 5
        time.sleep(1)
        stage.post(f"/topic/delete?topic={TOPIC}")
        return due if time.time() < due - 1 else 0

    due = until("a scheduled run is deleted", delete_next_run)
    driver.until("it has run all the same", lambda: due in runs(driver))


@behaviour
def cron_conflict(stage: Stage) -> None:
    stage.start()
    for change in (f"/declare?topic={TOPIC}&dedupe=", f"/policies/set?pattern={TOPIC}&key=dedupe&value="):
        stage.post(change + "5m+by+body")
        with fails("invalid", "5m by body"):
            working(stage, "@daily")
        stage.post(f"/declare?topic={TOPIC}&dedupe=&force=true")

    stage.post(f"/policies/set?pattern={TOPIC}&key=dedupe&value=40d+by+header:cron-run")
    working(stage, "@daily")
