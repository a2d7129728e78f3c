"""Tests of full and incremental backups, which restore exactly or fail."""

from __future__ import annotations

import base64
import json

import pytest

from blockd.db import backups, job_queue
from core.sql import rows
from tests.support.services.block_harness import BlockStorageHarness

CHUNK = 4 << 20


def backup(harness: BlockStorageHarness, volume: str, **more: object) -> dict:
    """Create a backup and wait for it to complete."""
    return harness.create("backup", volume_id=volume, **more)


def restore(harness: BlockStorageHarness, name: str, **options: object) -> str:
    """Restore a backup and return the target volume's ID."""
    reply = harness.call("POST", f"/backups/{name}/restore", {"restore": options})
    assert reply.status == 202, reply
    return str(reply.body["restore"]["volume_id"])


def test_backup_stores_only_chunks_with_data(harness: BlockStorageHarness) -> None:
    """There is one object per chunk with data, plus the manifest."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"first")
    harness.write(volume, 100 * CHUNK + 5, b"far")
    created = backup(harness, volume, container="mine")
    assert (created["status"], created["object_count"], created["container"]) == (
        "available",
        3,
        "mine",
    )
    assert len(harness.chunks.objects) == 3
    assert harness.status("volume", volume) == "available"


def test_incremental_backup_stores_only_changed_chunks(harness: BlockStorageHarness) -> None:
    """The increment restores the whole volume, and its parent cannot be deleted first."""
    volume = harness.create("volume", size=1)["id"]
    for at in range(5):
        harness.write(volume, at * CHUNK, b"old" * 100)
    full = backup(harness, volume)
    before = harness.chunks.put_count
    harness.write(volume, 2 * CHUNK, b"new" * 100)
    incremental = backup(harness, volume, incremental=True)
    assert incremental["is_incremental"]
    assert harness.chunks.put_count - before == 2  # One chunk and the manifest.
    assert harness.call("GET", f"/backups/{full['id']}").body["backup"]["has_dependent_backups"]
    assert harness.call("DELETE", f"/backups/{full['id']}").status == 400
    target = restore(harness, incremental["id"])
    assert harness.read(target, 0, 3) == b"old"
    assert harness.read(target, 2 * CHUNK, 3) == b"new"
    assert harness.call("DELETE", f"/backups/{incremental['id']}").status == 202
    assert harness.call("DELETE", f"/backups/{full['id']}").status == 202
    assert harness.chunks.objects == {}
    assert harness.run(harness.volumes.describe(volume)).snapshots == ()


def test_incremental_backup_without_parent_snapshot_compares_digests(
    harness: BlockStorageHarness,
) -> None:
    """The whole volume is read, but still only changed chunks are stored."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"same")
    harness.write(volume, CHUNK, b"zero me")
    full = backup(harness, volume)
    harness.run(harness.volumes.drop_snapshot(volume, f"backup-{full['id']}"))
    harness.write(volume, CHUNK, bytes(7))
    before = harness.chunks.put_count
    incremental = backup(harness, volume, incremental=True)
    assert harness.chunks.put_count - before == 1  # Only the manifest.
    target = restore(harness, incremental["id"])
    assert harness.read(target, 0, 4) == b"same"
    assert harness.read(target, CHUNK, 7) == bytes(7)


def test_incremental_backup_of_snapshot_taken_before_extend(
    harness: BlockStorageHarness,
) -> None:
    """The restore matches the snapshot, ignoring the parent's data beyond its size."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"old")
    snapshot = harness.create("snapshot", volume_id=volume)["id"]
    harness.call("POST", f"/volumes/{volume}/action", {"os-extend": {"new_size": 2}})
    harness.write(volume, 0, b"new")
    harness.write(volume, (1 << 30) + 5, b"beyond")
    backup(harness, volume)
    incremental = backup(harness, volume, snapshot_id=snapshot, incremental=True)
    target = restore(harness, incremental["id"])
    assert harness.status("volume", target) == "available"
    assert harness.read(target, 0, 3) == b"old"


def test_restore_overwrites_the_whole_target_volume(harness: BlockStorageHarness) -> None:
    """Ranges absent from the backup become zeros. A too-small target is rejected."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, CHUNK, b"kept")
    created = backup(harness, volume)
    other = harness.create("volume", size=2)["id"]
    harness.write(other, 0, b"gone")
    harness.write(other, (2 << 30) - 4, b"gone")
    assert restore(harness, created["id"], volume_id=other) == other
    assert harness.read(other, 0, 4) == bytes(4)
    assert harness.read(other, (2 << 30) - 4, 4) == bytes(4)
    assert harness.read(other, CHUNK, 4) == b"kept"
    bigger = backup(harness, other)
    body = {"restore": {"volume_id": volume}}
    assert harness.call("POST", f"/backups/{bigger['id']}/restore", body).status == 400


