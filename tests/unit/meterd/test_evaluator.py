"""Alarms over metrics: looked at once a minute by one process, with the rights of their project."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from core.errors import Unavailable
from core.sql import rows
from meterd.alarms import alarms, evaluator
from meterd.alarms.evaluator import Evaluator
from tests.support.alarm_definitions import METRIC, on_event, on_metrics, threshold
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterSite
from tests.support.watched_metrics import WatchedMetrics

DAY_S = 86_400


def look(site: MeterSite, alarm: dict[str, Any]) -> dict[str, Any]:
    """The alarm a minute later."""
    site.look_at_alarms()
    return site.seen_alarm(alarm)


def test_an_alarm_follows_its_metrics(site: MeterSite, metrics: WatchedMetrics) -> None:
    made = site.make_alarm(on_metrics())
    metrics.values = (10, 60, 70)
    assert look(site, made)["state"] == "alarm"
    metrics.values = (60, 70, 10)
    assert look(site, made)["state"] == "alarm"
    metrics.values = (70, 10, 20)
    assert look(site, made)["state"] == "ok"
    history = site.alarming("GET", f"/v2/alarms/{made['alarm_id']}/history").body
    assert [one["type"] for one in history] == ["state transition"] * 2 + ["creation"]
    told = "Transition to ok due to 2 samples inside threshold, most recent: 20.0"
    assert json.loads(history[0]["detail"]) == {"state": "ok", "transition_reason": told}


def test_metrics_are_asked_for_the_alarms_project(site: MeterSite, metrics: WatchedMetrics) -> None:
    """One period more than is compared, as the last may not be complete."""
    site.make_alarm(on_metrics({"aggregation_method": "rate:mean"}))
    site.look_at_alarms()
    path, query, body, project_id = metrics.asked[-1]
    assert (path, project_id) == ("/metric/v1/aggregates", PROJECTS["demo"])
    changes = ["rateofchange", ["metric", [METRIC, "mean"]]]
    assert body == {"operations": ["aggregate", "mean", changes]}
    assert (query["granularity"], query["needed_overlap"]) == ("60", "0")


def test_a_resource_is_asked_for_by_its_name(site: MeterSite, metrics: WatchedMetrics) -> None:
    kind = "gnocchi_resources_threshold"
    metrics.add_server("a#b?c")
    rule = threshold(metric="cpu", resource_id="a#b?c", resource_type="instance")
    made = site.make_alarm({"name": "a", "type": kind, f"{kind}_rule": rule})
    metrics.values = (1, 2)
    assert look(site, made)["state"] == "ok"
    assert metrics.asked[-1][0] == "/metric/v1/resource/generic/a%23b%3Fc/metric/cpu/measures"


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        (METRIC.replace("4", "5"), "At least of metrics in"),
        (METRIC, "retrieval failed: The disk rests. (HTTP 503)"),
    ],
)
def test_what_cannot_be_asked_is_the_reason_why_nothing_is_known(
    site: MeterSite, metrics: WatchedMetrics, name: str, reason: str
) -> None:
    made = site.make_alarm(on_metrics({"metrics": [name]}, state="ok"))
    metrics.values, metrics.failure = (10, 20), Unavailable("Away", "The disk rests.")
    shown = look(site, made)
    assert shown["state"] == "insufficient data"
    assert reason in shown["state_reason"]


def test_an_alarm_without_metrics_says_so(site: MeterSite) -> None:
    """Also before it has ever been in another state."""
    assert look(site, site.make_alarm(on_metrics()))["state_reason"] != "Not evaluated yet"


def test_a_composite_alarm_asks_for_each_of_its_rules(
    site: MeterSite, metrics: WatchedMetrics
) -> None:
    search = json.dumps({"=": {"server_group": "one"}})
    kind = "gnocchi_aggregation_by_resources_threshold"
    first = threshold(type=kind, metric="cpu", resource_type="instance", query=search)
    second = {
        "type": "prometheus",
        "query": "vector(20)",
        "threshold": 5,
        "comparison_operator": "gt",
    }
    rule = {"or": [first, second]}
    metrics.add_server("web", "one")
    metrics.values = (10, 20)
    made = site.make_alarm({"name": "a", "type": "composite", "composite_rule": rule})
    metrics.asked.clear()
    assert look(site, made)["state"] == "alarm"
    (_, _, body, _), (path, query, _, _) = metrics.asked
    assert body["search"] == {"=": {"server_group": "one"}}
    assert (path, query["query"]) == ("/prometheus/api/v1/query", "vector(20)")


def test_a_query_that_metrics_refuse_is_refused_at_once(
    site: MeterSite, metrics: WatchedMetrics
) -> None:
    """Nothing is searched for that: a stack may be waiting in its transaction."""
    kind = "gnocchi_aggregation_by_resources_threshold"
    rule = threshold(metric="cpu", resource_type="instance", query='{"shape": 1}')
    reply = site.alarming("POST", "/v2/alarms", {"name": "a", "type": kind, f"{kind}_rule": rule})
    assert reply.status == 400
    assert reply.body["error_message"]["faultstring"].endswith("refused: extra keys not allowed")
    assert metrics.asked == []


def test_who_rests_is_not_looked_at(site: MeterSite, metrics: WatchedMetrics) -> None:
    never = {"name": "never", "start": "0 0 31 2 *", "duration": 60}
    for given in (on_metrics(enabled=False), on_metrics(time_constraints=[never]), on_event()):
        site.make_alarm(given)
    site.look_at_alarms()
    assert metrics.asked == []


def test_a_clock_that_was_ahead_keeps_no_alarm_silent(
    site: MeterSite, metrics: WatchedMetrics
) -> None:
    made, day_s = site.make_alarm(on_metrics()), 86_400
    metrics.values = (10, 20)
    site.env.advance(day_s)
    assert look(site, made)["state"] == "ok"
    site.env.advance(-day_s)
    metrics.values = (60, 70)
    assert look(site, made)["state"] == "ok"
    site.run(Evaluator(site.meterd).put_right())
    assert look(site, made)["state"] == "alarm"


def test_what_fails_in_looking_at_alarms_ends_no_process(
    site: MeterSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    looked = asyncio.Event()

    async def fail(_: Evaluator) -> int:
        looked.set()
        raise ValueError

    async def run() -> None:
        task = asyncio.create_task(Evaluator(site.meterd).run_for_ever())
        for _ in range(2):
            await looked.wait()
            looked.clear()
        assert not task.done()
        task.cancel()

    monkeypatch.setattr(Evaluator, "look", fail)
    monkeypatch.setattr("meterd.alarms.evaluator.LOOK_EVERY_S", 0)
    site.run(run())


def test_the_same_is_asked_once_for_several_alarms(
    site: MeterSite, metrics: WatchedMetrics
) -> None:
    """A group has one for much and one for little load."""
    high = site.make_alarm(on_metrics())
    low = site.make_alarm(on_metrics({"comparison_operator": "lt"}))
    metrics.values = (60, 70)
    site.look_at_alarms()
    assert len(metrics.asked) == 1
    assert [site.seen_alarm(one)["state"] for one in (high, low)] == ["alarm", "ok"]


def test_an_alarm_is_taken_by_one_process(site: MeterSite, metrics: WatchedMetrics) -> None:
    """Another one finds nothing that is due; and who waits too long for metrics leaves what has been changed meanwhile."""
    made = site.make_alarm(on_metrics())
    metrics.values, seen = (60, 70), list[int]()

    async def meanwhile() -> None:
        metrics.meanwhile = None
        seen.append(await Evaluator(site.meterd).look())
        async with site.database.write() as db:
            row = await rows.by_id(db, alarms.TABLE, made["alarm_id"])
            assert row is not None
            await alarms.set_state(db, site.meterd, row, "ok", alarms.Actor("", ""))

    metrics.meanwhile = meanwhile
    assert look(site, made)["state_reason"] == "Manually set via API"
    assert seen == [0]
    assert look(site, made)["state"] == "alarm"


def test_who_has_many_slow_alarms_keeps_only_his_own_waiting(
    site: MeterSite, metrics: WatchedMetrics, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They are looked at in turns, and what has not been begun in time is due still."""
    monkeypatch.setattr(evaluator, "LOOK_S", 0.3)
    monkeypatch.setattr(evaluator, "AT_ONCE", 20)
    many = [site.make_alarm(on_metrics({"metrics": [metrics.add_metric()]})) for _ in range(40)]
    one = site.make_alarm(on_metrics({"metrics": [metrics.add_metric("other")]}), who="other")

    async def slowly() -> None:
        if metrics.asked[-1][3] == PROJECTS["demo"]:
            await asyncio.sleep(0.1)

    metrics.values, metrics.meanwhile = (60, 70), slowly
    site.env.advance(61)
    site.run(Evaluator(site.meterd).look())
    assert site.seen_alarm(one)["state"] == "alarm"
    seen = [site.seen_alarm(alarm)["state"] for alarm in many]
    assert 0 < seen.count("alarm") < 10
    metrics.meanwhile = None
    while site.run(Evaluator(site.meterd).look()):
        pass
    assert {site.seen_alarm(alarm)["state"] for alarm in many} == {"alarm"}
