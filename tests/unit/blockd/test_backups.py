"""Backups: full, on top of one another, restored byte for byte or refused."""

from __future__ import annotations

import base64
import json

import pytest

from blockd.db import backups, job_queue
from core.sql import rows
from tests.support.block_harness import BlockStorageHarness

CHUNK = 4 << 20


def backup(site: BlockStorageHarness, volume: str, **more: object) -> dict:
    """A backup, filled."""
    return site.make("backup", volume_id=volume, **more)


def restore(site: BlockStorageHarness, name: str, **given: object) -> str:
    """Into a volume, whose id is returned."""
    reply = site.call("POST", f"/backups/{name}/restore", {"restore": given})
    assert reply.status == 202, reply
    return str(reply.body["restore"]["volume_id"])


def test_a_backup_holds_only_what_holds_data(site: BlockStorageHarness) -> None:
    """One object for each chunk with data, and the manifest."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"first")
    site.write(volume, 100 * CHUNK + 5, b"far")
    made = backup(site, volume, container="mine")
    assert (made["status"], made["object_count"], made["container"]) == ("available", 3, "mine")
    assert len(site.chunks.objects) == 3
    assert site.status("volume", volume) == "available"


def test_an_increment_stores_only_what_changed(site: BlockStorageHarness) -> None:
    """And restores as a whole; its parent cannot go before it."""
    volume = site.make("volume", size=1)["id"]
    for at in range(5):
        site.write(volume, at * CHUNK, b"old" * 100)
    full = backup(site, volume)
    before = site.chunks.put_count
    site.write(volume, 2 * CHUNK, b"new" * 100)
    part = backup(site, volume, incremental=True)
    assert part["is_incremental"]
    assert site.chunks.put_count - before == 2  # a chunk and the manifest
    assert site.call("GET", f"/backups/{full['id']}").body["backup"]["has_dependent_backups"]
    assert site.call("DELETE", f"/backups/{full['id']}").status == 400
    target = restore(site, part["id"])
    assert site.read(target, 0, 3) == b"old"
    assert site.read(target, 2 * CHUNK, 3) == b"new"
    assert site.call("DELETE", f"/backups/{part['id']}").status == 202
    assert site.call("DELETE", f"/backups/{full['id']}").status == 202
    assert site.chunks.objects == {}
    assert site.run(site.volumes.describe(volume)).snapshots == ()


def test_an_increment_without_its_parents_position_compares_digests(
    site: BlockStorageHarness,
) -> None:
    """When the position is gone, the volume is read, and still only what changed is stored."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"same")
    site.write(volume, CHUNK, b"zero me")
    full = backup(site, volume)
    site.run(site.volumes.drop_snapshot(volume, f"backup-{full['id']}"))
    site.write(volume, CHUNK, bytes(7))
    before = site.chunks.put_count
    part = backup(site, volume, incremental=True)
    assert site.chunks.put_count - before == 1  # the manifest alone
    target = restore(site, part["id"])
    assert site.read(target, 0, 4) == b"same"
    assert site.read(target, CHUNK, 7) == bytes(7)


def test_an_increment_may_be_of_a_snapshot_from_before_the_volume_grew(
    site: BlockStorageHarness,
) -> None:
    """It restores as what the snapshot was: what its parent has beyond that is no part of it."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    pin = site.make("snapshot", volume_id=volume)["id"]
    site.call("POST", f"/volumes/{volume}/action", {"os-extend": {"new_size": 2}})
    site.write(volume, 0, b"new")
    site.write(volume, (1 << 30) + 5, b"beyond")
    backup(site, volume)
    part = backup(site, volume, snapshot_id=pin, incremental=True)
    target = restore(site, part["id"])
    assert site.status("volume", target) == "available"
    assert site.read(target, 0, 3) == b"old"


def test_restoring_over_a_volume_leaves_nothing_of_it(site: BlockStorageHarness) -> None:
    """What the backup does not hold becomes zeros; too small a volume is refused."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, CHUNK, b"kept")
    made = backup(site, volume)
    other = site.make("volume", size=2)["id"]
    site.write(other, 0, b"gone")
    site.write(other, (2 << 30) - 4, b"gone")
    assert restore(site, made["id"], volume_id=other) == other
    assert site.read(other, 0, 4) == bytes(4)
    assert site.read(other, (2 << 30) - 4, 4) == bytes(4)
    assert site.read(other, CHUNK, 4) == b"kept"
    bigger = backup(site, other)
    given = {"restore": {"volume_id": volume}}
    assert site.call("POST", f"/backups/{bigger['id']}/restore", given).status == 400


