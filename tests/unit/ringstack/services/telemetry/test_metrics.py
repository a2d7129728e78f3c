"""Tests of metrics and their measures, individually and in batches."""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.telemetry.metrics.metrics import sweep
from tests.support.services.gnocchi_harness import GnocchiHarness

MINUTE_POLICY = {"name": "minute", "definition": [{"granularity": "1 minute", "points": 3}]}
FOUR_MEASURES = [
    {"timestamp": f"2020-01-01T00:0{number}:30", "value": number} for number in range(4)
]


@pytest.fixture(autouse=True)
def policy(metric: GnocchiHarness) -> None:
    """Create the archive policy that all metrics in this module use."""
    assert metric.call_api("POST", "/archive_policy", MINUTE_POLICY, who="root").status == 201


def create_metric(metric: GnocchiHarness, who: str = "ann", **more: Any) -> str:
    reply = metric.call_api("POST", "/metric", {"archive_policy_name": "minute", **more}, who=who)
    assert reply.status == 201, reply
    return str(reply.body["id"])


def post_measures(
    metric: GnocchiHarness, metric_id: str, measures: Any = FOUR_MEASURES, who: str = "ann"
) -> int:
    return metric.call_api("POST", f"/metric/{metric_id}/measures", measures, who=who).status


def read_values(metric: GnocchiHarness, metric_id: str, query: str = "") -> list[float]:
    return [
        point[2] for point in metric.call_api("GET", f"/metric/{metric_id}/measures{query}").body
    ]


