"""Tests of background jobs: retries, deadlines and takeover after a crash."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Awaitable, Callable

import pytest
import sqlalchemy as sa

from blockd.db import job_queue
from blockd.worker import create_worker
from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from tests.support.services.block_harness import BlockStorageHarness
from volume.contract import Disk


def test_restarted_worker_finishes_a_claimed_job(harness: BlockStorageHarness) -> None:
    """A restarted worker immediately takes over jobs that its predecessor claimed."""
    harness.settles = False
    name = harness.call("POST", "/volumes", {"volume": {"size": 1}}).body["volume"]["id"]

    async def crash() -> None:
        async with harness.database.write() as db:
            await job_queue.claim(db, "node1/dead", harness.env.wall_us(), 10)

    harness.run(crash())
    harness.run_until_idle()
    # The job still appears to belong to another worker.
    assert harness.status("volume", name) == "creating"
    restarted_worker = create_worker(harness.service)

    async def start() -> None:
        task = asyncio.create_task(restarted_worker.run_forever())
        async with asyncio.timeout(60):
            while True:
                async with harness.database.read() as db:
                    if not await job_queue.pending(db):
                        break
                await asyncio.sleep(0.01)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    harness.run(start())
    assert harness.status("volume", name) == "available"


def test_job_is_retried_until_its_deadline(harness: BlockStorageHarness) -> None:
    """An extend waits while the daemon is down, and fails after the deadline."""
    row = harness.create("volume", size=1)
    action = f"/volumes/{row['id']}/action"
    attach_args = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    harness.call("POST", action, {"os-attach": attach_args})
    harness.exports.down = True
    assert harness.call("POST", action, {"os-extend": {"new_size": 2}}).status == 202
    assert harness.status("volume", row["id"]) == "extending"
    harness.exports.down = False
    harness.env.advance(5)
    harness.run_until_idle()
    assert harness.status("volume", row["id"]) == "in-use"
    harness.exports.down = True
    harness.call("POST", action, {"os-extend": {"new_size": 3}})
    harness.env.advance(3600)
    harness.run_until_idle()
    assert harness.status("volume", row["id"]) == "error_extending"
    user_messages = harness.call("GET", "/messages").body["messages"]
    assert [message["resource_uuid"] for message in user_messages] == [row["id"]]


def test_force_delete_waits_for_running_create_job(harness: BlockStorageHarness) -> None:
    """A forced delete cancels queued jobs and waits for running ones. No data leaks."""
    harness.settles = False
    name = harness.call("POST", "/volumes", {"volume": {"size": 1}}).body["volume"]["id"]

    async def begin(owner: str) -> dict:
        async with harness.database.write() as db:
            claimed = await job_queue.claim(db, owner, harness.env.wall_us(), 10)
        return claimed[0]

    claimed_job = harness.run(begin("node2/busy"))
    forced = {"os-force_delete": {}}
    assert harness.admin("POST", f"/volumes/{name}/action", forced).status == 202
    harness.run_until_idle()
    # Another worker is still running the create job.
    assert harness.status("volume", name) == "deleting"
    harness.run(harness.volumes.create(name, 1 << 30))

    async def release() -> None:
        async with harness.database.write() as db:
            await job_queue.release(db, claimed_job["id"], harness.env.wall_us() + 10**9)

    harness.run(release())
    harness.env.advance(40)
    harness.run_until_idle()
    assert harness.status("volume", name) == "gone"
    with pytest.raises(NotFound):
        harness.run(harness.volumes.describe(name))
    harness.env.advance(10**4)
    harness.run_until_idle()
    with pytest.raises(NotFound):
        harness.run(harness.volumes.describe(name))


def test_abandoned_attach_or_detach_is_rolled_back(harness: BlockStorageHarness) -> None:
    """After an hour, `attaching` returns to available and `detaching` to in-use."""
    row = harness.create("volume", size=1)
    action = f"/volumes/{row['id']}/action"
    assert harness.call("POST", action, {"os-reserve": None}).status == 202
    assert harness.status("volume", row["id"]) == "attaching"
    harness.env.advance(3601)
    harness.run_until_idle()
    assert harness.status("volume", row["id"]) == "available"
    attach_args = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    harness.call("POST", action, {"os-attach": attach_args})
    harness.call("POST", action, {"os-begin_detaching": None})
    assert harness.status("volume", row["id"]) == "detaching"
    harness.env.advance(3601)
    harness.run_until_idle()
    assert harness.status("volume", row["id"]) == "in-use"


def test_abandoned_initialized_connection_expires_after_a_day(
    harness: BlockStorageHarness,
) -> None:
    """The volume becomes available and its export is closed."""
    volume = harness.create("volume", size=1)["id"]
    initialize = {"os-initialize_connection": {"connector": {"host": "node1"}}}
    for action in ({"os-reserve": None}, initialize):
        assert harness.call("POST", f"/volumes/{volume}/action", action).status in {200, 202}
    harness.env.advance(86_401)
    harness.run_until_idle()
    assert harness.status("volume", volume) == "available"
    assert harness.exports.open_exports == {}


def test_unschedulable_volume_gets_a_user_message(harness: BlockStorageHarness) -> None:
    """The volume ends in error, and only its project can see the message."""
    type_reply = harness.admin(
        "POST", "/types", {"volume_type": {"name": "far", "extra_specs": {"vendor_name": "Far"}}}
    )
    assert type_reply.status == 200
    row = harness.create("volume", size=1, volume_type="far")
    assert row["status"] == "error"
    user_messages = harness.call("GET", "/messages").body["messages"]
    assert user_messages[0]["resource_uuid"] == row["id"]
    assert harness.call("GET", f"/messages/{user_messages[0]['id']}", who="other").status == 404
    assert harness.call("DELETE", f"/messages/{user_messages[0]['id']}").status == 204
    assert harness.call("GET", "/messages").body["messages"] == []


class FrozenWorker:
    """Simulation of a worker that freezes at its first call of a given method."""

    def __init__(self, harness: BlockStorageHarness, owner: object, method_name: str) -> None:
        self.harness = harness
        self._owner, self._verb, self._real = owner, method_name, getattr(owner, method_name)
        self._asked, self._wake = asyncio.Event(), asyncio.Event()
        setattr(owner, method_name, self._wait)

    async def _wait(self, *args: object, **kwargs: object) -> object:
        setattr(self._owner, self._verb, self._real)
        self._asked.set()
        await self._wake.wait()
        return await self._real(*args, **kwargs)

    def while_frozen(
        self,
        work: Callable[[], Awaitable[None]],
        before: Callable[[], Awaitable[None]] | None = None,
        silent_s: int = 25,
    ) -> None:
        """Freeze the worker while another node finishes its job.

        `before` runs before the takeover and `work` after it; then the worker resumes.
        """

        async def run() -> None:
            first = asyncio.create_task(self.harness.worker.run_until_idle())
            await self._asked.wait()
            if before is not None:
                await before()
            self.harness.env.advance(silent_s)
            other = dataclasses.replace(self.harness.service, node="node2")
            await create_worker(other).run_until_idle()
            await work()
            self._wake.set()
            await first

        self.harness.run(asyncio.wait_for(run(), 60))


def test_stale_revert_does_not_overwrite_guest_writes(harness: BlockStorageHarness) -> None:
    """A frozen node resumes its revert after another finished it and a guest wrote."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"at the snapshot")
    snapshot = harness.create("snapshot", volume_id=volume)["id"]
    harness.settles = False
    harness.call("POST", f"/volumes/{volume}/action", {"revert": {"snapshot_id": snapshot}})

    async def use() -> None:
        disk = await harness.volumes.attach(volume, "guest")
        await disk.write(0, b"written since".ljust(15))
        guests.append(disk)

    guests: list[Disk] = []
    FrozenWorker(harness, harness.volumes, "revert").while_frozen(use)
    assert harness.status("volume", volume) == "available"
    harness.run(guests[0].flush())  # The guest still has the volume attached.
    assert harness.read(volume, 0, 13) == b"written since"


