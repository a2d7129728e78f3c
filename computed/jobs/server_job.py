"""Helpers for jobs on a server: reading rows, notifying its host and awaiting reports.

A job is a linear sequence of idempotent steps. Once a server is being deleted, every other job on
it ends at its next read of the server.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import TypeAlias, Unpack

from computed.db import hosts, servers
from computed.service import Service
from computed.tables.job import JobParameters, JobRow
from computed.tables.server import DiskRow, NicRow, ServerRow
from computed.tables.server_json import ServerFault
from core.errors import Refused, Unavailable
from core.jobs import worker
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

JobHandler: TypeAlias = worker.JobHandler[Service, JobParameters]
Finish = worker.Finish
WAIT_S = 1.0
UNRESPONSIVE_AFTER_US = 30_000_000  # Stop waiting for a host that has not reported for this long.
# Stop waiting after this long for a host to confirm that a guest is gone.
DELETE_CONFIRM_TIMEOUT_US = 20_000_000
# A poll normally takes 1 s. A gap this long means that this process was paused and could not
# receive reports.
PAUSE_GAP_US = 5_000_000
POLL_S = 0.05
POLL_S_MAX = 0.5


class ServerJob:
    """A running job on one server."""

    def __init__(self, service: Service, job_row: JobRow) -> None:
        self.service = service
        self.job_row = job_row
        self.server_id = job_row["subject_id"]
        self.parameters = job_row["parameters"]

    async def server(self) -> ServerRow:
        """Return the current server row; raise Refused if it is deleted or deleting."""
        async with self.service.database.read() as db:
            return await self._get_undeleted_server(db)

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[Connection]:
        """Open a write transaction for the server and notify its host afterwards.

        Raises:
            Refused: The server is deleted or being deleted.
        """
        async with self.service.database.write() as db:
            row = await self._get_undeleted_server(db)
            yield db
        self.service.desired_state_changed.wake(row["host"])

    async def _get_undeleted_server(self, db: Connection) -> ServerRow:
        row = await rows.by_id(db, servers.TABLE, self.server_id)
        if row is None or row["deleted_us"]:
            raise Refused("Gone", "the server no longer exists")
        if row["task_state"] == "deleting" and self.job_row["kind"] != "server.delete":
            raise Refused("Going", "the server is being deleted")
        return row

    async def save_progress(self, db: Connection, **parameters: Unpack[JobParameters]) -> None:
        """Store progress in the job's parameters so that later attempts can read it."""
        self.parameters = self.parameters | parameters
        await rows.update(
            db, servers.JOBS.table, self.job_row["id"], {"parameters": self.parameters}
        )

    async def disks(self) -> list[DiskRow]:
        """Return the server's disk rows."""
        async with self.service.database.read() as db:
            return await servers.get_disks(db, self.server_id)

    async def remaining_disks(self) -> list[DiskRow]:
        """Return the server's disks, except those that another job is removing."""
        async with self.service.database.read() as db:
            detaching_ids = await servers.detaching_disk_ids(db, self.server_id)
            return [
                disk
                for disk in await servers.get_disks(db, self.server_id)
                if disk["id"] not in detaching_ids
            ]

    async def nics(self) -> list[NicRow]:
        """Return the server's interface rows."""
        async with self.service.database.read() as db:
            return await servers.get_nics(db, self.server_id)

    async def update(self, **columns: Unpack[Partial[ServerRow]]) -> None:
        """Update the server row and notify its host."""
        async with self.transaction() as db:
            await servers.update(db, self.service, self.server_id, **columns)

    async def update_disk(self, disk_id: str, **columns: Unpack[Partial[DiskRow]]) -> None:
        """Update one of the server's disk rows and notify its host."""
        async with self.transaction() as db:
            await rows.update(db, servers.DISKS, disk_id, columns)

    async def update_nic(self, nic_id: str, **columns: Unpack[Partial[NicRow]]) -> None:
        """Update one of the server's interface rows and notify its host."""
        async with self.transaction() as db:
            await rows.update(db, servers.NICS, nic_id, columns)

    async def request_power_state(self, power: str, command: str = "") -> ServerRow:
        """Set the desired power state and return the updated server row.

        Commands that other jobs added meanwhile are preserved.
        """
        async with self.transaction() as db:
            row = await servers.get(db, self.server_id)
            columns = servers.power_request_columns(row, power, command)
            await servers.update(db, self.service, self.server_id, **columns)
        return {**row, **columns}

    async def wait_until_absent(self) -> ServerRow:
        """Wait up to `DELETE_CONFIRM_TIMEOUT_US` for the host to report the guest absent."""
        return await self.wait_until(is_absent, timeout_us=DELETE_CONFIRM_TIMEOUT_US)

    async def wait_until(
        self,
        condition: Callable[[ServerRow], bool],
        *,
        allow_unresponsive: bool = False,
        timeout_us: int = 0,
    ) -> ServerRow:
        """Wait until the server row satisfies `condition`, and return the row.

        The wait also ends at the worker's deadline, or after `timeout_us` if that is set.

        Raises:
            Refused: The host has stopped reporting, and `allow_unresponsive` is not set.
        """
        feed = self.service.observed_state_changed.of(self.server_id)
        waited_us, last_check_us = 0, self.service.now_us()
        while True:
            mark = feed.mark
            row = await self.server()
            now_us = self.service.now_us()
            waited_us = (
                waited_us + now_us - last_check_us if now_us - last_check_us < PAUSE_GAP_US else 0
            )
            last_check_us = now_us
            if condition(row) or (timeout_us and waited_us > timeout_us):
                return row
            if waited_us > UNRESPONSIVE_AFTER_US:
                overdue_message = await self._overdue_message(row)
                if overdue_message and allow_unresponsive:
                    return row
                if overdue_message:
                    raise Refused("Silent", overdue_message)
            await feed.wait(WAIT_S, mark)

    async def _overdue_message(self, row: ServerRow) -> str:
        """Return an error message if the host's reports are overdue, else an empty string."""
        async with self.service.database.read() as db:
            host = await hosts.get_by_name(db, row["host"] or "")
        heartbeat_age_us = hosts.heartbeat_age_us(self.service, host["heartbeat_us"] if host else 0)
        seconds = heartbeat_age_us // 1_000_000 if host else 0
        is_overdue = heartbeat_age_us > UNRESPONSIVE_AFTER_US
        return f"host {row['host']} has not reported for {seconds} s" if is_overdue else ""

    async def power_off(self) -> ServerRow:
        """Power the guest off and wait until the host confirms it."""
        if (await self.server())["power"] != "stopped":
            await self.request_power_state("stopped")
        return await self.wait_until(is_off)

    async def power_on(self) -> ServerRow:
        """Start the guest with its current definition and wait until it is running."""
        row = await self.request_power_state("running", "start")
        command_number = row["command_number"]
        return await self.wait_until(lambda server_row: is_on(server_row, command_number))

    async def back_off(self, attempt: int) -> None:
        """Sleep with exponential backoff while polling another service."""
        delay_s = min(POLL_S_MAX, POLL_S * 2 ** min(attempt, 10))
        await self.service.observed_state_changed.of(self.server_id).wait(delay_s)


