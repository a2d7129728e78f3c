"""Tests of overlapping operations on volumes and snapshots.

Referenced data is never removed or changed, and a job's final status reflects the current state.
"""

from __future__ import annotations

import dataclasses
import random
from typing import Any

import pytest

from blockd.db import job_queue
from blockd.jobs.snapshots import delete as delete_snapshot
from blockd.worker import create_worker
from core.errors import NotFound, Unavailable
from core.sql import rows
from sim.block.crash_store import CrashObjects
from tests.support.services.block_harness import BlockStorageHarness
from volume.context import create_context
from volume.contract import BLOCK_STORAGE
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.tuning import DEFAULT_TUNING

SERVER = "aaaaaaaa-0000-4000-8000-000000000001"
GIB = 1 << 30


def act(
    harness: BlockStorageHarness, volume: str, action: str, who: str = "demo", **arguments: Any
) -> int:
    """Post a volume action and return the HTTP status."""
    return harness.call("POST", f"/volumes/{volume}/action", {action: arguments}, who=who).status


def start_create(harness: BlockStorageHarness, kind: str, **attributes: Any) -> str:
    """Request a resource without waiting for it, and return its ID."""
    reply = harness.call("POST", f"/{kind}s", {kind: attributes})
    assert reply.status == 202, reply
    return str(reply.body[kind]["id"])


@pytest.mark.parametrize("what", ["extended", "deleted", "reverted", "reimaged"])
def test_clone_has_source_contents_at_request_time(harness: BlockStorageHarness, what: str) -> None:
    """Later operations on the source wait for the clone, whose data and size hold."""
    source = harness.create("volume", size=1)["id"]
    harness.write(source, 0, b"old")
    snapshot = harness.create("snapshot", volume_id=source)["id"] if what == "reverted" else ""
    if snapshot:
        harness.write(source, 0, b"new")
    image = harness.images.add(b"img")
    harness.settles = False
    copy = start_create(harness, "volume", source_volid=source)
    if what == "extended":
        assert act(harness, source, "os-extend", new_size=2) == 202
    elif what == "deleted":
        assert harness.call("DELETE", f"/volumes/{source}").status == 202
    elif what == "reverted":
        assert act(harness, source, "revert", snapshot_id=snapshot) == 202
    else:
        assert act(harness, source, "os-reimage", image_id=image) == 202
    harness.reverse_job_order()
    for _ in range(3):
        harness.run_until_idle()
        harness.env.advance(5)
    harness.run_until_idle()
    assert harness.status("volume", copy) == "available"
    assert harness.read(copy, 0, 3) == (b"new" if snapshot else b"old")
    assert harness.run(harness.volumes.describe(copy)).size == GIB
    assert harness.status("volume", source) == ("gone" if what == "deleted" else "available")
    remaining = (
        {snapshot.id for snapshot in harness.run(harness.volumes.describe(source)).snapshots}
        if snapshot
        else set()
    )
    assert remaining == ({snapshot} if snapshot else set())


@pytest.mark.parametrize("way", ["transfer", "unmanage"])
@pytest.mark.parametrize("what", ["copy", "backup", "upload"])
def test_volume_cannot_change_owner_while_a_job_reads_it(
    harness: BlockStorageHarness, what: str, way: str
) -> None:
    """The copy would otherwise include the next owner's writes.

    The check uses the pending job, because an administrator can reset the status.
    """
    source = harness.create("volume", size=1)["id"]

    def give_away() -> int:
        if way == "unmanage":
            return act(harness, source, "os-unmanage", who="admin")
        return harness.call("POST", "/volume-transfers", {"transfer": {"volume_id": source}}).status

    harness.settles = False
    if what == "copy":
        start_create(harness, "volume", source_volid=source)
    elif what == "backup":
        start_create(harness, "backup", volume_id=source)
    else:
        assert act(harness, source, "os-volume_upload_image", image_name="i") == 202
    assert act(harness, source, "os-reset_status", who="admin", status="available") == 202
    assert give_away() == 400
    harness.run_until_idle()
    assert give_away() == 202


def test_volume_is_created_from_snapshot_deleted_after_request(
    harness: BlockStorageHarness,
) -> None:
    source = harness.create("volume", size=1)["id"]
    harness.write(source, 0, b"old")
    snapshot = harness.create("snapshot", volume_id=source)["id"]
    harness.settles = False
    copy = start_create(harness, "volume", snapshot_id=snapshot)
    assert harness.call("DELETE", f"/snapshots/{snapshot}").status == 202
    harness.reverse_job_order()
    harness.run_until_idle()
    harness.env.advance(5)
    harness.run_until_idle()
    assert (harness.status("volume", copy), harness.status("snapshot", snapshot)) == (
        "available",
        "gone",
    )
    assert harness.read(copy, 0, 3) == b"old"
    assert harness.run(harness.volumes.describe(source)).snapshots == ()