@pytest.mark.parametrize("harm", ["flip", "lose", "manifest"])
def test_a_damaged_backup_is_never_restored(harness: BlockStorageHarness, harm: str) -> None:
    """The target volume ends in error with a message, rather than with wrong data."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"precious")
    created = backup(harness, volume)
    objects = harness.chunks.objects
    suffix = "manifest" if harm == "manifest" else "00000000"
    key = next(key for key in objects if key[1].endswith(suffix))
    if harm == "lose":
        del objects[key]
    else:
        objects[key] = bytes([objects[key][0] ^ 1]) + objects[key][1:]
    target = restore(harness, created["id"])
    for _ in range(20):
        harness.env.advance(30_000)
        harness.run_until_idle()
    assert harness.status("volume", target) == "error"
    assert harness.status("backup", created["id"]) == "available"
    assert harness.call("GET", "/messages").body["messages"] != []


@pytest.mark.parametrize("harm", ["flip", "lose"])
def test_failed_restore_rolls_back_the_volume(harness: BlockStorageHarness, harm: str) -> None:
    """With the last chunk damaged, overwritten and zeroed ranges are both rolled back.

    No temporary snapshot remains after either a failed or a successful restore.
    """
    volume = harness.create("volume", size=1)["id"]
    for at in (0, 1):
        harness.write(volume, at * CHUNK, b"monday")
    backup_id = backup(harness, volume)["id"]
    for at in (0, 1, 100):
        harness.write(volume, at * CHUNK, b"friday")
    objects = harness.chunks.objects
    key = next(key for key in objects if key[1].endswith("00000001"))
    original_chunk = objects.pop(key)
    if harm == "flip":
        objects[key] = b"?" + original_chunk[1:]
    restore(harness, backup_id, volume_id=volume)
    for _ in range(2):
        harness.env.advance(50_000)
        harness.run_until_idle()
    assert harness.status("volume", volume) == "error_restoring"
    assert [harness.read(volume, at * CHUNK, 6) for at in (0, 1, 100)] == [b"friday"] * 3
    objects[key] = original_chunk
    harness.admin("POST", f"/volumes/{volume}/action", {"os-reset_status": {"status": "available"}})
    restore(harness, backup_id, volume_id=volume)
    assert harness.read(volume, CHUNK, 6) == b"monday"
    assert [
        snapshot.id for snapshot in harness.run(harness.volumes.describe(volume)).snapshots
    ] == [f"backup-{backup_id}"]


def test_volume_can_be_created_from_backup(harness: BlockStorageHarness) -> None:
    """This is supported from microversion 3.47."""
    volume = harness.create("volume", size=1, metadata={"kind": "garden"})["id"]
    harness.call("POST", f"/volumes/{volume}/action", {"os-set_bootable": {"bootable": True}})
    harness.write(volume, 0, b"seed")
    created = backup(harness, volume)
    restored = harness.create("volume", backup_id=created["id"], size=2)
    assert (restored["metadata"], restored["bootable"]) == ({"kind": "garden"}, "true")
    assert harness.read(restored["id"], 0, 4) == b"seed"
    assert restored["size"] == 2


def test_backup_record_can_be_exported_and_imported(harness: BlockStorageHarness) -> None:
    """A record imported under another ID can be restored. Malformed ones are rejected."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"moved")
    created = backup(harness, volume)
    record = harness.admin("GET", f"/backups/{created['id']}/export_record").body["backup-record"]
    assert harness.call("GET", f"/backups/{created['id']}/export_record").status == 403
    assert harness.admin("POST", "/backups/import_record", {"backup-record": record}).status == 400
    decoded = json.loads(base64.b64decode(record["backup_url"]))
    decoded["id"] = "99999999-9999-4999-8999-999999999999"
    record["backup_url"] = base64.b64encode(json.dumps(decoded).encode()).decode()
    reply = harness.admin("POST", "/backups/import_record", {"backup-record": record})
    assert reply.status == 201
    reply = harness.admin("POST", f"/backups/{decoded['id']}/restore", {"restore": {}})
    assert harness.read(reply.body["restore"]["volume_id"], 0, 5) == b"moved"
    for url in ("????", base64.b64encode(b"[]").decode(), base64.b64encode(b'{"id":1}').decode()):
        broken = {**record, "backup_url": url}
        reply = harness.admin("POST", "/backups/import_record", {"backup-record": broken})
        assert reply.status == 400


