"""Tests of the effects on users with which reports start, and of the comparison of nodes."""

from __future__ import annotations

import datetime as dt
from pathlib import Path

import msgspec
import pytest

from core.clock_skew import skews_s
from core.installation import Config, Installation
from core.node_health import NO_QUORUM, health_problem, record_clock_skew
from objectd.wire import DeviceStatus
from ring.build import build
from ringstack.apid.operate.effects import (
    NodeView,
    api_effects,
    database_effects,
    node_effects,
    storage_effects,
)
from ringstack.apid.operate.node_comparison import compare_nodes
from ringstack.apid.operate.survey import Survey
from ringstack.cli.ha.status import format_status, with_survey
from ringstack.machine.self_signed import ensure_certificate
from ringstack.noded.database_cluster.verdict import PRIMARY, ControllerHealth, assess
from ringstack.noded.node_report import NodeReport
from tests.model import rings

GIB, DAY_S = 1 << 30, 86_400
REPORT = NodeReport(0, "1 (format 6)", {"tls": "on"}, api_problem="", free_bytes=GIB)


def node(name: str, skew_s: float = 0.0, **changes: object) -> NodeView:
    return NodeView(name, True, True, msgspec.structs.replace(REPORT, **changes), skew_s, skew_s)


@pytest.mark.parametrize(
    ("fault", "effect"),
    [
        (None, "queues cannot be read or written, because 2 of 3"),
        ({"doubt": 1}, "queues cannot be read or written"),
        ({"writable": False}, "queues cannot be written"),
        ({"free_bytes": 1000}, "queues accept no new data"),
    ],
)
def test_only_a_faulty_majority_of_devices_has_an_effect(
    fault: dict[str, object] | None, effect: str
) -> None:
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=4), None).epoch
    good = [DeviceStatus(number, "d", GIB, 0, 0, 0, 0, 1, writable=True) for number in range(3)]
    bad = [msgspec.structs.replace(status, **fault) for status in good] if fault else []
    assert list(storage_effects(epoch, bad[:1] + good[1:])) == []
    assert effect in next(storage_effects(epoch, bad[:2] + good[2:]))


def test_apis_are_unavailable_only_without_any_working_process() -> None:
    down, waiting = NodeView("a", False, True), node("b", api_problem="apid is waiting")
    assert list(api_effects([down, node("b")], has_sqlite=False)) == []
    (effect,) = api_effects([down, waiting], has_sqlite=False)
    assert "unavailable (a: the node does not respond; b: apid is waiting)" in effect
    (effect,) = api_effects([node("a", free_bytes=0)], has_sqlite=True)
    assert "cannot store changes" in effect


def test_full_disk_of_the_database_primary_is_an_outage() -> None:
    standbys = {"b": "quorum"}
    report = ControllerHealth("a", has_etcd_quorum=True, role=PRIMARY, standbys=standbys)
    assert list(database_effects(assess([report]))) == []
    (effect,) = database_effects(assess([msgspec.structs.replace(report, size_bytes=GIB)]))
    assert "cannot store changes: the disk of the PostgreSQL primary on node a is full" in effect


def test_only_the_minority_has_a_wrong_clock() -> None:
    assert skews_s({"a": DAY_S, "b": 1, "c": 0}) == {"a": DAY_S - 1, "b": 0, "c": -1}
    assert skews_s({"a": DAY_S, "b": 0}) == skews_s({"a": DAY_S, "b": 0, "c": -DAY_S}) == {}
    assert skews_s({"a": DAY_S, "b": 0}, arbiter="a") == {"a": 0, "b": -DAY_S}


def test_comparison_names_each_difference() -> None:
    assert all(each.good and not each.note for each in compare_nodes([node("a"), node("b", 1)]))
    nodes = [node("a"), node("b", 20, settings={}), NodeView("c", True, True)]
    releases, settings, clocks = compare_nodes(nodes)
    assert (releases.note, "c: an older release" in releases.text) == (True, True)
    assert (settings.good, "tls (a: on; b: off)" in settings.text) == (False, True)
    assert (clocks.note, "node b is 20 s ahead" in clocks.text) == (True, True)


def test_ha_status_starts_with_the_effect_and_is_not_healthy() -> None:
    nodes = [node("a"), node("b"), node("c", -DAY_S)]
    status = {"verdict": "healthy", "problems": [], "warnings": [], "database": "managed"}
    status |= {"primary_node": "a", "controllers": [{"name": "a", "is_reachable": True}]}
    text = format_status(with_survey(status, Survey(nodes, list(node_effects(nodes)))))
    assert text.startswith("availability: node c cannot check signatures and tokens")
    assert "degraded: some requests fail" in text


def test_health_check_names_the_clock_the_certificate_and_the_quorum(tmp_path: Path) -> None:
    installation, now = Installation(tmp_path), dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
    installation.run.mkdir()
    ensure_certificate(*installation.generated_certificate, ["a"], now)
    certificate = str(installation.generated_certificate[0])
    config = Config("id", "127.0.0.1", 1, 2, "r", (), 1, "a", certificate=certificate)

    def problem(days: int = 0, *, has_quorum: bool = True) -> str:
        now_us = int(now.timestamp() + days * DAY_S) * 10**6
        return health_problem(installation, config, now_us, has_quorum=has_quorum)

    assert (problem(), problem(has_quorum=False)) == ("", NO_QUORUM)
    assert ("expired on" in problem(801), "not valid before" in problem(-2)) == (True, True)
    record_clock_skew(installation, -3600)
    assert problem() == "the clock of this node is 1 h 0 min behind"
    record_clock_skew(installation, 60)
    assert problem() == ""
