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
from dashboard.pages.telemetry.measurements import bucket_expression, volume_expression
from meterd.alarms.evaluator import Evaluator
from meterd.collection.pollsters import IS_BUCKET, Pollsters
from meterd.collection.resource_registry import ResourceRegistry
from meterd.service import Account
from proxy.traffic import BUCKET_CONTEXT_KEY, Traffic
from store.record import Draft, ObjectName
from tests.support.alarm_definitions import threshold
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterLink, TelemetryHarness
from tests.unit.meterd.measurements import get_prometheus

DEMO = PROJECTS["demo"]
ACCOUNT = f"AUTH_{DEMO}"
OUT, BUCKET_OUT = "storage.objects.outgoing.bytes", "storage.containers.objects.outgoing.bytes"


class FakeProxy:
    """A proxy's traffic counter and its link to the API, which can lose replies."""

    def __init__(self, site: TelemetryHarness) -> None:
        self.site, self.traffic, self.loses = site, Traffic(site.env), False

    def answer(self, bucket: str, response: Response, account: str = ACCOUNT) -> Response:
        """Count a GET request on a bucket."""
        request = Request("GET", "/", "", {})
        request.context[BUCKET_CONTEXT_KEY] = account, bucket
        self.traffic.count(request, response)
        return response

    def tell(self) -> None:
        """Advance a minute and send the traffic report."""
        self.site.env.advance(60)
        self.site.run(self.traffic.report(self._send))

    async def _send(self, report: Report) -> Reply:
        link = MeterLink(self.site, "host1")
        reply = await link.call("POST", "/metric/host/host1/traffic", msgspec.json.encode(report))
        assert reply.status == 204, reply
        if self.loses:
            raise Unavailable("NoAnswer", "it is lost")
        return reply


@pytest.fixture
def own(tmp_path: Path) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        harness.add_projects()
        for name in ("a", "b"):
            harness.run(harness.objects.create_container(ACCOUNT, name, policy=None, change={}))
        yield harness


def resources(site: TelemetryHarness, caller: str = "demo") -> dict[str, dict[str, object]]:
    """Return the object store resources, by bucket name."""
    listed = site.metric("GET", "/v1/resource/swift_account", who=caller).body
    return {resource["original_resource_id"].partition("_")[2]: resource for resource in listed}


def total(site: TelemetryHarness, bucket: str, meter: str) -> float:
    """Return the sum of all points of a meter."""
    path = f"/v1/resource/generic/{resources(site)[bucket]['id']}/metric/{meter}/measures"
    reply = site.metric("GET", f"{path}?aggregation=sum&granularity=60")
    assert reply.status == 200, reply
    return float(sum(value for _, _, value in reply.body))


def test_buckets_are_measured_until_they_are_deleted(own: TelemetryHarness) -> None:
    """An unavailable store must not be mistaken for deleted buckets."""

    async def away(project_id: str) -> Account:
        raise Unavailable("NoAnswer", project_id)

    own.run(own.objects.put_bytes(ObjectName(ACCOUNT, "a", "x"), b"12345", Draft("", {}, etag="e")))
    own.run(Pollsters(own.meterd).poll())
    sizes = [total(own, name, "storage.containers.objects.size") for name in "ab"]
    assert (sizes, total(own, "", "storage.objects.size")) == ([5, 0], 5)
    assert resources(own, "other") == {}
    own.run(own.objects.delete_container(ACCOUNT, "b"))
    for service, ended in ((replace(own.meterd, account_of=away), []), (own.meterd, ["b"])):
        own.run(Pollsters(service).poll())
        assert [name for name, resource in resources(own).items() if resource["ended_at"]] == ended


