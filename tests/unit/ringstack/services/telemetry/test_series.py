"""Tests of remote-write series: visibility, validation and alarms on them."""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import cramjam
import msgspec
import pytest

from core.sql import rows
from ringstack.services.telemetry.prometheus import remote_write, series
from ringstack.services.telemetry.prometheus.scrape import Scrape, ScrapedSample
from ringstack.services.telemetry.prometheus.series import TenantScope
from ringstack.services.telemetry.promql.errors import QueryError
from tests.support.databases import recorded_statements
from tests.support.remote_write import encode_series
from tests.support.services.compute_harness import PROJECTS, InProcessLink
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.unit.ringstack.services.telemetry.measurements import (
    get_prometheus,
    remote_write_samples,
)

UP = {"__name__": "up", "job": "web"}
FORM = "application/x-www-form-urlencoded"


def test_project_sees_only_its_own_series(harness: TelemetryHarness) -> None:
    assert remote_write_samples(harness, UP, 1).status == 204
    assert get_prometheus(harness, "query", query="up")["result"][0]["metric"] == UP
    for query in ("up", '{__name__=~".+"}', 'up or {job="web"}', "absent(up) == 0"):
        assert get_prometheus(harness, "query", who="other", query=query)["result"] == []
    assert get_prometheus(harness, "labels", who="other") == []
    assert get_prometheus(harness, "label/job/values", who="other") == []
    assert get_prometheus(harness, "series", who="other", **{"match[]": "up"}) == []
    assert remote_write_samples(harness, UP, 7, 8, who="admin").status == 204
    for query in ("up", "max_over_time(up[5m])"):
        (result,) = get_prometheus(harness, "query", who="admin", query=query)["result"]
        assert result["value"][1] == "8"


def test_readers_cannot_write_series(harness: TelemetryHarness) -> None:
    assert remote_write_samples(harness, {"__name__": "unsent"}, 1, who="demo:reader").status == 403
    assert get_prometheus(harness, "query", who="demo:reader", query="unsent")["result"] == []


def test_resent_samples_are_stored_once(harness: TelemetryHarness) -> None:
    now_ms = harness.meterd.now_us() // 1000
    raw = encode_series([({"__name__": "again"}, [(now_ms - 60_000, 1), (now_ms, 1)])])
    for _ in range(2):
        assert harness.call("POST", "/api/v1/write", raw=raw, prefix="/prometheus").status == 204
    assert (
        get_prometheus(harness, "query", query="count_over_time(again[1h])")["result"][0]["value"][
            1
        ]
        == "2"
    )


@pytest.mark.parametrize(
    "labels",
    [
        {},
        {"job": "a"},
        {"__name__": "a b"},
        UP | {"a-b": "c"},
        UP | {"a": "b" * 3000},
        {"__name__": "ceilometer_cpu"},
    ],
)
def test_invalid_labels_are_rejected(harness: TelemetryHarness, labels: dict[str, str]) -> None:
    assert remote_write_samples(harness, labels, 1).status == 400


@pytest.mark.parametrize(
    ("labels", "ahead_s"),
    [
        ({}, 0),
        (UP | {"a": "b" * 3000}, 0),
        ({"__name__": "ceilometer_cpu"}, 0),
        ({"__name__": "beside"}, 3600),
        ({"__name__": "beside"}, 1 << 50),
    ],
)
def test_invalid_series_does_not_block_others_in_the_request(
    harness: TelemetryHarness, labels: dict[str, str], ahead_s: int
) -> None:
    """Prometheus sends thousands of series per request and never resends a rejected one."""
    now_ms = harness.meterd.now_us() // 1000
    sent = [(labels, [(now_ms + 1000 * ahead_s, 1)]), ({"__name__": "beside"}, [(now_ms, 2)])]
    reply = harness.call("POST", "/api/v1/write", raw=encode_series(sent), prefix="/prometheus")
    assert (reply.status, reply.body["errorType"]) == (400, "bad_data")
    harness.env.advance(1)
    assert get_prometheus(harness, "query", query="beside")["result"][0]["value"][1] == "2"


