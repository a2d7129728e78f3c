"""Tests of the Ceilometer API, through which each project reads its own samples."""

from __future__ import annotations

import contextlib
import re
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from core.timestamps import format_naive_short
from ringstack.services.telemetry.collection.resource_registry import (
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from ringstack.services.telemetry.samples.api import Samples
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.identity_harness import Reply
from tests.support.services.telemetry_harness import TelemetryHarness

START_US, MINUTE_US = 1_700_000_000_000_000, 60_000_000
SIZES = {"a": ("demo", (1, 2, 4, 8)), "b": ("demo", (10, 20)), "c": ("other", (100,))}
PAGE = Path(__file__).parents[5] / "docs" / "reference/conformance-telemetry.md"


@pytest.fixture(scope="module")
def private_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TelemetryHarness]:
    """A harness with volumes whose size grows every minute."""
    with contextlib.closing(TelemetryHarness(tmp_path_factory.mktemp("samples"))) as harness:
        registry = ResourceRegistry(harness.meterd)
        for name, (project, sizes) in SIZES.items():
            volume = MeteredResource(
                "volume", name, PROJECTS[project], project, START_US, {"display_name": name * 2}
            )
            for number, size in enumerate(sizes):
                sample = ResourceSample(
                    volume, START_US + number * MINUTE_US, {"volume.size": size}
                )
                harness.run(registry.write([sample]))
        yield harness


def minute(number: int) -> str:
    """Return the timestamp `number` minutes after the first sample."""
    return str(format_naive_short(START_US + number * MINUTE_US))


def get_metering(
    harness: TelemetryHarness, path: str, *q: tuple[str, str, str], who: str = "demo", **more: Any
) -> Reply:
    """Send a GET request with conditions given as (field, operator, value)."""
    pairs = [
        pair
        for condition in q
        for pair in zip(("q.field", "q.op", "q.value"), condition, strict=True)
    ]
    query = urlencode([*pairs, *more.items()], doseq=True)
    return harness.call("GET", f"/v2/{path}?{query}", who=who, prefix="/metering")


def test_resources_link_to_their_meters(private_harness: TelemetryHarness) -> None:
    (resource,) = get_metering(
        private_harness, "resources", ("metadata.display_name", "eq", "bb")
    ).body
    assert resource == get_metering(private_harness, "resources/b").body
    assert [link["rel"] for link in resource["links"]] == ["self", "volume.size"]
    path = resource["links"][1]["href"].partition("/metering")[2]
    samples = private_harness.call("GET", path, prefix="/metering").body
    assert [(sample["counter_volume"], sample["counter_unit"]) for sample in samples] == [
        (20, "GiB"),
        (10, "GiB"),
    ]
    assert (
        len(get_metering(private_harness, "resources", meter_links=0, limit=1).body[0]["links"])
        == 1
    )
    assert get_metering(private_harness, "resources", ("timestamp", "lt", minute(0))).body == []


def test_meters_are_listed_by_resource_or_by_name(private_harness: TelemetryHarness) -> None:
    assert sorted(
        meter["resource_id"] for meter in get_metering(private_harness, "meters").body
    ) == ["a", "b"]
    (unique_meter,) = get_metering(private_harness, "meters", unique=True).body
    assert (unique_meter["name"], unique_meter["type"], unique_meter["resource_id"]) == (
        "volume.size",
        "gauge",
        None,
    )


def test_samples_are_listed_newest_first_and_have_ids(private_harness: TelemetryHarness) -> None:
    assert [
        sample["volume"] for sample in get_metering(private_harness, "samples", limit=2).body
    ] == [8, 4]
    samples = get_metering(
        private_harness, "samples", ("timestamp", "gt", minute(0)), ("timestamp", "le", minute(1))
    ).body
    assert sorted(sample["volume"] for sample in samples) == [2, 20]
    assert get_metering(private_harness, f"samples/{samples[0]['id']}").body == samples[0]
    assert get_metering(private_harness, f"samples/{samples[0]['id']}", who="other").status == 404
    assert get_metering(private_harness, f"samples/{samples[0]['id'][:-1]}1").status == 404


