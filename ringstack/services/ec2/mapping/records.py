"""Records: the facts about a project's resources that OpenStack cannot hold.

A record is a JSON object under a resource's UUID. The keys `tags` and `placeholder_name` belong to
`ec2.mapping.tags`.
"""

from __future__ import annotations

from typing import Any

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import KINDS, Kind
from ringstack.services.ec2.tables import RecordRow, record

RECORDS_MAX = 1000  # Of each type without an OpenStack resource, in a project.
RECORD_BYTES_MAX = 256 * 1024


async def get(cloud: Cloud, kind: Kind, uuid: str) -> JsonObject:
    """Return a resource's record, which is empty if the resource has none."""
    row = await get_row(cloud, kind, uuid)
    return {} if row is None else row["data"]


async def get_row(cloud: Cloud, kind: Kind, uuid: str) -> RecordRow | None:
    """Return a resource's record with its creation time, or None."""
    async with cloud.service.database.read() as db:
        return await rows.first_by(db, record, project_id=cloud.project_id, id=uuid, kind=kind.name)


async def list_rows(cloud: Cloud, kind: Kind) -> list[RecordRow]:
    """Return the project's records of one type, with their creation times."""
    async with cloud.service.database.read() as db:
        return await rows.filter_by(db, record, project_id=cloud.project_id, kind=kind.name)


async def by_uuid(cloud: Cloud, kind: Kind) -> dict[str, JsonObject]:
    """Return the project's records of one type."""
    return {row["id"]: row["data"] for row in await list_rows(cloud, kind)}


async def update(cloud: Cloud, kind: Kind, uuid: str, /, **changes: Any) -> JsonObject:
    """Set keys of a record, creating it if needed, and return it. None removes a key.

    The caller must have checked that the resource exists and is visible to the project.

    Raises:
        Refused: The record is too large, or the project has too many.
    """
    scope = record.c.project_id == cloud.project_id, record.c.kind == kind.name
    async with cloud.service.database.write() as db:
        row = await rows.first_by(db, record, project_id=cloud.project_id, id=uuid, kind=kind.name)
        merged = (row["data"] if row else {}) | changes
        data = {key: value for key, value in merged.items() if value is not None}
        if len(msgspec.json.encode(data)) > RECORD_BYTES_MAX:
            text = f"The settings of a {kind.name} are limited to {RECORD_BYTES_MAX} bytes."
            raise Refused("ResourceLimitExceeded", text)
        if row is not None:
            await rows.update_where(db, record, {"data": data}, *scope, record.c.id == uuid)
        elif not kind.table and await rows.count(db, record, *scope) >= RECORDS_MAX:
            text = f"A project can have at most {RECORDS_MAX} resources of the type {kind.name}."
            raise Refused("ResourceLimitExceeded", text)
        elif data or not kind.table:
            new_row = RecordRow(
                project_id=cloud.project_id,
                id=uuid,
                kind=kind.name,
                data=data,
                created_us=cloud.service.now_us(),
            )
            await rows.insert(db, record, new_row)
    return data


async def create(cloud: Cloud, kind: Kind, /, **data: Any) -> str:
    """Create a resource that is only a record, and return its UUID. Raises as `update` does."""
    uuid = cloud.service.new_id()
    await update(cloud, kind, uuid, **data)
    return uuid


async def delete(cloud: Cloud, uuid: str) -> None:
    """Delete a resource's record, if it has one."""
    async with cloud.service.database.write() as db:
        await rows.delete(db, record, record.c.project_id == cloud.project_id, record.c.id == uuid)


async def delete_orphans(db: Connection) -> None:
    """Delete the records whose OpenStack resources no longer have a row."""
    for kind in KINDS:
        if kind.table:
            native = sa.table(kind.table, sa.column("id", sa.String))
            is_orphan = ~sa.exists().where(native.c.id == record.c.id)
            await rows.delete(db, record, record.c.kind == kind.name, is_orphan)
