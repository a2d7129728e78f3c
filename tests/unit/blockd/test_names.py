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
from tests.support.block_harness import BlockStorageHarness
from volume.context import create_context
from volume.contract import BLOCK_STORAGE
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.tuning import DEFAULT_TUNING

SERVER = "aaaaaaaa-0000-4000-8000-000000000001"
GIB = 1 << 30


def act(
    site: BlockStorageHarness, volume: str, action: str, who: str = "demo", **arguments: Any
) -> int:
    """Post a volume action and return the HTTP status."""
    return site.call("POST", f"/volumes/{volume}/action", {action: arguments}, who=who).status


def start_create(site: BlockStorageHarness, kind: str, **attributes: Any) -> str:
    """Request a resource without waiting for it, and return its ID."""
    reply = site.call("POST", f"/{kind}s", {kind: attributes})
    assert reply.status == 202, reply
    return str(reply.body[kind]["id"])


@pytest.mark.parametrize("what", ["extended", "deleted", "reverted", "reimaged"])
def test_clone_has_source_contents_at_request_time(site: BlockStorageHarness, what: str) -> None:
    """Later operations on the source wait for the clone, whose data and size hold."""
    source = site.make("volume", size=1)["id"]
    site.write(source, 0, b"old")
    snapshot = site.make("snapshot", volume_id=source)["id"] if what == "reverted" else ""
    if snapshot:
        site.write(source, 0, b"new")
    image = site.images.add(b"img")
    site.settles = False
    copy = start_create(site, "volume", source_volid=source)
    if what == "extended":
        assert act(site, source, "os-extend", new_size=2) == 202
    elif what == "deleted":
        assert site.call("DELETE", f"/volumes/{source}").status == 202
    elif what == "reverted":
        assert act(site, source, "revert", snapshot_id=snapshot) == 202
    else:
        assert act(site, source, "os-reimage", image_id=image) == 202
    site.reverse_job_order()
    for _ in range(3):
        site.run_until_idle()
        site.env.advance(5)
    site.run_until_idle()
    assert site.status("volume", copy) == "available"
    assert site.read(copy, 0, 3) == (b"new" if snapshot else b"old")
    assert site.run(site.volumes.describe(copy)).size == GIB
    assert site.status("volume", source) == ("gone" if what == "deleted" else "available")
    remaining = (
        {snapshot.id for snapshot in site.run(site.volumes.describe(source)).snapshots}
        if snapshot
        else set()
    )
    assert remaining == ({snapshot} if snapshot else set())


@pytest.mark.parametrize("way", ["transfer", "unmanage"])
@pytest.mark.parametrize("what", ["copy", "backup", "upload"])
def test_volume_cannot_change_owner_while_a_job_reads_it(
    site: BlockStorageHarness, what: str, way: str
) -> None:
    """The copy would otherwise include the next owner's writes.

    The check uses the pending job, because an administrator can reset the status.
    """
    source = site.make("volume", size=1)["id"]

    def give_away() -> int:
        if way == "unmanage":
            return act(site, source, "os-unmanage", who="admin")
        return site.call("POST", "/volume-transfers", {"transfer": {"volume_id": source}}).status

    site.settles = False
    if what == "copy":
        start_create(site, "volume", source_volid=source)
    elif what == "backup":
        start_create(site, "backup", volume_id=source)
    else:
        assert act(site, source, "os-volume_upload_image", image_name="i") == 202
    assert act(site, source, "os-reset_status", who="admin", status="available") == 202
    assert give_away() == 400
    site.run_until_idle()
    assert give_away() == 202


def test_volume_is_created_from_snapshot_deleted_after_request(site: BlockStorageHarness) -> None:
    source = site.make("volume", size=1)["id"]
    site.write(source, 0, b"old")
    snapshot = site.make("snapshot", volume_id=source)["id"]
    site.settles = False
    copy = start_create(site, "volume", snapshot_id=snapshot)
    assert site.call("DELETE", f"/snapshots/{snapshot}").status == 202
    site.reverse_job_order()
    site.run_until_idle()
    site.env.advance(5)
    site.run_until_idle()
    assert (site.status("volume", copy), site.status("snapshot", snapshot)) == ("available", "gone")
    assert site.read(copy, 0, 3) == b"old"
    assert site.run(site.volumes.describe(source)).snapshots == ()


