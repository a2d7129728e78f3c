"""Tests that buckets are measured individually and their traffic is counted once."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from core.errors import Unavailable
from core.http.client import Reply
from core.http.message import Request, Response
from core.telemetry.traffic import BUCKETS_MAX, Report
from proxy.traffic import BUCKET_CONTEXT_KEY, Traffic
from ringstack.dashboard.pages.telemetry.measurements import bucket_expression, volume_expression
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from ringstack.services.telemetry.collection.pollsters import IS_BUCKET, Pollsters
from ringstack.services.telemetry.collection.resource_registry import ResourceRegistry
from ringstack.services.telemetry.service import Account
from store.record import Draft, ObjectName
from tests.support.services.alarm_definitions import threshold
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import MeterLink, TelemetryHarness
from tests.unit.ringstack.services.telemetry.measurements import get_prometheus

DEMO = PROJECTS["demo"]
ACCOUNT = f"AUTH_{DEMO}"
OUT, BUCKET_OUT = "storage.objects.outgoing.bytes", "storage.containers.objects.outgoing.bytes"


class FakeProxy:
    """A proxy's traffic counter and its link to the API, which can lose replies."""

    def __init__(self, harness: TelemetryHarness) -> None:
        self.harness, self.traffic, self.loses = harness, Traffic(harness.env), False

    def answer(self, bucket: str, response: Response, account: str = ACCOUNT) -> Response:
        """Count a GET request on a bucket."""
        request = Request("GET", "/", "", {})
        request.context[BUCKET_CONTEXT_KEY] = account, bucket
        self.traffic.count(request, response)
        return response

    def tell(self) -> None:
        """Advance a minute and send the traffic report."""
        self.harness.env.advance(60)
        self.harness.run(self.traffic.report(self._send))

    async def _send(self, report: Report) -> Reply:
        link = MeterLink(self.harness, "host1")
        reply = await link.call("POST", "/metric/host/host1/traffic", msgspec.json.encode(report))
        assert reply.status == 204, reply
        if self.loses:
            raise Unavailable("NoAnswer", "it is lost")
        return reply


@pytest.fixture
def private_harness(tmp_path: Path) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        harness.add_projects()
        for name in ("a", "b"):
            harness.run(harness.store.create_container(ACCOUNT, name, policy=None, change={}))
        yield harness


def resources(harness: TelemetryHarness, caller: str = "demo") -> dict[str, dict[str, object]]:
    """Return the object store resources, by bucket name."""
    listed = harness.metric("GET", "/v1/resource/swift_account", who=caller).body
    return {resource["original_resource_id"].partition("_")[2]: resource for resource in listed}


def total(harness: TelemetryHarness, bucket: str, meter: str) -> float:
    """Return the sum of all points of a meter."""
    path = f"/v1/resource/generic/{resources(harness)[bucket]['id']}/metric/{meter}/measures"
    reply = harness.metric("GET", f"{path}?aggregation=sum&granularity=60")
    assert reply.status == 200, reply
    return float(sum(value for _, _, value in reply.body))


def test_buckets_are_measured_until_they_are_deleted(private_harness: TelemetryHarness) -> None:
    """An unavailable store must not be mistaken for deleted buckets."""

    async def away(project_id: str) -> Account:
        raise Unavailable("NoAnswer", project_id)

    private_harness.run(
        private_harness.store.put_bytes(
            ObjectName(ACCOUNT, "a", "x"), b"12345", Draft("", {}, etag="e")
        )
    )
    private_harness.run(Pollsters(private_harness.meterd).poll())
    sizes = [total(private_harness, name, "storage.containers.objects.size") for name in "ab"]
    assert (sizes, total(private_harness, "", "storage.objects.size")) == ([5, 0], 5)
    assert resources(private_harness, "other") == {}
    private_harness.run(private_harness.store.delete_container(ACCOUNT, "b"))
    for service, ended in (
        (replace(private_harness.meterd, account_of=away), []),
        (private_harness.meterd, ["b"]),
    ):
        private_harness.run(Pollsters(service).poll())
        assert [
            name for name, resource in resources(private_harness).items() if resource["ended_at"]
        ] == ended


