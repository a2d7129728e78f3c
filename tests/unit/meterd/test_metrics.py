"""Metrics and their measures, one by one and in batches."""

from __future__ import annotations

from typing import Any

import pytest

from meterd.metrics.app import sweep
from tests.support.gnocchi_harness import GnocchiSite

MINUTE = {"name": "minute", "definition": [{"granularity": "1 minute", "points": 3}]}
FOUR = [{"timestamp": f"2020-01-01T00:0{number}:30", "value": number} for number in range(4)]


@pytest.fixture(autouse=True)
def policy(metric: GnocchiSite) -> None:
    """What all metrics here have."""
    assert metric.ask("POST", "/archive_policy", MINUTE, who="root").status == 201


def make(metric: GnocchiSite, who: str = "ann", **more: Any) -> str:
    reply = metric.ask("POST", "/metric", {"archive_policy_name": "minute", **more}, who=who)
    assert reply.status == 201, reply
    return str(reply.body["id"])


def measure(metric: GnocchiSite, name: str, measures: Any = FOUR, who: str = "ann") -> int:
    return metric.ask("POST", f"/metric/{name}/measures", measures, who=who).status


def values(metric: GnocchiSite, name: str, query: str = "") -> list[float]:
    return [one[2] for one in metric.ask("GET", f"/metric/{name}/measures{query}").body]


def test_measures_can_be_read_as_soon_as_they_are_taken(metric: GnocchiSite) -> None:
    name = make(metric)
    assert measure(metric, name) == 202
    found = metric.ask("GET", f"/metric/{name}/measures").body
    assert found[0] == ["2020-01-01T00:01:00+00:00", 60.0, 1.0]
    assert [one[2] for one in found] == [1, 2, 3]


def test_a_longer_policy_shows_what_was_hidden(metric: GnocchiSite) -> None:
    name = make(metric)
    measure(metric, name)
    longer = {"definition": [{"granularity": 60, "points": 9}]}
    assert metric.ask("PATCH", "/archive_policy/minute", longer, who="root").status == 200
    assert values(metric, name) == [0, 1, 2, 3]


def test_sending_measures_again_changes_nothing(metric: GnocchiSite) -> None:
    name = make(metric)
    measure(metric, name)
    measure(metric, name)
    assert values(metric, name, "?aggregation=count") == [1, 1, 1]


def test_strangers_neither_read_nor_write_nor_see(metric: GnocchiSite) -> None:
    name = make(metric)
    assert measure(metric, name, who="eve") == 403
    assert metric.ask("GET", f"/metric/{name}/measures", who="eve").status == 403
    assert metric.ask("DELETE", f"/metric/{name}", who="eve").status == 403
    assert metric.ask("GET", "/metric", who="eve").body == []
    batch = metric.ask("POST", "/batch/metrics/measures", {name: FOUR}, who="eve")
    tree = {"operations": ["metric", name, "mean"]}
    assert (batch.status, metric.ask("POST", "/aggregates", tree, who="eve").status) == (403, 403)


def test_the_owner_of_a_resource_reads_its_metrics(metric: GnocchiSite) -> None:
    made = {"id": "x", "project_id": "of-bob", "metrics": {"cpu": {}}}
    made = metric.ask("POST", "/resource/generic", made, who="root").body
    name = made["metrics"]["cpu"]
    assert [one["id"] for one in metric.ask("GET", "/metric", who="bob").body] == [name]
    assert metric.ask("GET", f"/metric/{name}/measures", who="bob").status == 200
    assert measure(metric, name, who="bob") == 403


def test_a_removed_metric_leaves_no_points(metric: GnocchiSite) -> None:
    name = make(metric)
    measure(metric, name)
    assert metric.ask("DELETE", f"/metric/{name}").status == 204
    assert metric.run(metric.points.metric_ids()) == []


