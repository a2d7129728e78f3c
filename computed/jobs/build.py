"""Jobs that build and delete servers.

A build prepares disks and ports, then starts the guest. If the host fails meanwhile, the build
continues on another host. A failed build records a fault and releases its resources.
"""

from __future__ import annotations

from computed import states
from computed.bare_metal import is_bare_metal
from computed.contract import RUNNING, STOPPED
from computed.db import claims, hosts, servers
from computed.jobs import bare_metal, devices
from computed.jobs.server_job import Finish, JobHandler, ServerJob, fault_of, finish_action, is_on
from computed.scheduler import select_host
from computed.service import Service
from computed.tables import host as tables
from computed.tables.job import JobRow
from computed.tables.server import ServerRow
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial


async def build(service: Service, job_row: JobRow) -> Finish:
    """Build a scheduled server and wait until its guest is running."""
    job = ServerJob(service, job_row)
    if job_row["attempts"] > 1:  # The last attempt may have failed because its host is down.
        await reschedule_if_host_is_down(job)
    while True:
        try:
            await start_on_host(job)
            break
        except Refused as error:
            if error.code != "Silent" or not await reschedule_if_host_is_down(job):
                raise

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        columns: Partial[ServerRow] = {
            "launched_us": now_us,
            "terminated_us": None,
            "progress": 100,
        }
        if await finish_action(job, db, states.ACTIVE, **columns):
            await devices.complete_attachments(db, service, job.server_id)

    return finish


async def start_on_host(job: ServerJob) -> None:
    """Connect a new server's devices to its host, and wait until its guest is running.

    Raises:
        Refused: The host has stopped reporting (code "Silent"), or a device cannot be created.
    """
    row = await job.server()
    if is_bare_metal(row["flavor"]):
        await bare_metal.deploy(job)
        return
    host = servers.host_of(row)
    if not row["present"]:
        for disk in await job.disks():  # After rescheduling, this fences the previous host.
            if disk["connection"] and disk["connection"].get("at") != host:
                await devices.disconnect_disk(job, disk)
        await claim_deferred_devices(job)

        async def start(db: Connection) -> None:
            power_columns = servers.power_request_columns(
                await servers.get(db, job.server_id), RUNNING, "start"
            )
            power_columns |= {"present": True, "task_state": "spawning"}
            await servers.update(db, job.service, job.server_id, **power_columns)

        await devices.connect_disks(job, host, start)
        row = await job.server()
    number = row["command_number"]
    await job.wait_until(lambda server_row: is_on(server_row, number))


async def reschedule_if_host_is_down(job: ServerJob) -> bool:
    """Assign a new server to another host if its host is down, and return True if it moved.

    The scheduler selects a failed host until the host's heartbeat expires. A server stays if its
    request named the host, or if no other host fits.
    """
    if job.parameters.get("host"):
        return False
    service = job.service
    async with job.transaction() as db:
        row = await servers.get(db, job.server_id)
        host = await hosts.get_by_name(db, servers.host_of(row))
        if is_bare_metal(row["flavor"]) or (host is not None and hosts.is_alive(service, host)):
            return False
        request_spec = await select_host.build_request_spec(db, row)
        # This replaces the claim on the old host only if there is a new host.
        target = (await select_host.select_and_claim(db, service, row, request_spec)).host
        if target is None:
            return False
        columns: Partial[ServerRow] = {
            "host": target.name,
            "availability_zone": target.zone,
            "present": False,
            "commands": [],
            "observed_power": "absent",
            "observed": {"disks": [], "interfaces": []},
            "observed_fault": "",
        }
        await servers.update(db, service, job.server_id, **columns)
    return True


async def claim_deferred_devices(job: ServerJob) -> None:
    """Claim the volumes and ports of a server from a multi-create request, or on a new host.

    Each server uses its own transaction, to keep transactions short.
    """
    host, nics, disks = (await job.server())["host"], await job.nics(), await job.disks()
    bound = all(nic["requested"].get("bound") == host for nic in nics)
    if not bound or any(disk["attachment_id"] is None for disk in disks):
        async with job.transaction() as db:
            await devices.claim(db, job.service, await servers.get(db, job.server_id))


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR and add a job that releases its host and resources."""
    job = ServerJob(service, job_row)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None or row["deleted_us"] or row["task_state"] == "deleting":
        return
    failure = row["observed_fault"] or reason
    await finish_action(
        job,
        db,
        states.ERROR,
        error=failure,
        fault=fault_of(service, f"The server could not be built: {failure}"),
        present=False,
        power=STOPPED,
        commands=[],
    )
    await servers.add_followup_job(db, service, job_row, "server.scrub")


async def _remove_from_host(job: ServerJob) -> ServerRow:
    row = await job.server()
    if not (row["host"] and is_bare_metal(row["flavor"])):
        return await job.wait_until_absent()
    await bare_metal.undeploy(job)
    return row


async def clean_up_failed_build(service: Service, job_row: JobRow) -> Finish:
    """Release the volumes, ports and host claims of a server whose build failed."""
    job = ServerJob(service, job_row)
    row = await job.server()
    if not servers.is_built(row):
        await _remove_from_host(job)
        await devices.close_disks(job)

    async def finish(db: Connection) -> None:
        current = await rows.by_id(db, servers.TABLE, job.server_id)
        if current is not None and not servers.is_built(current):
            await devices.release_all(db, service, current, deleting=False)
            await claims.release(db, service, job.server_id)
            await servers.update(db, service, job.server_id, host=None)

    return finish


async def delete(service: Service, job_row: JobRow) -> Finish:
    """Remove a server from its host and release all its resources."""
    job = ServerJob(service, job_row)
    row = await _remove_from_host(job)
    await devices.close_disks(job)

    async def finish(db: Connection) -> None:
        await finish_delete(db, service, row, job.parameters.get("action_id", ""))

    return finish


async def finish_delete(db: Connection, service: Service, row: ServerRow, action_id: str) -> None:
    """Mark a server that has left its host as deleted, and release its resources."""
    now_us = service.now_us()
    await devices.release_all(db, service, row, deleting=True)
    if row["hints"].get("shelved_image"):
        await service.images.delete(db, row["hints"]["shelved_image"])
    await rows.delete(db, servers.FIRMWARE, servers.FIRMWARE.c.id == row["id"])
    await claims.release(db, service, row["id"])
    for migration in await rows.filter_by(db, tables.migration, server_id=row["id"]):
        await claims.release(db, service, migration["id"])
    await servers.record_action_finish(db, service, action_id, host=row["host"])
    await servers.update(
        db,
        service,
        row["id"],
        vm_state=states.DELETED,
        task_state=None,
        deleted_us=now_us,
        terminated_us=now_us,
        host=None,
        commands=[],
        # The row is kept for a month, but its secrets and bulky columns are cleared now.
        user_data=None,
        files={},
        password=None,
        drive_secrets=None,
    )


async def on_delete_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Put the server in ERROR, from which the delete can be retried."""
    job = ServerJob(service, job_row)
    await servers.record_action_finish(
        db, service, job.parameters.get("action_id", ""), host=None, error=reason
    )
    await servers.update(
        db,
        service,
        job.server_id,
        vm_state=states.ERROR,
        task_state=None,
        fault=fault_of(service, f"The server could not be deleted: {reason}"),
    )


HANDLERS = {
    "server.build": JobHandler(build, on_failure),
    "server.scrub": JobHandler(clean_up_failed_build),
    "server.delete": JobHandler(delete, on_delete_failure),
}
