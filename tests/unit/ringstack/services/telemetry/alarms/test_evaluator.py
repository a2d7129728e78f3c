"""Tests of alarm evaluation: once a minute, by one process, with the project's rights."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from core.errors import Unavailable
from core.sql import rows
from ringstack.services.telemetry.alarms import alarms, evaluator
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from tests.support.services.alarm_definitions import METRIC, event_alarm, metric_alarm, threshold
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics

DAY_S = 86_400


def evaluate_and_show(harness: TelemetryHarness, alarm: dict[str, Any]) -> dict[str, Any]:
    """Advance a minute, evaluate the alarms and return this one."""
    harness.evaluate_alarms()
    return harness.show_alarm(alarm)


def test_alarm_state_follows_its_metrics(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    alarm = harness.create_alarm(metric_alarm())
    metrics.values = (10, 60, 70)
    assert evaluate_and_show(harness, alarm)["state"] == "alarm"
    metrics.values = (60, 70, 10)
    assert evaluate_and_show(harness, alarm)["state"] == "alarm"
    metrics.values = (70, 10, 20)
    assert evaluate_and_show(harness, alarm)["state"] == "ok"
    history = harness.alarming("GET", f"/v2/alarms/{alarm['alarm_id']}/history").body
    assert [change["type"] for change in history] == ["state transition"] * 2 + ["creation"]
    expected = "Transition to ok due to 2 samples inside threshold, most recent: 20.0"
    assert json.loads(history[0]["detail"]) == {"state": "ok", "transition_reason": expected}


def test_metrics_are_queried_as_the_alarms_project(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """The query covers one extra period, because the last one may be incomplete."""
    harness.create_alarm(metric_alarm({"aggregation_method": "rate:mean"}))
    harness.evaluate_alarms()
    path, query, body, project_id = metrics.requests[-1]
    assert (path, project_id) == ("/metric/v1/aggregates", PROJECTS["demo"])
    changes = ["rateofchange", ["metric", [METRIC, "mean"]]]
    assert body == {"operations": ["aggregate", "mean", changes]}
    assert (query["granularity"], query["needed_overlap"]) == ("60", "0")


def test_resource_id_is_escaped_in_the_metric_query(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    kind = "gnocchi_resources_threshold"
    metrics.add_server("a#b?c")
    rule = threshold(metric="cpu", resource_id="a#b?c", resource_type="instance")
    alarm = harness.create_alarm({"name": "a", "type": kind, f"{kind}_rule": rule})
    metrics.values = (1, 2)
    assert evaluate_and_show(harness, alarm)["state"] == "ok"
    assert metrics.requests[-1][0] == "/metric/v1/resource/generic/a%23b%3Fc/metric/cpu/measures"


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        (METRIC.replace("4", "5"), "At least of metrics in"),
        (METRIC, "retrieval failed: The disk rests. (HTTP 503)"),
    ],
)
def test_query_failure_becomes_the_insufficient_data_reason(
    harness: TelemetryHarness, metrics: WatchedMetrics, name: str, reason: str
) -> None:
    alarm = harness.create_alarm(metric_alarm({"metrics": [name]}, state="ok"))
    metrics.values, metrics.failure = (10, 20), Unavailable("Away", "The disk rests.")
    evaluated = evaluate_and_show(harness, alarm)
    assert evaluated["state"] == "insufficient data"
    assert reason in evaluated["state_reason"]


def test_alarm_without_metrics_gets_a_state_reason(harness: TelemetryHarness) -> None:
    """The reason is set even if the alarm has never changed state."""
    assert (
        evaluate_and_show(harness, harness.create_alarm(metric_alarm()))["state_reason"]
        != "Not evaluated yet"
    )


def test_composite_alarm_queries_each_of_its_rules(
    harness: TelemetryHarness, metrics: WatchedMetrics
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
    alarm = harness.create_alarm({"name": "a", "type": "composite", "composite_rule": rule})
    metrics.requests.clear()
    assert evaluate_and_show(harness, alarm)["state"] == "alarm"
    (_, _, body, _), (path, query, _, _) = metrics.requests
    assert body["search"] == {"=": {"server_group": "one"}}
    assert (path, query["query"]) == ("/prometheus/api/v1/query", "vector(20)")


def test_invalid_resource_query_is_rejected_on_creation(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """Validation runs no search, because a stack may be waiting in its transaction."""
    kind = "gnocchi_aggregation_by_resources_threshold"
    rule = threshold(metric="cpu", resource_type="instance", query='{"shape": 1}')
    reply = harness.alarming(
        "POST", "/v2/alarms", {"name": "a", "type": kind, f"{kind}_rule": rule}
    )
    assert reply.status == 400
    assert reply.body["error_message"]["faultstring"].endswith("rejected: extra keys not allowed")
    assert metrics.requests == []


def test_inactive_and_event_alarms_are_not_evaluated(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    leap_day = {"name": "leap day", "start": "0 0 29 2 *", "duration": 60}
    for definition in (
        metric_alarm(enabled=False),
        metric_alarm(time_constraints=[leap_day]),
        event_alarm(),
    ):
        harness.create_alarm(definition)
    harness.evaluate_alarms()
    assert metrics.requests == []


def test_alarms_recover_after_the_clock_was_ahead(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    alarm, day_s = harness.create_alarm(metric_alarm()), 86_400
    metrics.values = (10, 20)
    harness.env.advance(day_s)
    assert evaluate_and_show(harness, alarm)["state"] == "ok"
    harness.env.advance(-day_s)
    metrics.values = (60, 70)
    assert evaluate_and_show(harness, alarm)["state"] == "ok"
    harness.run(Evaluator(harness.meterd).repair_schedule())
    assert evaluate_and_show(harness, alarm)["state"] == "alarm"


def test_evaluator_survives_an_unexpected_error(
    harness: TelemetryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    evaluated_once = asyncio.Event()

    async def fail(_: Evaluator) -> int:
        evaluated_once.set()
        raise ValueError

    async def run() -> None:
        task = asyncio.create_task(Evaluator(harness.meterd).run_forever())
        for _ in range(2):
            await evaluated_once.wait()
            evaluated_once.clear()
        assert not task.done()
        task.cancel()

    monkeypatch.setattr(Evaluator, "evaluate_due", fail)
    monkeypatch.setattr("ringstack.services.telemetry.alarms.evaluator.POLL_INTERVAL_S", 0)
    harness.run(run())


def test_identical_queries_of_several_alarms_run_once(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """A scaling group typically has one alarm for high load and one for low load."""
    high = harness.create_alarm(metric_alarm())
    low = harness.create_alarm(metric_alarm({"comparison_operator": "lt"}))
    metrics.values = (60, 70)
    harness.evaluate_alarms()
    assert len(metrics.requests) == 1
    assert [harness.show_alarm(alarm)["state"] for alarm in (high, low)] == ["alarm", "ok"]


def test_alarm_is_evaluated_by_only_one_process(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """A second process finds nothing due.

    A slow evaluation does not overwrite a concurrent change.
    """
    alarm = harness.create_alarm(metric_alarm())
    metrics.values, evaluated_counts = (60, 70), list[int]()

    async def meanwhile() -> None:
        metrics.meanwhile = None
        evaluated_counts.append(await Evaluator(harness.meterd).evaluate_due())
        async with harness.database.write() as db:
            row = await rows.by_id(db, alarms.TABLE, alarm["alarm_id"])
            assert row is not None
            await alarms.set_state(db, harness.meterd, row, "ok", alarms.Actor("", ""))

    metrics.meanwhile = meanwhile
    assert evaluate_and_show(harness, alarm)["state_reason"] == "Manually set via API"
    assert evaluated_counts == [0]
    assert evaluate_and_show(harness, alarm)["state"] == "alarm"


def test_slow_alarms_delay_only_their_own_project(
    harness: TelemetryHarness, metrics: WatchedMetrics, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Projects take turns, and alarms that were not started in time remain due."""
    monkeypatch.setattr(evaluator, "PASS_TIME_LIMIT_S", 0.3)
    monkeypatch.setattr(evaluator, "BATCH_SIZE", 20)
    many = [
        harness.create_alarm(metric_alarm({"metrics": [metrics.add_metric()]})) for _ in range(40)
    ]
    other_alarm = harness.create_alarm(
        metric_alarm({"metrics": [metrics.add_metric("other")]}), who="other"
    )

    async def slowly() -> None:
        if metrics.requests[-1][3] == PROJECTS["demo"]:
            await asyncio.sleep(0.1)

    metrics.values, metrics.meanwhile = (60, 70), slowly
    harness.env.advance(61)
    harness.run(Evaluator(harness.meterd).evaluate_due())
    assert harness.show_alarm(other_alarm)["state"] == "alarm"
    states = [harness.show_alarm(alarm)["state"] for alarm in many]
    assert 0 < states.count("alarm") < 10
    metrics.meanwhile = None
    while harness.run(Evaluator(harness.meterd).evaluate_due()):
        pass
    assert {harness.show_alarm(alarm)["state"] for alarm in many} == {"alarm"}
