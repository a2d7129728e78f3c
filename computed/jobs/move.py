"""A server on another host or of another size: resized, migrated, evacuated, shelved and back. Its disks are on the ring and stay there."""

from __future__ import annotations

from computed import states
from computed.contract import RUNNING, STOPPED
from computed.db import claims, servers
from computed.jobs import devices
from computed.jobs.images import drop, image_of
from computed.jobs.server_job import Finish, JobHandler, ServerJob, ended, fault_of
from computed.service import Service
from computed.tables import host as tables
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

MIGRATIONS = tables.migration
ENDED = frozenset({"confirmed", "reverted", "done", "error"})


async def settle(job: ServerJob, host: str) -> None:
    """Disks and ports to a host, and the machine there; it has left the one before. Whatever starts a server in error does this first."""
    for disk in await job.disks():
        if disk["connection"] and disk["connection"].get("at") != host:
            await devices.disconnect_disk(job, disk)

    async def arrive(db: Connection) -> None:
        await devices.bind_nics(db, job.service, await servers.get(db, job.server_id))
        await servers.change(db, job.service, job.server_id, present=True)

    await devices.make_disks(job, host, arrive)


async def bring(job: ServerJob, host: str, *, power_on: bool) -> None:
    """The same, until the machine is on or off there."""
    await settle(job, host)
    await (job.on() if power_on else job.off())
    await devices.complete_disks(job)


async def resize(service: Service, work: Row) -> Finish:
    """Off, to its new size and host, and on; both claims stay until it is confirmed or reverted."""
    job = ServerJob(service, work)
    asked = job.asked
    row = await job.server()
    if row["flavor"] != asked["flavor"] or row["host"] != asked["host"]:
        await job.change(task_state="resize_migrating")
        await job.off()
        await devices.fit_disks(job, asked["flavor"])
        if row["host"] != asked["host"]:
            await job.change(present=False)
            await job.until_gone()
        await _take_size(job, row, asked["flavor"], asked["host"], asked["migration_id"])
    await job.change(task_state="resize_finish")
    await bring(job, asked["host"], power_on=asked["was"] == states.ACTIVE)

    async def finish(db: Connection) -> None:
        await _migration(db, service, asked["migration_id"], "finished")
        await ended(job, db, states.RESIZED, launched_us=service.now_us(), fault=None, progress=100)

    return finish


async def _take_size(job: ServerJob, row: Row, flavor: Row, host: str, migration_id: str) -> None:
    async with job.service.database.write() as db:
        columns = {
            "flavor": flavor,
            "flavor_id": flavor["id"],
            "old_flavor": row["flavor"],
            "old_host": row["host"],
            "host": host,
            "seen_power": row["seen_power"] if host == row["host"] else "absent",
        }
        await _migration(db, job.service, migration_id, "post-migrating")
        await servers.change(db, job.service, job.server_id, **columns)


async def _migration(db: Connection, service: Service, migration_id: str, status: str) -> None:
    changes = {"status": status, "updated_us": service.now_us()}
    await rows.update(db, MIGRATIONS, migration_id, changes)


async def on_resize_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error where it is now; of the two claims the one of that place stays."""
    job = ServerJob(service, work)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return
    await _end_move(db, service, row, job.asked["migration_id"], moved=bool(row["old_flavor"]))
    why = row["seen_fault"] or reason
    await ended(
        job,
        db,
        states.ERROR,
        error=why,
        fault=fault_of(service, f"The server could not be resized: {why}"),
        old_flavor=None,
        old_host=None,
    )


async def _end_move(
    db: Connection, service: Service, row: Row, migration_id: str, *, moved: bool
) -> None:
    """A move comes to nothing. Of its two claims the one of where the server is stays."""
    if not moved:
        owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
        await claims.release(db, service, row["id"])
        await claims.move(db, service, migration_id, row["id"], owner=owner)
    await claims.release(db, service, migration_id)
    await _migration(db, service, migration_id, "error")


async def end_moves(db: Connection, service: Service, row: Row) -> None:
    """Nobody goes on with a server's moves, and nobody can confirm or revert them."""
    for one in await rows.filter_by(db, MIGRATIONS, server_id=row["id"]):
        if one["status"] not in ENDED:
            await _end_move(db, service, row, one["id"], moved=one["status"] != "pre-migrating")


