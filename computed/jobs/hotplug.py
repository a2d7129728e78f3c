"""Disks and interfaces of a server that is there already: plugged in and pulled out, whether it runs or not."""

from __future__ import annotations

from functools import partial

import sqlalchemy as sa

from computed import states
from computed.db import servers
from computed.jobs import devices
from computed.jobs.rescue_rebuild import lacks_disk
from computed.jobs.server_job import Finish, JobHandler, ServerJob
from computed.service import Service
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

SHELVED = frozenset({states.SHELVED, states.OFFLOADED})


async def _held(job: ServerJob, kind: str) -> Row | None:
    found = await (job.disks() if kind == "disk" else job.nics())
    return next((one for one in found if one["id"] == job.asked["part_id"]), None)


async def _nothing(db: Connection) -> None:
    del db


def concluding(job: ServerJob, row: Row) -> Finish:
    """The record of the action ends well."""

    async def finish(db: Connection) -> None:
        await servers.record_action_finish(
            db, job.service, job.asked["action_id"], host=row["host"]
        )

    return finish


async def cancel_pending_attach(
    db: Connection, service: Service, server_id: str, part_id: str
) -> None:
    """A disk or an interface is to be taken out: if it is still being plugged in, nobody waits for that any more, nor tries it again."""
    kinds = servers.JOBS.table.c.kind.in_(("disk.attach", "nic.attach"))
    statement = sa.select(servers.JOBS.table).where(
        servers.JOBS.table.c.subject_id == server_id, kinds
    )
    for work in await rows.fetch_all(db, statement):
        if work["parameters"]["part_id"] == part_id:
            action_id = work["parameters"]["action_id"]
            await servers.record_action_finish(
                db, service, action_id, host=None, error="it was detached"
            )
            await servers.JOBS.end(db, work["id"])


async def attach_disk(service: Service, work: Row) -> Finish:
    """Connect the volume to the server's host and wait until the machine has it."""
    job = ServerJob(service, work)
    row = await job.server()
    disk = await _held(job, "disk")
    if disk is None:
        return _nothing
    if row["vm_state"] in SHELVED or not row["host"]:  # kept until it is on a host again
        await devices.hold_disk(job, disk)
        return concluding(job, row)
    await devices.connect_disk(job, disk, row["host"])
    attachment_id = disk["attachment_id"]
    if row["present"]:
        await job.until(lambda one: attachment_id in one["seen"]["disks"])

    async def finish(db: Connection) -> None:
        await devices.complete(db, service, job.server_id)
        await concluding(job, row)(db)

    return finish


async def on_attach_disk_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The volume is given back."""
    job = ServerJob(service, work)
    await servers.record_action_finish(db, service, job.asked["action_id"], host=None, error=reason)
    await servers.add_followup_job(db, service, work, "disk.drop", disk_id=job.asked["part_id"])


async def detach_disk(service: Service, work: Row) -> Finish:
    """Take it out of the machine, then end the attachment."""
    job = ServerJob(service, work)
    row = await job.server()
    disk = await _held(job, "disk")
    if disk is not None:
        if disk["connection"] is not None:
            await job.change_disk(disk["id"], connection=None)
        attachment_id = disk["attachment_id"]
        if row["host"] and row["present"]:
            # the way to a volume is closed behind a host that says nothing
            await job.until(partial(lacks_disk, attachment_id), or_silent=True)
        await devices.drop_disk(job, disk, with_volume=False)
    return concluding(job, row)


async def on_detach_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """It is tried again on request; the record says why it failed."""
    job = ServerJob(service, work)
    await servers.record_action_finish(db, service, job.asked["action_id"], host=None, error=reason)


async def attach_nic(service: Service, work: Row) -> Finish:
    """Wait until the machine has the interface."""
    job = ServerJob(service, work)
    row = await job.server()
    nic = await _held(job, "nic")
    if nic is None:
        return _nothing
    if row["host"] and row["present"]:
        port_id = nic["port_id"]
        await job.until(lambda one: port_id in one["seen"]["interfaces"])
        await job.change_nic(nic["id"], plugged=True)
    return concluding(job, row)


async def on_attach_nic_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The port is given back."""
    job = ServerJob(service, work)
    await servers.record_action_finish(db, service, job.asked["action_id"], host=None, error=reason)
    again = {"part_id": job.asked["part_id"], "action_id": ""}
    await servers.add_followup_job(db, service, work, "nic.detach", **again)


async def detach_nic(service: Service, work: Row) -> Finish:
    """Take it out of the machine, then give the port back."""
    job = ServerJob(service, work)
    row = await job.server()
    nic = await _held(job, "nic")
    if nic is not None:
        port_id = nic["port_id"]
        # without its address in a network the machine's definition has it no more
        await job.change_nic(nic["id"], mac="")
        if row["host"] and row["present"] and port_id:
            row = await job.until(
                lambda one: port_id not in one["seen"]["interfaces"], or_silent=True
            )
        async with job.writing() as db:
            await devices.release_nic(db, service, row, nic)
    return concluding(job, row)


async def grow_disk(service: Service, work: Row) -> Finish:
    """Tell a guest that a volume has grown."""
    job = ServerJob(service, work)
    row = await job.server()
    number = job.asked["number"]
    if row["host"] and row["present"] and row["power"] == "running":
        # one that is put to sleep hears it when it wakes
        await job.until(lambda one: one["seen_order"] >= number or one["power"] != "running")
    return concluding(job, row)


HANDLERS = {
    "disk.attach": JobHandler(attach_disk, on_attach_disk_failure),
    "disk.detach": JobHandler(detach_disk, on_detach_failure),
    "disk.grow": JobHandler(grow_disk, on_detach_failure),
    "nic.attach": JobHandler(attach_nic, on_attach_nic_failure),
    "nic.detach": JobHandler(detach_nic, on_detach_failure),
}