def test_proxies_are_summed_and_resent_reports_count_once(own: TelemetryHarness) -> None:
    first, other = FakeProxy(own), FakeProxy(own)
    for proxy, loses_reply in ((first, True), (other, False), (first, True), (first, False)):
        proxy.answer("a", Response(200, body=b"123"))
        proxy.answer("b", Response(200, body=b"1"))
        proxy.loses = loses_reply
        proxy.tell()
    assert (total(own, "a", BUCKET_OUT), total(own, "", OUT)) == (12, 16)
    assert total(own, "", "storage.api.request") == 8


def test_partial_download_counts_the_bytes_sent(own: TelemetryHarness) -> None:
    """The response body is also closed as usual."""
    closed = []

    async def pieces() -> AsyncIterator[bytes]:
        try:
            while True:
                yield b"1234"
        finally:
            closed.append(True)

    proxy = FakeProxy(own)
    body = proxy.answer("a", Response(200, body=pieces(), length=1000)).body
    assert not isinstance(body, bytes)
    for _ in range(2):
        own.run(body.__anext__())
        proxy.tell()
    own.run(body.aclose())  # type: ignore[attr-defined]
    assert (total(own, "a", BUCKET_OUT), closed) == (8, [True])


def test_nonexistent_bucket_names_create_no_resources(own: TelemetryHarness) -> None:
    """However many such names there are, their traffic counts for the project."""
    proxy = FakeProxy(own)
    proxy.answer("a", Response(403, body=b"no"))
    proxy.answer("a", Response(200, body=b"1"), "AUTH_nobody")
    for number in range(BUCKETS_MAX + 10):
        proxy.answer(f"\0{number}" if number % 2 else str(number), Response(200, body=b"1"))
    proxy.tell()
    assert list(resources(own, "admin")) == [""]
    assert total(own, "", OUT) == BUCKETS_MAX + 10


def test_hostile_names_cannot_make_the_report_unsendable(own: TelemetryHarness) -> None:
    """An unsendable report would lose the counts of all projects.

    An account name without the prefix is not treated as a project.
    """
    proxy = FakeProxy(own)
    proxy.answer("a", Response(200, body=b"123"))
    proxy.answer("a", Response(200, body=b"1"), DEMO)
    for number in range(2 * BUCKETS_MAX):
        proxy.answer(f"{number:\1>256}", Response(200), f"AUTH_{number % 2}")
        proxy.answer("", Response(200), f"AUTH_{number:0>1000}")
    proxy.tell()
    assert total(own, "a", BUCKET_OUT) == 3


def test_only_the_most_recently_deleted_buckets_are_kept(own: TelemetryHarness) -> None:
    """Other ended resources are not affected."""
    pollsters = Pollsters(own.meterd)
    for name in "ab":
        own.run(pollsters.poll())
        own.run(own.objects.delete_container(ACCOUNT, name))
        own.env.advance(600)
    own.run(pollsters.poll())
    registry = ResourceRegistry(own.meterd)
    assert [own.run(registry.purge_excess(IS_BUCKET, 1)) for _ in range(2)] == [1, 0]
    assert sorted(resources(own)) == ["", "b"]


def test_operators_choose_which_traffic_meters_are_stored(own: TelemetryHarness) -> None:
    own.choose(f"traffic: {{meters: [{OUT}]}}")
    proxy = FakeProxy(own)
    proxy.answer("a", Response(200, body=b"1"))
    proxy.tell()
    assert [resource["metrics"].keys() for resource in resources(own).values()] == [{OUT}]  # type: ignore[attr-defined]


def plotted_values(site: TelemetryHarness, query: str) -> dict[str, float]:
    """Return the current value of each meter, as the console would plot it."""
    results = get_prometheus(site, "query", query=query)["result"]
    return {result["metric"]["counter"]: float(result["value"][1]) for result in results}


def test_console_query_finds_the_size_of_a_bucket(own: TelemetryHarness) -> None:
    own.run(own.objects.put_bytes(ObjectName(ACCOUNT, "a", "x"), b"123", Draft("", {}, etag="e")))
    own.run(Pollsters(own.meterd).poll())
    values = plotted_values(own, bucket_expression(f'resource="{DEMO}_a"', 60))
    assert values == {"storage.containers.objects": 1, "storage.containers.objects.size": 3}


