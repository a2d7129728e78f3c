"""Who names a volume of the library, or a position in one: asked when something is to be removed, and never remembered.

Names are rows: volumes, snapshots, volumes that were given up and can be managed again, and jobs that still read. Whatever goes has
left every state in which it could get another name before anybody asks here, so what nobody names now nobody will name later.
"""

from __future__ import annotations

from contextlib import suppress

import sqlalchemy as sa

from blockd.db import job_queue, snapshots, volumes
from blockd.operations.create_volume import COPY_S
from blockd.service import Service
from blockd.tables import unmanaged
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.errors import NotFound, Unavailable
from core.jobs.attempt import confirm
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

CHANGE_S = 600
ENGINE = ("engine_id", "engine_snapshot_id")
# jobs that neither read nor change contents
ASIDE = ("volume.tidy", "volume.unpin", "volume.unstick", job_queue.LET_GO)
TABLES = (volumes.TABLE, unmanaged.unmanaged)


def place_of(context: RequestContext, row: Row) -> Row:
    """Where a volume, or the position of a snapshot, is in the library: what is shown of it to services alone."""
    if not is_service(context.identity):
        return {}
    return {f"ringstack:{name}": row[name] for name in ENGINE if name in row}


async def pins_of(db: Connection, engine_id: str, but: str = "") -> frozenset[str]:
    """The positions of a volume of the library that snapshots stand for, all `but` one."""
    table = snapshots.TABLE
    statement = sa.select(table.c.engine_snapshot_id).where(table.c.engine_id == engine_id)
    return frozenset(str(name) for (name,) in (await db.execute(statement)).all()) - {but}


async def volume_of(db: Connection, engine_id: str, but: str = "") -> bool:
    """Whether a volume stands for one of the library (`but` this, which goes), or it can be managed again."""
    held = volumes.TABLE.c
    if await rows.count(db, volumes.TABLE, held.engine_id == engine_id, held.id != but):
        return True
    given_up = unmanaged.unmanaged
    return await rows.count(db, given_up, given_up.c.engine_id == engine_id) > 0


async def _read(db: Connection, engine_id: str, *kinds: str) -> list[Row]:
    """What jobs of these kinds were asked that make something of a volume of the library."""
    table = job_queue.TABLE
    making = sa.select(table.c.parameters).where(table.c.kind.in_(kinds))
    asked = [row["parameters"] for row in await rows.fetch_all(db, making)]
    return [one for one in asked if one.get("engine_id") == engine_id]


async def worked_on(db: Connection, volume: Row) -> bool:
    """Whether a job has still to read or change what a volume holds, whatever its status says."""
    table = job_queue.TABLE
    named = sa.or_(
        table.c.subject_id == volume["id"],
        table.c.kind.in_((job_queue.CREATE, job_queue.COPY, "backup.create", "backup.restore")),
    )
    for job in await rows.fetch_all(db, sa.select(table).where(named, table.c.kind.not_in(ASIDE))):
        asked = job["parameters"]
        if volume["id"] in {job["subject_id"], asked.get("volume_id")}:
            return True
        if asked.get("source") == "volume" and asked["engine_id"] == volume["engine_id"]:
            return True
    return False


async def check_free_to_leave(db: Connection, volume: Row) -> None:
    """A volume stays its project's while jobs are at it: they would read, or overwrite, what its next owner writes. Raises Fault 400."""
    if await worked_on(db, volume):
        raise bad_request(
            f"Invalid volume: {volume['id']} is still being copied, backed up or changed."
        )


async def patience_s(db: Connection, engine_id: str) -> int:
    """How long a job that changes a volume of the library may take, who has to wait while bytes are copied from it."""
    return COPY_S if await _read(db, engine_id, job_queue.COPY) else CHANGE_S


async def check_unread(service: Service, engine_id: str, pin: str = "") -> None:
    """Raise Unavailable while jobs still read a volume of the library as it is now, or (`pin`) one position of it.

    Such a job was promised before: whatever changes or removes what it reads has to wait for it.
    """
    held = snapshots.TABLE
    taking = (held.c.engine_id == engine_id, held.c.status == "creating")
    async with service.database.read() as db:
        read = await _read(db, engine_id, job_queue.CREATE, job_queue.COPY)
        if pin:
            read = [one for one in read if one.get("engine_snapshot_id") == pin]
        busy = bool(read) or (not pin and await rows.count(db, held, *taking) > 0)
    if busy:
        raise Unavailable("BeingRead", "something is still being made of it")


async def remove(service: Service, engine_id: str, *, of: str = "") -> None:
    """Remove a volume of the library, as far as nobody names it: positions that snapshots stand for stay, and it with them.

    `of`: the volume that goes and names it still. Raises Unavailable while somebody reads it.
    """
    await check_unread(service, engine_id)
    async with service.database.read() as db:
        if await volume_of(db, engine_id, but=of):
            return
        table = snapshots.TABLE
        mine = sa.select(table.c.engine_snapshot_id).where(table.c.volume_id == of)
        going = {str(name) for (name,) in (await db.execute(mine)).all()}
        keep = await pins_of(db, engine_id) - going
    writer = ""
    with suppress(NotFound):  # what is half removed is not described any more, and still has to go
        info = await service.volumes.describe(engine_id)
        await confirm()
        for pin in info.snapshots:
            if pin.id not in keep:
                await service.volumes.drop_snapshot(engine_id, pin.id)
        if any(pin.id in keep for pin in info.snapshots):
            return
        writer = info.writer
    await confirm()
    with suppress(NotFound):
        await service.volumes.delete(engine_id, writer)


async def remove_pin(service: Service, engine_id: str, pin: str) -> None:
    """Forget a position whose snapshot goes. Raises Unavailable while somebody reads it."""
    await check_unread(service, engine_id, pin)
    await confirm()
    with suppress(NotFound):
        await service.volumes.drop_snapshot(engine_id, pin)


async def leave(db: Connection, service: Service, before: Row, *engine_ids: str) -> None:
    """Rows that named volumes of the library are gone, in this transaction: a job removes those that nobody else names."""
    for engine_id in sorted(set(engine_ids)):
        if not (await volume_of(db, engine_id) or await pins_of(db, engine_id)):
            await job_queue.follow(db, service, before, "volume.tidy", engine_id)