def test_proxies_are_summed_and_resent_reports_count_once(
    private_harness: TelemetryHarness,
) -> None:
    first, other = FakeProxy(private_harness), FakeProxy(private_harness)
    for proxy, loses_reply in ((first, True), (other, False), (first, True), (first, False)):
        proxy.answer("a", Response(200, body=b"123"))
        proxy.answer("b", Response(200, body=b"1"))
        proxy.loses = loses_reply
        proxy.tell()
    assert (total(private_harness, "a", BUCKET_OUT), total(private_harness, "", OUT)) == (12, 16)
    assert total(private_harness, "", "storage.api.request") == 8


def test_partial_download_counts_the_bytes_sent(private_harness: TelemetryHarness) -> None:
    """The response body is also closed as usual."""
    closed = []

    async def pieces() -> AsyncIterator[bytes]:
        try:
            while True:
                yield b"1234"
        finally:
            closed.append(True)

    proxy = FakeProxy(private_harness)
    body = proxy.answer("a", Response(200, body=pieces(), length=1000)).body
    assert not isinstance(body, bytes)
    for _ in range(2):
        private_harness.run(body.__anext__())
        proxy.tell()
    private_harness.run(body.aclose())  # type: ignore[attr-defined]
    assert (total(private_harness, "a", BUCKET_OUT), closed) == (8, [True])


def test_nonexistent_bucket_names_create_no_resources(private_harness: TelemetryHarness) -> None:
    """However many such names there are, their traffic counts for the project."""
    proxy = FakeProxy(private_harness)
    proxy.answer("a", Response(403, body=b"no"))
    proxy.answer("a", Response(200, body=b"1"), "AUTH_nobody")
    for number in range(BUCKETS_MAX + 10):
        proxy.answer(f"\0{number}" if number % 2 else str(number), Response(200, body=b"1"))
    proxy.tell()
    assert list(resources(private_harness, "admin")) == [""]
    assert total(private_harness, "", OUT) == BUCKETS_MAX + 10


def test_hostile_names_cannot_make_the_report_unsendable(private_harness: TelemetryHarness) -> None:
    """An unsendable report would lose the counts of all projects.

    An account name without the prefix is not treated as a project.
    """
    proxy = FakeProxy(private_harness)
    proxy.answer("a", Response(200, body=b"123"))
    proxy.answer("a", Response(200, body=b"1"), DEMO)
    for number in range(2 * BUCKETS_MAX):
        proxy.answer(f"{number:\1>256}", Response(200), f"AUTH_{number % 2}")
        proxy.answer("", Response(200), f"AUTH_{number:0>1000}")
    proxy.tell()
    assert total(private_harness, "a", BUCKET_OUT) == 3


def test_only_the_most_recently_deleted_buckets_are_kept(private_harness: TelemetryHarness) -> None:
    """Other ended resources are not affected."""
    pollsters = Pollsters(private_harness.meterd)
    for name in "ab":
        private_harness.run(pollsters.poll())
        private_harness.run(private_harness.store.delete_container(ACCOUNT, name))
        private_harness.env.advance(600)
    private_harness.run(pollsters.poll())
    registry = ResourceRegistry(private_harness.meterd)
    assert [private_harness.run(registry.purge_excess(IS_BUCKET, 1)) for _ in range(2)] == [1, 0]
    assert sorted(resources(private_harness)) == ["", "b"]


def test_operators_choose_which_traffic_meters_are_stored(
    private_harness: TelemetryHarness,
) -> None:
    private_harness.write_settings(f"traffic: {{meters: [{OUT}]}}")
    proxy = FakeProxy(private_harness)
    proxy.answer("a", Response(200, body=b"1"))
    proxy.tell()
    assert [resource["metrics"].keys() for resource in resources(private_harness).values()] == [
        {OUT}
    ]  # type: ignore[attr-defined]


def plotted_values(harness: TelemetryHarness, query: str) -> dict[str, float]:
    """Return the current value of each meter, as the console would plot it."""
    results = get_prometheus(harness, "query", query=query)["result"]
    return {result["metric"]["counter"]: float(result["value"][1]) for result in results}


def test_console_query_finds_the_size_of_a_bucket(private_harness: TelemetryHarness) -> None:
    private_harness.run(
        private_harness.store.put_bytes(
            ObjectName(ACCOUNT, "a", "x"), b"123", Draft("", {}, etag="e")
        )
    )
    private_harness.run(Pollsters(private_harness.meterd).poll())
    values = plotted_values(private_harness, bucket_expression(f'resource="{DEMO}_a"', 60))
    assert values == {"storage.containers.objects": 1, "storage.containers.objects.size": 3}


