"""Work that outlives its request: retried, given up at its deadline, taken over after a crash."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Awaitable, Callable

import pytest
import sqlalchemy as sa

from blockd.app import worker_of
from blockd.db import job_queue
from core.errors import NotFound
from core.sql import rows
from tests.support.block_harness import BlockStorageHarness
from volume.contract import Disk


def test_another_process_finishes_what_one_began(site: BlockStorageHarness) -> None:
    """A worker that dies between claim and end leaves a row that the next start takes over at once."""
    site.settles = False
    name = site.call("POST", "/volumes", {"volume": {"size": 1}}).body["volume"]["id"]

    async def crash() -> None:
        async with site.database.write() as db:
            await job_queue.claim(db, "node1/dead", site.env.wall_us(), 10)

    site.run(crash())
    site.settle()
    assert site.status("volume", name) == "creating"  # somebody else's, as far as anyone can tell
    fresh = worker_of(site.service)

    async def start() -> None:
        task = asyncio.create_task(fresh.run_for_ever())
        async with asyncio.timeout(20):
            while True:
                async with site.database.read() as db:
                    if not await job_queue.pending(db):
                        break
                await asyncio.sleep(0.01)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    site.run(start())
    assert site.status("volume", name) == "available"


def test_what_cannot_be_done_now_is_tried_until_its_deadline(site: BlockStorageHarness) -> None:
    """While the daemon is down an attached volume waits; in time it is extended, too late it is in error."""
    row = site.make("volume", size=1)
    action = f"/volumes/{row['id']}/action"
    given = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    site.call("POST", action, {"os-attach": given})
    site.exports.down = True
    assert site.call("POST", action, {"os-extend": {"new_size": 2}}).status == 202
    assert site.status("volume", row["id"]) == "extending"
    site.exports.down = False
    site.env.advance(5)
    site.settle()
    assert site.status("volume", row["id"]) == "in-use"
    site.exports.down = True
    site.call("POST", action, {"os-extend": {"new_size": 3}})
    site.env.advance(3600)
    site.settle()
    assert site.status("volume", row["id"]) == "error_extending"
    told = site.call("GET", "/messages").body["messages"]
    assert [one["resource_uuid"] for one in told] == [row["id"]]


def test_what_is_just_being_made_is_removed_after_that(site: BlockStorageHarness) -> None:
    """A forced delete ends work that waits, and waits for work that somebody is at: nothing is left over."""
    site.settles = False
    name = site.call("POST", "/volumes", {"volume": {"size": 1}}).body["volume"]["id"]

    async def begin(owner: str) -> dict:
        async with site.database.write() as db:
            claimed = await job_queue.claim(db, owner, site.env.wall_us(), 10)
        return claimed[0]

    held = site.run(begin("node2/busy"))
    forced = {"os-force_delete": {}}
    assert site.admin("POST", f"/volumes/{name}/action", forced).status == 202
    site.settle()
    assert site.status("volume", name) == "deleting"  # somebody is just at it
    site.run(site.volumes.create(name, 1 << 30))

    async def release() -> None:
        async with site.database.write() as db:
            await job_queue.release(db, held["id"], site.env.wall_us() + 10**9)

    site.run(release())
    site.env.advance(40)
    site.settle()
    assert site.status("volume", name) == "gone"
    with pytest.raises(NotFound):
        site.run(site.volumes.describe(name))
    site.env.advance(10**4)
    site.settle()
    with pytest.raises(NotFound):
        site.run(site.volumes.describe(name))


def test_a_client_that_never_comes_back_leaves_nothing_attaching(site: BlockStorageHarness) -> None:
    """Reserved and forgotten: available after an hour; detaching and forgotten: in use."""
    row = site.make("volume", size=1)
    action = f"/volumes/{row['id']}/action"
    assert site.call("POST", action, {"os-reserve": None}).status == 202
    assert site.status("volume", row["id"]) == "attaching"
    site.env.advance(3601)
    site.settle()
    assert site.status("volume", row["id"]) == "available"
    given = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    site.call("POST", action, {"os-attach": given})
    site.call("POST", action, {"os-begin_detaching": None})
    assert site.status("volume", row["id"]) == "detaching"
    site.env.advance(3601)
    site.settle()
    assert site.status("volume", row["id"]) == "in-use"


def test_a_client_that_was_told_the_way_and_died_leaves_nothing_attaching(
    site: BlockStorageHarness,
) -> None:
    """A day later the volume is free."""
    volume = site.make("volume", size=1)["id"]
    told = {"os-initialize_connection": {"connector": {"host": "node1"}}}
    for action in ({"os-reserve": None}, told):
        assert site.call("POST", f"/volumes/{volume}/action", action).status in {200, 202}
    site.env.advance(86_401)
    site.settle()
    assert site.status("volume", volume) == "available"
    assert site.exports.open_ones == {}


def test_a_requirement_that_no_backend_meets_is_told(site: BlockStorageHarness) -> None:
    """The volume is in error and a message says why; it can be shown and removed."""
    made = site.admin(
        "POST", "/types", {"volume_type": {"name": "far", "extra_specs": {"vendor_name": "Far"}}}
    )
    assert made.status == 200
    row = site.make("volume", size=1, volume_type="far")
    assert row["status"] == "error"
    told = site.call("GET", "/messages").body["messages"]
    assert told[0]["resource_uuid"] == row["id"]
    assert site.call("GET", f"/messages/{told[0]['id']}", who="other").status == 404
    assert site.call("DELETE", f"/messages/{told[0]['id']}").status == 204
    assert site.call("GET", "/messages").body["messages"] == []


class Frozen:
    """A process that stops before its first use of a verb, for as long as somebody else needs."""

    def __init__(self, site: BlockStorageHarness, owner: object, verb: str) -> None:
        self.site = site
        self._owner, self._verb, self._real = owner, verb, getattr(owner, verb)
        self._asked, self._wake = asyncio.Event(), asyncio.Event()
        setattr(owner, verb, self._wait)

    async def _wait(self, *given: object, **named: object) -> object:
        setattr(self._owner, self._verb, self._real)
        self._asked.set()
        await self._wake.wait()
        return await self._real(*given, **named)

    def while_frozen(
        self,
        work: Callable[[], Awaitable[None]],
        before: Callable[[], Awaitable[None]] | None = None,
        silent_s: int = 25,
    ) -> None:
        """`before` happens, another node ends what this one was at, `work` happens, and this one wakes."""

        async def run() -> None:
            first = asyncio.create_task(self.site.worker.run_until_idle())
            await self._asked.wait()
            if before is not None:
                await before()
            self.site.env.advance(silent_s)
            other = dataclasses.replace(self.site.service, node="node2")
            await worker_of(other).run_until_idle()
            await work()
            self._wake.set()
            await first

        self.site.run(asyncio.wait_for(run(), 20))


def test_a_volume_is_not_reverted_again_under_its_user(site: BlockStorageHarness) -> None:
    """The node that began the revert was frozen; another one ended it, a guest has the volume and writes to it."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"at the snapshot")
    pin = site.make("snapshot", volume_id=volume)["id"]
    site.settles = False
    site.call("POST", f"/volumes/{volume}/action", {"revert": {"snapshot_id": pin}})

    async def use() -> None:
        disk = await site.volumes.attach(volume, "guest")
        await disk.write(0, b"written since".ljust(15))
        guests.append(disk)

    guests: list[Disk] = []
    Frozen(site, site.volumes, "revert").while_frozen(use)
    assert site.status("volume", volume) == "available"
    site.run(guests[0].flush())  # it still has the volume
    assert site.read(volume, 0, 13) == b"written since"


