"""Jobs that attach and detach disks and interfaces of running or stopped servers."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeVar

import sqlalchemy as sa

from computed import states
from computed.db import servers
from computed.jobs import devices
from computed.jobs.rescue_rebuild import lacks_disk
from computed.jobs.server_job import Finish, JobHandler, ServerJob
from computed.service import Service
from computed.tables.job import JobRow
from computed.tables.server import DiskRow, NicRow, ServerRow
from core.sql import rows
from core.sql.database import Connection

SHELVED = frozenset({states.SHELVED, states.OFFLOADED})
Device = TypeVar("Device", DiskRow, NicRow)


def _find_device(job: ServerJob, device_rows: Sequence[Device]) -> Device | None:
    return next((row for row in device_rows if row["id"] == job.parameters["part_id"]), None)


async def _no_op(db: Connection) -> None:
    del db


def success_callback(job: ServerJob, row: ServerRow) -> Finish:
    """Return a callback that records the job's instance action as successful when the job ends."""

    async def finish(db: Connection) -> None:
        await servers.record_action_finish(
            db, job.service, job.parameters["action_id"], host=row["host"]
        )

    return finish


async def cancel_pending_attach(
    db: Connection, service: Service, server_id: str, device_id: str
) -> None:
    """Cancel a pending attach job for a disk or interface that is being detached."""
    kinds = servers.JOBS.table.c.kind.in_(("disk.attach", "nic.attach"))
    statement = sa.select(servers.JOBS.table).where(
        servers.JOBS.table.c.subject_id == server_id, kinds
    )
    for job_row in await rows.fetch_all(db, statement):
        if job_row["parameters"]["part_id"] == device_id:
            action_id = job_row["parameters"]["action_id"]
            await servers.record_action_finish(
                db, service, action_id, host=None, error="the device was detached"
            )
            await servers.JOBS.end(db, job_row["id"])


async def attach_disk(service: Service, job_row: JobRow) -> Finish:
    """Connect the volume to the server's host and wait until the guest has it."""
    job = ServerJob(service, job_row)
    row = await job.server()
    disk = _find_device(job, await job.disks())
    if disk is None:
        return _no_op
    # Reserve the volume until the server has a host again.
    if row["vm_state"] in SHELVED or not row["host"]:
        await devices.reserve_disk(job, disk)
        return success_callback(job, row)
    await devices.connect_disk(job, disk, row["host"])
    attachment_id = disk["attachment_id"]
    if row["present"]:
        await job.wait_until(lambda server_row: attachment_id in server_row["observed"]["disks"])

    async def finish(db: Connection) -> None:
        await devices.complete_attachments(db, service, job.server_id)
        await success_callback(job, row)(db)

    return finish


async def on_attach_disk_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Record the failure and add a job that releases the volume."""
    job = ServerJob(service, job_row)
    await servers.record_action_finish(
        db, service, job.parameters["action_id"], host=None, error=reason
    )
    await servers.add_followup_job(
        db, service, job_row, "disk.drop", disk_id=job.parameters["part_id"]
    )


async def detach_disk(service: Service, job_row: JobRow) -> Finish:
    """Unplug the disk from the guest, then delete the attachment."""
    job = ServerJob(service, job_row)
    row = await job.server()
    disk = _find_device(job, await job.disks())
    if disk is not None:
        if disk["connection"] is not None:
            await job.update_disk(disk["id"], connection=None)
        attachment_id = disk["attachment_id"]
        if row["host"] and row["present"]:
            # If the host is unresponsive, close the export without its confirmation.
            await job.wait_until(partial(lacks_disk, attachment_id), allow_unresponsive=True)
        await devices.drop_disk(job, disk, with_volume=False)
    return success_callback(job, row)


async def on_detach_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Record why the detach failed; the user may request it again."""
    job = ServerJob(service, job_row)
    await servers.record_action_finish(
        db, service, job.parameters["action_id"], host=None, error=reason
    )


async def attach_nic(service: Service, job_row: JobRow) -> Finish:
    """Wait until the guest has the interface."""
    job = ServerJob(service, job_row)
    row = await job.server()
    nic = _find_device(job, await job.nics())
    if nic is None:
        return _no_op
    if row["host"] and row["present"]:
        port_id = nic["port_id"]
        await job.wait_until(lambda server_row: port_id in server_row["observed"]["interfaces"])
        await job.update_nic(nic["id"], plugged=True)
    return success_callback(job, row)


async def on_attach_nic_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Record the failure and add a job that releases the port."""
    job = ServerJob(service, job_row)
    await servers.record_action_finish(
        db, service, job.parameters["action_id"], host=None, error=reason
    )
    part_id = job.parameters["part_id"]
    await servers.add_followup_job(
        db, service, job_row, "nic.detach", part_id=part_id, action_id=""
    )


async def detach_nic(service: Service, job_row: JobRow) -> Finish:
    """Unplug the interface from the guest, then release the port."""
    job = ServerJob(service, job_row)
    row = await job.server()
    nic = _find_device(job, await job.nics())
    if nic is not None:
        port_id = nic["port_id"]
        # Clearing the MAC address removes the interface from the guest's definition.
        await job.update_nic(nic["id"], mac="")
        if row["host"] and row["present"] and port_id:
            row = await job.wait_until(
                lambda server_row: port_id not in server_row["observed"]["interfaces"],
                allow_unresponsive=True,
            )
        async with job.transaction() as db:
            await devices.release_nic(db, service, row, nic)
    return success_callback(job, row)


async def grow_disk(service: Service, job_row: JobRow) -> Finish:
    """Wait until the guest has been notified that a volume has grown."""
    job = ServerJob(service, job_row)
    row = await job.server()
    number = job.parameters["number"]
    if row["host"] and row["present"] and row["power"] == "running":
        # A guest that is paused or suspended meanwhile is notified when it resumes.
        await job.wait_until(
            lambda server_row: (
                server_row["observed_command"] >= number or server_row["power"] != "running"
            )
        )
    return success_callback(job, row)


HANDLERS = {
    "disk.attach": JobHandler(attach_disk, on_attach_disk_failure),
    "disk.detach": JobHandler(detach_disk, on_detach_failure),
    "disk.grow": JobHandler(grow_disk, on_detach_failure),
    "nic.attach": JobHandler(attach_nic, on_attach_nic_failure),
    "nic.detach": JobHandler(detach_nic, on_detach_failure),
}