def test_console_query_finds_a_volume_among_its_servers_disks(
    private_harness: TelemetryHarness,
) -> None:
    """Disk metrics count only from the time of attachment."""
    server, prefix = private_harness.boot()["id"], f"/volume/v3/{DEMO}"
    name = private_harness.call("POST", "/volumes", {"volume": {"size": 2}}, prefix=prefix).body[
        "volume"
    ]["id"]
    private_harness.run_until_idle()
    attach_body = {"volumeAttachment": {"volumeId": name}}
    assert (
        private_harness.call("POST", f"/servers/{server}/os-volume_attachments", attach_body).status
        == 200
    )
    private_harness.run_until_idle()
    for _ in range(2):
        private_harness.measure(private_harness.show(server)["OS-EXT-SRV-ATTR:host"])
    private_harness.run(Pollsters(private_harness.meterd).poll())
    volume = private_harness.call("GET", f"/volumes/{name}", prefix=prefix).body["volume"]
    io_meters = {"disk.device.read.bytes", "disk.device.write.bytes"}
    assert plotted_values(private_harness, volume_expression(volume, 60)).keys() == {
        "volume.size",
        *io_meters,
    }
    volume["attachments"][0]["attached_at"] = "2100-01-01T00:00:00.000000"
    assert plotted_values(private_harness, volume_expression(volume, 60)) == {"volume.size": 2}


@pytest.mark.parametrize("minutes", [5, 10])
def test_size_sample_is_valid_until_the_next_poll(
    private_harness: TelemetryHarness, minutes: int
) -> None:
    """The next poll arrives a few seconds late. An explicit `lookback_delta` takes precedence."""
    private_harness.write_settings(f"levels: {{interval: {minutes} minutes}}")
    private_harness.run(Pollsters(private_harness.meterd).poll())
    size = "ceilometer_storage_objects_size"
    (result,) = get_prometheus(private_harness, "query", query=f"timestamp({size})")["result"]
    next_s = float(result["value"][1]) + 60 * minutes
    for query in (size, '{counter="storage.objects.size"}'):
        assert (
            len(get_prometheus(private_harness, "query", query=query, time=next_s + 30)["result"])
            == 1
        )
    assert get_prometheus(private_harness, "query", query=size, time=next_s + 300)["result"] == []
    assert (
        get_prometheus(private_harness, "query", query=size, time=next_s + 30, lookback_delta="5m")[
            "result"
        ]
        == []
    )


@pytest.mark.parametrize("periods", [1, 3])
@pytest.mark.parametrize("kind", ["resources", "aggregation_by_resources"])
def test_traffic_alarm_is_ok_when_there_is_no_traffic(
    private_harness: TelemetryHarness, kind: str, periods: int
) -> None:
    """The state becomes insufficient data only if the meter is disabled."""
    proxy = FakeProxy(private_harness)
    for _ in range(periods + 2):
        proxy.answer("a", Response(200, body=bytes(100)))
        proxy.tell()
    name, kind = resources(private_harness)["a"]["id"], f"gnocchi_{kind}_threshold"
    rule = threshold(aggregation_method="sum", evaluation_periods=periods, metric=BUCKET_OUT)
    rule["resource_type"] = "swift_account"
    rule |= {"query": f'{{"=": {{"id": "{name}"}}}}'} if "_by_" in kind else {"resource_id": name}
    alarm = private_harness.create_alarm({"name": "out", "type": kind, f"{kind}_rule": rule})
    proxy.answer("a", Response(200, body=bytes(100)))
    proxy.tell()
    states = []
    for _ in range(periods + 4):
        private_harness.run(Evaluator(private_harness.meterd).evaluate_due())
        states.append(private_harness.show_alarm(alarm)["state"])
        private_harness.env.advance(61)
    assert (set(states), states[-1]) == ({"alarm", "ok"}, "ok")
    private_harness.write_settings("traffic: {meters: []}")
    private_harness.evaluate_alarms()
    assert private_harness.show_alarm(alarm)["state"] == "insufficient data"