def test_a_late_copy_never_writes_into_a_volume_in_use(site: BlockStorageHarness) -> None:
    """A backup is restored by the next attempt while the first is frozen before it attaches the volume."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"backed up")
    backup = site.make("backup", volume_id=volume)["id"]
    site.settles = False
    asked = {"restore": {"volume_id": volume}}
    assert site.call("POST", f"/backups/{backup}/restore", asked).status == 202

    async def use() -> None:
        disk = await site.volumes.attach(volume, "guest")
        await disk.write(0, b"since then")

    Frozen(site, site.volumes, "attach").while_frozen(use)
    assert site.status("volume", volume) == "available"
    assert site.read(volume, 0, 10) == b"since then"


def test_a_late_cut_never_replaces_the_snapshots_of_a_group(site: BlockStorageHarness) -> None:
    """What was remembered stays, though the first attempt remembers its own moment later."""
    kind = site.call("GET", "/types/default").body["volume_type"]["id"]
    group_type = site.call("GET", "/group_types/default").body["group_type"]["id"]
    given = {"group_type": group_type, "volume_types": [kind], "name": "group"}
    group = site.call("POST", "/groups", {"group": given}).body["group"]["id"]
    volume = site.make("volume", size=1, group_id=group, volume_type=kind)["id"]
    site.write(volume, 0, b"before")
    site.settles = False
    made = site.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    assert made.status == 202

    async def use() -> None:
        disk = await site.volumes.attach(volume, "guest")
        await disk.write(0, b"after!")

    Frozen(site, site.volumes, "snapshot").while_frozen(use)
    (pin,) = site.call("GET", "/snapshots").body["snapshots"]
    assert pin["status"] == "available"
    site.settles = True
    copy = site.make("volume", size=1, snapshot_id=pin["id"])["id"]
    assert site.read(copy, 0, 6) == b"before"


async def nothing() -> None:
    """Happens."""


def test_a_late_list_of_chunks_is_the_same(site: BlockStorageHarness) -> None:
    """The volume's notes were changed before the next attempt at its backup; both write one object."""
    volume = site.make("volume", size=1, metadata={"is": "old"})["id"]
    site.settles = False
    body = {"backup": {"volume_id": volume}}
    backup = site.call("POST", "/backups", body).body["backup"]["id"]

    async def change() -> None:
        given = {"volume": {"metadata": {"is": "new"}}}
        assert (await site.acall("PUT", f"/volumes/{volume}", given)).status == 200

    Frozen(site, site.chunks, "put").while_frozen(nothing, change)
    site.settles = True
    grown = site.make("volume", backup_id=backup, size=1)
    assert (grown["status"], grown["metadata"]) == ("available", {"is": "old"})


