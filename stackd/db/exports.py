"""What stacks of a project tell each other by name (`Fn::ImportValue`).

A value is what it was when its stack was last done. Who imports one keeps what he was given; as long as he does, it can neither go nor change.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.admin_rights import Admins
from stackd.fault import StackFault
from stackd.service import Service
from stackd.tables import export
from stackd.tables import stack as stack_table
from stackd.template.definition import StackDefinition

TABLE, STACKS = export.export, stack_table.stack
IMPORT = b'"Fn::ImportValue"'


async def of_project(db: Connection, project_id: str) -> list[Row]:
    """All of them, in order of name."""
    statement = sa.select(TABLE).where(TABLE.c.project_id == project_id).order_by(TABLE.c.name)
    return await rows.fetch_all(db, statement)


async def importers(
    db: Connection, project_id: str, names: Collection[str]
) -> dict[str, list[str]]:
    """Names of the stacks that use each of these."""
    alive = (STACKS.c.project_id == project_id, STACKS.c.deleted_us == 0)
    found: dict[str, list[str]] = {name: [] for name in names}
    if not names:
        return found
    statement = sa.select(STACKS.c.name, STACKS.c.brief).where(*alive).order_by(STACKS.c.name)
    for row in await rows.fetch_all(db, statement):
        for name in found.keys() & set(row["brief"]["imports"]):
            found[name].append(row["name"])
    return found


async def check_free(db: Connection, stack: Row, kept: Mapping[str, Any] | None = None) -> None:
    """Raise Fault 400 when somebody uses what a stack exports and will not export any more; `kept` is what stays."""
    held = await rows.filter_by(db, TABLE, stack_id=stack["id"])
    names = {one["name"] for one in held} - (kept or {}).keys()
    for name, users in (await importers(db, stack["project_id"], names)).items():
        if users:
            text = f"Export {name} cannot be deleted as it is in use by {', '.join(users)[:500]}"
            raise StackFault(400, "ValidationError", text)


async def publish(db: Connection, service: Service, stack: Row, told: Mapping[str, Any]) -> str:
    """Write down what a stack exports now; why that cannot be, or "" when it could."""
    for name in told:
        taken = await rows.filter_by(db, TABLE, project_id=stack["project_id"], name=name)
        if any(one["stack_id"] != stack["id"] for one in taken):
            return f"Export with name {name} is already exported by another stack"
    await remove(db, stack["id"])
    for name, value in told.items():
        row = {"id": service.new_id(), "project_id": stack["project_id"], "name": name}
        await rows.insert(db, TABLE, {**row, "value": value, "stack_id": stack["id"]})
    return ""


async def remove(db: Connection, stack_id: str) -> None:
    """A stack exports nothing any more."""
    await rows.delete(db, TABLE, TABLE.c.stack_id == stack_id)


async def givers_of(service: Service, project_id: str, names: Collection[str]) -> list[Admins]:
    """Administrators who gave the stacks that export these, for each stack."""
    statement = (
        sa.select(STACKS.c.wanted)
        .join(TABLE, TABLE.c.stack_id == STACKS.c.id)
        .where(TABLE.c.project_id == project_id, TABLE.c.name.in_(names))
    )
    async with service.database.read() as db:
        return [
            tuple(row["wanted"].get("admins") or ()) for row in await rows.fetch_all(db, statement)
        ]


async def known_to(service: Service, project_id: str, wanted: StackDefinition) -> StackDefinition:
    """What a stack of a project is to be, with what it may import, and where it is."""
    imports = {}
    if IMPORT in msgspec.json.encode(wanted.template):
        async with service.database.read() as db:
            imports = {one["name"]: one["value"] for one in await of_project(db, project_id)}
    return msgspec.structs.replace(wanted, imports=imports, region=service.region)