def test_points_that_a_crash_has_left_are_swept(metric: GnocchiSite) -> None:
    kept, lost = make(metric), make(metric)
    for name in (kept, lost):
        measure(metric, name)
    table = metric.points._series
    metric.ask("DELETE", f"/metric/{lost}")
    table[lost] = table[kept]  # as if the process had ended after the row was gone
    assert metric.run(sweep(metric.service)) == 1
    assert metric.run(metric.points.metric_ids()) == [kept]


def test_a_batch_makes_metrics_that_are_missing(metric: GnocchiSite) -> None:
    metric.ask("POST", "/resource/generic", {"id": "x"})
    body = {"x": {"cpu": {"archive_policy_name": "minute", "measures": FOUR}}}
    path = "/batch/resources/metrics/measures"
    assert metric.ask("POST", path, body).status == 400
    assert metric.ask("POST", f"{path}?create_metrics=true", body).status == 202
    assert len(metric.ask("GET", "/resource/generic/x/metric/cpu/measures").body) == 3


def test_nobody_gives_metrics_to_a_strangers_resource(metric: GnocchiSite) -> None:
    made = metric.ask("POST", "/resource/generic", {"id": "x"}).body["id"]
    path = "/batch/resources/metrics/measures?create_metrics=true"
    assert metric.ask("POST", path, {made: {"cpu": FOUR}}, who="eve").status == 403
    assert (
        metric.ask("POST", f"/resource/generic/{made}/metric", {"a": {}}, who="eve").status == 403
    )
    theirs = {"name": "cpu", "resource_id": made}
    assert metric.ask("POST", "/metric", theirs, who="eve").status == 403


def test_nobody_takes_a_strangers_metric_into_his_resource(metric: GnocchiSite) -> None:
    body = {"id": "x", "metrics": {"cpu": make(metric)}}
    assert metric.ask("POST", "/resource/generic", body, who="eve").status == 400


@pytest.mark.parametrize(
    "measures",
    [
        [{"timestamp": "2020-01-01"}],
        [{"timestamp": 1, "value": "much"}],
        [{"timestamp": 1, "value": "nan"}],
        [{"timestamp": "1960-01-01", "value": 1}],
        [{"timestamp": "9999-01-01", "value": 1}],
        [{"timestamp": 1, "value": 1}, {"timestamp": "2020-01-01", "value": 1}],
        {"timestamp": 1, "value": 1},
        [[1, 1]],
    ],
)
def test_what_is_no_measure_is_refused(metric: GnocchiSite, measures: Any) -> None:
    assert measure(metric, make(metric), measures) == 400


def test_a_policy_in_use_stays(metric: GnocchiSite) -> None:
    name = make(metric)
    assert metric.ask("DELETE", "/archive_policy/minute", who="root").status == 400
    metric.ask("DELETE", f"/metric/{name}")
    assert metric.ask("DELETE", "/archive_policy/minute", who="root").status == 204


def test_refusals_are_pages_for_who_wants_pages(metric: GnocchiSite) -> None:
    made = {"name": "<b>"}
    page = metric.ask("POST", "/archive_policy_rule", made, who="root", accept="text/html")
    assert page.headers["content-type"].startswith("text/html")
    gone = metric.ask("GET", "/archive_policy/%3Cb%3E", accept="*/*")
    assert b"Archive policy &lt;b&gt; does not exist" in gone.raw


def test_measures_of_one_metric_come_under_one_name(metric: GnocchiSite) -> None:
    """Two ways of writing an id would be two lists, of which one was lost."""
    name = make(metric)
    body = {name: FOUR, name.upper(): FOUR}
    assert metric.ask("POST", "/batch/metrics/measures", body).status == 400


def test_a_search_has_as_many_conditions_as_databases_take(metric: GnocchiSite) -> None:
    def search(count: int) -> int:
        several = [{"=": {"user_id": str(number)}} for number in range(count)]
        return metric.ask("POST", "/search/resource/generic", {"or": several}).status

    assert search(890) == 200
    assert search(1100) == 400
