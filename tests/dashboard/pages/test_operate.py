"""Tests of the overview page and the operator pages."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from core.installation import Installation
from ringstack.dashboard.charts import ring_chart
from ringstack.dashboard.overview import Limit, health_items, limit_warnings, limits_of, summary
from ringstack.dashboard.pages.admin.common import headline
from ringstack.dashboard.pages.admin.requests import waterfall
from ringstack.dashboard.request_context import Reply
from tests.dashboard.console_client import ConsoleClient
from tests.support.running_cloud import RunningCloud

slow = pytest.mark.slow
PLACEMENT: dict[str, Any] = {
    "each": 1,
    "copies": [[0, 0, 0, 1], [1, 2, 2, 2], [3, 3, 3, 3]],
    "missing": [[2, 0]],
    "moving": [[0, 3]],
    "next": [[0, 3], [1, 1]],
}


@slow
def test_overview_page_depends_on_role(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """An administrator also sees the cloud's state, and other users only their project."""
    page = admin.get("/console")
    assert page.path == "/console/overview"
    assert "1 node and" in page.main
    assert page.values("//nav//a[text()='Ring']")
    member = ConsoleClient(cloud)
    member.log_in("demo", Installation(cloud.data).secrets().demo_key)
    page = member.get("/console/overview")
    assert (page.status, page.values("//h1/text()")) == (200, ["No issues found in demo"])
    assert "disks" not in page.main
    assert not page.values("//nav//a[text()='Ring']")
    rejected = member.get("/console/ring")
    assert (rejected.status, "not authorized" in rejected.main) == (400, True)
    assert member.post("/console/ring/pause").status == 400


@slow
def test_slowest_requests_link_to_traces(admin: ConsoleClient) -> None:
    """A trace can also be looked up by request ID."""
    page = admin.get("/console/nodes")
    link = page.values("//a[contains(@href, '/console/request?')]/@href")[0]
    assert " took " in admin.get(link).values("//h1/text()")[0]
    assert admin.get("/console/request?id=never").status == 404


def test_waterfall_bars() -> None:
    """Bars are in percent. An unanswered call extends to the end, and disks are named."""
    call = {"what": "read", "where": "objectd-1", "device": None, "after_us": 100, "took_us": 300}
    call["abandoned"] = False
    calls = [call, {**call, "device": 2, "after_us": 800, "took_us": None}]
    bars = waterfall({"took_us": 1000, "calls": calls}, {2: "d2"})
    assert bars == [
        ("read", "objectd-1", 10, 30, 300, False),
        ("read", "disk d2", 80, 20, None, False),
    ]
    assert waterfall({"took_us": 0, "calls": []}, {}) == []


@slow
def test_ring_change_can_be_staged_and_discarded(admin: ConsoleClient, tmp_path: Path) -> None:
    """Staging shows a plan, and errors appear next to the form."""
    assert "have their 3 replicas" in admin.get("/console/ring").main
    disk = tmp_path / "disk"
    missing = admin.post(
        "/console/ring/devices", directory=str(disk), node="", zone="2", weight="100"
    )
    assert missing.status == 400
    assert "mount a disk there first" in missing.values("//p[@role='alert']/text()")[0]
    assert missing.values("//input[@name='directory']/@value") == [str(disk)]
    disk.mkdir()
    page = admin.post("/console/ring/devices", directory=str(disk), node="", zone="2", weight="100")
    assert page.path == "/console/ring/change"
    assert "replicas would move" in page.values("//h1/text()")[0]
    [staged] = page.values("//input[@name='staged']/@value")
    assert staged.startswith("add device")
    page = admin.post("/console/ring/device/0/weigh", weight="50")
    assert page.values("//td//input[@name='weight']/@value")[0] == "50"
    stale = admin.post("/console/ring/apply", staged=[staged])
    assert "differ from the plan you reviewed" in stale.main
    assert admin.post("/console/ring/forget").values("//h1/text()") == ["Manage disks"]


@slow
def test_placement_and_nodes_pages(admin: ConsoleClient) -> None:
    """The pages show an object's actual or expected placement, and the cloud's nodes."""
    admin.post("/console/buckets", name="where")
    page = admin.get("/console/why?object=where/some%20'name'")
    assert "where/some 'name' does not exist" in page.main
    assert page.values("//pre[@class='c1']/text()") == [
        "ringstack why object where 'some '\"'\"'name'\"'\"''"
    ]
    assert admin.get("/console/why?object=nowhere/a").status == 400
    assert "no such server" in admin.get("/console/why?server=none").main
    page = admin.get("/console/nodes")
    assert "This cloud has one node" in page.main
    assert "noded" in page.values("//tbody//td[1]/text()")