def test_project_at_its_series_limit_can_write_existing_series(
    harness: TelemetryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert remote_write_samples(harness, {"__name__": "first"}, 1).status == 204
    monkeypatch.setattr(series, "SERIES_MAX", 1)
    harness.env.advance(60)
    now_ms = harness.meterd.now_us() // 1000
    sent = [({"__name__": name}, [(now_ms, 2)]) for name in ("one_more", "first")]
    reply = harness.call("POST", "/api/v1/write", raw=encode_series(sent), prefix="/prometheus")
    assert reply.status == 400
    assert get_prometheus(harness, "query", query="first")["result"][0]["value"][1] == "2"
    assert get_prometheus(harness, "query", query="one_more")["result"] == []


def test_inactive_series_are_purged(tmp_path: Path) -> None:
    """Short-lived programs would otherwise use up the project's series limit."""
    harness = TelemetryHarness(tmp_path)
    for name in ("gone", "stays"):
        assert remote_write_samples(harness, {"__name__": name}, 1).status == 204
    for _ in range(32):
        assert harness.run(series.purge_expired(harness.meterd)) == 0
        harness.env.advance(86_400)
        assert remote_write_samples(harness, {"__name__": "stays"}, 1).status == 204
    harness.env.advance(60)
    assert harness.run(series.purge_expired(harness.meterd)) == 1
    assert len(harness.run(harness.points.metric_ids())) == 1
    assert get_prometheus(harness, "series", **{"match[]": '{__name__=~".+"}'}) == [
        {"__name__": "stays"}
    ]
    assert remote_write_samples(harness, {"__name__": "gone"}, 3).status == 204
    assert get_prometheus(harness, "query", query="gone")["result"][0]["value"][1] == "3"
    harness.close()


def test_remote_write_v2_body_is_rejected(harness: TelemetryHarness) -> None:
    kind = "application/x-protobuf;proto=io.prometheus.write.v2.Request"
    raw = encode_series([(UP, [(1, 1)])])
    reply = harness.call("POST", "/api/v1/write", raw=raw, prefix="/prometheus", content_type=kind)
    assert reply.status == 415


@pytest.mark.parametrize(
    "body",
    [b"", b"\xff", b"\xff\xff\xff\xff\x7f", b"\x05hello", encode_series([(UP, [(1, 1)])])[:-3]],
)
def test_undecodable_body_is_rejected(harness: TelemetryHarness, body: bytes) -> None:
    reply = harness.call("POST", "/api/v1/write", raw=body, prefix="/prometheus")
    assert (reply.status, reply.body["errorType"]) == (400, "bad_data")


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("query", {}),
        ("query", {"query": "("}),
        ("query", {"query": "(" * 9000}),
        ("query", {"query": "up", "time": "soon"}),
        ("query", {"query": "up", "time": "1e999"}),
        ("query", {"query": 'up{a=~"("}'}),
        ("query_range", {"query": "up"}),
        ("query_range", {"query": "up", "start": 2, "end": 1, "step": 1}),
        ("query_range", {"query": "up", "start": 0, "end": 1e9, "step": 1}),
        ("query_range", {"query": "up", "start": 0, "end": 1, "step": 0}),
        ("series", {}),
        ("labels", {"start": "soon"}),
        ("series", {"match[]": "1 + 1"}),
        ("label/a-b/values", {}),
    ],
)
def test_invalid_query_returns_400_with_a_message(
    harness: TelemetryHarness, path: str, fields: dict[str, Any]
) -> None:
    status, message = get_prometheus(harness, path, **fields)
    assert status == 400
    assert message


def test_newer_protocol_is_not_treated_as_an_empty_request(harness: TelemetryHarness) -> None:
    kind = "application/x-protobuf;proto=io.prometheus.write.v2.Request"
    raw = encode_series([(UP, [(1, 1)])])
    reply = harness.call("POST", "/api/v1/write", raw=raw, prefix="/prometheus", content_type=kind)
    assert reply.status == 415


