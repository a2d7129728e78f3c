"""The checks of `ringstack ha enable` and `ha replace`, and the settings of a managed database."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from pathlib import Path
from unittest.mock import Mock

import asyncpg
import msgspec
import pytest
from click.testing import CliRunner

from core.errors import Conflict, Refused
from core.installation import Installation
from core.rpc.membership import Member, Membership
from ring.store import RingStore
from ringstack.apid.operate.ring_facts import node_loss_warnings
from ringstack.cli.ha.status import format_status
from ringstack.cli.main import main
from ringstack.database_snapshot import copy_table
from ringstack.ha import requirements
from ringstack.ha.requirements import Inspection
from ringstack.ha.sqlite_move import write_snapshot
from ringstack.machine.desired_config import desired_config
from ringstack.machine.readdress import check_cluster_change
from ringstack.noded.database_cluster import steps
from ringstack.noded.database_cluster.layout import Cluster, Record, Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.record import managed_url, write_record
from ringstack.settings.desired import DesiredSettings
from tests.support.local_cluster import ring_of
from tests.unit.ringstack.noded.cluster import add_node, create_primary

READY = NodeReport(0, 4, postgresql_versions=(15,), free_bytes=1 << 40)


def membership(zones: str, controllers: str = "") -> Membership:
    members = (
        Member(name, f"tls:{name}:1", int(zone), 1)
        for name, zone in zip("abcde", zones, strict=False)
    )
    return Membership(1, "a", tuple(members), controllers=tuple(controllers))


@pytest.mark.parametrize(("zones", "chosen"), [("111", "abc"), ("11223", "ace"), ("1112", "adb")])
def test_default_controllers_are_in_different_zones(zones: str, chosen: str) -> None:
    assert requirements.select_controllers(membership(zones), ()) == tuple(chosen)


@pytest.mark.parametrize(
    ("requested", "message"),
    [
        ("ab", "three different"),
        ("abb", "three different"),
        ("abx", "no node x"),
        ("bcd", "primary"),
    ],
)
def test_invalid_controllers_are_refused(requested: str, message: str) -> None:
    with pytest.raises(Refused, match=message):
        requirements.select_controllers(membership("1234"), list(requested))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"missing_packages": ("patroni",)}, "lacks patroni: run `sudo ringstack ha install`"),
        ({"free_bytes": 1 << 20}, "has 1 MiB free"),
        ({"port_problems": ("etcd cannot listen",)}, "free the port"),
        ({"active_format": 3}, "shared format 4 is not active"),
        ({"wall_us": 9_000_000}, "differs from this node's by 8 s"),
    ],
)
def test_each_problem_of_a_node_is_explained(change: dict, message: str) -> None:
    report = msgspec.structs.replace(READY, **change)
    inspection = Inspection(report, requirements.skew_s(report, 0, 1_000_000))
    (problem,) = requirements.node_problems("a", inspection) + requirements.machine_problems(
        "a", report, is_controller=True, install=True, database_bytes=0
    )
    assert message in problem


def test_nodes_must_agree_on_services_and_postgresql() -> None:
    other = msgspec.structs.replace(
        READY, without=("compute", "telemetry"), postgresql_versions=(16,)
    )
    (problem,) = requirements.service_problems({"a": READY, "b": other}, "a")
    assert "node b" in problem
    assert "(telemetry)" in problem
    with pytest.raises(Refused, match="a has 15; b has 16"):
        requirements.common_version({"a": READY, "b": other})


@pytest.mark.parametrize(
    ("old", "new", "result"),
    [
        ("b", "d", "adc"),
        ("b", "b", "abc"),
        ("d", "c", "abc"),
        ("a", "b", ""),
        ("d", "e", ""),
        ("x", "a", ""),
        ("a", "x", ""),
    ],
)
def test_replacement_is_new_resumed_or_refused(old: str, new: str, result: str) -> None:
    with contextlib.nullcontext() if result else pytest.raises(Refused):
        controllers = requirements.replaced_controllers(membership("12345", "abc"), old, new)
        assert controllers == tuple(result)


def test_ring_on_one_node_is_reported(tmp_path: Path) -> None:
    epoch = RingStore(create_primary(tmp_path / "alpha").ring).current()
    (warning,) = node_loss_warnings(epoch)
    assert "loss of node alpha" in warning
    assert not node_loss_warnings(ring_of([f"unix:/{n}" for n in range(3)]))
    status = {"verdict": "healthy", "problems": [], "database": "managed", "primary_node": "a"}
    text = format_status(
        status | {"controllers": [{"name": "a", "is_reachable": True}], "warnings": [warning]}
    )
    assert text.endswith(f"healthy: the database is redundant\nwarning: {warning}")


def test_swapped_arguments_never_delete_a_working_member() -> None:
    founder, added = Seat("1", is_founder=True), Seat("2", is_founder=False)
    with pytest.raises(Refused, match="ha replace c d"):
        requirements.is_replacement_complete("d", "c", founder)
    established = msgspec.structs.replace(added, is_established=True)
    assert requirements.is_replacement_complete("d", "c", established)
    assert not requirements.is_replacement_complete("c", "c", established)
    assert not requirements.is_replacement_complete("d", "c", added)
    assert not requirements.is_replacement_complete("d", "c", None)


def test_two_nodes_are_too_few(tmp_path: Path) -> None:
    alpha = create_primary(tmp_path / "alpha")
    add_node(alpha, tmp_path / "beta", "beta")
    before = sorted(alpha.data.rglob("*"))
    result = CliRunner().invoke(main, ["ha", "enable", "--data", str(alpha.data)])
    assert "needs 3 nodes, but this cloud has 2" in result.stderr
    assert (result.exit_code, sorted(alpha.data.rglob("*"))) == (1, before)
    assert CliRunner().invoke(main, ["ha", "status", "--data", str(alpha.data)]).exit_code == 3


def test_sequences_continue_after_deleted_rows(tmp_path: Path) -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as source:
        source.executescript("""
            CREATE TABLE revoked (n INTEGER PRIMARY KEY AUTOINCREMENT);
            CREATE TABLE plain (n INTEGER PRIMARY KEY);
            CREATE TABLE unused (n INTEGER PRIMARY KEY);
            INSERT INTO revoked VALUES (7); DELETE FROM revoked; INSERT INTO plain VALUES (3)""")
        columns = dict.fromkeys(("revoked", "plain", "unused", "absent"), "n")
        write_snapshot(source, tmp_path / "copy.db", columns)
    with contextlib.closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        sequences = sorted(copy.execute("SELECT * FROM archive_sequence"))
    assert sequences == [("plain", "n", 3), ("revoked", "n", 7)]


def test_rejected_row_is_located_without_its_value() -> None:
    error = asyncpg.StringDataRightTruncationError("value too long")
    error.context = 'COPY port, line 7, column name: "secret"'
    connection = Mock(copy_records_to_table=Mock(side_effect=[error, OverflowError("int32")]))
    for place in (r"table port, line 7, column name \(value too long\):", r"table port \(int32"):
        with pytest.raises(Refused, match=place):
            asyncio.run(copy_table(connection, Mock(), "port", {}))


def test_managed_database_follows_the_node_and_fixes_its_address(tmp_path: Path) -> None:
    beta = add_node(create_primary(tmp_path / "alpha"), tmp_path / "beta", "beta")
    write_record(beta, Record(Cluster("id", ("alpha", "beta"), 15, {})))
    steps.use_database(beta, "id")
    moved = Installation(beta.data.rename(tmp_path / "moved"))
    desired = DesiredSettings(moved)
    desired.add_options({"database": ""})
    assert desired_config(desired).database == managed_url(moved, "127.0.0.1:7200")
    desired.add_options({"database": "postgresql+asyncpg://other/cloud"})
    with pytest.raises(Refused, match="manages this cloud's database"):
        desired_config(desired)
    with pytest.raises(Conflict, match="ha replace beta OTHER"):
        check_cluster_change(moved, msgspec.structs.replace(moved.config(), cluster_listen="a:1"))
