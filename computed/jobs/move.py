"""Jobs that resize, migrate, evacuate, shelve and unshelve servers.

Disks are in shared storage, so their data never moves.
"""

from __future__ import annotations

from computed import states
from computed.contract import RUNNING, STOPPED
from computed.db import claims, hosts, servers
from computed.db.migration_records import set_status
from computed.jobs import devices
from computed.jobs.images import delete_unfinished_image, fill_image
from computed.jobs.server_job import Finish, JobHandler, ServerJob, fault_of, finish_action
from computed.service import Service
from computed.tables import host as tables
from computed.tables.job import JobRow
from computed.tables.server import ServerRow
from computed.tables.server_json import EmbeddedFlavor, SchedulerHints
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

MIGRATIONS = tables.migration
FINAL_STATUSES = frozenset({"confirmed", "reverted", "done", "completed", "cancelled", "error"})


async def define_on_host(job: ServerJob, host: str) -> None:
    """Connect a server's disks and ports to a host and define the guest there.

    The guest must have left its previous host. Jobs also call this before starting a server that is
    in ERROR, because the failed action may have left its disks unconnected.
    """
    for disk in await job.disks():
        if disk["connection"] and disk["connection"].get("at") != host:
            await devices.disconnect_disk(job, disk)

    async def bind_and_define(db: Connection) -> None:
        await devices.bind_nics(db, job.service, await servers.get(db, job.server_id))
        await servers.update(db, job.service, job.server_id, present=True)

    await devices.connect_disks(job, host, bind_and_define)


async def bring_up_on_host(job: ServerJob, host: str, *, power_on: bool) -> None:
    """Run `define_on_host`, then wait until the guest is on or off as requested."""
    await define_on_host(job, host)
    await (job.power_on() if power_on else job.power_off())
    await devices.complete_disks(job)


async def resize(service: Service, job_row: JobRow) -> Finish:
    """Stop the server, move it to its new flavor and host, and restore its power state.

    The resource claims for both the old and the new flavor are kept until the resize is confirmed
    or reverted.
    """
    job = ServerJob(service, job_row)
    params = job.parameters
    row = await job.server()
    if row["flavor"] != params["flavor"] or row["host"] != params["host"]:
        await job.update(task_state="resize_migrating")
        await job.power_off()
        await devices.resize_local_disks(job, params["flavor"])
        if row["host"] != params["host"]:
            await job.update(present=False)
            await job.wait_until_absent()
        await _apply_flavor(job, row, params["flavor"], params["host"], params["migration_id"])
    await job.update(task_state="resize_finish")
    start = params.get("power_on", False)
    await bring_up_on_host(job, params["host"], power_on=start or params["was"] == states.ACTIVE)

    async def finish(db: Connection) -> None:
        columns: Partial[ServerRow] = {"launched_us": service.now_us(), "fault": None}
        if start:
            await claims.release(db, service, params["migration_id"])
            columns |= {"old_flavor": None, "old_host": None}
        await set_status(db, service, params["migration_id"], "confirmed" if start else "finished")
        columns["progress"] = 100
        await finish_action(job, db, states.ACTIVE if start else states.RESIZED, **columns)

    return finish


async def _apply_flavor(
    job: ServerJob, row: ServerRow, flavor: EmbeddedFlavor, host: str, migration_id: str
) -> None:
    async with job.service.database.write() as db:
        columns: Partial[ServerRow] = {
            "flavor": flavor,
            "flavor_id": flavor["id"],
            "old_flavor": row["flavor"],
            "old_host": row["host"],
            "host": host,
            "availability_zone": hosts.zone_of(await hosts.aggregates(db), host),
            "observed_power": row["observed_power"] if host == row["host"] else "absent",
        }
        await set_status(db, job.service, migration_id, "post-migrating")
        await servers.update(db, job.service, job.server_id, **columns)


async def on_resize_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR after a failed resize, and mark the migration as failed.

    The server keeps the resource claim for its current host and flavor. The other is released.
    """
    job = ServerJob(service, job_row)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return
    await _fail_migration(
        db, service, row, job.parameters["migration_id"], moved=bool(row["old_flavor"])
    )
    failure = row["observed_fault"] or reason
    await finish_action(
        job,
        db,
        states.ERROR,
        error=failure,
        fault=fault_of(service, f"The server could not be resized: {failure}"),
        old_flavor=None,
        old_host=None,
    )


async def _fail_migration(
    db: Connection, service: Service, row: ServerRow, migration_id: str, *, moved: bool
) -> None:
    """Mark a migration as failed, and release one of its two resource claims.

    If the server has `moved`, it keeps the new claim. Otherwise it gets its old claim back.
    """
    if not moved:
        owner: claims.Owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
        await claims.release(db, service, row["id"])
        await claims.move(db, service, migration_id, row["id"], owner=owner)
    await claims.release(db, service, migration_id)
    await set_status(db, service, migration_id, "error")


async def fail_open_migrations(db: Connection, service: Service, row: ServerRow) -> None:
    """Fail a server's open migrations, so that none can continue, confirm or revert."""
    for migration in await rows.filter_by(db, MIGRATIONS, server_id=row["id"]):
        if migration["status"] not in FINAL_STATUSES:
            await _fail_migration(
                db, service, row, migration["id"], moved=migration["status"] != "pre-migrating"
            )