def test_query_can_be_sent_as_a_form(harness: TelemetryHarness) -> None:
    raw = urlencode({"query": "1 + 1"}).encode()
    reply = harness.call("POST", "/api/v1/query", raw=raw, prefix="/prometheus", content_type=FORM)
    assert reply.body["data"]["result"][1] == "2"


def test_cloud_metrics_are_named_as_in_ceilometers_exporter(harness: TelemetryHarness) -> None:
    resource = {
        "id": "11111111-2222-3333-4444-555555555555",
        "project_id": "d" * 32,
        "metrics": {"disk.root.size": {"archive_policy_name": "low", "unit": "GB"}},
    }
    created = harness.metric("POST", "/v1/resource/generic", resource, who="admin")
    assert created.status == 201, created
    metric = created.body["metrics"]["disk.root.size"]
    now = harness.meterd.now_us() / 1_000_000
    measures = [{"timestamp": now, "value": 4}]
    assert (
        harness.metric("POST", f"/v1/metric/{metric}/measures", measures, who="admin").status == 202
    )
    (result,) = get_prometheus(harness, "query", query='ceilometer_disk_root_size{unit="GB"}')[
        "result"
    ]
    assert result["value"][1] == "4"
    assert result["metric"]["resource"] == resource["id"]
    assert (
        get_prometheus(harness, "query", who="other", query="ceilometer_disk_root_size")["result"]
        == []
    )


def test_resources_with_the_same_name_have_distinct_series(harness: TelemetryHarness) -> None:
    """Two users of a project may reuse a name, and administrators query all projects."""
    resource = {
        "id": "alike",
        "project_id": PROJECTS["demo"],
        "metrics": {"0@if-0.size": {"archive_policy_name": "low"}},
    }
    for caller in ("demo", "admin"):
        created = harness.metric("POST", "/v1/resource/generic", resource, who=caller)
        assert created.status == 201, created
        metric = created.body["metrics"]["0@if-0.size"]
        measures = [{"timestamp": harness.meterd.now_us() / 1_000_000, "value": 4}]
        assert (
            harness.metric("POST", f"/v1/metric/{metric}/measures", measures, who=caller).status
            == 202
        )
    query = "max_over_time(ceilometer_0_if_0_size[5m])"
    results = get_prometheus(harness, "query", who="admin", query=query)["result"]
    assert len(results) == 2
    assert all(series.LABEL.fullmatch(name) for result in results for name in result["metric"])


@pytest.mark.parametrize(("label", "first"), [("resource", "1"), ("instance", "2")])
def test_query_for_one_resource_reads_no_other_rows(
    harness: TelemetryHarness, label: str, first: str
) -> None:
    """The `instance` label matches a server's disks, and a standalone resource itself."""
    server, disk, other = (f"{first}{number}111111-2222-3333-4444-555555555555" for number in "abc")
    metrics = {}
    for name in (server, disk, other):
        kind = "instance_disk" if name == disk else "generic"
        resource_body = {"id": name, "metrics": {"near": {"archive_policy_name": "low"}}}
        part = {"instance_id": server, "name": "vda"} if name == disk else {}
        created = harness.metric("POST", f"/v1/resource/{kind}", resource_body | part, who="admin")
        metrics[name] = created.body["metrics"]["near"]
    sent = {
        resource_id: {"__name__": "near", label: resource_id} for resource_id in (server, other)
    }
    cached = harness.run(series.resolve_ids(harness.meterd, PROJECTS["admin"], sent))
    with recorded_statements() as statements:
        scope = TenantScope(PROJECTS["admin"], all_projects=True)
        matches = harness.run(series.find_matching(harness.database, scope, [(label, "=", server)]))
    sql_parameters = [str(values) for _, values in statements]
    names = (server, disk) if label == "instance" else (server,)
    assert {match.metric_id for match in matches} == {
        cached[server].metric_id,
        *map(metrics.get, names),
    }
    ids = metrics[server], metrics[other], cached[other].metric_id
    assert [metric_id in str(sql_parameters) for metric_id in ids] == [True, False, False]