def is_absent(row: ServerRow) -> bool:
    """Return True if no host has the server's guest."""
    return row["host"] is None or row["observed_power"] == "absent"


def is_off(row: ServerRow) -> bool:
    """Return True if the guest is stopped, crashed or absent."""
    return row["observed_power"] in {"stopped", "crashed", "absent"}


def is_on(row: ServerRow, command_number: int) -> bool:
    """Return True if the guest is running and command `command_number` has been completed."""
    return row["observed_power"] == "running" and row["observed_command"] >= command_number


async def finish_action(
    job: ServerJob,
    db: Connection,
    state: str,
    *,
    error: str = "",
    **columns: Unpack[Partial[ServerRow]],
) -> bool:
    """Record the end of an action and set the server's final VM state.

    Returns:
        True if the state was set, or False if the server is deleted or being deleted.
    """
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return False
    await servers.record_action_finish(
        db, job.service, job.parameters.get("action_id", ""), host=row["host"], error=error
    )
    if row["deleted_us"] or row["task_state"] == "deleting":
        return False
    columns |= {"vm_state": state, "task_state": None}
    await servers.update(db, job.service, job.server_id, **columns)
    return True


def fault_of(service: Service, message: str, code: int = 500) -> ServerFault:
    """Return the timestamped `fault` value for a server in ERROR."""
    return {"code": code, "message": message[:1000], "created_us": service.now_us()}


def retry_error(message: str) -> Unavailable:
    """Return an `Unavailable` error that causes the job to be retried."""
    return Unavailable("Busy", message)
