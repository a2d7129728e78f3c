"""Tests of the console's metrics, alarm and usage pages."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import SERVICE
from core.http.client import Reply
from core.telemetry.traffic import Report
from ringstack.services.telemetry.collection.requests import RequestCounter
from tests.dashboard.api_setup import COMPUTE, VOLUME, create_server, store_measures
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path)
    yield harness
    harness.close()


def test_server_metrics_page(harness: ConsoleHarness) -> None:
    user = ConsoleUser(harness, "demo", "demo")
    server = create_server(harness, user)
    metrics_path = f"/console/server/{server}/measurements"
    assert "No data for this period" in user.get(metrics_path).main
    store_measures(harness, server, "cpu_util", 10, 90, 30)
    page = user.get(metrics_path)
    assert "Utilization 30 % 43.3 % 90 %" in page.main
    assert len(harness.calls) <= 4
    assert user.get(f"{metrics_path}?span=month").status == 200
    assert ConsoleUser(harness).get("/console/server/none/measurements").status == 404


def test_volume_page_links_to_its_metrics(harness: ConsoleHarness) -> None:
    user = ConsoleUser(harness, "demo", "demo")
    project = harness.call_api(user, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
    created = harness.call_api(
        user, "POST", f"{VOLUME.format(project)}/volumes", {"volume": {"size": 1}}
    )
    volume_path = f"/console/volume/{created.body['volume']['id']}"
    assert f"{volume_path}/measurements" in user.get(volume_path).values("//a/@href")
    assert user.get(f"{volume_path}/measurements?span=week").status == 200
    assert ConsoleUser(harness).get("/console/volume/none/measurements").status == 404


def test_bucket_metrics_count_s3_and_swift_traffic(tmp_path: Path) -> None:
    """Rejected requests are not counted."""
    with contextlib.closing(ConsoleHarness(tmp_path, objects=True)) as harness:
        user, objects, apps = (
            ConsoleUser(harness, "demo", "demo"),
            harness.objects,
            InProcessClient(),
        )
        assert objects is not None
        apps.add(*harness.apps)
        project = harness.call_api(user, "GET", "/identity/v3/auth/projects").body["projects"][0][
            "id"
        ]
        metrics_path, path = "/console/bucket/pages/measurements", f"/v1/AUTH_{project}/pages/a"
        user.post("/console/buckets", name="pages")
        assert "No data for this period" in user.get(metrics_path).main
        before = objects.traffic.counters_of((f"AUTH_{project}", "pages")).requests
        assert before > 0  # The console uses the S3 API.
        auth_headers = {"x-auth-token": user.token}
        harness.run(objects.call("PUT", path, bytes(60_000), headers=auth_headers))
        for method, headers in (
            ("GET", auth_headers),
            ("GET", auth_headers),
            ("HEAD", auth_headers),
            ("GET", {}),
        ):
            harness.run(objects.call(method, path, headers=headers))
        assert objects.traffic.counters_of((f"AUTH_{project}", "pages")).requests == before + 4

        async def send(report: Report) -> Reply:
            context = RequestContext(Policy((), tmp_path / "none"), SERVICE)
            status, _ = await apps.request(context, "POST", "/metric/host/node1/traffic", report)
            return Reply(status, {}, b"")

        harness.run(objects.traffic.report(send))
        harness.env.advance(1)
        page = user.get(metrics_path).main
        assert "Inbound 200 B/s" in page
        assert re.search("Outbound 40. B/s", page)  # Includes a listing.
        assert f"Requests {(before + 4) / 5:g}/min" in page  # Averaged over five minutes.
        assert user.get("/console/bucket/none/measurements").status == 404


def test_usage_page_sums_a_month(harness: ConsoleHarness) -> None:
    user = ConsoleUser(harness, "demo", "demo")
    assert "No usage in this month" in user.get("/console/usage").main
    create_server(harness, user)
    assert "volume" in user.get("/console/usage").main
    for month in ("never", "9999-12", "0001-01"):
        assert user.get(f"/console/usage?month={month}").status == 400
    assert "January 2020" in user.get("/console/usage?month=2020-01").main


def test_api_requests_are_counted_per_calling_project(harness: ConsoleHarness) -> None:
    """Each request counts once, regardless of status. Other projects' counts are hidden."""
    admin, user = ConsoleUser(harness), ConsoleUser(harness, "demo", "demo")

    def request_counts() -> list[float]:
        harness.env.advance(60)
        harness.run(harness.context.require(RequestCounter).store())
        samples = harness.call_api(user, "GET", "/metering/v2/meters/api.request").body
        return [sample["counter_volume"] for sample in samples]

    before = request_counts()
    for caller, path in ((user, "flavors"), (user, "servers/none"), (admin, "flavors")):
        harness.call_api(caller, "GET", f"{COMPUTE}/{path}")
    assert request_counts() == [3, *before]  # Includes the previous query.
    meters = harness.call_api(user, "GET", "/metering/v2/meters?unique=true").body
    assert {(meter["name"], meter["type"]) for meter in meters} == {
        (f"api.request{suffix}", "delta") for suffix in ("", ".errors", ".duration")
    }
