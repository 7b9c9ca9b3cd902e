"""Schedules. The shared behaviours test recurring jobs on a mesh."""

import importlib
import json
from datetime import datetime, timedelta, timezone
from itertools import pairwise
from pathlib import Path

import pytest
from conftest import received, until

import bruit
from bruit._schedule import Schedule
from bruit.testing import Node

# Each has a name, an expression, a zone, and consecutive runs in UTC.
SCHEDULES = json.loads((Path(__file__).parents[5] / "tests/clients/schedules.json").read_text())


@pytest.mark.parametrize("with_pytz", [False, True])
@pytest.mark.parametrize("case", SCHEDULES, ids=lambda case: case[0])
def test_workers_agree_on_the_next_run_whenever_they_start(case: list[str], with_pytz: bool) -> None:
    _, cron, zone, *runs = case
    schedule = Schedule(cron, importlib.import_module("pytz").timezone(zone) if with_pytz else zone)
    for time, following in pairwise(datetime.fromisoformat(f"{run}+00:00") for run in runs):
        assert schedule.has(following)
        while time < following:
            assert schedule.next_after(time) == following, time
            time += timedelta(minutes=20)
            assert schedule.has(time) == (time == following)


@pytest.mark.parametrize(
    ("cron", "zone"), [("", None), ("* * *", None), ("0 0 30 2 *", None), ("@daily", "Berlin"), (None, "UTC")]
)
def test_a_wrong_schedule_is_refused(cron: str | None, zone: str | None) -> None:
    with pytest.raises(bruit.InvalidRequestError):
        bruit.worker("reports/render", cron=cron, zone=zone)


def test_a_drain_runs_what_the_test_has_published_and_schedules_nothing(bruit_node: Node) -> None:
    runs: list[bruit.Message] = []
    render = bruit.worker("reports/render", cron="@daily")(runs.append)
    bruit_node.client.publish("reports", {"due": "2027-01-02T00:00:00Z"})
    bruit_node.drain(render)
    bruit_node.promote("reports")
    bruit_node.drain(render)
    assert [run.json() for run in runs] == [{"due": "2027-01-02T00:00:00Z"}]


def test_the_last_run_of_an_old_schedule_is_skipped(
    bruit_node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("bruit._cron.DEPLOY_GRACE", timedelta.min)
    runs: list[bruit.Message] = []
    with bruit.worker("reports/render", cron="@yearly")(runs.append).running():
        bruit_node.client.publish("reports", "old", headers={"cron-run": "render@2100-06-01T00:00:00Z"})
        until(lambda: "is skipped" in caplog.text)
    assert runs + received(bruit_node, "reports/render") == []


@pytest.mark.parametrize("order", ["all", None])
def test_such_a_run_is_skipped_sooner_if_it_holds_up_the_new_schedule(
    bruit_node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, order: str | None
) -> None:
    clock = [datetime(2020, 1, 1, 0, 10, tzinfo=timezone.utc)]
    monkeypatch.setattr("bruit._cron._now", lambda: clock[0])
    monkeypatch.setattr("bruit._cron.ORDER_GRACE", 0.1)
    runs: list[str] = []
    with bruit.worker("reports/render", cron="@hourly", order=order)(lambda it: runs.append(it.text())).running():
        clock[0] += timedelta(minutes=51)
        bruit_node.client.publish("reports", "old", headers={"cron-run": "render@2020-01-01T00:30:00Z"})
        bruit_node.client.publish("reports", "behind")
        until(lambda: "behind" in runs)
    assert "old" not in runs
    assert ("is skipped" in caplog.text) == bool(order)