async def revert(service: Service, work: Row) -> Finish:
    """Back to the size and the host before; a disk that has grown stays as large."""
    job = ServerJob(service, work)
    row = await job.server()
    asked = job.asked
    if row["old_flavor"] is not None:
        await job.off()
        if row["host"] != asked["host"]:
            await job.change(present=False)
            await job.until_gone()
        async with service.database.write() as db:
            owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
            await claims.release(db, service, job.server_id)
            await claims.move(db, service, asked["migration_id"], job.server_id, owner=owner)
            await servers.change(
                db,
                service,
                job.server_id,
                flavor=row["old_flavor"],
                flavor_id=row["old_flavor"]["id"],
                host=asked["host"],
                old_flavor=None,
                old_host=None,
                seen_power=row["seen_power"] if row["host"] == asked["host"] else "absent",
            )
    await bring(job, asked["host"], power_on=asked["power_on"])
    end = states.ACTIVE if asked["power_on"] else states.STOPPED

    async def finish(db: Connection) -> None:
        await _migration(db, service, asked["migration_id"], "reverted")
        await ended(job, db, end, launched_us=service.now_us())

    return finish


async def on_revert_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error where it is now, which is all that it keeps."""
    row = await rows.by_id(db, servers.TABLE, work["subject_id"])
    if row is not None and row["old_flavor"] is not None:  # it has not moved
        await claims.release(db, service, work["parameters"]["migration_id"])
        await servers.change(db, service, row["id"], old_flavor=None, old_host=None)
    await on_failure(service, db, work, reason)


async def on_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error where it is."""
    job = ServerJob(service, work)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    why = (row or {}).get("seen_fault") or reason
    await ended(job, db, states.ERROR, error=why, fault=fault_of(service, why))
    if job.asked.get("migration_id"):
        await _migration(db, service, job.asked["migration_id"], "error")


async def evacuate(service: Service, work: Row) -> Finish:
    """Away from a host that is down. Its block daemon may come back: attachments there are ended first, so it cannot write."""
    job = ServerJob(service, work)
    asked = job.asked
    await bring(job, asked["host"], power_on=asked["power_on"])
    end = states.ACTIVE if asked["power_on"] else states.STOPPED

    async def finish(db: Connection) -> None:
        await _migration(db, service, asked["migration_id"], "done")
        await ended(job, db, end, launched_us=service.now_us(), fault=None)

    return finish


async def shelve(service: Service, work: Row) -> Finish:
    """Off, an image of its disk (no bytes are copied), and away from its host, whose resources others may have."""
    job = ServerJob(service, work)
    row = await job.server()
    if row["present"] or row["task_state"] != "shelving_offloading":
        await job.off()
        if job.asked.get("image_id"):
            await job.change(task_state="shelving_image_uploading")
            await image_of(job, job.asked["image_id"])
        await job.change(task_state="shelving_offloading", present=False)
    await job.until_gone()
    for disk in await job.disks():
        await devices.hold_disk(job, disk)
    async with job.writing() as db:
        nowhere = {**await servers.get(db, job.server_id), "host": None}
        for nic in await servers.nics_of(db, job.server_id):
            if nic["port_id"]:
                await devices.claim_nic(db, service, nowhere, nic)

    async def finish(db: Connection) -> None:
        await claims.release(db, service, job.server_id)
        await ended(job, db, states.OFFLOADED, host=None, power=STOPPED, orders=[])

    return finish


async def on_shelve_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """In error where it is; its disk is there, so the image is of no use."""
    row = await rows.by_id(db, servers.TABLE, work["subject_id"])
    if row is not None and work["parameters"].get("image_id"):
        await drop(db, service, work["parameters"], done=True)
        await servers.change(db, service, row["id"], hints=without_image(row))
    await on_failure(service, db, work, reason)


def without_image(row: Row) -> Row:
    """The hints of a server that is not shelved any more. Pure."""
    return {name: value for name, value in row["hints"].items() if name != "shelved_image"}


async def unshelve(service: Service, work: Row) -> Finish:
    """On a host again, as it was; the image is not needed any more."""
    job = ServerJob(service, work)
    row = await job.server()
    await bring(job, row["host"], power_on=True)

    async def finish(db: Connection) -> None:
        if job.asked.get("image_id"):
            await service.images.delete(db, job.asked["image_id"])
        columns: Row = {"hints": without_image(row), "power": RUNNING}
        await ended(job, db, states.ACTIVE, launched_us=service.now_us(), **columns)

    return finish


async def on_unshelve_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """It is shelved again, with the same image: what it had got of a host by then is given back on the way."""
    job = ServerJob(service, work)
    columns = {"present": False, "power": STOPPED, "orders": [], "fault": fault_of(service, reason)}
    if await ended(job, db, states.OFFLOADED, error=reason, **columns):
        await servers.change(db, service, job.server_id, task_state="shelving_offloading")
        await servers.add_followup_job(db, service, work, "server.shelve")


HANDLERS = {
    "server.resize": JobHandler(resize, on_resize_failure),
    "server.revert": JobHandler(revert, on_revert_failure),
    "server.evacuate": JobHandler(evacuate, on_failure),
    "server.shelve": JobHandler(shelve, on_shelve_failure),
    "server.unshelve": JobHandler(unshelve, on_unshelve_failure),
}