@pytest.mark.parametrize("harm", ["flip", "lose", "manifest"])
def test_a_damaged_backup_is_never_restored(site: BlockStorageHarness, harm: str) -> None:
    """The volume is in error, with a message; no wrong byte counts as restored."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"precious")
    made = backup(site, volume)
    objects = site.chunks.objects
    wanted = "manifest" if harm == "manifest" else "00000000"
    key = next(key for key in objects if key[1].endswith(wanted))
    if harm == "lose":
        del objects[key]
    else:
        objects[key] = bytes([objects[key][0] ^ 1]) + objects[key][1:]
    target = restore(site, made["id"])
    for _ in range(20):
        site.env.advance(30_000)
        site.settle()
    assert site.status("volume", target) == "error"
    assert site.status("backup", made["id"]) == "available"
    assert site.call("GET", "/messages").body["messages"] != []


@pytest.mark.parametrize("harm", ["flip", "lose"])
def test_a_restore_that_fails_leaves_what_the_volume_had(
    site: BlockStorageHarness, harm: str
) -> None:
    """Its last chunk is damaged: what the first replaced is back, and what was zeroed. No position is left, then or when all goes well."""
    volume = site.make("volume", size=1)["id"]
    for at in (0, 1):
        site.write(volume, at * CHUNK, b"monday")
    made = backup(site, volume)["id"]
    for at in (0, 1, 100):
        site.write(volume, at * CHUNK, b"friday")
    objects = site.chunks.objects
    key = next(key for key in objects if key[1].endswith("00000001"))
    whole = objects.pop(key)
    if harm == "flip":
        objects[key] = b"?" + whole[1:]
    restore(site, made, volume_id=volume)
    for _ in range(2):
        site.env.advance(50_000)
        site.settle()
    assert site.status("volume", volume) == "error_restoring"
    assert [site.read(volume, at * CHUNK, 6) for at in (0, 1, 100)] == [b"friday"] * 3
    objects[key] = whole
    site.admin("POST", f"/volumes/{volume}/action", {"os-reset_status": {"status": "available"}})
    restore(site, made, volume_id=volume)
    assert site.read(volume, CHUNK, 6) == b"monday"
    assert [pin.id for pin in site.run(site.volumes.describe(volume)).snapshots] == [
        f"backup-{made}"
    ]


def test_a_volume_may_be_made_of_a_backup(site: BlockStorageHarness) -> None:
    """From version 3.47 on."""
    volume = site.make("volume", size=1, metadata={"kind": "garden"})["id"]
    site.call("POST", f"/volumes/{volume}/action", {"os-set_bootable": {"bootable": True}})
    site.write(volume, 0, b"seed")
    made = backup(site, volume)
    grown = site.make("volume", backup_id=made["id"], size=2)
    assert (grown["metadata"], grown["bootable"]) == ({"kind": "garden"}, "true")
    assert site.read(grown["id"], 0, 4) == b"seed"
    assert grown["size"] == 2


def test_a_record_moves_to_another_service(site: BlockStorageHarness) -> None:
    """Exported and imported under another id, it restores; nonsense is refused."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"moved")
    made = backup(site, volume)
    record = site.admin("GET", f"/backups/{made['id']}/export_record").body["backup-record"]
    assert site.call("GET", f"/backups/{made['id']}/export_record").status == 403
    assert site.admin("POST", "/backups/import_record", {"backup-record": record}).status == 400
    inside = json.loads(base64.b64decode(record["backup_url"]))
    inside["id"] = "99999999-9999-4999-8999-999999999999"
    record["backup_url"] = base64.b64encode(json.dumps(inside).encode()).decode()
    reply = site.admin("POST", "/backups/import_record", {"backup-record": record})
    assert reply.status == 201
    reply = site.admin("POST", f"/backups/{inside['id']}/restore", {"restore": {}})
    assert site.read(reply.body["restore"]["volume_id"], 0, 5) == b"moved"
    for url in ("????", base64.b64encode(b"[]").decode(), base64.b64encode(b'{"id":1}').decode()):
        broken = {**record, "backup_url": url}
        reply = site.admin("POST", "/backups/import_record", {"backup-record": broken})
        assert reply.status == 400


