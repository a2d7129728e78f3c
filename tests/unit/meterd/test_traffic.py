"""Buckets are measured one by one, and what goes in and out of them is counted once."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from core.api.client import Reply
from core.errors import Unavailable
from core.http.message import Request, Response
from core.telemetry.traffic import BUCKETS_MAX, Report
from dashboard.pages.telemetry.measurements import bucket_expression, volume_expression
from meterd.alarms.evaluator import Evaluator
from meterd.collection.pollsters import IS_BUCKET, Pollsters
from meterd.collection.resource_registry import ResourceRegistry
from meterd.collection.settings import SettingsFile
from meterd.service import Account
from proxy.traffic import PLACE, Traffic
from store.record import Draft, ObjectName
from tests.support.alarm_definitions import threshold
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterLink, MeterSite
from tests.unit.meterd.test_series import ask

DEMO = PROJECTS["demo"]
ACCOUNT = f"AUTH_{DEMO}"
OUT, BUCKET_OUT = "storage.objects.outgoing.bytes", "storage.containers.objects.outgoing.bytes"


class Door:
    """A proxy's counting, and its way to the API, on which answers may be lost."""

    def __init__(self, site: MeterSite) -> None:
        self.site, self.traffic, self.loses = site, Traffic(site.env), False

    def answer(self, bucket: str, response: Response, account: str = ACCOUNT) -> Response:
        """A GET in a bucket."""
        request = Request("GET", "/", "", {})
        request.context[PLACE] = account, bucket
        self.traffic.count(request, response)
        return response

    def tell(self) -> None:
        """A minute later."""
        self.site.env.advance(60)
        self.site.run(self.traffic.tell(self._send))

    async def _send(self, report: Report) -> Reply:
        link = MeterLink(self.site, "host1")
        reply = await link.call("POST", "/metric/host/host1/traffic", msgspec.json.encode(report))
        assert reply.status == 204, reply
        if self.loses:
            raise Unavailable("NoAnswer", "it is lost")
        return reply


@pytest.fixture
def own(tmp_path: Path) -> Iterator[MeterSite]:
    with contextlib.closing(MeterSite(tmp_path)) as made:
        made.add_projects()
        for name in ("a", "b"):
            made.run(made.objects.create_container(ACCOUNT, name, policy=None, change={}))
        yield made


def resources(site: MeterSite, who: str = "demo") -> dict[str, dict[str, object]]:
    """Those of the object store, by the names of their buckets."""
    found = site.metric("GET", "/v1/resource/swift_account", who=who).body
    return {one["original_resource_id"].partition("_")[2]: one for one in found}


def total(site: MeterSite, bucket: str, meter: str) -> float:
    """The sum of all points of a meter."""
    path = f"/v1/resource/generic/{resources(site)[bucket]['id']}/metric/{meter}/measures"
    reply = site.metric("GET", f"{path}?aggregation=sum&granularity=60")
    assert reply.status == 200, reply
    return float(sum(value for _, _, value in reply.body))


def test_buckets_are_measured_until_they_are_gone(own: MeterSite) -> None:
    """Which is not concluded from a store that does not answer."""

    async def away(project_id: str) -> Account:
        raise Unavailable("NoAnswer", project_id)

    own.run(own.objects.put_bytes(ObjectName(ACCOUNT, "a", "x"), b"12345", Draft("", {}, etag="e")))
    own.run(Pollsters(own.meterd).look())
    sizes = [total(own, name, "storage.containers.objects.size") for name in "ab"]
    assert (sizes, total(own, "", "storage.objects.size")) == ([5, 0], 5)
    assert resources(own, "other") == {}
    own.run(own.objects.delete_container(ACCOUNT, "b"))
    for service, ended in ((replace(own.meterd, account_of=away), []), (own.meterd, ["b"])):
        own.run(Pollsters(service).look())
        assert [name for name, one in resources(own).items() if one["ended_at"]] == ended


def test_doors_add_up_and_what_is_sent_again_counts_once(own: MeterSite) -> None:
    one, other = Door(own), Door(own)
    for door, loses in ((one, True), (other, False), (one, True), (one, False)):
        door.answer("a", Response(200, body=b"123"))
        door.answer("b", Response(200, body=b"1"))
        door.loses = loses
        door.tell()
    assert (total(own, "a", BUCKET_OUT), total(own, "", OUT)) == (12, 16)
    assert total(own, "", "storage.api.request") == 8


def test_a_download_counts_as_far_as_it_went(own: MeterSite) -> None:
    """And is closed as it would have been."""
    closed = []

    async def pieces() -> AsyncIterator[bytes]:
        try:
            while True:
                yield b"1234"
        finally:
            closed.append(True)

    door = Door(own)
    body = door.answer("a", Response(200, body=pieces(), length=1000)).body
    assert not isinstance(body, bytes)
    for _ in range(2):
        own.run(body.__anext__())
        door.tell()
    own.run(body.aclose())  # type: ignore[attr-defined]
    assert (total(own, "a", BUCKET_OUT), closed) == (8, [True])


def test_names_that_are_nothing_make_no_resources(own: MeterSite) -> None:
    """However many they are; what was answered for them is the project's."""
    door = Door(own)
    door.answer("a", Response(403, body=b"no"))
    door.answer("a", Response(200, body=b"1"), "AUTH_nobody")
    for number in range(BUCKETS_MAX + 10):
        door.answer(f"\0{number}" if number % 2 else str(number), Response(200, body=b"1"))
    door.tell()
    assert list(resources(own, "admin")) == [""]
    assert total(own, "", OUT) == BUCKETS_MAX + 10


