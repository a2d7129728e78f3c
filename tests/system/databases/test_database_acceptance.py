"""Branches, restores and a promotion of real PostgreSQL instances while pgbench writes to them.

Each test runs with guests in namespaces (`-k namespaces`) and in QEMU (`-k qemu`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.support.labs.engine_cloud import engine_cloud, until
from tests.system.databases.database_instances import TIMEOUT_S, DatabaseCloud, Instance

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module", params=["namespaces", "qemu"])
def shared_harness(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[DatabaseCloud]:
    directory = tmp_path_factory.mktemp("databases")
    with engine_cloud(directory, ["postgresql"], qemu=request.param == "qemu") as cloud:
        yield DatabaseCloud(cloud)


@pytest.fixture
def harness(shared_harness: DatabaseCloud) -> Iterator[DatabaseCloud]:
    yield shared_harness
    shared_harness.delete_instances()


def test_branch_and_restore_to_a_time_also_work_on_a_branch(harness: DatabaseCloud) -> None:
    primary = harness.create_primary()
    branch = primary.check_branch_and_history()
    primary.delete()
    branch.check_branch_and_history()


def test_promotion_loses_no_commit_and_the_new_primary_has_history(harness: DatabaseCloud) -> None:
    old = harness.create_primary()
    with old.under_load() as pgbench:
        new = Instance(harness, replica_of=old.id).wait()
        assert not new.accepts_write()
        harness.cloud.call("POST", f"{new.path}/action", {"promote_to_replica_source": {}})
        until(new.accepts_write, "the first write to the new primary", TIMEOUT_S)
        assert not old.accepts_write()
        summary = pgbench.communicate(timeout=120)[0]  # The fence has ended its sessions.
    until(lambda: not old.accepts_write() and old.is_active(), "the old primary", TIMEOUT_S)
    processed = re.search(r"actually processed: (\d+)", summary)
    assert processed, summary
    new.wait().check_copy(int(processed[1]))
    assert old.show()["replica_of"]["id"] == new.id
    new.sql("insert into marker values ('promoted')")
    until(lambda: old.sql("select 1 from marker where name = 'promoted'"), "the replication")
    assert (old.commits(), old.accepts_write()) == (new.commits(), False)
    old.delete()
    new.check_branch_and_history()


def test_incremental_backup_restores_after_its_instance_is_deleted(harness: DatabaseCloud) -> None:
    primary = harness.create_primary()
    with primary.under_load():
        primary.back_up()
        acknowledged = primary.commits()
        backup_id = primary.back_up(incremental=1)
    harness.delete_instances()
    Instance(harness, restorePoint={"backupRef": backup_id}).wait().check_copy(acknowledged)


def test_time_to_clone_does_not_depend_on_the_size(harness: DatabaseCloud) -> None:
    primary = harness.create_primary()
    size = "select pg_database_size('bench') >> 20"
    small_mb, small_s = int(primary.sql(size)), min(primary.clone_seconds() for _ in range(3))
    primary.sql("create table bulk as select repeat('x', 1000) from generate_series(1, 200000)")
    large_mb, large_s = int(primary.sql(size)), min(primary.clone_seconds() for _ in range(3))
    print(f"clone of {small_mb} MiB: {small_s:.2f} s; clone of {large_mb} MiB: {large_s:.2f} s")
    assert large_mb > 8 * small_mb
    assert large_s < 2 * small_s + 1
