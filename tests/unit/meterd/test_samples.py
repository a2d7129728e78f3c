"""Ceilometer's own API: what the cloud has measured, each project its own."""

from __future__ import annotations

import contextlib
import re
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from meterd.alarms.alarms import time_text
from meterd.collection.resource_registry import MeteredResource, ResourceRegistry, ResourceSample
from meterd.collection.settings import SettingsFile
from meterd.samples.api import Samples
from tests.support.compute_harness import PROJECTS
from tests.support.identity_harness import Reply
from tests.support.telemetry_harness import MeterSite

START_US, MINUTE_US = 1_700_000_000_000_000, 60_000_000
SIZES = {"a": ("demo", (1, 2, 4, 8)), "b": ("demo", (10, 20)), "c": ("other", (100,))}
PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-telemetry.md"


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeterSite]:
    """Volumes that have grown, minute by minute."""
    with contextlib.closing(MeterSite(tmp_path_factory.mktemp("samples"))) as site:
        register = ResourceRegistry(site.meterd, SettingsFile(None))
        for name, (who, sizes) in SIZES.items():
            thing = MeteredResource(
                "volume", name, PROJECTS[who], who, START_US, {"display_name": name * 2}
            )
            for number, size in enumerate(sizes):
                one = ResourceSample(thing, START_US + number * MINUTE_US, {"volume.size": size})
                site.run(register.write([one]))
        yield site


def minute(number: int) -> str:
    """So many after the first sample."""
    return str(time_text(START_US + number * MINUTE_US))


def ask(
    site: MeterSite, path: str, *q: tuple[str, str, str], who: str = "demo", **more: Any
) -> Reply:
    """With conditions of field, operator and value."""
    pairs = [pair for one in q for pair in zip(("q.field", "q.op", "q.value"), one, strict=True)]
    query = urlencode([*pairs, *more.items()], doseq=True)
    return site.call("GET", f"/v2/{path}?{query}", who=who, prefix="/metering")


def test_resources_lead_to_their_meters(own: MeterSite) -> None:
    (one,) = ask(own, "resources", ("metadata.display_name", "eq", "bb")).body
    assert one == ask(own, "resources/b").body
    assert [link["rel"] for link in one["links"]] == ["self", "volume.size"]
    path = one["links"][1]["href"].partition("/metering")[2]
    found = own.call("GET", path, prefix="/metering").body
    assert [(one["counter_volume"], one["counter_unit"]) for one in found] == [
        (20, "GiB"),
        (10, "GiB"),
    ]
    assert len(ask(own, "resources", meter_links=0, limit=1).body[0]["links"]) == 1
    assert ask(own, "resources", ("timestamp", "lt", minute(0))).body == []


def test_meters_are_listed_by_resource_or_by_name(own: MeterSite) -> None:
    assert sorted(one["resource_id"] for one in ask(own, "meters").body) == ["a", "b"]
    (one,) = ask(own, "meters", unique=True).body
    assert (one["name"], one["type"], one["resource_id"]) == ("volume.size", "gauge", None)


def test_the_newest_samples_come_first_and_have_ids(own: MeterSite) -> None:
    assert [one["volume"] for one in ask(own, "samples", limit=2).body] == [8, 4]
    found = ask(own, "samples", ("timestamp", "gt", minute(0)), ("timestamp", "le", minute(1))).body
    assert sorted(one["volume"] for one in found) == [2, 20]
    assert ask(own, f"samples/{found[0]['id']}").body == found[0]
    assert ask(own, f"samples/{found[0]['id']}", who="other").status == 404
    assert ask(own, f"samples/{found[0]['id'][:-1]}1").status == 404


def test_statistics_are_of_all_samples(own: MeterSite) -> None:
    path, sizes = "meters/volume.size/statistics", (1, 2, 4, 8, 10, 20)
    (one,) = ask(own, path).body
    assert [one[name] for name in ("count", "sum", "min", "max", "avg")] == [6, 45, 1, 20, 7.5]
    assert (one["duration"], one["period_end"], one["groupby"]) == (180, minute(3), None)
    (one,) = ask(own, path, **{"aggregate.func": "stddev"}).body  # type: ignore[arg-type]
    assert one["aggregate"] == {"stddev": pytest.approx(statistics.pstdev(sizes))}
    found = ask(own, path, period=120, groupby="resource_id").body
    told = sorted((one["groupby"]["resource_id"], one["period_start"], one["sum"]) for one in found)
    assert told == [("a", minute(0), 3), ("a", minute(2), 12), ("b", minute(0), 30)]
    found = ask(own, path, ("timestamp", "ge", minute(-1)), period=120).body
    assert [one["sum"] for one in found] == [11, 26, 8]


@pytest.mark.parametrize(
    "path",
    ["resources", "meters", "samples", "meters/volume.size", "meters/volume.size/statistics"],
)
def test_nobody_sees_what_is_another_project_s(own: MeterSite, path: str) -> None:
    """But administrators."""
    theirs = "resource_id", "eq", "c"
    counts = [len(ask(own, path, theirs, who=who).body) for who in ("demo", "other", "admin")]
    assert counts == [0, 1, 1]
    assert ask(own, path, who="demo:reader").body == ask(own, path).body
    assert ask(own, path, ("project", "eq", PROJECTS["other"])).status == 401
    assert ask(own, "resources/c").status == 404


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
def test_what_cannot_be_answered_is_refused(own: MeterSite, query: str, status: int) -> None:
    reply = own.call("GET", f"/v2/{query}", prefix="/metering")
    assert reply.status == status, reply
    assert reply.body == [] or "faultstring" in reply.body["error_message"]


def test_the_page_lists_every_operation_and_none_changes_anything(own: MeterSite) -> None:
    listed = re.findall(r"^\| `([A-Z]+ /[^`]*)` \|", PAGE.read_text(), re.MULTILINE)
    routes = [f"{one.method} {one.path}" for one in Samples(own.meterd).routes()]
    assert sorted(listed) == sorted(routes)
    assert [one for one in routes if not one.startswith("GET")] == ["POST /v2/meters/{name}"]
    assert own.call("POST", "/v2/meters/cpu", [{}], prefix="/metering").status == 501