def test_deleting_incomplete_backup_removes_its_objects(harness: BlockStorageHarness) -> None:
    """Chunks stored before the manifest was written are deleted too."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"one")
    created = backup(harness, volume)
    key = next(key for key in harness.chunks.objects if key[1].endswith("manifest"))
    del harness.chunks.objects[key]
    assert harness.chunks.objects
    assert harness.call("DELETE", f"/backups/{created['id']}").status == 202
    assert harness.status("backup", created["id"]) == "gone"
    assert harness.chunks.objects == {}


def test_backup_preconditions_are_enforced(harness: BlockStorageHarness) -> None:
    """An incremental backup needs a parent, and an in-use volume needs `force`."""
    volume = harness.create("volume", size=1)["id"]
    body = {"backup": {"volume_id": volume, "incremental": True}}
    assert harness.call("POST", "/backups", body).status == 400
    attach = {"instance_uuid": volume, "mountpoint": "/dev/vdb"}
    harness.call("POST", f"/volumes/{volume}/action", {"os-attach": attach})
    assert harness.call("POST", "/backups", {"backup": {"volume_id": volume}}).status == 400
    created = backup(harness, volume, force=True)
    assert created["status"] == "available"
    assert harness.exports.flushed == [volume]
    assert harness.status("volume", volume) == "in-use"


def test_force_deleting_busy_backups_settles_their_volumes(
    harness: BlockStorageHarness,
) -> None:
    """Neither the source nor the restore target stays in a transitional status."""
    volume = harness.create("volume", size=1)["id"]
    backup_id = backup(harness, volume)["id"]
    harness.settles = False
    reply = harness.call("POST", "/backups", {"backup": {"volume_id": volume}})
    fresh = reply.body["backup"]["id"]
    target = restore(harness, backup_id)

    async def wait() -> None:
        """Postpone the backup and restore jobs."""
        async with harness.database.write() as db:
            later = {"lease_us": harness.env.wall_us() + 10**8}
            await rows.update_where(
                db, job_queue.TABLE, later, job_queue.TABLE.c.kind.like("backup.%")
            )

    harness.run(wait())
    for name in (fresh, backup_id):
        assert (
            harness.admin("POST", f"/backups/{name}/action", {"os-force_delete": {}}).status == 202
        )
    harness.run_until_idle()
    assert {harness.status("backup", name) for name in (fresh, backup_id)} == {"gone"}
    assert (harness.status("volume", volume), harness.status("volume", target)) == (
        "available",
        "error",
    )
    assert harness.chunks.objects == {}


def test_backup_objects_are_kept_while_referenced(harness: BlockStorageHarness) -> None:
    """A record imported under another ID shares the objects and depends on the parent."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"old")
    full = backup(harness, volume)["id"]
    harness.write(volume, CHUNK, b"new")
    incremental = backup(harness, volume, incremental=True)["id"]
    record = harness.admin("GET", f"/backups/{incremental}/export_record").body["backup-record"]
    decoded = json.loads(base64.b64decode(record["backup_url"]))
    decoded["id"] = "99999999-0000-4000-8000-000000000001"
    record["backup_url"] = base64.b64encode(json.dumps(decoded).encode()).decode()
    assert harness.admin("POST", "/backups/import_record", {"backup-record": record}).status == 201
    assert harness.call("DELETE", f"/backups/{incremental}").status == 202
    assert harness.call("DELETE", f"/backups/{full}").status == 400
    reply = harness.admin("POST", f"/backups/{decoded['id']}/restore", {"restore": {}})
    target = reply.body["restore"]["volume_id"]
    assert harness.status("volume", target) == "available"
    assert (harness.read(target, 0, 3), harness.read(target, CHUNK, 3)) == (b"old", b"new")


def test_records_may_be_imported_in_any_order(harness: BlockStorageHarness) -> None:
    """After a database loss, a parent imported after its increment is still protected."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"old")
    names = [backup(harness, volume)["id"], backup(harness, volume, incremental=True)["id"]]
    full, incremental = (
        harness.admin("GET", f"/backups/{name}/export_record").body for name in names
    )

    async def lose() -> None:
        async with harness.database.write() as db:
            await rows.delete(db, backups.TABLE, backups.TABLE.c.id.in_(names))

    harness.run(lose())
    for record in (incremental, full):
        assert harness.admin("POST", "/backups/import_record", record).status == 201
    assert harness.admin("DELETE", f"/backups/{names[0]}").status == 400
    assert harness.admin("DELETE", f"/backups/{names[1]}").status == 202
    assert harness.admin("DELETE", f"/backups/{names[0]}").status == 202