def test_equality_matcher_finds_the_same_series_as_a_regex(
    harness: TelemetryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only equality is filtered in the database.

    The results must agree for any attribute type, and for any read order of two resources with the
    same name.
    """
    monkeypatch.setattr(series, "BATCH_SIZE", 1)
    kind = {"name": "flagged", "attributes": {"instance_id": {"type": "bool", "required": True}}}
    assert harness.metric("POST", "/v1/resource_type", kind, who="admin").status == 201
    metrics = {f"same{number}": {"archive_policy_name": "low"} for number in range(8)}
    resource_body = {
        "id": "twin",
        "project_id": PROJECTS["demo"],
        "instance_id": True,
        "metrics": metrics,
    }
    for caller in ("demo", "admin"):
        assert (
            harness.metric("POST", "/v1/resource/flagged", resource_body, who=caller).status == 201
        )
    harness.run(
        series.resolve_ids(harness.meterd, PROJECTS["demo"], {"odd": UP | {"instance": "1"}})
    )

    def search(project: str, *matcher: str) -> list[series.Series]:
        label, operator, value = matcher
        scope = TenantScope(PROJECTS[project], all_projects=project == "admin")
        return list(
            harness.run(series.find_matching(harness.database, scope, [(label, operator, value)]))
        )

    for label, value in itertools.product(series.RESOURCE_LABELS, ("twin", "True", "1", "")):
        for caller in ("demo", "admin", "other"):
            assert search(caller, label, "=", value) == search(caller, label, "=~", value)
    assert [
        len(search(project_name, "resource", "=", "twin")) for project_name in ("demo", "other")
    ] == [16, 0]


def test_alarm_can_evaluate_remote_write_series(harness: TelemetryHarness) -> None:
    rule = {"query": "up", "comparison_operator": "lt", "threshold": 1}
    alarm = harness.create_alarm({"name": "down", "type": "prometheus", "prometheus_rule": rule})
    for value, state in ((1, "ok"), (0, "alarm")):
        harness.env.advance(61)
        remote_write_samples(harness, UP, value)
        harness.evaluate_alarms()
        assert harness.show_alarm(alarm)["state"] == state


def test_node_process_metrics_are_visible_only_to_admins(harness: TelemetryHarness) -> None:
    link = InProcessLink(harness, "host1")
    link.app = harness.apps["/prometheus"]
    samples = [ScrapedSample({"__name__": "ringstack_busy", "process": "apid"}, 0.5)]
    scrape = msgspec.json.encode(Scrape(harness.meterd.now_us() // 1000, samples))
    assert harness.run(link.call("POST", "/prometheus/node/host1", scrape)).status == 204
    assert harness.run(link.call("POST", "/prometheus/node/host2", scrape)).status == 403
    assert (
        harness.call("POST", "/node/host1", raw=scrape, prefix="/prometheus", who="admin").status
        == 403
    )
    assert len(get_prometheus(harness, "query", who="admin", query="ringstack_busy")["result"]) == 1
    assert get_prometheus(harness, "query", query="ringstack_busy")["result"] == []


def test_series_lookup_yields_to_other_tasks(harness: TelemetryHarness) -> None:
    """All services share the process that runs the lookup."""

    def row(number: int) -> dict[str, Any]:
        labels = {"__name__": "many", "number": str(number)}
        columns = {"project_id": PROJECTS["other"], "name": "many", "digest": str(number)}
        return {
            "id": harness.meterd.new_id(),
            **columns,
            "labels": labels,
            "created_us": 1,
            "seen_us": 1,
        }

    async def run_lookup() -> tuple[int, int]:
        async with harness.database.write() as db:
            await rows.insert_all(db, series.SERIES, [row(number) for number in range(3000)])
        matchers = [("number", "=~", "1.*")]
        lookup_task = asyncio.create_task(
            series.find_matching(
                harness.database, TenantScope(PROJECTS["other"], all_projects=False), matchers
            )
        )
        turns = 0
        while not lookup_task.done():
            await asyncio.sleep(0)
            turns += 1
        return len(await lookup_task), turns

    match_count, turns = harness.run(run_lookup())
    assert match_count == 1111
    assert turns > 5
    assert get_prometheus(harness, "query", query="many")["result"] == []


def test_slow_query_returns_a_timeout_error(harness: TelemetryHarness) -> None:
    status, message = get_prometheus(harness, "query", query="up", timeout="0.001")
    assert (status, message) == (503, "query timed out in expression evaluation")


@pytest.mark.parametrize("candidate", [b"\x1a\x00", b"\x0a\x00", b"\x0a\x02\x0a\x00"])
def test_highly_compressed_body_causes_only_bounded_work(
    harness: TelemetryHarness, candidate: bytes
) -> None:
    raw = bytes(cramjam.snappy.compress_raw(candidate * 1_100_000))
    assert len(raw) < 250_000
    reply = harness.call("POST", "/api/v1/write", raw=raw, prefix="/prometheus")
    assert (reply.status, "the request has more than" in reply.body["error"]) == (400, True)


def test_series_per_request_are_limited() -> None:
    sent = remote_write.decode_request(bytes(cramjam.snappy.compress_raw(b"\x0a\x00" * 900_000)))
    with pytest.raises(QueryError, match="more than 20000 series"):
        list(sent)


def test_decoder_yields_within_one_long_series() -> None:
    sent = list(
        remote_write.decode_request(encode_series([(UP, [(at, 1) for at in range(10_000)])]))
    )
    assert sent.count(None) >= 10
    assert [len(decoded_series.values) for decoded_series in sent if decoded_series] == [10_000]


def test_metadata_only_request_is_accepted(harness: TelemetryHarness) -> None:
    """Prometheus sends its metadata in separate requests."""
    raw = bytes(cramjam.snappy.compress_raw(b"\x1a\x02\x08\x01"))
    assert harness.call("POST", "/api/v1/write", raw=raw, prefix="/prometheus").status == 204


def test_matchers_per_selector_are_limited(harness: TelemetryHarness) -> None:
    status, message = get_prometheus(harness, "query", query="up{" + 'a=~".*",' * 101 + "}")
    assert (status, "matchers" in message) == (400, True)


@pytest.mark.parametrize(
    ("times", "matches"),
    [
        ({}, ["both", "new", "old"]),
        ({"start": -100}, ["both", "new"]),
        ({"end": -100}, ["both", "old"]),
        ({"start": -90_000, "end": -90_000}, ["both", "old"]),
        ({"start": -89_999, "end": -1}, []),
        ({"start": 1}, []),
    ],
)
def test_series_and_labels_are_filtered_by_time_range(
    harness: TelemetryHarness, times: dict[str, int], matches: list[str]
) -> None:
    now_s, name = harness.meterd.now_us() // 1_000_000, "timed" + harness.meterd.new_id()[:8]
    ages = {"old": [90_000], "new": [0], "both": [90_000, 0]}
    sent = [
        (
            {"__name__": name, "age": age, age: "1"},
            [((now_s - age_s) * 1000, 1) for age_s in sample_ages],
        )
        for age, sample_ages in ages.items()
    ]
    assert (
        harness.call("POST", "/api/v1/write", raw=encode_series(sent), prefix="/prometheus").status
        == 204
    )
    params: dict[str, Any] = {"match[]": name} | {key: now_s + at for key, at in times.items()}
    assert (
        sorted(labels["age"] for labels in get_prometheus(harness, "series", **params)) == matches
    )
    assert get_prometheus(harness, "label/age/values", **params) == matches
    assert [
        label for label in get_prometheus(harness, "labels", **params) if label in ages
    ] == matches


def test_unbounded_time_range_of_the_prometheus_client_is_accepted(
    harness: TelemetryHarness,
) -> None:
    assert remote_write_samples(harness, {"__name__": "always"}, 1).status == 204
    first, last = "-292273086-05-16T16:47:06Z", "292277025-08-18T07:12:54.999999999Z"
    for times in ({"start": first, "end": last}, {"end": "9999999999999"}):
        assert "always" in get_prometheus(harness, "label/__name__/values", **times)
    for times in ({"start": last}, {"end": first}):
        assert get_prometheus(harness, "label/__name__/values", **times) == []