def test_ring_chart_draws_every_slice_once() -> None:
    """Settled slices are drawn by device, with moving, next and missing ones on top."""
    chart = ring_chart.ring(PLACEMENT)
    outer = [stroke for stroke in chart.strokes if stroke.radius == chart.strokes[0].radius]
    assert [(stroke.kind, stroke.device, stroke.dashes) for stroke in outer] == [
        ("s1", 0, "3 5"),
        ("now", None, "0 3 1 4"),
    ]
    assert [stroke.kind for stroke in chart.strokes[2:]] == ["s2", "s3", "wait", "s4", "lost"]
    assert chart.spokes.count("M") == 3
    small = ring_chart.ring(PLACEMENT, small=True)
    assert [stroke.device for stroke in small.strokes] == [None] * len(small.strokes)


def test_circles_are_named_by_failure_domain() -> None:
    """Circles are zones if there are as many zones as copies, or else nodes or disks."""
    devices = {
        n: {"zone": zone, "node": f"n{n // 2}", "name": f"d{n}"}
        for n, zone in enumerate((1, 1, 2, 3))
    }
    assert ring_chart.circle_names([[0, 1], [2, 2], [3, 3]], devices) == [
        "zone 1",
        "zone 2",
        "zone 3",
    ]
    assert ring_chart.circle_names([[0, 0], [1, 1]], devices) == ["d0", "d1"]
    assert ring_chart.circle_names([[0, 1], [1, 2]], devices) == []


def test_full_limits_are_reported() -> None:
    """Limits that are unused or far from full need no attention."""
    limits = [Limit("Servers", 10, 10), Limit("Memory", 900, 1024, "MiB"), Limit("Volumes", 0, 0)]
    warnings = limit_warnings([*limits, Limit("Volume storage", 1, 100, "GB")])
    assert [(warning.severity, warning.title) for warning in warnings] == [
        ("bad", "Servers: quota reached"),
        ("warn", "Memory: quota nearly reached"),
    ]
    advice = limit_warnings(limits, is_admin=True)[1].text
    assert advice.endswith("failed servers count too. Delete unused servers, or raise the quota.")
    assert summary(None, len(warnings), "demo") == "2 items need attention"


def test_unavailable_disk_or_node_is_reported_once() -> None:
    """A single disk is reported alone, and a node once for all its disks."""
    devices = [
        {"name": f"{node}-{n}", "node": node, "state": "good", "missing": 0, "disk_bytes": 0}
        for node in ("elm", "oak")
        for n in range(2)
    ]
    ring: dict[str, Any] = {"partitions": 1024, "copies": 3, "missing": 0, "out_of_reach": 0}
    ring |= {"change": None, "staged": [], "devices": devices}
    assert headline(ring) == "All 1,024 partitions have their 3 replicas"
    ring["missing"] = 7
    repairing = health_items({"ring": ring, "health": {"findings": []}})
    assert [todo.title for todo in repairing] == ["7 of 1,024 partitions are missing a replica"]
    devices[3] |= {"state": "silent", "missing": 7}
    assert headline(ring) == "7 of 1,024 partitions are missing a replica: oak-1 is offline"
    findings = [{"name": "node oak", "good": False, "text": "does not answer", "note": False}]
    cloud = {"ring": ring, "health": {"findings": findings}}
    assert [item.title for item in health_items(cloud)] == ["Disk oak-1: offline", "node oak"]
    devices[2] |= {"state": "silent", "missing": 5}
    assert [item.title for item in health_items(cloud)] == ["Node oak is offline"]


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({}, []),
        ({"x-account-quota-bytes": "0"}, [0]),
        ({"x-account-meta-quota-bytes": "7"}, [7]),
        ({"x-account-quota-bytes": "5", "x-account-meta-quota-bytes": "7"}, [5]),
        ({"x-account-quota-bytes": "10", "x-account-meta-quota-bytes": "7"}, [7]),
    ],
)
def test_overview_shows_the_lower_account_quota(
    headers: dict[str, str], expected: list[int]
) -> None:
    account = Reply(204, {"x-account-bytes-used": "3", **headers}, None)
    assert limits_of(account, {}, {}) == [Limit("Buckets", 3, quota, "B") for quota in expected]
