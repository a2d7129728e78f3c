"""Job that rebuilds a volume-backed server by reimaging its root volume in place.

Before microversion 2.93 the volume keeps its contents, and only the guest is recreated. The job
also rebuilds every bare-metal server, by deploying its node again.
"""

from __future__ import annotations

from functools import partial

from computed import states
from computed.bare_metal import is_bare_metal
from computed.db import servers
from computed.jobs import bare_metal, devices, move
from computed.jobs.rescue_rebuild import lacks_disk
from computed.jobs.server_job import Finish, JobHandler, ServerJob, finish_action
from computed.service import Service
from computed.tables.job import JobRow
from computed.tables.server import DiskRow
from core.errors import Refused
from core.sql.database import Connection

# The server's `progress` after the volume is reimaged, so that a retry skips that step.
REIMAGED_PROGRESS = 50


async def rebuild(service: Service, job_row: JobRow) -> Finish:
    """Stop the guest, detach and reimage its root volume, then restore its state."""
    job = ServerJob(service, job_row)
    row = await job.server()
    on_bare_metal = is_bare_metal(row["flavor"])
    if not on_bare_metal:
        await job.power_off()
    elif job.parameters["image_id"] and "deploy" not in job.parameters.get("steps", []):
        await bare_metal.set_power(job, "power off")
    if job.parameters["image_id"] and row["progress"] < REIMAGED_PROGRESS:
        await job.update(task_state="rebuild_block_device_mapping")
        await _reimage_root_volume(job, job.parameters["image_id"])
        async with job.transaction() as db:
            await devices.sync_with_root_volume(db, service, job.server_id, job.parameters)
            await servers.update(
                db,
                service,
                job.server_id,
                task_state="rebuild_spawning",
                progress=REIMAGED_PROGRESS,
            )
    power_on = job.parameters["was"] != states.STOPPED
    if on_bare_metal:
        await bare_metal.deploy(job)
        if not power_on:
            await bare_metal.set_power(job, "power off", label="final ")
    else:
        await move.bring_up_on_host(job, servers.host_of(row), power_on=power_on)
    vm_state = states.STOPPED if job.parameters["was"] == states.STOPPED else states.ACTIVE

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        await finish_action(job, db, vm_state, fault=None, launched_us=now_us, progress=100)

    return finish


async def _root_disk(job: ServerJob) -> DiskRow:
    return next(disk for disk in await job.disks() if disk["boot_index"] == 0)


async def _reimage_root_volume(job: ServerJob, image_id: str) -> None:
    """Reimage the root volume, which stays reserved for the server meanwhile.

    Raises:
        Refused: The volume cannot be reimaged.
    """
    disk = await _root_disk(job)
    if not job.parameters.get("contents_id"):
        await job.update_disk(disk["id"], connection=None)
        await job.wait_until(partial(lacks_disk, disk["attachment_id"]))
        await devices.disconnect_disk(job, disk)
        async with job.transaction() as db:
            row = await servers.get(db, job.server_id)
            for server_disk in await servers.get_disks(db, job.server_id):
                await devices.claim_disk(db, job.service, row, server_disk)
            service_context = job.service.context()
            contents_id = await job.service.volumes.reimage(
                db, service_context, servers.volume_id_of(disk), image_id
            )
            await job.save_progress(db, contents_id=contents_id)
    if (await devices.wait_for_volume(job, disk)).contents_id != job.parameters["contents_id"]:
        raise Refused("NotImaged", f"volume {disk['volume_id']} could not be reimaged")


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR. If its volume was already reimaged, record the new image."""
    await devices.sync_with_root_volume(db, service, job_row["subject_id"], job_row["parameters"])
    await move.on_failure(service, db, job_row, reason)


HANDLERS = {"server.reimage": JobHandler(rebuild, on_failure)}