def test_statistics_cover_all_samples(private_harness: TelemetryHarness) -> None:
    path, sizes = "meters/volume.size/statistics", (1, 2, 4, 8, 10, 20)
    (totals,) = get_metering(private_harness, path).body
    assert [totals[name] for name in ("count", "sum", "min", "max", "avg")] == [6, 45, 1, 20, 7.5]
    assert (totals["duration"], totals["period_end"], totals["groupby"]) == (180, minute(3), None)
    (totals,) = get_metering(private_harness, path, **{"aggregate.func": "stddev"}).body  # type: ignore[arg-type]
    assert totals["aggregate"] == {"stddev": pytest.approx(statistics.pstdev(sizes))}
    periods = get_metering(private_harness, path, period=120, groupby="resource_id").body
    sums = sorted(
        (period["groupby"]["resource_id"], period["period_start"], period["sum"])
        for period in periods
    )
    assert sums == [("a", minute(0), 3), ("a", minute(2), 12), ("b", minute(0), 30)]
    periods = get_metering(private_harness, path, ("timestamp", "ge", minute(-1)), period=120).body
    assert [period["sum"] for period in periods] == [11, 26, 8]


@pytest.mark.parametrize(
    "path",
    ["resources", "meters", "samples", "meters/volume.size", "meters/volume.size/statistics"],
)
def test_samples_of_other_projects_are_hidden(private_harness: TelemetryHarness, path: str) -> None:
    """Administrators can see all projects."""
    foreign_resource = "resource_id", "eq", "c"
    counts = [
        len(get_metering(private_harness, path, foreign_resource, who=caller).body)
        for caller in ("demo", "other", "admin")
    ]
    assert counts == [0, 1, 1]
    assert (
        get_metering(private_harness, path, who="demo:reader").body
        == get_metering(private_harness, path).body
    )
    assert get_metering(private_harness, path, ("project", "eq", PROJECTS["other"])).status == 401
    assert get_metering(private_harness, "resources/c").status == 404


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("samples?q.field=colour&q.value=red", 400),
        ("samples?q.field=meter&q.op=gt&q.value=a", 400),
        ("samples?q.field=timestamp&q.op=gt&q.value=soon", 400),
        ("samples?q.field=timestamp&q.op=gt&q.value=9999-01-01", 200),
        ("samples?q.field=timestamp&q.op=lt&q.value=0001-01-02", 200),
        ("samples?limit=0", 400),
        ("samples?marker=a", 400),
        ("samples/00000000-0000-0000-0000-000000000000-9999999999999999999", 404),
        ("meters/cpu/statistics?period=-1", 400),
        ("meters/cpu/statistics?groupby=colour", 400),
        ("meters/cpu/statistics?aggregate.func=cardinality", 400),
        ("meters/cpu/statistics?period=60", 200),
        ("query/samples", 501),
        ("events", 501),
    ],
)
def test_invalid_or_unsupported_queries_are_rejected(
    private_harness: TelemetryHarness, query: str, status: int
) -> None:
    reply = private_harness.call("GET", f"/v2/{query}", prefix="/metering")
    assert reply.status == status, reply
    assert reply.body == [] or "faultstring" in reply.body["error_message"]


def test_page_lists_every_operation_and_posting_samples_is_unsupported(
    private_harness: TelemetryHarness,
) -> None:
    listed = re.findall(r"^\| `([A-Z]+ /[^`]*)` \|", PAGE.read_text(), re.MULTILINE)
    routes = [f"{route.method} {route.path}" for route in Samples(private_harness.meterd).routes()]
    assert sorted(listed) == sorted(routes)
    assert [operation for operation in routes if not operation.startswith("GET")] == [
        "POST /v2/meters/{name}"
    ]
    assert private_harness.call("POST", "/v2/meters/cpu", [{}], prefix="/metering").status == 501