def test_a_volume_that_is_removed_while_it_is_restored_leaves_nothing(
    site: BlockStorageHarness,
) -> None:
    """Its data was about to be made."""
    volume = site.make("volume", size=1)["id"]
    backup = site.make("backup", volume_id=volume)["id"]
    site.settles = False
    reply = site.call("POST", f"/backups/{backup}/restore", {"restore": {}})
    target = reply.body["restore"]["volume_id"]

    async def remove() -> None:
        path = f"/volumes/{target}/action"
        assert (await site.acall("POST", path, {"os-force_delete": {}}, who="admin")).status == 202

    Frozen(site, site.volumes, "create").while_frozen(nothing, remove, silent_s=0)
    site.settle()
    assert site.status("volume", target) == "gone"
    assert site.status("backup", backup) == "available"
    with pytest.raises(NotFound):
        site.run(site.volumes.describe(target))


@pytest.mark.parametrize("job", ["revert", "restore", "restore anew", "copy"])
def test_a_database_from_before_overwrites_nothing_that_was_written_since(
    site: BlockStorageHarness, job: str
) -> None:
    """It was copied while the job was waiting; the job was done then, a guest has written, and the copy is put back."""
    volume = site.make("volume", size=1)["id"]
    site.write(volume, 0, b"then")
    asked: tuple[str, object]
    if job == "revert":
        pin = site.make("snapshot", volume_id=volume)["id"]
        asked = f"/volumes/{volume}/action", {"revert": {"snapshot_id": pin}}
    elif job == "copy":
        kind = site.admin("POST", "/types", {"volume_type": {"name": "sealed"}})
        path = f"/types/{kind.body['volume_type']['id']}/encryption"
        sealed = {"provider": "luks", "control_location": "back-end"}
        assert site.admin("POST", path, {"encryption": sealed}).status == 200
        asked = "/volumes", {"volume": {"source_volid": volume, "volume_type": "sealed"}}
    else:
        backup = site.make("backup", volume_id=volume)["id"]
        into = {"volume_id": volume} if job == "restore" else {}
        asked = f"/backups/{backup}/restore", {"restore": into}
    site.settles = False
    reply = site.call("POST", *asked)
    assert reply.status == 202
    if job == "restore anew":
        volume = reply.body["restore"]["volume_id"]
    elif job == "copy":
        volume = reply.body["volume"]["id"]

    async def waiting() -> rows.Row:
        async with site.database.read() as db:
            return (await rows.fetch_all(db, sa.select(job_queue.TABLE)))[0]

    async def put_back(one: rows.Row) -> None:
        async with site.database.write() as db:
            await rows.insert(db, job_queue.TABLE, one)

    async def use() -> None:
        disk = await site.volumes.attach(volume, "guest")
        await disk.write(0, b"since")

    copied = site.run(waiting())
    site.settle()
    assert site.status("volume", volume) == "available"
    site.run(put_back(copied))
    site.settle()  # nobody has written anything: it is done again
    assert site.read(volume, 0, 4) == b"then"
    site.run(use())
    site.run(put_back(copied))
    site.settle()
    assert site.read(volume, 0, 5) == b"since"
