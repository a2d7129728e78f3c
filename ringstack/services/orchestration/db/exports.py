"""Values that a project's stacks export to each other (`Fn::ImportValue`).

An export holds the value from its stack's last completed operation. An importing stack stores the
value that it received. An export cannot be deleted or changed while it is imported.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.admin_rights import Admins
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import export
from ringstack.services.orchestration.tables import stack as stack_table
from ringstack.services.orchestration.tables.export import ExportRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import StackDefinition

TABLE, STACKS = export.export, stack_table.stack
IMPORT_FUNCTION = b'"Fn::ImportValue"'


async def list_for_project(db: Connection, project_id: str) -> list[ExportRow]:
    """Return a project's exports, ordered by name."""
    statement = sa.select(TABLE).where(TABLE.c.project_id == project_id).order_by(TABLE.c.name)
    return await rows.fetch_all(db, statement)


async def importers(
    db: Connection, project_id: str, names: Collection[str]
) -> dict[str, list[str]]:
    """Return the names of the stacks that import each of these exports."""
    not_deleted = (STACKS.c.project_id == project_id, STACKS.c.deleted_us == 0)
    importers_by_export: dict[str, list[str]] = {name: [] for name in names}
    if not names:
        return importers_by_export
    statement = (
        sa.select(STACKS.c.name, STACKS.c.summary).where(*not_deleted).order_by(STACKS.c.name)
    )
    for stack_name, summary in await rows.fetch_tuples(db, statement):
        for name in importers_by_export.keys() & set(summary["imports"]):
            importers_by_export[name].append(stack_name)
    return importers_by_export


async def check_not_imported(
    db: Connection, stack: StackRow, remaining: Mapping[str, Any] | None = None
) -> None:
    """Raise Fault 400 if an export that the stack would drop is still imported.

    Exports named in `remaining` are not dropped.
    """
    export_rows = await rows.filter_by(db, TABLE, stack_id=stack["id"])
    names = {export_row["name"] for export_row in export_rows} - (remaining or {}).keys()
    for name, importer_names in (await importers(db, stack["project_id"], names)).items():
        if importer_names:
            used_by = ", ".join(importer_names)[:500]
            text = f"Export {name} cannot be deleted as it is in use by {used_by}"
            raise StackFault(400, "ValidationError", text)


async def publish(
    db: Connection, service: Service, stack: StackRow, values: Mapping[str, Any]
) -> str:
    """Replace a stack's exports. Return an error message, or "" on success."""
    for name in values:
        existing = await rows.filter_by(db, TABLE, project_id=stack["project_id"], name=name)
        if any(export_row["stack_id"] != stack["id"] for export_row in existing):
            return f"Export with name {name} is already exported by another stack"
    await remove(db, stack["id"])
    for name, value in values.items():
        row: ExportRow = {
            "id": service.new_id(),
            "project_id": stack["project_id"],
            "name": name,
            "value": value,
            "stack_id": stack["id"],
        }
        await rows.insert(db, TABLE, row)
    return ""


async def remove(db: Connection, stack_id: str) -> None:
    """Delete all exports of a stack."""
    await rows.delete(db, TABLE, TABLE.c.stack_id == stack_id)


async def contributors_of(
    service: Service, project_id: str, names: Collection[str]
) -> list[Admins]:
    """Return, for each named export, the administrators that supplied its stack's inputs.

    An entry is empty if a non-administrator contributed to that stack.
    """
    statement = (
        sa.select(STACKS.c.definition)
        .join(TABLE, TABLE.c.stack_id == STACKS.c.id)
        .where(TABLE.c.project_id == project_id, TABLE.c.name.in_(names))
    )
    async with service.database.read() as db:
        definitions = await rows.fetch_values(db, statement)
    return [tuple(definition.get("admins") or ()) for definition in definitions]


async def with_imports_and_region(
    service: Service, project_id: str, definition: StackDefinition
) -> StackDefinition:
    """Return the definition with the region and the exports available for import."""
    imports = {}
    if IMPORT_FUNCTION in msgspec.json.encode(definition.template):
        async with service.database.read() as db:
            imports = {
                export_row["name"]: export_row["value"]
                for export_row in await list_for_project(db, project_id)
            }
    return msgspec.structs.replace(definition, imports=imports, region=service.region)
