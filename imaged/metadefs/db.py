"""SQL access to metadata definitions: namespaces and their contents."""

from __future__ import annotations

from typing import Final

import sqlalchemy as sa

from core.api.fault import Fault, conflict
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged.metadefs.bodies import AssociationSpec, DefinitionBody, NamespaceBody, PropertyBody
from imaged.service import Service
from imaged.tables import metadef
from imaged.tables.metadef import AssociationRow, DefinitionRow, NamespaceRow

NAMESPACES = metadef.namespace
DEFINITIONS = metadef.definition
ASSOCIATIONS = metadef.association
OBJECT, PROPERTY, TAG = "object", "property", "tag"
COLUMNS: Final = ("namespace", "display_name", "description", "visibility", "protected", "owner")
# Built-in resource types, named as in Heat.
RESOURCE_TYPES = (
    "OS::Cinder::Volume",
    "OS::Glance::Image",
    "OS::Nova::Aggregate",
    "OS::Nova::Flavor",
    "OS::Nova::Server",
    "OS::Trove::Instance",
)


async def get_namespace(db: Connection, name: str) -> NamespaceRow:
    """Return a namespace by name, or raise Fault 404."""
    row = await rows.first_by(db, NAMESPACES, namespace=name)
    if row is None:
        raise namespace_not_found(name)
    return row


def namespace_not_found(name: str) -> Fault:
    """Return the Image API's 404 Fault for a namespace."""
    return Fault(404, f"Namespace {name} not found")


async def create(
    db: Connection, service: Service, body: NamespaceBody, *, owner: str
) -> NamespaceRow:
    """Create a namespace with the definitions in `body`, or raise Fault 409."""
    now_us = service.now_us()
    row = _namespace_row(service.new_id(), body, owner, now_us)
    await _check_name_unused(db, row["namespace"])
    await rows.insert(db, NAMESPACES, row)
    for spec in body.get("resource_type_associations", []):
        await associate(db, service, row, spec, now_us)
    definitions: list[tuple[str, DefinitionBody]] = [
        (OBJECT, spec) for spec in body.get("objects", [])
    ]
    definitions += [(TAG, tag_spec) for tag_spec in body.get("tags", [])]
    definitions += [
        (PROPERTY, PropertyBody({**property_spec, "name": name}))
        for name, property_spec in body.get("properties", {}).items()
    ]
    for kind, definition in definitions:
        await create_definition(db, service, row, kind, definition, now_us)
    return row


def _namespace_row(row_id: str, body: NamespaceBody, owner: str, now_us: int) -> NamespaceRow:
    return {
        "id": row_id,
        "namespace": body["namespace"],
        "display_name": body.get("display_name"),
        "description": body.get("description"),
        "visibility": body.get("visibility", "private"),
        "protected": body.get("protected", False),
        "owner": body.get("owner", owner),
        "created_us": now_us,
        "updated_us": now_us,
    }


async def _check_name_unused(db: Connection, name: str) -> None:
    if await rows.filter_by(db, NAMESPACES, namespace=name):
        raise conflict(f"The metadata definition namespace={name} already exists.")


async def update_namespace(
    db: Connection, old: NamespaceRow, body: NamespaceBody, now_us: int
) -> NamespaceRow:
    """Replace a namespace's attributes and return its row; raise Fault 409 if the name is used."""
    if body["namespace"] != old["namespace"]:
        await _check_name_unused(db, body["namespace"])
    row = _namespace_row(old["id"], body, old["owner"], now_us)
    row["created_us"] = old["created_us"]
    await rows.update(db, NAMESPACES, old["id"], row)
    return row


async def list_definitions(db: Connection, namespace_id: str, kind: str) -> list[DefinitionRow]:
    """Return a namespace's definitions of one kind, oldest first."""
    statement = sa.select(DEFINITIONS).where(
        DEFINITIONS.c.namespace_id == namespace_id, DEFINITIONS.c.kind == kind
    )
    return await rows.fetch_all(
        db, statement.order_by(DEFINITIONS.c.created_us, DEFINITIONS.c.name)
    )