def test_stale_restore_does_not_write_to_volume_in_use(harness: BlockStorageHarness) -> None:
    """The first attempt freezes before attaching, and a second completes the restore."""
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"backed up")
    backup = harness.create("backup", volume_id=volume)["id"]
    harness.settles = False
    body = {"restore": {"volume_id": volume}}
    assert harness.call("POST", f"/backups/{backup}/restore", body).status == 202

    async def use() -> None:
        disk = await harness.volumes.attach(volume, "guest")
        await disk.write(0, b"since then")

    FrozenWorker(harness, harness.volumes, "attach").while_frozen(use)
    assert harness.status("volume", volume) == "available"
    assert harness.read(volume, 0, 10) == b"since then"


def test_stale_attempt_does_not_replace_group_snapshot(harness: BlockStorageHarness) -> None:
    """The second attempt's snapshot stays, although the first one resumes later."""
    volume_type = harness.call("GET", "/types/default").body["volume_type"]["id"]
    group_type = harness.call("GET", "/group_types/default").body["group_type"]["id"]
    group_spec = {"group_type": group_type, "volume_types": [volume_type], "name": "group"}
    group = harness.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    volume = harness.create("volume", size=1, group_id=group, volume_type=volume_type)["id"]
    harness.write(volume, 0, b"before")
    harness.settles = False
    reply = harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    assert reply.status == 202

    async def use() -> None:
        disk = await harness.volumes.attach(volume, "guest")
        await disk.write(0, b"after!")

    FrozenWorker(harness, harness.volumes, "snapshot").while_frozen(use)
    (snapshot,) = harness.call("GET", "/snapshots").body["snapshots"]
    assert snapshot["status"] == "available"
    harness.settles = True
    copy = harness.create("volume", size=1, snapshot_id=snapshot["id"])["id"]
    assert harness.read(copy, 0, 6) == b"before"


