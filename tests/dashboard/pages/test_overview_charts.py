"""The overview's charts show known traffic, and its summaries agree with other pages."""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import SERVICE
from core.errors import Unavailable
from core.observability.metrics import Metrics
from ringstack.dashboard.overview import resource_summaries, summary
from ringstack.dashboard.pages.telemetry.request_series import quantile
from ringstack.services.telemetry.collection.requests import RequestCounter
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.prometheus.scrape import Scrape, ScrapedSample, parse_exposition
from tests.dashboard.console_client import LoadedPage
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

PATH = "/console/overview/metrics"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("charts"), objects=True)
    env, start_us = harness.env, harness.env.wall_us()
    with pytest.MonkeyPatch.context() as patch:
        # The clock moves only with `advance`, so that rates are exact.
        patch.setattr(env, "wall_us", lambda: start_us + env.ahead_us)
        yield harness
    harness.close()


def values_of(page: LoadedPage, name: str) -> list[str]:
    """Return the values that hovering over a line shows, oldest first."""
    [values] = page.values(f"//g[@data-name='{name}']/@data-values")
    return values.split("|")


def store_scrape(harness: ConsoleHarness, metrics: Metrics, used_bytes: int) -> None:
    """Store a proxy's metrics as its node does, and let a minute pass."""
    samples = [
        *parse_exposition(metrics.exposition().text()),
        ScrapedSample({"__name__": "ringstack_process_up"}, 1),
        ScrapedSample({"__name__": "ringstack_device_used_bytes"}, used_bytes),
    ]
    for sample in samples:
        sample.labels.update(node="node1", process="proxy-0")
    apps, context = InProcessClient(), RequestContext(Policy((), Path("none")), SERVICE)
    apps.add(*harness.apps)
    scrape = Scrape(harness.env.wall_us() // 1000 + 30_000, samples)
    assert harness.run(apps.request(context, "POST", "/prometheus/node/node1", scrape))[0] == 204
    harness.env.advance(60)


def test_cloud_charts_count_each_request_once(harness: ConsoleHarness) -> None:
    """Covers the first scrape, a status class that appears later, a restart and an outage."""
    admin, metrics = ConsoleUser(harness), Metrics()
    assert admin.get(PATH).main.count("No data for this period") == 4

    def serve(count: int, status: int, api: str = "s3") -> None:
        for _ in range(count):
            metrics.request(api, "GET", status, 0.02)

    serve(30, 200)
    serve(5, 404, "compute")
    serve(9, 200, "console")
    store_scrape(harness, metrics, 1000)
    assert values_of(admin.get(PATH), "S3 and Swift") == ["30/min"]
    serve(50, 200)
    serve(7, 503)
    store_scrape(harness, metrics, 2000)
    metrics = Metrics()
    serve(3, 200)
    store_scrape(harness, metrics, 2500)
    page = admin.get(PATH)
    assert values_of(page, "S3 and Swift") == ["30/min", "57/min", "3/min"]
    assert values_of(page, "Client (4xx)") == ["5/min", "0/min", "0/min"]
    assert values_of(page, "Server (5xx)") == ["0/min", "7/min", "0/min"]
    assert values_of(page, "Median") == ["17.5 ms"] * 3  # The middle of the bucket.
    assert values_of(page, "All disks") == ["1 KB", "2 KB", "2.5 KB"]

    harness.env.advance(600)
    serve(1000, 200)
    store_scrape(harness, metrics, 2500)
    serve(4, 200)
    store_scrape(harness, metrics, 2500)
    values = values_of(admin.get(PATH), "S3 and Swift")
    assert (values[-1], "1,003/min" in values) == ("4/min", False)
    assert "unavailable" not in admin.get(f"{PATH}?span=day").main
    assert "All disks" not in ConsoleUser(harness, "demo", "demo").get(PATH).main


def test_project_charts_count_only_the_project(harness: ConsoleHarness) -> None:
    admin, member = ConsoleUser(harness), ConsoleUser(harness, "demo", "demo")
    counter = harness.context.require(RequestCounter)
    harness.run(counter.store())
    harness.env.advance(90)
    for user, path in [(member, "flavors")] * 3 + [(member, "servers/no"), (admin, "servers/no")]:
        harness.call_api(user, "GET", f"/compute/v2.1/{path}")
    harness.run(counter.store())
    harness.env.advance(1)
    page = member.get(PATH)
    assert values_of(page, "Other APIs")[-1] == "4/min"
    assert values_of(page, "4xx and 5xx")[-1] == "1/min"
    assert values_of(page, "Mean")[-1].endswith("s")
    assert "unavailable" not in page.main + member.get(f"{PATH}?span=month").main


def test_failing_telemetry_affects_only_the_charts(
    harness: ConsoleHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: Any) -> None:
        raise Unavailable("NoAnswer", "the meter daemon cannot be reached")

    monkeypatch.setattr(LocalMeasures, "calculate", fail)
    member = ConsoleUser(harness, "demo", "demo")
    assert member.get("/console/overview").values("//@data-charts") == [PATH]
    assert not [call for call in harness.calls if "/prometheus" in call]
    page = member.get(PATH)
    assert (page.status, page.main.count("This chart is unavailable")) == (200, 4)


@pytest.mark.parametrize(("share", "expected_s"), [(0.25, 0.05), (0.7, 0.3), (0.99, 0.5)])
def test_quantile_interpolates_within_a_bucket(share: float, expected_s: float) -> None:
    assert quantile(share, [(0.1, 5), (0.5, 9), (math.inf, 10)]) == pytest.approx(expected_s)


def test_volume_summary_names_the_snapshots_that_it_includes() -> None:
    usage = {"totalVolumesUsed": 2, "totalSnapshotsUsed": 1, "totalGigabytesUsed": 3}
    [volumes] = resource_summaries(None, None, usage)
    assert volumes.text == "2 volumes and 1 snapshot, 3 GB in total"


def test_headline_mentions_the_redundancy_warning() -> None:
    cloud = {"health": {"findings": [{"name": "redundancy", "text": "All 4 devices share…"}]}}
    assert summary(cloud, 0, "admin") == "Running with limited redundancy"
    assert summary({"health": {"findings": []}}, 0, "admin") == "No issues found"
