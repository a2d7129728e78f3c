"""Power: what was wished in the request's transaction is waited for, and taken back when it does not come to pass."""

from __future__ import annotations

from computed import states
from computed.contract import PAUSED, RUNNING, STOPPED, SUSPENDED
from computed.db import servers
from computed.jobs import devices
from computed.jobs.move import bring
from computed.jobs.server_job import Finish, JobHandler, ServerJob, ended, fault_of, is_off, is_on
from computed.service import Service
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

BY_POWER = {RUNNING: states.ACTIVE, PAUSED: states.PAUSED, SUSPENDED: states.SUSPENDED}


async def power(service: Service, work: Row) -> Finish:
    """Wait until the machine is as it was wished."""
    job = ServerJob(service, work)
    goal, number = job.asked["power"], job.asked["number"]
    row = await job.server()
    if goal == RUNNING and not await has_all_devices(job, row):
        await bring(job, row["host"], power_on=True)

    def reached(row: Row) -> bool:
        if goal == STOPPED:
            return is_off(row)
        if number:
            return is_on(row, number)
        return bool(row["seen_power"] == goal)

    await job.until(reached)
    end = BY_POWER.get(goal, states.STOPPED)

    async def finish(db: Connection) -> None:
        await ended(job, db, end, fault=None)

    return finish


async def give_way(db: Connection, service: Service, server_id: str) -> None:
    """What was wished before is not waited for any more, nor taken back: something else is wished now."""
    same = {"subject_id": server_id, "kind": "server.power"}
    for work in await rows.filter_by(db, servers.JOBS.table, **same):
        action_id = work["parameters"]["action_id"]
        await servers.record_action_finish(
            db, service, action_id, host=None, error="something else was asked"
        )
    await servers.JOBS.end_for(db, server_id, "server.power")


async def has_all_devices(job: ServerJob, row: Row) -> bool:
    """Its host has what it needs to run it. An action that failed half way may have left it without."""
    disks = [one for one in await job.staying_disks() if one["source"] != "replaced"]
    served = [one["attachment_id"] for one in disks if one["connection"]]
    async with job.service.database.read() as db:
        lost = await job.service.volumes.without_way(db, served)
    for one in disks:
        if one["attachment_id"] in lost:
            # still told to the host, which would start the machine without it
            await job.change_disk(one["id"], connection={**one["connection"], devices.LOST: True})
    return bool(row["present"] and len(served) == len(disks) and not lost)


async def on_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The server is what its host says it is, and nothing goes on trying."""
    job = ServerJob(service, work)
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return
    seen = row["seen_power"]
    power_now = seen if seen in BY_POWER else STOPPED
    await ended(
        job,
        db,
        BY_POWER.get(seen, states.STOPPED),
        error=row["seen_fault"] or reason,
        fault=fault_of(service, row["seen_fault"] or reason),
        power=power_now,
        orders=[],
    )


HANDLERS = {"server.power": JobHandler(power, on_failure)}
