"""Job that waits for a server's desired power state, and reverts it on failure."""

from __future__ import annotations

from computed import states
from computed.bare_metal import is_bare_metal
from computed.contract import PAUSED, RUNNING, STOPPED, SUSPENDED
from computed.db import servers
from computed.jobs import bare_metal
from computed.jobs.move import bring_up_on_host
from computed.jobs.server_job import (
    Finish,
    JobHandler,
    ServerJob,
    fault_of,
    finish_action,
    is_off,
    is_on,
)
from computed.service import Service
from computed.tables.job import JobRow
from computed.tables.server import ServerRow
from core.sql import rows
from core.sql.database import Connection

VM_STATE_BY_POWER = {RUNNING: states.ACTIVE, PAUSED: states.PAUSED, SUSPENDED: states.SUSPENDED}


async def wait_for_power_state(service: Service, job_row: JobRow) -> Finish:
    """Wait until the host reports the requested power state."""
    job = ServerJob(service, job_row)
    goal, number = job.parameters["power"], job.parameters["number"]
    row = await job.server()

    def reached(row: ServerRow) -> bool:
        if goal == STOPPED:
            return is_off(row)
        if number:
            return is_on(row, number)
        return bool(row["observed_power"] == goal)

    if is_bare_metal(row["flavor"]):
        await bare_metal.set_power(job, *bare_metal.POWER_TARGETS[job.parameters["task"] or ""])
    else:
        if goal == RUNNING and not await has_all_devices(job, row):
            await bring_up_on_host(job, servers.host_of(row), power_on=True)
        await job.wait_until(reached)
    vm_state = VM_STATE_BY_POWER.get(goal, states.STOPPED)

    async def finish(db: Connection) -> None:
        await finish_action(job, db, vm_state, fault=None)

    return finish


async def cancel_pending_power_change(db: Connection, service: Service, server_id: str) -> None:
    """Cancel a superseded power job without reverting the desired state."""
    table = servers.JOBS.table
    for job_row in await rows.filter_by(db, table, subject_id=server_id, kind="server.power"):
        action_id = job_row["parameters"]["action_id"]
        await servers.record_action_finish(
            db, service, action_id, host=None, error="superseded by another request"
        )
    await servers.JOBS.end_for(db, server_id, "server.power")


async def has_all_devices(job: ServerJob, row: ServerRow) -> bool:
    """Return True if the server's host has everything needed to run the guest.

    An action that failed partway may have left disks unconnected.
    """
    disks = [disk for disk in await job.remaining_disks() if disk["source"] != "replaced"]
    connected_ids = [disk["attachment_id"] or "" for disk in disks if disk["connection"]]
    async with job.service.database.read() as db:
        lost = await job.service.volumes.attachments_without_export(db, connected_ids)
    for disk in disks:
        if disk["connection"] and disk["attachment_id"] in lost:
            # Keep the disk in the desired state, or the host would start the guest without it.
            await job.update_disk(disk["id"], connection={**disk["connection"], "lost": True})
    return bool(row["present"] and len(connected_ids) == len(disks) and not lost)


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Set the desired power state to the one that the host reports, and drop pending commands."""
    job = ServerJob(service, job_row)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return
    observed_power = row["observed_power"]
    current_power = observed_power if observed_power in VM_STATE_BY_POWER else STOPPED
    await finish_action(
        job,
        db,
        VM_STATE_BY_POWER.get(observed_power, states.STOPPED),
        error=row["observed_fault"] or reason,
        fault=fault_of(service, row["observed_fault"] or reason),
        power=current_power,
        commands=[],
    )


HANDLERS = {"server.power": JobHandler(wait_for_power_state, on_failure)}
