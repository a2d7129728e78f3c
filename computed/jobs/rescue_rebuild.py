"""Jobs that rescue, unrescue and rebuild a server on its current host."""

from __future__ import annotations

from functools import partial
from typing import cast

from computed import states
from computed.contract import STOPPED
from computed.db import servers
from computed.jobs import devices
from computed.jobs.move import bring_up_on_host, define_on_host, on_failure
from computed.jobs.server_job import Finish, JobHandler, ServerJob, fault_of, finish_action
from computed.service import Service
from computed.tables.job import JobRow
from computed.tables.server import DiskRow, ServerRow
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial


async def rescue(service: Service, job_row: JobRow) -> Finish:
    """Boot the server from a rescue disk, with its own disks also attached."""
    job = ServerJob(service, job_row)
    row = await job.server()
    disk_id = job.parameters["disk_id"]
    # Otherwise the guest would first boot from the disk that needs rescuing.
    if not row["present"]:
        await job.power_off()
    await define_on_host(job, servers.host_of(row))
    if row["rescue"] is None:
        await job.power_off()
        await job.update(rescue={"disk_id": disk_id})
    await job.power_on()
    await devices.complete_disks(job)

    async def finish(db: Connection) -> None:
        await finish_action(job, db, states.RESCUED)

    return finish


async def on_rescue_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR and add a job that deletes the rescue disk."""
    job = ServerJob(service, job_row)
    fault = fault_of(service, f"The server could not be rescued: {reason}")
    await finish_action(
        job, db, states.ERROR, error=reason, fault=fault, rescue=None, power=STOPPED
    )
    await servers.add_followup_job(
        db, service, job_row, "disk.drop", disk_id=job.parameters["disk_id"]
    )


async def unrescue(service: Service, job_row: JobRow) -> Finish:
    """Boot the server from its own disk again and delete the rescue disk."""
    job = ServerJob(service, job_row)
    row = await job.server()
    if row["rescue"] is not None:
        await job.power_off()
        await job.update(rescue=None)
    await job.power_on()
    for disk in await job.disks():
        if disk["source"] == "rescue":
            await devices.drop_disk(job, disk, with_volume=True)

    async def finish(db: Connection) -> None:
        await finish_action(job, db, states.ACTIVE)

    return finish


async def rebuild(service: Service, job_row: JobRow) -> Finish:
    """Replace the root disk with a new clone of an image, keeping other devices."""
    job = ServerJob(service, job_row)
    row = await job.server()
    disk_id = job.parameters["disk_id"]
    new_root = next(
        (server_disk for server_disk in await job.disks() if server_disk["id"] == disk_id), None
    )
    if new_root is not None and new_root["boot_index"] != 0:
        ready_disk = await devices.ensure_volume(job, new_root)
        await job.update(task_state="rebuild_spawning")
        await job.power_off()
        current_disk = await _get_disk(job, disk_id)
        current_disk["size_gb"] = ready_disk["size_gb"]
        await devices.connect_disk(
            job,
            current_disk,
            servers.host_of(row),
            partial(_swap_root_disk, job.server_id, disk_id),
        )
    await bring_up_on_host(
        job, servers.host_of(row), power_on=job.parameters["was"] != states.STOPPED
    )
    for disk in await job.disks():
        if disk["source"] == "replaced":
            await devices.drop_disk(job, disk, with_volume=True)
    vm_state = states.STOPPED if job.parameters["was"] == states.STOPPED else states.ACTIVE

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        await finish_action(job, db, vm_state, fault=None, launched_us=now_us, progress=100)

    return finish


async def _get_disk(job: ServerJob, disk_id: str) -> DiskRow:
    return next(disk for disk in await job.disks() if disk["id"] == disk_id)


async def _swap_root_disk(server_id: str, disk_id: str, db: Connection) -> None:
    """Make disk `disk_id` the server's boot disk, and mark the old boot disk as replaced.

    The host's desired state must never contain both disks, because they have the same device name.
    """
    for disk in await servers.get_disks(db, server_id):
        if disk["id"] == disk_id:
            await rows.update(db, servers.DISKS, disk_id, {"boot_index": 0, "position": 0})
        elif disk["boot_index"] == 0:
            await rows.update(
                db,
                servers.DISKS,
                disk["id"],
                {"boot_index": -1, "source": "replaced", "connection": None},
            )


async def on_rebuild_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Put the server in ERROR and delete whichever root disk is not in use.

    The server keeps its old disk if the new one never replaced it.
    """
    job = ServerJob(service, job_row)
    fault = fault_of(service, f"The server could not be rebuilt: {reason}")
    await finish_action(job, db, states.ERROR, error=reason, fault=fault)
    for disk in await servers.get_disks(db, job.server_id):
        is_unused_new_root = disk["id"] == job.parameters["disk_id"] and disk["boot_index"] != 0
        # Restore the image attributes, which must match the disk that the guest boots from.
        if is_unused_new_root:
            await servers.update(db, service, job.server_id, **job.parameters.get("before", {}))
        if is_unused_new_root or disk["source"] == "replaced":
            await servers.add_followup_job(db, service, job_row, "disk.drop", disk_id=disk["id"])


async def image_columns_to_restore(db: Connection, row: ServerRow) -> Partial[ServerRow]:
    """Return the server's image columns from before a rebuild that is being cancelled.

    Return an empty dict if no rebuild is pending, or if the new root disk has already replaced the
    old one.
    """
    table = servers.JOBS.table
    for job_row in await rows.filter_by(db, table, subject_id=row["id"], kind="server.rebuild"):
        for disk in await servers.get_disks(db, row["id"]):
            if disk["id"] == job_row["parameters"]["disk_id"] and disk["boot_index"] != 0:
                return cast("Partial[ServerRow]", job_row["parameters"].get("before", {}))
    return {}


def is_leftover_disk(disk: DiskRow, row: ServerRow) -> bool:
    """Return True for an unused disk left behind by a cancelled rebuild or rescue."""
    if disk["source"] == "rescue":
        return row["rescue"] is None
    unused = disk["source"] == "image" and disk["hidden"] and disk["boot_index"] != 0
    return bool(unused or disk["source"] == "replaced")


def lacks_disk(attachment_id: str | None, row: ServerRow) -> bool:
    """Return True if the host does not report the attachment in the guest."""
    return attachment_id not in row["observed"]["disks"]


async def drop_disk(service: Service, job_row: JobRow) -> Finish:
    """Unplug and release one disk."""
    job = ServerJob(service, job_row)
    for disk in await job.disks():
        if disk["id"] == job.parameters["disk_id"]:
            await job.update_disk(disk["id"], connection=None)
            await job.wait_until(
                partial(lacks_disk, disk["attachment_id"]), allow_unresponsive=True
            )
            # Keep a volume that the user supplied, even if it was marked for deletion with the
            # server.
            await devices.drop_disk(job, disk, with_volume=devices.was_created_for_server(disk))

    async def finish(db: Connection) -> None:
        del db

    return finish


HANDLERS = {
    "server.rescue": JobHandler(rescue, on_rescue_failure),
    "server.unrescue": JobHandler(unrescue, on_failure),
    "server.rebuild": JobHandler(rebuild, on_rebuild_failure),
    "disk.drop": JobHandler(drop_disk),
}
