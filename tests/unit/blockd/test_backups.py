"""Tests of full and incremental backups, which restore exactly or fail."""

from __future__ import annotations

import base64
import json

import pytest

from blockd.db import backups, job_queue
from core.sql import rows
from tests.support.block_harness import BlockStorageHarness

CHUNK = 4 << 20


def backup(site: BlockStorageHarness, volume: str, **more: object) -> dict:
    """Create a backup and wait for it to complete."""
    return site.make("backup", volume_id=volume, **more)


def restore(site: BlockStorageHarness, name: str, **options: object) -> str:
    """Restore a backup and return the target volume's ID."""
    reply = site.call("POST", f"/backups/{name}/restore", {"restore": options})
    assert reply.status == 202, reply
    return str(reply.body["restore"]["volume_id"])


def test_backup_stores_only_chunks_with_data(site: BlockStorageHarness) -> None:
    """There is one object per chunk with data, plus the manifest."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"first")
    site.write(volume, 100 * CHUNK + 5, b"far")
    created = backup(site, volume, container="mine")
    assert (created["status"], created["object_count"], created["container"]) == (
        "available",
        3,
        "mine",
    )
    assert len(site.chunks.objects) == 3
    assert site.status("volume", volume) == "available"


def test_incremental_backup_stores_only_changed_chunks(site: BlockStorageHarness) -> None:
    """The increment restores the whole volume, and its parent cannot be deleted first."""
    volume = site.make("volume", size=1)["id"]
    for at in range(5):
        site.write(volume, at * CHUNK, b"old" * 100)
    full = backup(site, volume)
    before = site.chunks.put_count
    site.write(volume, 2 * CHUNK, b"new" * 100)
    incremental = backup(site, volume, incremental=True)
    assert incremental["is_incremental"]
    assert site.chunks.put_count - before == 2  # One chunk and the manifest.
    assert site.call("GET", f"/backups/{full['id']}").body["backup"]["has_dependent_backups"]
    assert site.call("DELETE", f"/backups/{full['id']}").status == 400
    target = restore(site, incremental["id"])
    assert site.read(target, 0, 3) == b"old"
    assert site.read(target, 2 * CHUNK, 3) == b"new"
    assert site.call("DELETE", f"/backups/{incremental['id']}").status == 202
    assert site.call("DELETE", f"/backups/{full['id']}").status == 202
    assert site.chunks.objects == {}
    assert site.run(site.volumes.describe(volume)).snapshots == ()


def test_incremental_backup_without_parent_snapshot_compares_digests(
    site: BlockStorageHarness,
) -> None:
    """The whole volume is read, but still only changed chunks are stored."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"same")
    site.write(volume, CHUNK, b"zero me")
    full = backup(site, volume)
    site.run(site.volumes.drop_snapshot(volume, f"backup-{full['id']}"))
    site.write(volume, CHUNK, bytes(7))
    before = site.chunks.put_count
    incremental = backup(site, volume, incremental=True)
    assert site.chunks.put_count - before == 1  # Only the manifest.
    target = restore(site, incremental["id"])
    assert site.read(target, 0, 4) == b"same"
    assert site.read(target, CHUNK, 7) == bytes(7)


def test_incremental_backup_of_snapshot_taken_before_extend(
    site: BlockStorageHarness,
) -> None:
    """The restore matches the snapshot, ignoring the parent's data beyond its size."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    snapshot = site.make("snapshot", volume_id=volume)["id"]
    site.call("POST", f"/volumes/{volume}/action", {"os-extend": {"new_size": 2}})
    site.write(volume, 0, b"new")
    site.write(volume, (1 << 30) + 5, b"beyond")
    backup(site, volume)
    incremental = backup(site, volume, snapshot_id=snapshot, incremental=True)
    target = restore(site, incremental["id"])
    assert site.status("volume", target) == "available"
    assert site.read(target, 0, 3) == b"old"


def test_restore_overwrites_the_whole_target_volume(site: BlockStorageHarness) -> None:
    """Ranges absent from the backup become zeros. A too-small target is rejected."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, CHUNK, b"kept")
    created = backup(site, volume)
    other = site.make("volume", size=2)["id"]
    site.write(other, 0, b"gone")
    site.write(other, (2 << 30) - 4, b"gone")
    assert restore(site, created["id"], volume_id=other) == other
    assert site.read(other, 0, 4) == bytes(4)
    assert site.read(other, (2 << 30) - 4, 4) == bytes(4)
    assert site.read(other, CHUNK, 4) == b"kept"
    bigger = backup(site, other)
    body = {"restore": {"volume_id": volume}}
    assert site.call("POST", f"/backups/{bigger['id']}/restore", body).status == 400