def test_snapshot_keeps_its_size_when_source_is_extended(harness: BlockStorageHarness) -> None:
    """A volume can be created from the snapshot despite the immediate extension."""
    source = harness.create("volume", size=1)["id"]
    harness.settles = False
    snapshot = start_create(harness, "snapshot", volume_id=source)
    assert act(harness, source, "os-extend", new_size=2) == 202
    harness.reverse_job_order()
    harness.run_until_idle()
    harness.env.advance(5)
    harness.run_until_idle()
    assert harness.status("volume", source) == "available"
    copy = start_create(harness, "volume", snapshot_id=snapshot)
    harness.run_until_idle()
    assert harness.status("volume", copy) == "available"


def test_force_delete_does_not_cascade_to_snapshots(harness: BlockStorageHarness) -> None:
    """Force only overrides the status check; `cascade` deletes the snapshots."""
    volume = harness.create("volume", size=1)["id"]
    snapshot = harness.create("snapshot", volume_id=volume)["id"]
    assert act(harness, volume, "os-force_delete", who="admin") == 400
    assert harness.admin("DELETE", f"/volumes/{volume}?force=true").status == 400
    assert harness.status("snapshot", snapshot) == "available"
    assert harness.call("DELETE", f"/volumes/{volume}?cascade=true").status == 202
    assert (harness.status("volume", volume), harness.status("snapshot", snapshot)) == (
        "gone",
        "gone",
    )


