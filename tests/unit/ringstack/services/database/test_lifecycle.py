"""Each operation on database instances and backups, in virtual time."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from blockd.tables.backup import backup as block_backup
from blockd.tables.volume import volume
from core.timestamps import SECOND_US, format_microseconds, format_naive, format_seconds
from networkd.tables.router import floatingip
from networkd.tables.security_group import security_group_rule
from ringstack.services.database import tables
from ringstack.services.database.datastores import GIB
from ringstack.services.database.lifecycle.history import fair_limit
from ringstack.services.telemetry.accounting.billable_resources import billable_resources
from tests.support.services.database_lifecycle import LifecycleHarness
from tests.support.services.guest_harness import PROJECTS

ALICE = {"name": "alice", "password": "first-secret", "databases": [{"name": "shop"}]}
CONTENTS: dict[str, Any] = {"databases": [{"name": "shop"}], "users": [ALICE]}


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[LifecycleHarness]:
    harness = LifecycleHarness(tmp_path)
    yield harness
    harness.close()


def names(cloud: LifecycleHarness, instance_id: str, kind: str) -> list[str]:
    return [entry["name"] for entry in cloud.engines[instance_id].desired[kind]]


def public_instance(cloud: LifecycleHarness, floating_ip_id: str) -> str:
    """Return the ID of the instance to which a floating IP leads."""
    port_id = cloud.row(floating_ip_id, floatingip)["port_id"]
    return next(key for key in cloud.guest_ids() if cloud.agent(key).port_id == port_id)


def test_instance_is_created_billed_to_its_project_and_deleted(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create(**CONTENTS, locality="anti-affinity")
    desired = cloud.engines[instance_id].desired
    assert desired["users"][0]["password"] == "first-secret"
    assert not desired["is_new_volume"]
    assert "first-secret" not in str(cloud.table(tables.user) + cloud.table(tables.history))
    for kind in "server", "volume":
        billed = cloud.transact(lambda db, k=kind: billable_resources(db, cloud.database, k))  # type: ignore[misc]
        assert billed[cloud.row(instance_id)[f"{kind}_id"]].project_id == PROJECTS["demo"]
    cloud.send("DELETE", f"/instances/{instance_id}")
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_deletion_during_the_build_shows_only_shutdown(cloud: LifecycleHarness) -> None:
    for delay_s in 0, 0.01, 0.5, 1.2, 2, 3:
        instance_id = cloud.request_instance()
        cloud.wait(delay_s)
        cloud.send("DELETE", f"/instances/{instance_id}")
        while instance_rows := cloud.table(tables.instance):
            assert instance_rows[0]["status"] == "SHUTDOWN"
            cloud.wait(0.25)
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_object_error_is_the_fault_of_an_active_instance(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    cloud.behaviour = None
    for error in "user ann: locked", "user bob: locked", "":
        report = {"healthy": True, "role": "primary", "object_error": error}
        cloud.agent(instance_id).report(report)
        cloud.wait(10)
        row = cloud.row(instance_id)
        assert (row["status"], row["fault"].partition(": ")[2]) == ("ACTIVE", error)


@pytest.mark.long
def test_build_fails_early_with_the_agents_error(cloud: LifecycleHarness) -> None:
    cloud.behaviour = None
    instance_id = cloud.request_instance()
    cloud.agent(instance_id).report({"healthy": "not a boolean"}, error="mount failed")
    cloud.wait_until(lambda: "mount failed" in cloud.row(instance_id)["fault"], 30)
    assert cloud.row(instance_id)["status"] == "BUILD"
    cloud.settle(330)
    assert cloud.row(instance_id)["status"] == "ERROR"
    assert "mount failed" in cloud.row(instance_id)["fault"]
    assert cloud.action(instance_id, "restart").status == 422
    cloud.send("DELETE", f"/instances/{instance_id}")
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_resizes_and_rebuilds_retain_the_volume(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    volume_id, path = cloud.row(instance_id)["volume_id"], f"/instances/{instance_id}"
    row = cloud.perform(instance_id, "resize", {"flavorRef": "2"})
    assert (row["status"], row["flavor_id"], row["ram_mb"]) == ("ACTIVE", "2", 1024)
    assert cloud.action(instance_id, "resize", {"volume": {"size": 41}}).status == 413
    row = cloud.perform(instance_id, "resize", {"volume": {"size": 2}})
    assert (row["status"], cloud.engines[instance_id].desired["volume_gb"]) == ("ACTIVE", 2)
    for version, status in ("18.1", 400), ("17.7", 202):
        image_id = cloud.add_engine_image("postgresql", version)
        reply = cloud.api("PATCH", path, {"instance": {"datastore_version": version}})
        assert reply.status == status, reply
    assert cloud.row(instance_id)["status"] == "UPGRADE"
    cloud.settle()
    actions: list[Any] = [{"rebuild": {"image_id": image_id}}, {"reboot": {}}]
    for action in actions:
        cloud.send("POST", f"/mgmt{path}/action", action, who="admin")
        cloud.settle()
        row = cloud.row(instance_id)
        assert (row["status"], row["version"], row["volume_id"]) == ("ACTIVE", "17.7", volume_id)
    assert not cloud.engines[instance_id].desired["is_new_volume"]


@pytest.mark.long
def test_static_setting_requires_a_restart(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    group = {"name": "g", "datastore": {"type": "postgresql"}, "values": {"max_connections": 50}}
    group_id = cloud.send("POST", "/configurations", {"configuration": group})["configuration"][
        "id"
    ]
    cloud.send("PUT", f"/instances/{instance_id}", {"instance": {"configuration": group_id}})
    cloud.wait_until(lambda: cloud.row(instance_id)["status"] == "RESTART_REQUIRED", 30)
    assert cloud.perform(instance_id, "restart")["status"] == "ACTIVE"


@pytest.mark.long
def test_access_changes_the_rules_and_the_floating_ip(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    public = {"instance": {"access": {"is_public": True, "allowed_cidrs": ["192.0.2.0/24"]}}}
    assert cloud.api("PUT", f"/instances/{instance_id}", public).status == 400  # No router.
    cloud.add_router()
    cloud.send("PUT", f"/instances/{instance_id}", public)
    cloud.wait(5)
    row = cloud.row(instance_id)
    assert public_instance(cloud, row["floating_ip_id"]) == instance_id
    assert row["public_address"] in cloud.engines[instance_id].addresses
    rules = [rule for rule in cloud.table(security_group_rule) if rule["port_range_min"] == 5432]
    assert [rule["remote_ip_prefix"] for rule in rules] == ["192.0.2.0/24"]
    cloud.send("PUT", f"/instances/{instance_id}", {"instance": {"access": {"is_public": False}}})
    assert cloud.table(floatingip) == []


@pytest.mark.long
def test_backups_outlive_their_instance(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create(**CONTENTS)
    full, clone = cloud.back_up(instance_id), cloud.back_up(instance_id, storage_driver="cinder")
    billed = cloud.transact(lambda db: billable_resources(db, cloud.database, "volume"))
    assert billed[cloud.row(clone, tables.backup)["stored_id"]].project_id == PROJECTS["demo"]
    incremental = cloud.back_up(instance_id, incremental=1)
    stored = cloud.row(cloud.row(incremental, tables.backup)["stored_id"], block_backup)
    assert stored["parent_id"] == cloud.row(full, tables.backup)["stored_id"]
    assert cloud.row(instance_id)["status"] == "ACTIVE"
    cloud.send("DELETE", f"/instances/{instance_id}")
    cloud.settle()
    for backup_id in incremental, clone:
        restored = cloud.create(restorePoint={"backupRef": backup_id})
        assert names(cloud, restored, "users") == ["alice"]
        cloud.send("DELETE", f"/instances/{restored}")
    for backup_id in full, clone:  # The incremental backup is deleted with its parent.
        cloud.send("DELETE", f"/backups/{backup_id}")
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_scheduled_backups_expire_unless_they_have_children(cloud: LifecycleHarness) -> None:
    time = format_seconds(cloud.databases.now_us() + 120 * SECOND_US)[11:16]
    instance_id = cloud.create(backup_schedule={"time": time, "retention_days": 1})

    def scheduled_ids(day_count: int) -> set[str]:
        cloud.env.advance(day_count * 86_400)
        cloud.wait(150)
        assert cloud.row(instance_id)["status"] == "ACTIVE"
        return {row["id"] for row in cloud.table(tables.backup) if row["is_scheduled"]}

    (first,) = scheduled_ids(0)
    cloud.back_up(instance_id, incremental=1)
    (second,) = scheduled_ids(1) - {first}
    remaining = scheduled_ids(1)
    assert (first in remaining, second in remaining, len(remaining)) == (True, False, 2)


@pytest.mark.long
def test_moving_the_schedule_does_not_bypass_the_quota(
    cloud: LifecycleHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "SCHEDULED_BACKUPS_PER_INSTANCE", 1)
    cloud.send("PUT", f"/mgmt/quotas/{PROJECTS['demo']}", {"quotas": {"backups": 1}}, who="admin")
    instance_id = cloud.create()
    for _ in range(3):
        time = format_seconds(cloud.databases.now_us() + 70 * SECOND_US)[11:16]
        schedule = {"backup_schedule": {"time": time, "retention_days": 35}}
        cloud.send("PUT", f"/instances/{instance_id}", {"instance": schedule})
        cloud.wait(90)
        cloud.settle()
    assert len(cloud.table(tables.backup)) == 2
    assert "scheduled backup failed" in cloud.row(instance_id)["fault"]


@pytest.mark.long
def test_restore_to_a_time_has_the_users_of_that_time(cloud: LifecycleHarness) -> None:
    before_us = cloud.databases.now_us()
    source = cloud.create(**CONTENTS)
    cloud.wait(2)
    time_us = cloud.databases.now_us()
    cloud.wait(2)
    cloud.send("DELETE", f"/instances/{source}/users/alice")
    cloud.send("POST", f"/instances/{source}/databases", {"databases": [{"name": "later"}]})
    past = cloud.create(restorePoint={"instanceRef": source, "time": format_microseconds(time_us)})
    branch = cloud.create(restorePoint={"instanceRef": source})
    assert (names(cloud, past, "users"), names(cloud, past, "databases")) == (["alice"], ["shop"])
    assert (names(cloud, branch, "users"), len(names(cloud, branch, "databases"))) == ([], 2)
    metadata = cloud.row(cloud.row(past)["volume_id"], volume)["metadata"]
    assert metadata == {"ringstack:at": format_naive(time_us)}
    assert cloud.row(source)["tombstones"] == []

    def status_of(instance_id: str, at_us: int) -> int:
        point = {"instanceRef": instance_id, "time": format_microseconds(at_us)}
        body = {"instance": {"name": "copy", "restorePoint": point}}
        return cloud.api("POST", "/instances", body).status

    assert status_of(source, before_us) == status_of(branch, time_us) == 400
    assert status_of(source, cloud.databases.now_us() + 60 * SECOND_US) == 400
    assert status_of(branch, cloud.databases.now_us()) == 200
    cloud.settle()
    cloud.env.advance(86_400)
    assert status_of(source, time_us) == 400


@pytest.mark.long
def test_promotion_waits_for_the_replica_and_moves_the_address(cloud: LifecycleHarness) -> None:
    cloud.add_router()
    cloud.is_writing = True
    old = cloud.create(access={"is_public": True})
    floating_ip_id = cloud.row(old)["floating_ip_id"]
    new, other = cloud.create(replica_of=old), cloud.create(replica_of=old)
    assert cloud.api("DELETE", f"/instances/{old}").status == 403
    cloud.engines[new].is_stalled = True
    cloud.wait(10)
    assert cloud.action(new, "promote_to_replica_source").status == 202
    cloud.wait(30)
    roles = [cloud.engines[key].desired["role"] for key in (old, new)]
    assert roles == ["fenced", "replica"]
    cloud.engines[new].is_stalled = False
    cloud.settle()
    assert cloud.engines[new].log == cloud.acknowledged
    assert [cloud.row(key)["replica_of"] for key in (old, new, other)] == [new, "", new]
    assert {row["status"] for row in cloud.table(tables.instance)} == {"ACTIVE"}
    assert public_instance(cloud, floating_ip_id) == new
    cloud.send("PUT", f"/instances/{other}", {"instance": {"replica_of": ""}})
    cloud.settle()
    assert cloud.engines[other].desired["role"] == "primary"
    # The source releases the slot at the reconciler's next sweep.
    cloud.wait_until(lambda: cloud.engines[new].desired["replica_ids"] == [old], 15)


@pytest.mark.long
def test_promoted_replica_retains_its_public_address(cloud: LifecycleHarness) -> None:
    cloud.add_router()
    old = cloud.create(access={"is_public": True})
    new = cloud.create(replica_of=old, access={"is_public": True})
    floating_ip_ids = [cloud.row(key)["floating_ip_id"] for key in (old, new)]
    assert cloud.action(new, "promote_to_replica_source").status == 202
    cloud.settle()
    assert [public_instance(cloud, key) for key in floating_ip_ids] == [old, new]


@pytest.mark.long
def test_promotion_is_undone_if_the_replica_does_not_catch_up(cloud: LifecycleHarness) -> None:
    cloud.is_writing = True
    primary = cloud.create()
    replica = cloud.create(replica_of=primary)
    cloud.engines[replica].is_stalled = True
    cloud.wait(3)
    assert cloud.perform(replica, "promote_to_replica_source")["replica_of"] == primary
    cloud.wait_until(lambda: cloud.row(primary)["status"] == "ACTIVE", 30)
    assert "timed out" in cloud.row(primary)["fault"]
    assert cloud.engines[primary].desired["role"] == "primary"


@pytest.mark.long
def test_ejection_stops_the_primary_and_elects_the_best_replica(cloud: LifecycleHarness) -> None:
    cloud.is_writing = True
    old = cloud.create()
    behind, ahead = cloud.create(replica_of=old), cloud.create(replica_of=old)
    assert cloud.action(old, "eject_replica_source").status == 400
    cloud.engines[old].is_silent = cloud.engines[behind].is_stalled = True
    cloud.wait(100)
    assert cloud.perform(old, "eject_replica_source")["status"] == "ERROR"
    assert old not in cloud.running_engines()
    assert [cloud.row(key)["replica_of"] for key in (ahead, behind)] == ["", ahead]
    assert cloud.perform(old, "reset_status")["is_fenced"]
    assert cloud.action(old, "restart").status == 422
    cloud.delete_project("demo")
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_new_primary_receives_the_pending_deletions(cloud: LifecycleHarness) -> None:
    old = cloud.create(databases=CONTENTS["databases"], users=[ALICE, ALICE | {"name": "bob"}])
    new = cloud.create(replica_of=old)
    cloud.engines[old].is_silent = True
    for path in "databases/shop", "users/alice", "users/bob":
        cloud.send("DELETE", f"/instances/{old}/{path}")
    for kind, entries in CONTENTS.items():
        cloud.send("POST", f"/instances/{old}/{kind}", {kind: entries})
    cloud.wait(100)
    assert cloud.action(old, "eject_replica_source").status == 202
    cloud.wait_until(lambda: cloud.engines[new].desired["role"] == "primary", 300)
    assert cloud.engines[new].deleted_names == {"shop", "alice", "bob"}


@pytest.mark.long
def test_diverged_replica_is_reported_and_never_becomes_primary(cloud: LifecycleHarness) -> None:
    cloud.is_writing = True
    primary = cloud.create()
    diverged, intact = cloud.create(replica_of=primary), cloud.create(replica_of=primary)
    cloud.engines[diverged].log = [-1] * 100_000
    cloud.wait_until(lambda: cloud.row(diverged)["status"] == "ERROR", 30)
    assert "stopped following" in cloud.row(diverged)["fault"]
    assert cloud.action(diverged, "promote_to_replica_source").status == 422
    cloud.engines[primary].is_silent = True
    cloud.wait(100)
    assert cloud.action(primary, "eject_replica_source").status == 202
    cloud.wait_until(lambda: cloud.row(diverged)["replica_of"] == intact, 300)


@pytest.mark.long
def test_instance_in_error_can_get_a_larger_volume(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    cloud.engines[instance_id].is_silent = True
    assert cloud.action(instance_id, "restart").status == 202
    cloud.wait(2)
    assert cloud.perform(instance_id, "reset_status")["status"] == "ERROR"
    assert cloud.action(instance_id, "resize", {"volume": {"size": 2}}).status == 202
    cloud.engines[instance_id].is_silent = False
    cloud.settle()
    assert (cloud.row(instance_id)["status"], cloud.row(instance_id)["size_gb"]) == ("ACTIVE", 2)


@pytest.mark.long
def test_last_backup_of_a_failed_instance_does_not_expire(cloud: LifecycleHarness) -> None:
    time = format_seconds(cloud.databases.now_us() + 120 * SECOND_US)[11:16]
    instance_id = cloud.create(backup_schedule={"time": time, "retention_days": 1})
    cloud.wait(150)
    cloud.engines[instance_id].is_silent = True
    assert cloud.action(instance_id, "restart").status == 202
    cloud.env.advance(2 * 86_400)
    cloud.wait(60)
    assert cloud.row(instance_id)["status"] == "ERROR"
    assert [row["status"] for row in cloud.table(tables.backup)] == ["COMPLETED"]
    cloud.send("DELETE", f"/instances/{instance_id}")
    cloud.assert_nothing_remains()


@pytest.mark.long
def test_copies_receive_the_deletions_that_their_source_has_not_run(
    cloud: LifecycleHarness,
) -> None:
    source = cloud.create(**CONTENTS)
    cloud.engines[source].is_silent = True
    cloud.send("DELETE", f"/instances/{source}/users/alice")
    moment = format_microseconds(cloud.databases.now_us())
    points = [
        {"instanceRef": source},
        {"instanceRef": source, "time": moment},
        {"backupRef": cloud.back_up(source, storage_driver="cinder")},
    ]
    for point in points:
        assert cloud.engines[cloud.create(restorePoint=point)].deleted_names == {"alice"}


@pytest.mark.long
def test_deletions_stay_pending_until_every_replica_has_them(cloud: LifecycleHarness) -> None:
    cloud.is_writing = True
    primary = cloud.create(**CONTENTS)
    lagging, current = cloud.create(replica_of=primary), cloud.create(replica_of=primary)
    cloud.engines[lagging].is_stalled = True
    cloud.send("DELETE", f"/instances/{primary}/users/alice")
    cloud.wait(30)
    branch = cloud.create(restorePoint={"instanceRef": lagging})
    cloud.send("PUT", f"/instances/{lagging}", {"instance": {"replica_of": ""}})
    cloud.settle()
    assert cloud.engines[branch].deleted_names == cloud.engines[lagging].deleted_names == {"alice"}
    assert cloud.row(current)["replica_of"] == primary
    cloud.wait_until(lambda: not any(row["tombstones"] for row in cloud.table(tables.instance)), 30)


@pytest.mark.long
def test_restart_that_hangs_blocks_neither_a_resize_nor_a_reboot(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    path, behaviour = f"/instances/{instance_id}", cloud.behaviour
    cloud.behaviour = None
    cloud.wait(100)
    view = cloud.send("GET", path)["instance"]
    assert (view["status"], view["operating_status"]) == ("ERROR", "UNKNOWN")
    assert cloud.action(instance_id, "restart").status == 202
    assert cloud.action(instance_id, "resize", {"volume": {"size": 2}}).status == 202
    cloud.wait_until(lambda: cloud.row(instance_id)["step"] == "settle", 30)
    cloud.send("POST", f"/mgmt{path}/action", {"reboot": {}}, who="admin")
    cloud.behaviour = behaviour
    cloud.settle()
    view = cloud.send("GET", path)["instance"]
    assert (view["status"], view["volume"]["size"]) == ("ACTIVE", 2)


def test_history_quota_is_shared_fairly() -> None:
    assert fair_limit(8 * GIB, []) == 8 * GIB
    assert fair_limit(8 * GIB, [0, GIB]) == 7 * GIB  # It gets the space that others leave.
    assert fair_limit(8 * GIB, [8 * GIB]) == 4 * GIB  # A full quota does not starve a new volume.
    assert fair_limit(9 * GIB, [GIB, 20 * GIB]) == 4 * GIB
    assert fair_limit(0, [0]) == 0


def test_history_counts_against_the_quota(cloud: LifecycleHarness) -> None:
    instance_id = cloud.create()
    engine_id = cloud.row(cloud.row(instance_id)["volume_id"], volume)["engine_id"]
    path, quotas = f"/instances/{instance_id}", f"/mgmt/quotas/{PROJECTS['demo']}"
    disk = cloud.run(cloud.volumes.service.volumes.attach(engine_id, "test"))
    for number in range(3):
        cloud.wait(2)
        cloud.run(disk.write(0, bytes([number]) * 4096, durable=True))
    cloud.wait(11)
    before = cloud.send("GET", path)["instance"]
    assert before["history_bytes"] == 2 * 4096
    usage = {"resource": "history", "limit": 40, "in_use": 1, "reserved": 0}
    assert usage in cloud.send("GET", quotas)["quotas"]
    cloud.send("PUT", quotas, {"quotas": {"history": 0}}, who="admin")
    cloud.wait(11)
    after = cloud.send("GET", path)["instance"]
    assert (after["status"], after["history_bytes"]) == ("ACTIVE", 0)
    assert after["restore_window"]["earliest"] > before["restore_window"]["earliest"]
    point = {"instanceRef": instance_id, "time": before["restore_window"]["earliest"]}
    body = {"instance": {"name": "copy", "restorePoint": point}}
    assert cloud.api("POST", "/instances", body).status == 400
    assert bytes(cloud.run(disk.read(0, 1))) == b"\2"