async def revert(service: Service, job_row: JobRow) -> Finish:
    """Restore the previous flavor and host; disks that have grown keep their size."""
    job = ServerJob(service, job_row)
    row = await job.server()
    params = job.parameters
    if row["old_flavor"] is not None:
        await job.power_off()
        if row["host"] != params["host"]:
            await job.update(present=False)
            await job.wait_until_absent()
        async with service.database.write() as db:
            owner: claims.Owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
            await claims.release(db, service, job.server_id)
            await claims.move(db, service, params["migration_id"], job.server_id, owner=owner)
            await servers.update(
                db,
                service,
                job.server_id,
                flavor=row["old_flavor"],
                flavor_id=row["old_flavor"]["id"],
                host=params["host"],
                availability_zone=hosts.zone_of(await hosts.aggregates(db), params["host"]),
                old_flavor=None,
                old_host=None,
                observed_power=row["observed_power"] if row["host"] == params["host"] else "absent",
            )
    await bring_up_on_host(job, params["host"], power_on=params["power_on"])
    vm_state = states.ACTIVE if params["power_on"] else states.STOPPED

    async def finish(db: Connection) -> None:
        await set_status(db, service, params["migration_id"], "reverted")
        await finish_action(job, db, vm_state, launched_us=service.now_us())

    return finish


async def on_revert_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR after a failed revert of a resize.

    If the server has not moved back, release the resource claim for its old host and flavor.
    """
    row = await rows.by_id(db, servers.TABLE, job_row["subject_id"])
    if row is not None and row["old_flavor"] is not None:  # The server has not moved back.
        await claims.release(db, service, job_row["parameters"]["migration_id"])
        await servers.update(db, service, row["id"], old_flavor=None, old_host=None)
    await on_failure(service, db, job_row, reason)


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR on its current host."""
    job = ServerJob(service, job_row)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    failure = (row["observed_fault"] if row else "") or reason
    await finish_action(job, db, states.ERROR, error=failure, fault=fault_of(service, failure))
    if job.parameters.get("migration_id"):
        await set_status(db, service, job.parameters["migration_id"], "error")


async def evacuate(service: Service, job_row: JobRow) -> Finish:
    """Move a server off a host that is down.

    The old attachments are deleted first, so that the host's block daemon cannot write if it comes
    back.
    """
    job = ServerJob(service, job_row)
    params = job.parameters
    await bring_up_on_host(job, params["host"], power_on=params["power_on"])
    vm_state = states.ACTIVE if params["power_on"] else states.STOPPED

    async def finish(db: Connection) -> None:
        await set_status(db, service, params["migration_id"], "done")
        # Only the restore of a cloud evacuates a rescued server.
        is_rescued = params["was"] == states.RESCUED
        await finish_action(
            job,
            db,
            states.RESCUED if is_rescued else vm_state,
            launched_us=service.now_us(),
            fault=None,
        )

    return finish


async def shelve(service: Service, job_row: JobRow) -> Finish:
    """Stop the server, create an image of its disk and release its host resources.

    The image is a clone, so no data is copied.
    """
    job = ServerJob(service, job_row)
    row = await job.server()
    if row["present"] or row["task_state"] != "shelving_offloading":
        await job.power_off()
        if job.parameters.get("image_id"):
            await job.update(task_state="shelving_image_uploading")
            await fill_image(job, job.parameters["image_id"])
        await job.update(task_state="shelving_offloading", present=False)
    await job.wait_until_absent()
    for disk in await job.disks():
        await devices.reserve_disk(job, disk)
    async with job.transaction() as db:
        hostless_server = await servers.get(db, job.server_id) | {"host": None}
        for nic in await servers.get_nics(db, job.server_id):
            if nic["port_id"]:
                await devices.claim_nic(db, service, hostless_server, nic)

    async def finish(db: Connection) -> None:
        await claims.release(db, service, job.server_id)
        await finish_action(job, db, states.OFFLOADED, host=None, power=STOPPED, commands=[])

    return finish


async def on_shelve_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR and delete the image, since the disk is still intact."""
    row = await rows.by_id(db, servers.TABLE, job_row["subject_id"])
    if row is not None and job_row["parameters"].get("image_id"):
        await delete_unfinished_image(db, service, job_row["parameters"], even_if_complete=True)
        await servers.update(db, service, row["id"], hints=hints_without_shelved_image(row))
    await on_failure(service, db, job_row, reason)


def hints_without_shelved_image(row: ServerRow) -> SchedulerHints:
    """Return a server's `hints` column without the ID of the image that shelving created."""
    hints = row["hints"].copy()
    hints.pop("shelved_image", None)
    return hints


async def unshelve(service: Service, job_row: JobRow) -> Finish:
    """Start a shelved server on its new host and delete the shelved image."""
    job = ServerJob(service, job_row)
    row = await job.server()
    await bring_up_on_host(job, servers.host_of(row), power_on=True)

    async def finish(db: Connection) -> None:
        if job.parameters.get("image_id"):
            await service.images.delete(db, job.parameters["image_id"])
        hints, now_us = hints_without_shelved_image(row), service.now_us()
        await finish_action(job, db, states.ACTIVE, launched_us=now_us, hints=hints, power=RUNNING)

    return finish


async def on_unshelve_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Shelve the server again with the same image, releasing any host resources."""
    job = ServerJob(service, job_row)
    columns: Partial[ServerRow] = {
        "present": False,
        "power": STOPPED,
        "commands": [],
        "fault": fault_of(service, reason),
    }
    if await finish_action(job, db, states.OFFLOADED, error=reason, **columns):
        await servers.update(db, service, job.server_id, task_state="shelving_offloading")
        await servers.add_followup_job(db, service, job_row, "server.shelve")


HANDLERS = {
    "server.resize": JobHandler(resize, on_resize_failure),
    "server.revert": JobHandler(revert, on_revert_failure),
    "server.evacuate": JobHandler(evacuate, on_failure),
    "server.shelve": JobHandler(shelve, on_shelve_failure),
    "server.unshelve": JobHandler(unshelve, on_unshelve_failure),
}