def test_console_query_finds_a_volume_among_its_servers_disks(own: TelemetryHarness) -> None:
    """Disk metrics count only from the time of attachment."""
    server, prefix = own.boot()["id"], f"/volume/v3/{DEMO}"
    name = own.call("POST", "/volumes", {"volume": {"size": 2}}, prefix=prefix).body["volume"]["id"]
    own.run_until_idle()
    attach_body = {"volumeAttachment": {"volumeId": name}}
    assert own.call("POST", f"/servers/{server}/os-volume_attachments", attach_body).status == 200
    own.run_until_idle()
    for _ in range(2):
        own.measure(own.show(server)["OS-EXT-SRV-ATTR:host"])
    own.run(Pollsters(own.meterd).poll())
    volume = own.call("GET", f"/volumes/{name}", prefix=prefix).body["volume"]
    io_meters = {"disk.device.read.bytes", "disk.device.write.bytes"}
    assert plotted_values(own, volume_expression(volume, 60)).keys() == {"volume.size", *io_meters}
    volume["attachments"][0]["attached_at"] = "2100-01-01T00:00:00.000000"
    assert plotted_values(own, volume_expression(volume, 60)) == {"volume.size": 2}


@pytest.mark.parametrize("minutes", [5, 10])
def test_size_sample_is_valid_until_the_next_poll(own: TelemetryHarness, minutes: int) -> None:
    """The next poll arrives a few seconds late. An explicit `lookback_delta` takes precedence."""
    own.choose(f"levels: {{interval: {minutes} minutes}}")
    own.run(Pollsters(own.meterd).poll())
    size = "ceilometer_storage_objects_size"
    (result,) = get_prometheus(own, "query", query=f"timestamp({size})")["result"]
    next_s = float(result["value"][1]) + 60 * minutes
    for query in (size, '{counter="storage.objects.size"}'):
        assert len(get_prometheus(own, "query", query=query, time=next_s + 30)["result"]) == 1
    assert get_prometheus(own, "query", query=size, time=next_s + 300)["result"] == []
    assert (
        get_prometheus(own, "query", query=size, time=next_s + 30, lookback_delta="5m")["result"]
        == []
    )


@pytest.mark.parametrize("periods", [1, 3])
@pytest.mark.parametrize("kind", ["resources", "aggregation_by_resources"])
def test_traffic_alarm_is_ok_when_there_is_no_traffic(
    own: TelemetryHarness, kind: str, periods: int
) -> None:
    """The state becomes insufficient data only if the meter is disabled."""
    proxy = FakeProxy(own)
    for _ in range(periods + 2):
        proxy.answer("a", Response(200, body=bytes(100)))
        proxy.tell()
    name, kind = resources(own)["a"]["id"], f"gnocchi_{kind}_threshold"
    rule = threshold(aggregation_method="sum", evaluation_periods=periods, metric=BUCKET_OUT)
    rule["resource_type"] = "swift_account"
    rule |= {"query": f'{{"=": {{"id": "{name}"}}}}'} if "_by_" in kind else {"resource_id": name}
    alarm = own.create_alarm({"name": "out", "type": kind, f"{kind}_rule": rule})
    proxy.answer("a", Response(200, body=bytes(100)))
    proxy.tell()
    states = []
    for _ in range(periods + 4):
        own.run(Evaluator(own.meterd).evaluate_due())
        states.append(own.show_alarm(alarm)["state"])
        own.env.advance(61)
    assert (set(states), states[-1]) == ({"alarm", "ok"}, "ok")
    own.choose("traffic: {meters: []}")
    own.evaluate_alarms()
    assert own.show_alarm(alarm)["state"] == "insufficient data"
