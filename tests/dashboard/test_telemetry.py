"""What servers do, alarms and usage by the console."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from core.api.client import Reply
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import SERVICE
from core.telemetry.traffic import Report
from dashboard.charts.time_series import chart_of, path_of, rounded_up
from tests.support.console_harness import ConsoleSite, Person

COMPUTE, VOLUME, METRIC = "/compute/v2.1", "/volume/v3/{}", "/metric/v1"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path)
    yield opened
    opened.close()


@pytest.mark.parametrize(
    ("value", "top"), [(0, 1), (0.3, 0.5), (1, 1), (1.1, 2), (49, 50), (51, 100), (7e9, 1e10)]
)
def test_scales_end_in_round_numbers(value: float, top: float) -> None:
    assert rounded_up(value) == pytest.approx(top)


def test_a_line_is_broken_where_nothing_was_measured() -> None:
    points = [(0.0, 0.0), (60.0, 5.0), (600.0, 10.0)]
    assert path_of(points, 0, 600, 60, 10) == "M0.0 100.0L60.0 50.0M600.0 0.0m-8 0h16"


def test_a_point_without_neighbours_is_a_short_line() -> None:
    assert path_of([(0.0, 5.0), (300.0, 5.0), (360.0, 5.0)], 0, 600, 60, 10) == (
        "M0.0 50.0m-8 0h16M300.0 50.0L360.0 50.0"
    )


def test_what_was_not_measured_is_not_drawn() -> None:
    assert chart_of("Disks", [("read", [])], (0, 60, 60), str) is None


def server_of(site: ConsoleSite, person: Person) -> str:
    """A server that finds no host, which its page can be about all the same."""
    project = site.ask(person, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
    prefix = VOLUME.format(project)
    disk = site.ask(person, "POST", f"{prefix}/volumes", {"volume": {"size": 1}}).body["volume"]
    person.until("/console/volumes", "available")
    boot = {"uuid": disk["id"], "source_type": "volume", "destination_type": "volume"}
    size = {"name": "small", "vcpus": 1, "ram": 64, "disk": 0}
    flavor = site.ask(Person(site), "POST", f"{COMPUTE}/flavors", {"flavor": size}).body["flavor"][
        "id"
    ]
    wanted: dict[str, Any] = {"name": "web", "flavorRef": flavor, "networks": []}
    wanted["block_device_mapping_v2"] = [{**boot, "boot_index": 0}]
    site.ask(
        person,
        "POST",
        f"{prefix}/volumes/{disk['id']}/action",
        {"os-set_bootable": {"bootable": True}},
    )
    reply = site.ask(person, "POST", f"{COMPUTE}/servers", {"server": wanted})
    assert reply.status == 202, reply
    return str(reply.body["server"]["id"])


def measure(site: ConsoleSite, server: str, meter: str, *values: float) -> None:
    """As if its host had: once a minute until now."""
    admin = Person(site)
    project = site.ask(Person(site, "demo", "demo"), "GET", "/identity/v3/auth/projects")
    given = {
        "id": server,
        "project_id": project.body["projects"][0]["id"],
        "display_name": "web",
        "host": "node1",
        "flavor_id": "1",
        "flavor_name": "small",
        "metrics": {meter: {"archive_policy_name": "medium"}},
    }
    made = site.ask(admin, "POST", f"{METRIC}/resource/instance", given)
    assert made.status == 201, made
    now_s = site.env.wall_us() / 1_000_000 - 5
    measures = [
        {"timestamp": now_s - 60 * back, "value": value}
        for back, value in enumerate(reversed(values))
    ]
    metric = made.body["metrics"][meter]
    assert site.ask(admin, "POST", f"{METRIC}/metric/{metric}/measures", measures).status == 202


def test_a_page_draws_what_a_server_does(site: ConsoleSite) -> None:
    person = Person(site, "demo", "demo")
    server = server_of(site, person)
    place = f"/console/server/{server}/measurements"
    assert "Nothing was measured" in person.get(place).main
    measure(site, server, "cpu_util", 10, 90, 30)
    page = person.get(place)
    assert "30 %" in page.main
    assert "most 90 %" in page.main
    assert len(site.calls) <= 4
    assert person.get(f"{place}?span=month").status == 200
    assert Person(site).get("/console/server/none/measurements").status == 404


def test_a_volume_leads_to_its_drawings(site: ConsoleSite) -> None:
    person = Person(site, "demo", "demo")
    project = site.ask(person, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
    made = site.ask(person, "POST", f"{VOLUME.format(project)}/volumes", {"volume": {"size": 1}})
    place = f"/console/volume/{made.body['volume']['id']}"
    assert f"{place}/measurements" in person.get(place).values("//a/@href")
    assert person.get(f"{place}/measurements?span=week").status == 200
    assert Person(site).get("/console/volume/none/measurements").status == 404


def test_a_page_draws_what_passes_both_doors_of_a_bucket(tmp_path: Path) -> None:
    """And nothing of what is refused."""
    with contextlib.closing(ConsoleSite(tmp_path, objects=True)) as site:
        person, objects, apps = Person(site, "demo", "demo"), site.objects, InProcessClient()
        assert objects is not None
        apps.add(*site.plane.apps)
        project = site.ask(person, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
        place, path = "/console/bucket/pages/measurements", f"/v1/AUTH_{project}/pages/a"
        person.post("/console/buckets", name="pages")
        assert "Nothing was measured" in person.get(place).main
        before = objects.traffic.of((f"AUTH_{project}", "pages")).requests
        assert before > 0  # the console speaks S3
        own = {"x-auth-token": person.token}
        site.run(objects.call("PUT", path, bytes(60_000), headers=own))
        for method, headers in (("GET", own), ("GET", own), ("HEAD", own), ("GET", {})):
            site.run(objects.call(method, path, headers=headers))
        assert objects.traffic.of((f"AUTH_{project}", "pages")).requests == before + 4

        async def send(report: Report) -> Reply:
            context = RequestContext(Policy((), tmp_path / "none"), SERVICE)
            status, _ = await apps.ask(context, "POST", "/metric/host/node1/traffic", report)
            return Reply(status, {}, b"")

        site.run(objects.traffic.tell(send))
        site.env.advance(1)
        page = person.get(place).main
        assert "most 200 B/s" in page
        assert re.search("most 40. B/s", page)  # with a listing
        assert re.search(r"Requests a minute\s*up to [125]\b", page)
        assert person.get("/console/bucket/none/measurements").status == 404


def test_an_alarm_by_the_console_alone(site: ConsoleSite) -> None:
    """Mistakes are said beside the form."""
    person = Person(site, "demo", "demo")
    assert "No alarms" in person.get("/console/alarms").main
    server = server_of(site, person)
    given = {"name": "<b>busy</b>", "server": server, "meter": "cpu_util", "side": "gt"}
    given |= {"minutes": "5", "url": "https://example.org/hook"}
    wrong = person.post("/console/alarms", **given, threshold="much")
    assert (wrong.status, "numbers" in wrong.main) == (400, True)
    refused = person.post("/console/alarms", **given | {"url": "gopher://x"}, threshold="80")
    assert refused.status == 400
    assert refused.values("//p[@role='alert']/text()")
    page = person.post("/console/alarms", **given, threshold="80")
    [alarm] = page.values("//input[@name='alarm']/@value")
    shown = person.get(f"/console/alarm/{alarm}")
    assert "&lt;b&gt;busy&lt;/b&gt;" in shown.text
    assert "https://example.org/hook" in shown.main
    assert "busy" in person.post("/console/alarms/delete", alarm=alarm).text
    person.post("/console/alarms/delete", alarm=alarm, sure="yes")
    assert "No alarms" in person.get("/console/alarms").main


def test_a_month_of_a_project_is_summed_up(site: ConsoleSite) -> None:
    person = Person(site, "demo", "demo")
    assert "Nothing in this month" in person.get("/console/usage").main
    server_of(site, person)
    assert "volume" in person.get("/console/usage").main
    for month in ("never", "9999-12", "0001-01"):
        assert person.get(f"/console/usage?month={month}").status == 400
    assert "January 2020" in person.get("/console/usage?month=2020-01").main


def test_requests_to_the_apis_count_for_the_project_that_asks(site: ConsoleSite) -> None:
    """Whatever the answer; each once, and nobody sees another's."""
    admin, person = Person(site), Person(site, "demo", "demo")

    def counted() -> list[float]:
        site.env.advance(60)
        site.run(site.plane.requests.keep())
        found = site.ask(person, "GET", "/metering/v2/meters/api.request").body
        return [one["counter_volume"] for one in found]

    before = counted()
    for who, path in ((person, "flavors"), (person, "servers/none"), (admin, "flavors")):
        site.ask(who, "GET", f"{COMPUTE}/{path}")
    assert counted() == [3, *before]  # with the question before
    (meter,) = site.ask(person, "GET", "/metering/v2/meters?unique=true").body
    assert (meter["name"], meter["type"]) == ("api.request", "delta")