async def do_nothing() -> None:
    """Do nothing."""


def test_stale_backup_attempt_writes_the_same_manifest(harness: BlockStorageHarness) -> None:
    """The volume's metadata changes between attempts, which both write one object."""
    volume = harness.create("volume", size=1, metadata={"is": "old"})["id"]
    harness.settles = False
    body = {"backup": {"volume_id": volume}}
    backup = harness.call("POST", "/backups", body).body["backup"]["id"]

    async def change() -> None:
        update = {"volume": {"metadata": {"is": "new"}}}
        assert (await harness.acall("PUT", f"/volumes/{volume}", update)).status == 200

    FrozenWorker(harness, harness.chunks, "put").while_frozen(do_nothing, change)
    harness.settles = True
    restored = harness.create("volume", backup_id=backup, size=1)
    assert (restored["status"], restored["metadata"]) == ("available", {"is": "old"})


def test_deleting_a_volume_during_restore_leaves_no_data(
    harness: BlockStorageHarness,
) -> None:
    """The deletion arrives just before the restore creates the volume's storage."""
    volume = harness.create("volume", size=1)["id"]
    backup = harness.create("backup", volume_id=volume)["id"]
    harness.settles = False
    reply = harness.call("POST", f"/backups/{backup}/restore", {"restore": {}})
    target = reply.body["restore"]["volume_id"]

    async def remove() -> None:
        path = f"/volumes/{target}/action"
        assert (
            await harness.acall("POST", path, {"os-force_delete": {}}, who="admin")
        ).status == 202

    FrozenWorker(harness, harness.volumes, "create").while_frozen(do_nothing, remove, silent_s=0)
    harness.run_until_idle()
    assert harness.status("volume", target) == "gone"
    assert harness.status("backup", backup) == "available"
    with pytest.raises(NotFound):
        harness.run(harness.volumes.describe(target))


@pytest.mark.parametrize("job", ["revert", "restore", "restore anew", "copy"])
def test_restored_database_does_not_overwrite_later_writes(
    harness: BlockStorageHarness, job: str
) -> None:
    """A database backup still has a job that has since finished.

    Running it again must not overwrite a guest's later writes.
    """
    volume = harness.create("volume", size=1)["id"]
    harness.write(volume, 0, b"then")
    request: tuple[str, object]
    if job == "revert":
        snapshot = harness.create("snapshot", volume_id=volume)["id"]
        request = f"/volumes/{volume}/action", {"revert": {"snapshot_id": snapshot}}
    elif job == "copy":
        volume_type = harness.admin("POST", "/types", {"volume_type": {"name": "sealed"}})
        path = f"/types/{volume_type.body['volume_type']['id']}/encryption"
        encryption = {"provider": "luks", "control_location": "back-end"}
        assert harness.admin("POST", path, {"encryption": encryption}).status == 200
        request = "/volumes", {"volume": {"source_volid": volume, "volume_type": "sealed"}}
    else:
        backup = harness.create("backup", volume_id=volume)["id"]
        into = {"volume_id": volume} if job == "restore" else {}
        request = f"/backups/{backup}/restore", {"restore": into}
    harness.settles = False
    reply = harness.call("POST", *request)
    assert reply.status == 202
    if job == "restore anew":
        volume = reply.body["restore"]["volume_id"]
    elif job == "copy":
        volume = reply.body["volume"]["id"]

    async def waiting() -> JsonObject:
        async with harness.database.read() as db:
            return (await rows.fetch_all(db, sa.select(job_queue.TABLE)))[0]

    async def put_back(job_row: JsonObject) -> None:
        async with harness.database.write() as db:
            await rows.insert(db, job_queue.TABLE, job_row)

    async def use() -> None:
        disk = await harness.volumes.attach(volume, "guest")
        await disk.write(0, b"since")

    copied = harness.run(waiting())
    harness.run_until_idle()
    assert harness.status("volume", volume) == "available"
    harness.run(put_back(copied))
    harness.run_until_idle()  # Nothing has been written since, so the job runs again.
    assert harness.read(volume, 0, 4) == b"then"
    harness.run(use())
    harness.run(put_back(copied))
    harness.run_until_idle()
    assert harness.read(volume, 0, 5) == b"since"