def test_snapshot_keeps_its_size_when_source_is_extended(site: BlockStorageHarness) -> None:
    """A volume can be created from the snapshot despite the immediate extension."""
    source = site.make("volume", size=1)["id"]
    site.settles = False
    snapshot = start_create(site, "snapshot", volume_id=source)
    assert act(site, source, "os-extend", new_size=2) == 202
    site.reverse_job_order()
    site.run_until_idle()
    site.env.advance(5)
    site.run_until_idle()
    assert site.status("volume", source) == "available"
    copy = start_create(site, "volume", snapshot_id=snapshot)
    site.run_until_idle()
    assert site.status("volume", copy) == "available"


def test_force_delete_does_not_cascade_to_snapshots(site: BlockStorageHarness) -> None:
    """Force only overrides the status check; `cascade` deletes the snapshots."""
    volume = site.make("volume", size=1)["id"]
    snapshot = site.make("snapshot", volume_id=volume)["id"]
    assert act(site, volume, "os-force_delete", who="admin") == 400
    assert site.admin("DELETE", f"/volumes/{volume}?force=true").status == 400
    assert site.status("snapshot", snapshot) == "available"
    assert site.call("DELETE", f"/volumes/{volume}?cascade=true").status == 202
    assert (site.status("volume", volume), site.status("snapshot", snapshot)) == ("gone", "gone")