@pytest.mark.parametrize("kind", ["volume", "snapshot"])
def test_reset_status_cancels_pending_deletion(harness: BlockStorageHarness, kind: str) -> None:
    """The queued deletion job must not remove the data."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"kept")
    name = harness.create("snapshot", volume_id=volume)["id"] if kind == "snapshot" else volume
    harness.settles = False
    assert harness.call("DELETE", f"/{kind}s/{name}").status == 202
    reset_status = {"os-reset_status": {"status": "available"}}
    assert harness.admin("POST", f"/{kind}s/{name}/action", reset_status).status == 202
    harness.run_until_idle()
    assert harness.status(kind, name) == "available"
    if kind == "snapshot":
        name = start_create(harness, "volume", snapshot_id=name)
        harness.run_until_idle()
    assert harness.read(name, 0, 4) == b"kept"


def test_group_deletion_spares_volume_whose_status_was_reset(harness: BlockStorageHarness) -> None:
    """No new volume can be created in a group that is being deleted."""
    kind = harness.call("GET", "/types").body["volume_types"][0]["id"]
    group_spec = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = harness.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    spared = harness.create("volume", size=1, group_id=group, volume_type=kind)["id"]
    gone = harness.create("volume", size=1, group_id=group, volume_type=kind)["id"]
    harness.settles = False
    reply = harness.call("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})
    assert reply.status == 202
    late = {"size": 1, "group_id": group, "volume_type": kind}
    assert harness.call("POST", "/volumes", {"volume": late}).status == 400
    assert act(harness, spared, "os-reset_status", who="admin", status="available") == 202
    harness.run_until_idle()
    assert (harness.status("volume", spared), harness.status("volume", gone)) == (
        "available",
        "gone",
    )
    assert spared in harness.volumes._volumes


def test_reset_status_is_rejected_once_group_deletion_has_started(
    harness: BlockStorageHarness,
) -> None:
    """The volume's data may already have been deleted."""
    kind = harness.call("GET", "/types").body["volume_types"][0]["id"]
    group_spec = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = harness.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    volume = harness.create("volume", size=1, group_id=group, volume_type=kind)["id"]
    harness.settles = False
    harness.call("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})

    async def begin_it() -> None:
        async with harness.database.write() as db:
            await job_queue.claim(db, "node2/other", harness.env.wall_us(), 16)

    harness.run(begin_it())
    assert act(harness, volume, "os-reset_status", who="admin", status="available") == 409


@pytest.mark.parametrize("what", ["extend", "upload", "backup"])
def test_final_status_reflects_detach_during_operation(
    harness: BlockStorageHarness, what: str
) -> None:
    """A volume that was detached meanwhile ends up available rather than in-use."""
    volume = harness.create("volume", size=1)["id"]
    assert act(harness, volume, "os-attach", instance_uuid=SERVER, mountpoint="/dev/vdb") == 202
    (attachment,) = harness.admin("GET", "/attachments?all_tenants=1").body["attachments"]
    harness.settles = False
    if what == "extend":
        assert act(harness, volume, "os-extend", new_size=2) == 202
    elif what == "upload":
        assert act(harness, volume, "os-volume_upload_image", image_name="i", force=True) == 202
    else:
        start_create(harness, "backup", volume_id=volume, force=True)
    assert harness.status("volume", volume) in {"extending", "uploading", "backing-up"}
    assert harness.admin("DELETE", f"/attachments/{attachment['id']}").status == 200
    harness.run_until_idle()
    assert harness.status("volume", volume) == "available"


def test_upload_finishes_only_when_image_is_active(harness: BlockStorageHarness) -> None:
    """The volume waits for a stalled image service, and the image gets its data."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"contents")
    harness.settles = False
    action = {"os-volume_upload_image": {"image_name": "i"}}
    reply = harness.call("POST", f"/volumes/{volume}/action", action)
    image = reply.body["os-volume_upload_image"]["image_id"]
    for _ in range(3):
        harness.run(harness.worker.run_until_idle())
        assert harness.status("volume", volume) == "uploading"
        image_row = harness.images.row(image)
        assert image_row is not None
        assert image_row["status"] == "importing"
        harness.env.advance(10)
    harness.run_until_idle()
    image_row = harness.images.row(image)
    assert image_row is not None
    assert (image_row["status"], harness.status("volume", volume)) == ("active", "available")
    assert harness.read(image_row["volume_id"], 0, 8) == b"contents"
    assert harness.run(harness.volumes.describe(volume)).snapshots == ()


def test_deleting_last_snapshots_concurrently_frees_old_data(
    harness: BlockStorageHarness,
) -> None:
    """Only these snapshots refer to the data from before the reimage.

    Each deletion job still sees the other snapshot.
    """
    volume = harness.create("volume", size=1)["id"]
    snapshot_ids = [harness.create("snapshot", volume_id=volume)["id"] for _ in range(2)]
    assert act(harness, volume, "os-reimage", image_id=harness.images.add(b"img")) == 202
    harness.run_until_idle()
    assert harness.run(harness.volumes.describe(volume))
    harness.settles = False
    for snapshot in snapshot_ids:
        assert harness.call("DELETE", f"/snapshots/{snapshot}").status == 202

    async def at_once() -> None:
        async with harness.service.database.read() as db:
            delete_jobs = await rows.filter_by(db, job_queue.TABLE, kind="snapshot.delete")
        finishers = [await delete_snapshot(harness.service, job) for job in delete_jobs]
        assert len(finishers) == 2
        for finish in finishers:
            async with harness.service.database.write() as db:
                await finish(db)

    harness.run(at_once())
    harness.run_until_idle()
    with pytest.raises(NotFound):
        harness.run(harness.volumes.describe(volume))
    assert harness.status("volume", volume) == "available"


@pytest.mark.parametrize("what", ["extended", "reverted"])
def test_operation_waiting_for_long_copy_does_not_time_out(
    harness: BlockStorageHarness, what: str
) -> None:
    """An extend or revert of the source succeeds after a copy that takes hours."""
    type_reply = harness.admin("POST", "/types", {"volume_type": {"name": "sealed"}})
    path = f"/types/{type_reply.body['volume_type']['id']}/encryption"
    encryption = {"provider": "luks", "control_location": "back-end"}
    assert harness.admin("POST", path, {"encryption": encryption}).status == 200
    source = harness.create("volume", size=1)["id"]
    snapshot = harness.create("snapshot", volume_id=source)["id"]
    harness.settles = False
    copy = start_create(harness, "volume", source_volid=source, volume_type="sealed")

    async def copying(until_us: int) -> None:
        async with harness.database.write() as db:
            lease = {"owner": "node2/busy", "lease_us": until_us}
            await rows.update_where(
                db, job_queue.TABLE, lease, job_queue.TABLE.c.subject_id == copy
            )

    harness.run(copying(1 << 60))
    if what == "extended":
        assert act(harness, source, "os-extend", new_size=2) == 202
    else:
        assert act(harness, source, "revert", snapshot_id=snapshot) == 202
    for _ in range(3):
        harness.run_until_idle()
        harness.env.advance(3600)
    harness.run(copying(0))
    for _ in range(3):
        harness.run_until_idle()
        harness.env.advance(60)
    assert (harness.status("volume", copy), harness.status("volume", source)) == ("available",) * 2


class FlakyObjects(CrashObjects):
    """Object store whose first delete fails as unavailable."""

    def __init__(self) -> None:
        super().__init__({}, random.Random(1))
        self.was_away = False

    async def remove(self, volume: str, name: str) -> None:
        if not self.was_away:
            self.was_away = True
            raise Unavailable("Away", "the store is away")
        await super().remove(volume, name)


def test_interrupted_deletion_is_retried_until_data_is_gone(harness: BlockStorageHarness) -> None:
    """The volume is already marked as deleted when removing its objects fails."""
    objects = FlakyObjects()
    storage = create_context(harness.env, objects, MemoryKeys(harness.env), DEFAULT_TUNING)
    library = StoreVolumes(storage, BLOCK_STORAGE)
    worker = create_worker(dataclasses.replace(harness.service, volumes=library))
    harness.settles = False
    volume = start_create(harness, "volume", size=1)
    harness.run(worker.run_until_idle())

    async def write() -> None:
        disk = await library.attach(volume, "guest")
        await disk.write(0, b"x" * 4096)
        await disk.close()

    harness.run(write())
    assert harness.call("DELETE", f"/volumes/{volume}").status == 202
    harness.run(worker.run_until_idle())
    assert (objects.was_away, harness.status("volume", volume)) == (True, "deleting")
    harness.env.advance(5)
    harness.run(worker.run_until_idle())
    assert (objects.world, harness.status("volume", volume)) == ({}, "gone")
