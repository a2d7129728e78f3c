"""One piece of work on a server, on its way: fresh rows, writes that wake the host, and waiting for what it reports.

A job is a straight line of steps, each of which may be repeated. When the server is being deleted, every other work on
it ends at its next look.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeAlias

from computed.db import hosts, servers
from computed.service import Service
from core.errors import Refused, Unavailable
from core.jobs import worker
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

JobHandler: TypeAlias = worker.JobHandler[Service]
Finish = worker.Finish
WAIT_S = 1.0
SILENT_US = 30_000_000  # a host that reports nothing for so long is not waited for
LOST_US = 20_000_000  # nor one that does not even say that a machine is gone
NAP_US = 5_000_000  # a look takes a second: who finds that it took so long has slept himself, and heard nobody
POLL_S = 0.05
POLL_S_MAX = 0.5


class ServerJob:
    """Work on one server."""

    def __init__(self, service: Service, work: Row) -> None:
        self.service = service
        self.work = work
        self.server_id: str = work["subject_id"]
        self.asked: Row = work["parameters"]

    async def server(self) -> Row:
        """The server as it is now. Raises Refused when it is gone or going."""
        async with self.service.database.read() as db:
            return await self._living(db)

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[Connection]:
        """A transaction in which the server is still there to be worked on; its host hears of it. Raises Refused."""
        async with self.service.database.write() as db:
            row = await self._living(db)
            yield db
        self.service.wanted.wake(row["host"])

    async def _living(self, db: Connection) -> Row:
        row = await rows.by_id(db, servers.TABLE, self.server_id)
        if row is None or row["deleted_us"]:
            raise Refused("Gone", "the server is gone")
        if row["task_state"] == "deleting" and self.work["kind"] != "server.delete":
            raise Refused("Going", "the server is being deleted")
        return row

    async def remember(self, db: Connection, **parameters: Any) -> None:
        """Have later attempts at this job know what this one has made."""
        self.asked = {**self.asked, **parameters}
        await rows.update(db, servers.JOBS.table, self.work["id"], {"parameters": self.asked})

    async def disks(self) -> list[Row]:
        """Its disks."""
        async with self.service.database.read() as db:
            return await servers.disks_of(db, self.server_id)

    async def staying_disks(self) -> list[Row]:
        """Its disks but those that another job is taking out."""
        async with self.service.database.read() as db:
            leaving = await servers.leaving_disks(db, self.server_id)
            return [
                one
                for one in await servers.disks_of(db, self.server_id)
                if one["id"] not in leaving
            ]

    async def nics(self) -> list[Row]:
        """Its interfaces."""
        async with self.service.database.read() as db:
            return await servers.nics_of(db, self.server_id)

    async def change(self, **columns: Any) -> None:
        """Change the server, and tell its host."""
        async with self.writing() as db:
            await servers.change(db, self.service, self.server_id, **columns)

    async def change_disk(self, disk_id: str, **columns: Any) -> None:
        """Change one of its disks."""
        async with self.writing() as db:
            await rows.update(db, servers.DISKS, disk_id, columns)

    async def change_nic(self, nic_id: str, **columns: Any) -> None:
        """Change one of its interfaces."""
        async with self.writing() as db:
            await rows.update(db, servers.NICS, nic_id, columns)

    async def wish(self, power: str, order: str = "") -> Row:
        """Have the machine brought to a power state; the server as it is then. Orders that others give meanwhile stay."""
        async with self.writing() as db:
            row = await servers.get(db, self.server_id)
            wish = servers.power_request_columns(row, power, order)
            await servers.change(db, self.service, self.server_id, **wish)
        return {**row, **wish}

    async def until_gone(self) -> Row:
        """Wait until no machine is left, as far as anybody can tell."""
        return await self.until(is_gone, enough_us=LOST_US)

    async def until(
        self, holds: Callable[[Row], bool], *, or_silent: bool = False, enough_us: int = 0
    ) -> Row:
        """Wait until the host has reported what is waited for; the worker's deadline ends it, or `enough_us`.

        When the host has been silent for so long that it will not come: raises Refused, unless that is as good (`or_silent`).
        """
        feed = self.service.reported.of(self.server_id)
        waited_us, before_us = 0, self.service.now_us()
        while True:
            mark = feed.mark
            row = await self.server()
            now_us = self.service.now_us()
            waited_us = waited_us + now_us - before_us if now_us - before_us < NAP_US else 0
            before_us = now_us
            if holds(row) or (enough_us and waited_us > enough_us):
                return row
            if waited_us > SILENT_US:
                silence = await self._silence(row)
                if silence and or_silent:
                    return row
                if silence:
                    raise Refused("Silent", silence)
            await feed.wait(WAIT_S, mark)

    async def _silence(self, row: Row) -> str:
        """That a host has not been heard for too long, or nothing."""
        async with self.service.database.read() as db:
            host = await hosts.get_by_name(db, row["host"] or "")
        silent_us = hosts.heartbeat_age_us(self.service, host["seen_us"] if host else 0)
        seconds = silent_us // 1_000_000 if host else 0
        late = silent_us > SILENT_US
        return f"host {row['host']} has not reported for {seconds} s" if late else ""

    async def off(self) -> Row:
        """Power off and wait."""
        if (await self.server())["power"] != "stopped":
            await self.wish("stopped")
        return await self.until(is_off)

    async def on(self) -> Row:
        """Power on with the machine as it is defined now, and wait."""
        row = await self.wish("running", "start")
        number = row["order_number"]
        return await self.until(lambda one: is_on(one, number))

    async def patience(self, attempt: int) -> None:
        """A moment, longer each time, for what a neighbour does on its own."""
        pause_s = min(POLL_S_MAX, POLL_S * 2 ** min(attempt, 10))
        await self.service.reported.of(self.server_id).wait(pause_s)


def is_gone(row: Row) -> bool:
    """No host has its machine. Pure."""
    return row["host"] is None or row["seen_power"] == "absent"


def is_off(row: Row) -> bool:
    """The machine does not run. Pure."""
    return row["seen_power"] in {"stopped", "crashed", "absent"}


def is_on(row: Row, number: int) -> bool:
    """The machine runs, since an order. Pure."""
    return bool(row["seen_power"] == "running" and row["seen_order"] >= number)


async def ended(
    job: ServerJob, db: Connection, vm_state: str, *, error: str = "", **columns: Any
) -> bool:
    """Write the end of an action, unless the server has gone on to something else meanwhile; whether it was so."""
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is None:
        return False
    await servers.record_action_finish(
        db, job.service, job.asked.get("action_id", ""), host=row["host"], error=error
    )
    if row["deleted_us"] or row["task_state"] == "deleting":
        return False
    await servers.change(
        db, job.service, job.server_id, vm_state=vm_state, task_state=None, **columns
    )
    return True


def fault_of(service: Service, message: str, code: int = 500) -> Row:
    """What a server in error shows. Pure but for the clock."""
    return {"code": code, "message": message[:1000], "created_us": service.now_us()}


def busy(what: str) -> Unavailable:
    """To be tried again."""
    return Unavailable("Busy", what)