@pytest.mark.parametrize("harm", ["flip", "lose", "manifest"])
def test_a_damaged_backup_is_never_restored(site: BlockStorageHarness, harm: str) -> None:
    """The target volume ends in error with a message, rather than with wrong data."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"precious")
    created = backup(site, volume)
    objects = site.chunks.objects
    suffix = "manifest" if harm == "manifest" else "00000000"
    key = next(key for key in objects if key[1].endswith(suffix))
    if harm == "lose":
        del objects[key]
    else:
        objects[key] = bytes([objects[key][0] ^ 1]) + objects[key][1:]
    target = restore(site, created["id"])
    for _ in range(20):
        site.env.advance(30_000)
        site.run_until_idle()
    assert site.status("volume", target) == "error"
    assert site.status("backup", created["id"]) == "available"
    assert site.call("GET", "/messages").body["messages"] != []


@pytest.mark.parametrize("harm", ["flip", "lose"])
def test_failed_restore_rolls_back_the_volume(site: BlockStorageHarness, harm: str) -> None:
    """With the last chunk damaged, overwritten and zeroed ranges are both rolled back.

    No temporary snapshot remains after either a failed or a successful restore.
    """
    volume = site.make("volume", size=1)["id"]
    for at in (0, 1):
        site.write(volume, at * CHUNK, b"monday")
    backup_id = backup(site, volume)["id"]
    for at in (0, 1, 100):
        site.write(volume, at * CHUNK, b"friday")
    objects = site.chunks.objects
    key = next(key for key in objects if key[1].endswith("00000001"))
    original_chunk = objects.pop(key)
    if harm == "flip":
        objects[key] = b"?" + original_chunk[1:]
    restore(site, backup_id, volume_id=volume)
    for _ in range(2):
        site.env.advance(50_000)
        site.run_until_idle()
    assert site.status("volume", volume) == "error_restoring"
    assert [site.read(volume, at * CHUNK, 6) for at in (0, 1, 100)] == [b"friday"] * 3
    objects[key] = original_chunk
    site.admin("POST", f"/volumes/{volume}/action", {"os-reset_status": {"status": "available"}})
    restore(site, backup_id, volume_id=volume)
    assert site.read(volume, CHUNK, 6) == b"monday"
    assert [snapshot.id for snapshot in site.run(site.volumes.describe(volume)).snapshots] == [
        f"backup-{backup_id}"
    ]


def test_volume_can_be_created_from_backup(site: BlockStorageHarness) -> None:
    """This is supported from microversion 3.47."""
    volume = site.make("volume", size=1, metadata={"kind": "garden"})["id"]
    site.call("POST", f"/volumes/{volume}/action", {"os-set_bootable": {"bootable": True}})
    site.write(volume, 0, b"seed")
    created = backup(site, volume)
    restored = site.make("volume", backup_id=created["id"], size=2)
    assert (restored["metadata"], restored["bootable"]) == ({"kind": "garden"}, "true")
    assert site.read(restored["id"], 0, 4) == b"seed"
    assert restored["size"] == 2


def test_backup_record_can_be_exported_and_imported(site: BlockStorageHarness) -> None:
    """A record imported under another ID can be restored. Malformed ones are rejected."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"moved")
    created = backup(site, volume)
    record = site.admin("GET", f"/backups/{created['id']}/export_record").body["backup-record"]
    assert site.call("GET", f"/backups/{created['id']}/export_record").status == 403
    assert site.admin("POST", "/backups/import_record", {"backup-record": record}).status == 400
    decoded = json.loads(base64.b64decode(record["backup_url"]))
    decoded["id"] = "99999999-9999-4999-8999-999999999999"
    record["backup_url"] = base64.b64encode(json.dumps(decoded).encode()).decode()
    reply = site.admin("POST", "/backups/import_record", {"backup-record": record})
    assert reply.status == 201
    reply = site.admin("POST", f"/backups/{decoded['id']}/restore", {"restore": {}})
    assert site.read(reply.body["restore"]["volume_id"], 0, 5) == b"moved"
    for url in ("????", base64.b64encode(b"[]").decode(), base64.b64encode(b'{"id":1}').decode()):
        broken = {**record, "backup_url": url}
        reply = site.admin("POST", "/backups/import_record", {"backup-record": broken})
        assert reply.status == 400