def test_no_names_make_a_report_that_cannot_be_sent(own: MeterSite) -> None:
    """It would take everybody's counts along; nor does an account by another name stand for a project."""
    door = Door(own)
    door.answer("a", Response(200, body=b"123"))
    door.answer("a", Response(200, body=b"1"), DEMO)
    for number in range(2 * BUCKETS_MAX):
        door.answer(f"{number:\1>256}", Response(200), f"AUTH_{number % 2}")
        door.answer("", Response(200), f"AUTH_{number:0>1000}")
    door.tell()
    assert total(own, "a", BUCKET_OUT) == 3


def test_of_buckets_that_are_gone_the_last_are_kept(own: MeterSite) -> None:
    """Whatever else has ended stays."""
    levels = Pollsters(own.meterd)
    for name in "ab":
        own.run(levels.look())
        own.run(own.objects.delete_container(ACCOUNT, name))
        own.env.advance(600)
    own.run(levels.look())
    register = ResourceRegistry(own.meterd, SettingsFile(None))
    assert [own.run(register.forget_beyond(IS_BUCKET, 1)) for _ in range(2)] == [1, 0]
    assert sorted(resources(own)) == ["", "b"]


def test_operators_choose_what_of_it_is_kept(own: MeterSite) -> None:
    own.choose(f"traffic: {{meters: [{OUT}]}}")
    door = Door(own)
    door.answer("a", Response(200, body=b"1"))
    door.tell()
    assert [one["metrics"].keys() for one in resources(own).values()] == [{OUT}]  # type: ignore[attr-defined]


def drawn(site: MeterSite, query: str) -> dict[str, float]:
    """What the console would draw of now, by meter."""
    found = ask(site, "query", query=query)["result"]
    return {one["metric"]["counter"]: float(one["value"][1]) for one in found}


def test_the_console_finds_the_size_of_a_bucket(own: MeterSite) -> None:
    own.run(own.objects.put_bytes(ObjectName(ACCOUNT, "a", "x"), b"123", Draft("", {}, etag="e")))
    own.run(Pollsters(own.meterd).look())
    found = drawn(own, bucket_expression(f'resource="{DEMO}_a"', 60))
    assert found == {"storage.containers.objects": 1, "storage.containers.objects.size": 3}


def test_the_console_finds_a_volume_among_the_disks_of_its_server(own: MeterSite) -> None:
    """Since it was attached."""
    server, prefix = own.boot()["id"], f"/volume/v3/{DEMO}"
    name = own.call("POST", "/volumes", {"volume": {"size": 2}}, prefix=prefix).body["volume"]["id"]
    own.settle()
    given = {"volumeAttachment": {"volumeId": name}}
    assert own.call("POST", f"/servers/{server}/os-volume_attachments", given).status == 200
    own.settle()
    for _ in range(2):
        own.measure(own.show(server)["OS-EXT-SRV-ATTR:host"])
    own.run(Pollsters(own.meterd).look())
    volume = own.call("GET", f"/volumes/{name}", prefix=prefix).body["volume"]
    speeds = {"disk.device.read.bytes", "disk.device.write.bytes"}
    assert drawn(own, volume_expression(volume, 60)).keys() == {"volume.size", *speeds}
    volume["attachments"][0]["attached_at"] = "2100-01-01T00:00:00.000000"
    assert drawn(own, volume_expression(volume, 60)) == {"volume.size": 2}


@pytest.mark.parametrize("minutes", [5, 10])
def test_a_size_is_there_until_the_next_look_and_not_for_ever(own: MeterSite, minutes: int) -> None:
    """That look comes some seconds after its instant. Who names a `lookback_delta` gets that."""
    own.choose(f"levels: {{interval: {minutes} minutes}}")
    own.run(Pollsters(own.meterd).look())
    size = "ceilometer_storage_objects_size"
    (one,) = ask(own, "query", query=f"timestamp({size})")["result"]
    next_s = float(one["value"][1]) + 60 * minutes
    for query in (size, '{counter="storage.objects.size"}'):
        assert len(ask(own, "query", query=query, time=next_s + 30)["result"]) == 1
    assert ask(own, "query", query=size, time=next_s + 300)["result"] == []
    assert ask(own, "query", query=size, time=next_s + 30, lookback_delta="5m")["result"] == []


@pytest.mark.parametrize("periods", [1, 3])
@pytest.mark.parametrize("kind", ["resources", "aggregation_by_resources"])
def test_an_alarm_on_traffic_is_ok_when_there_is_none(
    own: MeterSite, kind: str, periods: int
) -> None:
    """But nothing is known of what is not counted any more."""
    door = Door(own)
    for _ in range(periods + 2):
        door.answer("a", Response(200, body=bytes(100)))
        door.tell()
    name, kind = resources(own)["a"]["id"], f"gnocchi_{kind}_threshold"
    rule = threshold(aggregation_method="sum", evaluation_periods=periods, metric=BUCKET_OUT)
    rule["resource_type"] = "swift_account"
    rule |= {"query": f'{{"=": {{"id": "{name}"}}}}'} if "_by_" in kind else {"resource_id": name}
    made = own.make_alarm({"name": "out", "type": kind, f"{kind}_rule": rule})
    door.answer("a", Response(200, body=bytes(100)))
    door.tell()
    states = []
    for _ in range(periods + 4):
        own.run(Evaluator(own.meterd).look())
        states.append(own.seen_alarm(made)["state"])
        own.env.advance(61)
    assert (set(states), states[-1]) == ({"alarm", "ok"}, "ok")
    own.choose("traffic: {meters: []}")
    own.look_at_alarms()
    assert own.seen_alarm(made)["state"] == "insufficient data"