def test_measures_are_readable_immediately_after_writing(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    assert post_measures(metric, metric_id) == 202
    points = metric.call_api("GET", f"/metric/{metric_id}/measures").body
    assert points[0] == ["2020-01-01T00:01:00+00:00", 60.0, 1.0]
    assert [point[2] for point in points] == [1, 2, 3]


def test_extending_a_policy_reveals_older_points(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    post_measures(metric, metric_id)
    longer = {"definition": [{"granularity": 60, "points": 9}]}
    assert metric.call_api("PATCH", "/archive_policy/minute", longer, who="root").status == 200
    assert read_values(metric, metric_id) == [0, 1, 2, 3]


def test_resending_measures_is_idempotent(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    post_measures(metric, metric_id)
    post_measures(metric, metric_id)
    assert read_values(metric, metric_id, "?aggregation=count") == [1, 1, 1]


def test_other_projects_cannot_read_write_or_list_a_metric(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    assert post_measures(metric, metric_id, who="eve") == 403
    assert metric.call_api("GET", f"/metric/{metric_id}/measures", who="eve").status == 403
    assert metric.call_api("DELETE", f"/metric/{metric_id}", who="eve").status == 403
    assert metric.call_api("GET", "/metric", who="eve").body == []
    batch = metric.call_api(
        "POST", "/batch/metrics/measures", {metric_id: FOUR_MEASURES}, who="eve"
    )
    tree = {"operations": ["metric", metric_id, "mean"]}
    assert (batch.status, metric.call_api("POST", "/aggregates", tree, who="eve").status) == (
        403,
        403,
    )


def test_resource_owner_can_read_its_metrics(metric: GnocchiHarness) -> None:
    resource = {"id": "x", "project_id": "of-bob", "metrics": {"cpu": {}}}
    resource = metric.call_api("POST", "/resource/generic", resource, who="root").body
    metric_id = resource["metrics"]["cpu"]
    assert [listed["id"] for listed in metric.call_api("GET", "/metric", who="bob").body] == [
        metric_id
    ]
    assert metric.call_api("GET", f"/metric/{metric_id}/measures", who="bob").status == 200
    assert post_measures(metric, metric_id, who="bob") == 403


def test_deleting_a_metric_deletes_its_points(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    post_measures(metric, metric_id)
    assert metric.call_api("DELETE", f"/metric/{metric_id}").status == 204
    assert metric.run(metric.points.metric_ids()) == []


def test_points_orphaned_by_a_crash_are_swept(metric: GnocchiHarness) -> None:
    live, lost = create_metric(metric), create_metric(metric)
    for metric_id in (live, lost):
        post_measures(metric, metric_id)
    table = metric.points._series
    metric.call_api("DELETE", f"/metric/{lost}")
    table[lost] = table[live]  # Simulate a crash after the metric's row was deleted.
    assert metric.run(sweep(metric.service)) == 1
    assert metric.run(metric.points.metric_ids()) == [live]


def test_batch_creates_missing_metrics_on_request(metric: GnocchiHarness) -> None:
    metric.call_api("POST", "/resource/generic", {"id": "x"})
    body = {"x": {"cpu": {"archive_policy_name": "minute", "measures": FOUR_MEASURES}}}
    path = "/batch/resources/metrics/measures"
    assert metric.call_api("POST", path, body).status == 400
    assert metric.call_api("POST", f"{path}?create_metrics=true", body).status == 202
    assert len(metric.call_api("GET", "/resource/generic/x/metric/cpu/measures").body) == 3


def test_metrics_cannot_be_added_to_another_projects_resource(metric: GnocchiHarness) -> None:
    resource_id = metric.call_api("POST", "/resource/generic", {"id": "x"}).body["id"]
    path = "/batch/resources/metrics/measures?create_metrics=true"
    assert (
        metric.call_api("POST", path, {resource_id: {"cpu": FOUR_MEASURES}}, who="eve").status
        == 403
    )
    assert (
        metric.call_api(
            "POST", f"/resource/generic/{resource_id}/metric", {"a": {}}, who="eve"
        ).status
        == 403
    )
    metric_body = {"name": "cpu", "resource_id": resource_id}
    assert metric.call_api("POST", "/metric", metric_body, who="eve").status == 403


def test_another_projects_metric_cannot_be_attached_to_a_resource(metric: GnocchiHarness) -> None:
    body = {"id": "x", "metrics": {"cpu": create_metric(metric)}}
    assert metric.call_api("POST", "/resource/generic", body, who="eve").status == 400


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
def test_invalid_measures_are_rejected(metric: GnocchiHarness, measures: Any) -> None:
    assert post_measures(metric, create_metric(metric), measures) == 400


def test_archive_policy_in_use_cannot_be_deleted(metric: GnocchiHarness) -> None:
    metric_id = create_metric(metric)
    assert metric.call_api("DELETE", "/archive_policy/minute", who="root").status == 400
    metric.call_api("DELETE", f"/metric/{metric_id}")
    assert metric.call_api("DELETE", "/archive_policy/minute", who="root").status == 204


def test_errors_are_html_for_clients_that_accept_html(metric: GnocchiHarness) -> None:
    rule_body = {"name": "<b>"}
    page = metric.call_api(
        "POST", "/archive_policy_rule", rule_body, who="root", accept="text/html"
    )
    assert page.headers["content-type"].startswith("text/html")
    gone = metric.call_api("GET", "/archive_policy/%3Cb%3E", accept="*/*")
    assert b"Archive policy &lt;b&gt; does not exist" in gone.raw


def test_batch_with_two_spellings_of_a_metric_id_is_rejected(metric: GnocchiHarness) -> None:
    """Two spellings of one ID would give two lists, and one of them would be lost."""
    metric_id = create_metric(metric)
    body = {metric_id: FOUR_MEASURES, metric_id.upper(): FOUR_MEASURES}
    assert metric.call_api("POST", "/batch/metrics/measures", body).status == 400


def test_search_conditions_are_limited_to_the_database_maximum(metric: GnocchiHarness) -> None:
    def search(count: int) -> int:
        conditions = [{"=": {"user_id": str(number)}} for number in range(count)]
        return metric.call_api("POST", "/search/resource/generic", {"or": conditions}).status

    assert search(890) == 200
    assert search(1100) == 400