def test_a_backup_that_was_never_filled_leaves_no_objects(site: BlockStorageHarness) -> None:
    """What was stored before the attempt was given up goes with it."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"one")
    made = backup(site, volume)
    key = next(key for key in site.chunks.objects if key[1].endswith("manifest"))
    del site.chunks.objects[key]
    assert site.chunks.objects
    assert site.call("DELETE", f"/backups/{made['id']}").status == 202
    assert site.status("backup", made["id"]) == "gone"
    assert site.chunks.objects == {}


def test_increments_need_something_to_build_on(site: BlockStorageHarness) -> None:
    """And backups a volume that is free or a word that says otherwise."""
    volume = site.make("volume", size=1)["id"]
    given = {"backup": {"volume_id": volume, "incremental": True}}
    assert site.call("POST", "/backups", given).status == 400
    attach = {"instance_uuid": volume, "mountpoint": "/dev/vdb"}
    site.call("POST", f"/volumes/{volume}/action", {"os-attach": attach})
    assert site.call("POST", "/backups", {"backup": {"volume_id": volume}}).status == 400
    made = backup(site, volume, force=True)
    assert made["status"] == "available"
    assert site.exports.flushed == [volume]
    assert site.status("volume", volume) == "in-use"


def test_a_backup_that_is_removed_too_soon_leaves_all_else_as_it_was(
    site: BlockStorageHarness,
) -> None:
    """By force: the volume that was read, or was to be written, does not stay between two states."""
    volume = site.make("volume", size=1)["id"]
    made = backup(site, volume)["id"]
    site.settles = False
    reply = site.call("POST", "/backups", {"backup": {"volume_id": volume}})
    fresh = reply.body["backup"]["id"]
    target = restore(site, made)

    async def wait() -> None:
        """Both wait for their next attempt."""
        async with site.database.write() as db:
            later = {"lease_us": site.env.wall_us() + 10**8}
            await rows.update_where(
                db, job_queue.TABLE, later, job_queue.TABLE.c.kind.like("backup.%")
            )

    site.run(wait())
    for name in (fresh, made):
        assert site.admin("POST", f"/backups/{name}/action", {"os-force_delete": {}}).status == 202
    site.settle()
    assert {site.status("backup", name) for name in (fresh, made)} == {"gone"}
    assert (site.status("volume", volume), site.status("volume", target)) == ("available", "error")
    assert site.chunks.objects == {}


def test_objects_stay_as_long_as_a_backup_needs_them(site: BlockStorageHarness) -> None:
    """A record that was imported under another id has them too, and so do increments of either."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    full = backup(site, volume)["id"]
    site.write(volume, CHUNK, b"new")
    part = backup(site, volume, incremental=True)["id"]
    record = site.admin("GET", f"/backups/{part}/export_record").body["backup-record"]
    inside = json.loads(base64.b64decode(record["backup_url"]))
    inside["id"] = "99999999-0000-4000-8000-000000000001"
    record["backup_url"] = base64.b64encode(json.dumps(inside).encode()).decode()
    assert site.admin("POST", "/backups/import_record", {"backup-record": record}).status == 201
    assert site.call("DELETE", f"/backups/{part}").status == 202
    assert site.call("DELETE", f"/backups/{full}").status == 400
    reply = site.admin("POST", f"/backups/{inside['id']}/restore", {"restore": {}})
    target = reply.body["restore"]["volume_id"]
    assert site.status("volume", target) == "available"
    assert (site.read(target, 0, 3), site.read(target, CHUNK, 3)) == (b"old", b"new")


def test_records_may_be_imported_in_any_order(site: BlockStorageHarness) -> None:
    """After the database was lost: a backup that others build on stays, also when it came after them."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"old")
    names = [backup(site, volume)["id"], backup(site, volume, incremental=True)["id"]]
    full, part = (site.admin("GET", f"/backups/{name}/export_record").body for name in names)

    async def lose() -> None:
        async with site.database.write() as db:
            await rows.delete(db, backups.TABLE, backups.TABLE.c.id.in_(names))

    site.run(lose())
    for record in (part, full):
        assert site.admin("POST", "/backups/import_record", record).status == 201
    assert site.admin("DELETE", f"/backups/{names[0]}").status == 400
    assert site.admin("DELETE", f"/backups/{names[1]}").status == 202
    assert site.admin("DELETE", f"/backups/{names[0]}").status == 202