def test_deleting_incomplete_backup_removes_its_objects(site: BlockStorageHarness) -> None:
    """Chunks stored before the manifest was written are deleted too."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"one")
    created = backup(site, volume)
    key = next(key for key in site.chunks.objects if key[1].endswith("manifest"))
    del site.chunks.objects[key]
    assert site.chunks.objects
    assert site.call("DELETE", f"/backups/{created['id']}").status == 202
    assert site.status("backup", created["id"]) == "gone"
    assert site.chunks.objects == {}


def test_backup_preconditions_are_enforced(site: BlockStorageHarness) -> None:
    """An incremental backup needs a parent, and an in-use volume needs `force`."""
    volume = site.make("volume", size=1)["id"]
    body = {"backup": {"volume_id": volume, "incremental": True}}
    assert site.call("POST", "/backups", body).status == 400
    attach = {"instance_uuid": volume, "mountpoint": "/dev/vdb"}
    site.call("POST", f"/volumes/{volume}/action", {"os-attach": attach})
    assert site.call("POST", "/backups", {"backup": {"volume_id": volume}}).status == 400
    created = backup(site, volume, force=True)
    assert created["status"] == "available"
    assert site.exports.flushed == [volume]
    assert site.status("volume", volume) == "in-use"


def test_force_deleting_busy_backups_settles_their_volumes(
    site: BlockStorageHarness,
) -> None:
    """Neither the source nor the restore target stays in a transitional status."""
    volume = site.make("volume", size=1)["id"]
    backup_id = backup(site, volume)["id"]
    site.settles = False
    reply = site.call("POST", "/backups", {"backup": {"volume_id": volume}})
    fresh = reply.body["backup"]["id"]
    target = restore(site, backup_id)

    async def wait() -> None:
        """Postpone the backup and restore jobs."""
        async with site.database.write() as db:
            later = {"lease_us": site.env.wall_us() + 10**8}
            await rows.update_where(
                db, job_queue.TABLE, later, job_queue.TABLE.c.kind.like("backup.%")
            )

    site.run(wait())
    for name in (fresh, backup_id):
        assert site.admin("POST", f"/backups/{name}/action", {"os-force_delete": {}}).status == 202
    site.run_until_idle()
    assert {site.status("backup", name) for name in (fresh, backup_id)} == {"gone"}
    assert (site.status("volume", volume), site.status("volume", target)) == ("available", "error")
    assert site.chunks.objects == {}


def test_backup_objects_are_kept_while_referenced(site: BlockStorageHarness) -> None:
    """A record imported under another ID shares the objects and depends on the parent."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    full = backup(site, volume)["id"]
    site.write(volume, CHUNK, b"new")
    incremental = backup(site, volume, incremental=True)["id"]
    record = site.admin("GET", f"/backups/{incremental}/export_record").body["backup-record"]
    decoded = json.loads(base64.b64decode(record["backup_url"]))
    decoded["id"] = "99999999-0000-4000-8000-000000000001"
    record["backup_url"] = base64.b64encode(json.dumps(decoded).encode()).decode()
    assert site.admin("POST", "/backups/import_record", {"backup-record": record}).status == 201
    assert site.call("DELETE", f"/backups/{incremental}").status == 202
    assert site.call("DELETE", f"/backups/{full}").status == 400
    reply = site.admin("POST", f"/backups/{decoded['id']}/restore", {"restore": {}})
    target = reply.body["restore"]["volume_id"]
    assert site.status("volume", target) == "available"
    assert (site.read(target, 0, 3), site.read(target, CHUNK, 3)) == (b"old", b"new")


def test_records_may_be_imported_in_any_order(site: BlockStorageHarness) -> None:
    """After a database loss, a parent imported after its increment is still protected."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    names = [backup(site, volume)["id"], backup(site, volume, incremental=True)["id"]]
    full, incremental = (site.admin("GET", f"/backups/{name}/export_record").body for name in names)

    async def lose() -> None:
        async with site.database.write() as db:
            await rows.delete(db, backups.TABLE, backups.TABLE.c.id.in_(names))

    site.run(lose())
    for record in (incremental, full):
        assert site.admin("POST", "/backups/import_record", record).status == 201
    assert site.admin("DELETE", f"/backups/{names[0]}").status == 400
    assert site.admin("DELETE", f"/backups/{names[1]}").status == 202
    assert site.admin("DELETE", f"/backups/{names[0]}").status == 202