async def get_definition(
    db: Connection, namespace_row: NamespaceRow, kind: str, name: str
) -> DefinitionRow:
    """Return a definition by kind and name, or raise Fault 404."""
    namespace_id = namespace_row["id"]
    row = await rows.first_by(db, DEFINITIONS, namespace_id=namespace_id, kind=kind, name=name)
    if row is None:
        raise Fault(
            404,
            f"The metadata definition {kind} with name={name} was not found in "
            f"namespace={namespace_row['namespace']}.",
        )
    return row


async def create_definition(
    db: Connection,
    service: Service,
    namespace_row: NamespaceRow,
    kind: str,
    body: DefinitionBody,
    now_us: int,
) -> DefinitionRow:
    """Insert and return a definition, or raise Fault 409 if its name is in use."""
    await _check_definition_unused(db, namespace_row, kind, body["name"])
    row: DefinitionRow = {
        "id": service.new_id(),
        "namespace_id": namespace_row["id"],
        "kind": kind,
        "name": body["name"],
        "body": {key: value for key, value in body.items() if key != "name"},
        "created_us": now_us,
        "updated_us": now_us,
    }
    await rows.insert(db, DEFINITIONS, row)
    return row


async def _check_definition_unused(
    db: Connection, namespace_row: NamespaceRow, kind: str, name: str
) -> None:
    if await rows.first_by(db, DEFINITIONS, namespace_id=namespace_row["id"], kind=kind, name=name):
        raise conflict(
            f"A metadata definition {kind} with name={name} already exists in "
            f"namespace={namespace_row['namespace']}."
        )


async def replace_definition(
    db: Connection,
    namespace_row: NamespaceRow,
    old: DefinitionRow,
    body: DefinitionBody,
    now_us: int,
) -> DefinitionRow:
    """Replace and possibly rename a definition; raise Fault 409 if the name is used."""
    name = body["name"]
    if name != old["name"]:
        await _check_definition_unused(db, namespace_row, old["kind"], name)
    changes: Partial[DefinitionRow] = {
        "name": name,
        "body": {key: value for key, value in body.items() if key != "name"},
        "updated_us": now_us,
    }
    await rows.update(db, DEFINITIONS, old["id"], changes)
    return {**old, **changes}


async def delete_all_definitions(db: Connection, namespace_id: str, kind: str) -> int:
    """Delete a namespace's definitions of one kind and return their number."""
    return await rows.delete(
        db, DEFINITIONS, DEFINITIONS.c.namespace_id == namespace_id, DEFINITIONS.c.kind == kind
    )


async def list_associations(db: Connection, namespace_id: str) -> list[AssociationRow]:
    """Return a namespace's resource type associations, sorted by name."""
    statement = sa.select(ASSOCIATIONS).where(ASSOCIATIONS.c.namespace_id == namespace_id)
    return await rows.fetch_all(db, statement.order_by(ASSOCIATIONS.c.name))


async def associate(
    db: Connection,
    service: Service,
    namespace_row: NamespaceRow,
    body: AssociationSpec,
    now_us: int,
) -> AssociationRow:
    """Associate a namespace with a resource type, or raise Fault 409 if it already is."""
    if await rows.first_by(db, ASSOCIATIONS, namespace_id=namespace_row["id"], name=body["name"]):
        raise conflict(
            "The metadata definition resource-type association of "
            f"resource-type={body['name']} to namespace={namespace_row['namespace']} already "
            "exists."
        )
    row: AssociationRow = {
        "id": service.new_id(),
        "namespace_id": namespace_row["id"],
        "name": body["name"],
        "prefix": body.get("prefix"),
        "properties_target": body.get("properties_target"),
        "created_us": now_us,
        "updated_us": now_us,
    }
    await rows.insert(db, ASSOCIATIONS, row)
    return row


async def dissociate(db: Connection, namespace_id: str, name: str) -> int:
    """Delete a resource type association and return the number of deleted rows."""
    return await rows.delete(
        db, ASSOCIATIONS, ASSOCIATIONS.c.namespace_id == namespace_id, ASSOCIATIONS.c.name == name
    )


async def resource_types(db: Connection) -> list[str]:
    """Return the sorted names of the built-in and associated resource types."""
    statement = sa.select(ASSOCIATIONS.c.name).distinct()
    return sorted({*RESOURCE_TYPES, *await rows.fetch_values(db, statement)})