@pytest.mark.parametrize("kind", ["volume", "snapshot"])
def test_reset_status_cancels_pending_deletion(site: BlockStorageHarness, kind: str) -> None:
    """The queued deletion job must not remove the data."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"kept")
    name = site.make("snapshot", volume_id=volume)["id"] if kind == "snapshot" else volume
    site.settles = False
    assert site.call("DELETE", f"/{kind}s/{name}").status == 202
    reset_status = {"os-reset_status": {"status": "available"}}
    assert site.admin("POST", f"/{kind}s/{name}/action", reset_status).status == 202
    site.run_until_idle()
    assert site.status(kind, name) == "available"
    if kind == "snapshot":
        name = start_create(site, "volume", snapshot_id=name)
        site.run_until_idle()
    assert site.read(name, 0, 4) == b"kept"


def test_group_deletion_spares_volume_whose_status_was_reset(site: BlockStorageHarness) -> None:
    """No new volume can be created in a group that is being deleted."""
    kind = site.call("GET", "/types").body["volume_types"][0]["id"]
    group_spec = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = site.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    spared = site.make("volume", size=1, group_id=group, volume_type=kind)["id"]
    gone = site.make("volume", size=1, group_id=group, volume_type=kind)["id"]
    site.settles = False
    reply = site.call("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})
    assert reply.status == 202
    late = {"size": 1, "group_id": group, "volume_type": kind}
    assert site.call("POST", "/volumes", {"volume": late}).status == 400
    assert act(site, spared, "os-reset_status", who="admin", status="available") == 202
    site.run_until_idle()
    assert (site.status("volume", spared), site.status("volume", gone)) == ("available", "gone")
    assert spared in site.volumes._volumes


def test_reset_status_is_rejected_once_group_deletion_has_started(
    site: BlockStorageHarness,
) -> None:
    """The volume's data may already have been deleted."""
    kind = site.call("GET", "/types").body["volume_types"][0]["id"]
    group_spec = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = site.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    volume = site.make("volume", size=1, group_id=group, volume_type=kind)["id"]
    site.settles = False
    site.call("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})

    async def begin_it() -> None:
        async with site.database.write() as db:
            await job_queue.claim(db, "node2/other", site.env.wall_us(), 16)

    site.run(begin_it())
    assert act(site, volume, "os-reset_status", who="admin", status="available") == 409


@pytest.mark.parametrize("what", ["extend", "upload", "backup"])
def test_final_status_reflects_detach_during_operation(
    site: BlockStorageHarness, what: str
) -> None:
    """A volume that was detached meanwhile ends up available rather than in-use."""
    volume = site.make("volume", size=1)["id"]
    assert act(site, volume, "os-attach", instance_uuid=SERVER, mountpoint="/dev/vdb") == 202
    (attachment,) = site.admin("GET", "/attachments?all_tenants=1").body["attachments"]
    site.settles = False
    if what == "extend":
        assert act(site, volume, "os-extend", new_size=2) == 202
    elif what == "upload":
        assert act(site, volume, "os-volume_upload_image", image_name="i", force=True) == 202
    else:
        start_create(site, "backup", volume_id=volume, force=True)
    assert site.status("volume", volume) in {"extending", "uploading", "backing-up"}
    assert site.admin("DELETE", f"/attachments/{attachment['id']}").status == 200
    site.run_until_idle()
    assert site.status("volume", volume) == "available"


def test_upload_finishes_only_when_image_is_active(site: BlockStorageHarness) -> None:
    """The volume waits for a stalled image service, and the image gets its data."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"contents")
    site.settles = False
    action = {"os-volume_upload_image": {"image_name": "i"}}
    reply = site.call("POST", f"/volumes/{volume}/action", action)
    image = reply.body["os-volume_upload_image"]["image_id"]
    for _ in range(3):
        site.run(site.worker.run_until_idle())
        assert site.status("volume", volume) == "uploading"
        image_row = site.images.row(image)
        assert image_row is not None
        assert image_row["status"] == "importing"
        site.env.advance(10)
    site.run_until_idle()
    image_row = site.images.row(image)
    assert image_row is not None
    assert (image_row["status"], site.status("volume", volume)) == ("active", "available")
    assert site.read(image_row["volume_id"], 0, 8) == b"contents"
    assert site.run(site.volumes.describe(volume)).snapshots == ()


def test_deleting_last_snapshots_concurrently_frees_old_data(
    site: BlockStorageHarness,
) -> None:
    """Only these snapshots refer to the data from before the reimage.

    Each deletion job still sees the other snapshot.
    """
    volume = site.make("volume", size=1)["id"]
    snapshot_ids = [site.make("snapshot", volume_id=volume)["id"] for _ in range(2)]
    assert act(site, volume, "os-reimage", image_id=site.images.add(b"img")) == 202
    site.run_until_idle()
    assert site.run(site.volumes.describe(volume))
    site.settles = False
    for snapshot in snapshot_ids:
        assert site.call("DELETE", f"/snapshots/{snapshot}").status == 202

    async def at_once() -> None:
        async with site.service.database.read() as db:
            delete_jobs = await rows.filter_by(db, job_queue.TABLE, kind="snapshot.delete")
        finishers = [await delete_snapshot(site.service, job) for job in delete_jobs]
        assert len(finishers) == 2
        for finish in finishers:
            async with site.service.database.write() as db:
                await finish(db)

    site.run(at_once())
    site.run_until_idle()
    with pytest.raises(NotFound):
        site.run(site.volumes.describe(volume))
    assert site.status("volume", volume) == "available"


@pytest.mark.parametrize("what", ["extended", "reverted"])
def test_operation_waiting_for_long_copy_does_not_time_out(
    site: BlockStorageHarness, what: str
) -> None:
    """An extend or revert of the source succeeds after a copy that takes hours."""
    type_reply = site.admin("POST", "/types", {"volume_type": {"name": "sealed"}})
    path = f"/types/{type_reply.body['volume_type']['id']}/encryption"
    encryption = {"provider": "luks", "control_location": "back-end"}
    assert site.admin("POST", path, {"encryption": encryption}).status == 200
    source = site.make("volume", size=1)["id"]
    snapshot = site.make("snapshot", volume_id=source)["id"]
    site.settles = False
    copy = start_create(site, "volume", source_volid=source, volume_type="sealed")

    async def copying(until_us: int) -> None:
        async with site.database.write() as db:
            lease = {"owner": "node2/busy", "lease_us": until_us}
            await rows.update_where(
                db, job_queue.TABLE, lease, job_queue.TABLE.c.subject_id == copy
            )

    site.run(copying(1 << 60))
    if what == "extended":
        assert act(site, source, "os-extend", new_size=2) == 202
    else:
        assert act(site, source, "revert", snapshot_id=snapshot) == 202
    for _ in range(3):
        site.run_until_idle()
        site.env.advance(3600)
    site.run(copying(0))
    for _ in range(3):
        site.run_until_idle()
        site.env.advance(60)
    assert (site.status("volume", copy), site.status("volume", source)) == ("available",) * 2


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


def test_interrupted_deletion_is_retried_until_data_is_gone(site: BlockStorageHarness) -> None:
    """The volume is already marked as deleted when removing its objects fails."""
    objects = FlakyObjects()
    storage = create_context(site.env, objects, MemoryKeys(site.env), DEFAULT_TUNING)
    library = StoreVolumes(storage, BLOCK_STORAGE)
    worker = create_worker(dataclasses.replace(site.service, volumes=library))
    site.settles = False
    volume = start_create(site, "volume", size=1)
    site.run(worker.run_until_idle())

    async def write() -> None:
        disk = await library.attach(volume, "guest")
        await disk.write(0, b"x" * 4096)
        await disk.close()

    site.run(write())
    assert site.call("DELETE", f"/volumes/{volume}").status == 202
    site.run(worker.run_until_idle())
    assert (objects.was_away, site.status("volume", volume)) == (True, "deleting")
    site.env.advance(5)
    site.run(worker.run_until_idle())
    assert (objects.world, site.status("volume", volume)) == ({}, "gone")
