"""A server that boots from a volume of its user's, rebuilt: the volume stays the same one and begins again with an image.

Before microversion 2.93 the volume keeps what it holds, and only the machine is made anew.
"""

from __future__ import annotations

from functools import partial

from computed import states
from computed.db import servers
from computed.jobs import devices
from computed.jobs.move import bring
from computed.jobs.rescue_rebuild import lacks_disk, on_power_failure
from computed.jobs.server_job import Finish, JobHandler, ServerJob, ended
from computed.service import Service
from core.errors import Refused
from core.sql.database import Connection
from core.sql.rows import Row

IMAGED = 50  # the server's `progress` once its volume has begun again, so that no later attempt repeats that


async def rebuild(service: Service, work: Row) -> Finish:
    """Off, the volume out of the machine, the image into it, and back."""
    job = ServerJob(service, work)
    row = await job.server()
    await job.off()
    if job.asked["image_id"] and row["progress"] < IMAGED:
        await job.change(task_state="rebuild_block_device_mapping")
        await _begin_again(job, job.asked["image_id"])
        async with job.writing() as db:
            await devices.follow_volume(db, service, job.server_id, job.asked)
            spawning = {"task_state": "rebuild_spawning", "progress": IMAGED}
            await servers.change(db, service, job.server_id, **spawning)
    await bring(job, row["host"], power_on=job.asked["was"] != states.STOPPED)
    end = states.STOPPED if job.asked["was"] == states.STOPPED else states.ACTIVE

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        await ended(job, db, end, fault=None, launched_us=now_us, progress=100)

    return finish


async def _root(job: ServerJob) -> Row:
    return next(one for one in await job.disks() if one["boot_index"] == 0)


async def _begin_again(job: ServerJob, image_id: str) -> None:
    """Give the root volume an image. It is reserved for the server meanwhile. Raises Refused when it cannot be."""
    disk = await _root(job)
    if "contents_id" not in job.asked:
        await job.change_disk(disk["id"], connection=None)
        await job.until(partial(lacks_disk, disk["attachment_id"]))
        await devices.disconnect_disk(job, disk)
        async with job.writing() as db:
            row = await servers.get(db, job.server_id)
            for held in await servers.disks_of(db, job.server_id):
                await devices.claim_disk(db, job.service, row, held)
            own = job.service.context()
            promised = await job.service.volumes.reimage(db, own, disk["volume_id"], image_id)
            await job.remember(db, contents_id=promised)
    if (await devices.volume_made(job, disk["volume_id"])).contents_id != job.asked["contents_id"]:
        raise Refused("NotImaged", f"volume {disk['volume_id']} could not be given the image")


async def on_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error, with what its volume holds now."""
    await devices.follow_volume(db, service, work["subject_id"], work["parameters"])
    await on_power_failure(service, db, work, reason)


HANDLERS = {"server.reimage": JobHandler(rebuild, on_failure)}
