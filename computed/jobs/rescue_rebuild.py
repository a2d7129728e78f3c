"""A server made anew in place: rescued with another disk, rebuilt from an image; and back again."""

from __future__ import annotations

from functools import partial

from computed import states
from computed.contract import STOPPED
from computed.db import servers
from computed.jobs import devices
from computed.jobs.move import bring, settle
from computed.jobs.server_job import Finish, JobHandler, ServerJob, ended, fault_of
from computed.service import Service
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row


async def rescue(service: Service, work: Row) -> Finish:
    """Boot from a disk of another image, with the server's own disks beside it."""
    job = ServerJob(service, work)
    row = await job.server()
    disk_id = job.asked["disk_id"]
    if not row["present"]:  # or its machine would begin with the disk that it is rescued from
        await job.off()
    await settle(job, row["host"])
    if row["rescue"] is None:
        await job.off()
        await job.change(rescue={"disk_id": disk_id})
    await job.on()
    await devices.complete_disks(job)

    async def finish(db: Connection) -> None:
        await ended(job, db, states.RESCUED)

    return finish


async def on_rescue_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error; the disk goes when the server does, or with the next rescue that ends."""
    job = ServerJob(service, work)
    fault = fault_of(service, f"The server could not be rescued: {reason}")
    await ended(job, db, states.ERROR, error=reason, fault=fault, rescue=None, power=STOPPED)
    await servers.add_followup_job(db, service, work, "disk.drop", disk_id=job.asked["disk_id"])


async def unrescue(service: Service, work: Row) -> Finish:
    """Boot from its own disk again."""
    job = ServerJob(service, work)
    row = await job.server()
    if row["rescue"] is not None:
        await job.off()
        await job.change(rescue=None)
    await job.on()
    for disk in await job.disks():
        if disk["source"] == "rescue":
            await devices.drop_disk(job, disk, with_volume=True)

    async def finish(db: Connection) -> None:
        await ended(job, db, states.ACTIVE)

    return finish


async def on_power_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error; a hard reboot may help."""
    job = ServerJob(service, work)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    why = (row or {}).get("seen_fault") or reason
    await ended(job, db, states.ERROR, error=why, fault=fault_of(service, why))


async def rebuild(service: Service, work: Row) -> Finish:
    """A fresh disk of an image in the place of the old one; the machine keeps its ports and other disks."""
    job = ServerJob(service, work)
    row = await job.server()
    disk_id = job.asked["disk_id"]
    fresh = next((one for one in await job.disks() if one["id"] == disk_id), None)
    if fresh is not None and fresh["boot_index"] != 0:
        made = await devices.make_volume(job, fresh)
        await job.change(task_state="rebuild_spawning")
        await job.off()
        now = await _row(job, disk_id)
        now["size_gb"] = made["size_gb"]
        await devices.connect_disk(job, now, row["host"], partial(_swap, job.server_id, disk_id))
    await bring(job, row["host"], power_on=job.asked["was"] != states.STOPPED)
    for disk in await job.disks():
        if disk["source"] == "replaced":
            await devices.drop_disk(job, disk, with_volume=True)
    end = states.STOPPED if job.asked["was"] == states.STOPPED else states.ACTIVE

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        await ended(job, db, end, fault=None, launched_us=now_us, progress=100)

    return finish


async def _row(job: ServerJob, disk_id: str) -> Row:
    return next(one for one in await job.disks() if one["id"] == disk_id)


async def _swap(server_id: str, disk_id: str, db: Connection) -> None:
    """The fresh disk is the one to boot from, the old one is to go. A host never hears of both: they have one name."""
    for disk in await servers.disks_of(db, server_id):
        if disk["id"] == disk_id:
            await rows.update(db, servers.DISKS, disk_id, {"boot_index": 0, "position": 0})
        elif disk["boot_index"] == 0:
            gone = {"boot_index": -1, "source": "replaced", "connection": None}
            await rows.update(db, servers.DISKS, disk["id"], gone)


async def on_rebuild_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error, with the disk that it had if the new one never took its place; the other one goes."""
    job = ServerJob(service, work)
    fault = fault_of(service, f"The server could not be rebuilt: {reason}")
    await ended(job, db, states.ERROR, error=reason, fault=fault)
    for disk in await servers.disks_of(db, job.server_id):
        fresh = disk["id"] == job.asked["disk_id"] and disk["boot_index"] != 0
        if fresh:  # the machine is made for the disk that it boots from
            await servers.change(db, service, job.server_id, **job.asked.get("before", {}))
        if fresh or disk["source"] == "replaced":
            await servers.add_followup_job(db, service, work, "disk.drop", disk_id=disk["id"])


async def image_of_disk(db: Connection, row: Row) -> Row:
    """What a server is to say again of its image, if the rebuild that is under way has not changed its disk yet."""
    table = servers.JOBS.table
    for work in await rows.filter_by(db, table, subject_id=row["id"], kind="server.rebuild"):
        for disk in await servers.disks_of(db, row["id"]):
            if disk["id"] == work["parameters"]["disk_id"] and disk["boot_index"] != 0:
                return dict(work["parameters"].get("before", {}))
    return {}


def is_left_over(disk: Row, row: Row) -> bool:
    """A disk that a rebuild or a rescue of which nobody is in charge any more has not come to, or has done with. Pure."""
    if disk["source"] == "rescue":
        return row["rescue"] is None
    unused = disk["source"] == "image" and disk["hidden"] and disk["boot_index"] != 0
    return bool(unused or disk["source"] == "replaced")


def lacks_disk(attachment_id: str | None, row: Row) -> bool:
    """The machine does not have a disk. Pure."""
    return attachment_id not in row["seen"]["disks"]


async def drop(service: Service, work: Row) -> Finish:
    """Give one disk back."""
    job = ServerJob(service, work)
    for disk in await job.disks():
        if disk["id"] == job.asked["disk_id"]:
            await job.change_disk(disk["id"], connection=None)
            await job.until(partial(lacks_disk, disk["attachment_id"]), or_silent=True)
            # a volume that the user had before stays, whatever was to become of it with the server
            await devices.drop_disk(job, disk, with_volume=devices.was_created_for_server(disk))

    async def finish(db: Connection) -> None:
        del db

    return finish


HANDLERS = {
    "server.rescue": JobHandler(rescue, on_rescue_failure),
    "server.unrescue": JobHandler(unrescue, on_power_failure),
    "server.rebuild": JobHandler(rebuild, on_rebuild_failure),
    "disk.drop": JobHandler(drop),
}
