"""The findings, metrics and restore checks that derive from the controllers' reports."""

from __future__ import annotations

import itertools

import pytest

from core.errors import Conflict
from ringstack.apid.operate.ha_checks import database_findings, lease_finding
from ringstack.backup.managed_database import check_nodes, keeps_data
from ringstack.noded.cluster_state.lease import EXPIRY_US, Lease
from ringstack.noded.database_cluster.layout import Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.metrics import health_samples
from ringstack.noded.database_cluster.verdict import PRIMARY, STANDBY, ControllerHealth, assess

GIB = 1 << 30
NAMES = ("a", "b", "c")


def working(name: str, role: str, free_gib: float, **fields: object) -> ControllerHealth:
    disk = {"free_bytes": int(free_gib * GIB), "size_bytes": 100 * GIB}
    return ControllerHealth(name, has_etcd_quorum=True, role=role, **disk, **fields)


DEGRADED = assess(
    [
        working("a", PRIMARY, 10, wal_bytes=500, standbys={"b": "quorum"}),
        working("b", STANDBY, 0.5, wal_bytes=200),
        ControllerHealth("c", is_reachable=False),
    ]
)


def test_findings_name_the_missing_controller_and_the_full_disks() -> None:
    assert [(each.name, each.good, each.note) for each in database_findings(DEGRADED)] == [
        ("high availability", False, False),
        ("database disk on a", True, True),
        ("database disk on b", False, False),
    ]
    assert lease_finding(Lease("a", 1, 0), EXPIRY_US).good
    assert not lease_finding(Lease("a", 1, 0), EXPIRY_US + 1).good


def test_metrics_cover_a_controller_that_does_not_respond() -> None:
    values = {
        (sample.metric.name.removeprefix("ringstack_"), *sample.labels.values()): sample.value
        for sample in health_samples(DEGRADED)
    }
    for component in ("etcd", "postgresql"):
        assert [values["controller_up", name, component] for name in NAMES] == [1, 1, 0]
    assert (values["database_synchronous_standbys",], values["database_lag_bytes", "b"]) == (1, 300)
    assert ("database_free_bytes", "c") not in values


def test_restore_never_replaces_a_member_that_had_data() -> None:
    """A restore creates new members only if `keeps_data` is False for all controllers."""
    seats = [None, *itertools.starmap(Seat, itertools.product("xy", [True, False], [True, False]))]
    states = [
        NodeReport(0, 4, seat=seat, seat_files=files) for seat in seats for files in ("", "/files")
    ]
    for trio in itertools.combinations_with_replacement(states, len(NAMES)):
        try:
            check_nodes(dict(zip(NAMES, trio, strict=True)), NAMES)
        except Conflict:
            assert any(report.seat_files for report in trio)
            continue
        if any(map(keeps_data, trio)):
            assert all(report.seat_files for report in trio)
            assert len({report.seat.id for report in trio}) == 1
        else:
            assert not any(r.seat and r.seat.is_established and r.seat_files for r in trio)


def test_restore_needs_all_controllers_and_no_running_api() -> None:
    reports = dict.fromkeys(NAMES, NodeReport(0, 4, daemons={"apid": "waiting for the database"}))
    with pytest.raises(Conflict, match="do not respond: d"):
        check_nodes(reports, ("a", "b", "d"))
    with pytest.raises(Conflict, match="previous database: d"):
        check_nodes(reports | {"d": NodeReport(0, 4, daemons={"apid": ""})}, NAMES)


def test_restore_keeps_the_files_of_a_founder_that_missed_its_establishment() -> None:
    reports = dict.fromkeys(NAMES, NodeReport(0, 4, seat=Seat("x", True, True)))
    reports["c"] = NodeReport(0, 4, seat=Seat("x", True), seat_files="/files")
    with pytest.raises(Conflict, match="/files on node c"):
        check_nodes(reports, NAMES)
