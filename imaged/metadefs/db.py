"""Metadata definitions in SQL: namespaces and what is defined in them."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.fault import Fault, conflict
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.service import Service
from imaged.tables import metadef

NAMESPACES = metadef.namespace
DEFINITIONS = metadef.definition
ASSOCIATIONS = metadef.association
OBJECT, PROPERTY, TAG = "object", "property", "tag"
COLUMNS = ("namespace", "display_name", "description", "visibility", "protected", "owner")
# Resource types that exist without anybody having said so, as Heat names them.
RESOURCE_TYPES = (
    "OS::Cinder::Volume",
    "OS::Glance::Image",
    "OS::Nova::Aggregate",
    "OS::Nova::Flavor",
    "OS::Nova::Server",
    "OS::Trove::Instance",
)


async def namespace(db: Connection, name: str) -> Row:
    """A namespace. Raises Fault 404."""
    row = await rows.fetch_one(db, sa.select(NAMESPACES).where(NAMESPACES.c.namespace == name))
    if row is None:
        raise no_namespace(name)
    return row


def no_namespace(name: str) -> Fault:
    """404, in the API's words."""
    return Fault(404, f"Namespace {name} not found")


async def namespaces(db: Connection) -> list[Row]:
    """All namespaces."""
    return await rows.fetch_all(db, sa.select(NAMESPACES))


async def create(db: Connection, library: Service, body: Row, *, owner: str) -> Row:
    """Add a namespace with everything that its body defines. Raises Fault 409."""
    now_us = library.now_us()
    row = {
        "id": library.new_id(),
        "display_name": None,
        "description": None,
        "visibility": "private",
        "protected": False,
        "owner": owner,
        **{name: body[name] for name in COLUMNS if name in body},
        "created_us": now_us,
        "updated_us": now_us,
    }
    await _create_namespace(db, row)
    for given in body.get("resource_type_associations", []):
        await associate(db, row, new_association(library.new_id(), row, given, now_us))
    definitions = [(OBJECT, given) for given in body.get("objects", [])]
    definitions += [(TAG, given) for given in body.get("tags", [])]
    definitions += [
        (PROPERTY, {**given, "name": name}) for name, given in body.get("properties", {}).items()
    ]
    for kind, given in definitions:
        await define(db, row, new_definition(library.new_id(), row, kind, given, now_us))
    return row


async def _create_namespace(db: Connection, row: Row) -> None:
    statement = sa.select(NAMESPACES).where(NAMESPACES.c.namespace == row["namespace"])
    if await rows.fetch_one(db, statement) is not None:
        raise conflict(f"The metadata definition namespace={row['namespace']} already exists.")
    await rows.insert(db, NAMESPACES, row)


async def update_namespace(db: Connection, old: Row, changes: Row) -> None:
    """Change a namespace. Raises Fault 409 when its new name is taken."""
    name = changes["namespace"]
    if name != old["namespace"]:
        statement = sa.select(NAMESPACES).where(NAMESPACES.c.namespace == name)
        if await rows.fetch_one(db, statement) is not None:
            raise conflict(f"The metadata definition namespace={name} already exists.")
    await rows.update(db, NAMESPACES, old["id"], changes)


async def defined(db: Connection, namespace_id: str, kind: str) -> list[Row]:
    """What is defined in a namespace of one kind, by age."""
    statement = sa.select(DEFINITIONS).where(
        DEFINITIONS.c.namespace_id == namespace_id, DEFINITIONS.c.kind == kind
    )
    return await rows.fetch_all(
        db, statement.order_by(DEFINITIONS.c.created_us, DEFINITIONS.c.name)
    )


async def _named(db: Connection, namespace_id: str, kind: str, name: str) -> Row | None:
    statement = sa.select(DEFINITIONS).where(
        DEFINITIONS.c.namespace_id == namespace_id,
        DEFINITIONS.c.kind == kind,
        DEFINITIONS.c.name == name,
    )
    return await rows.fetch_one(db, statement)


async def definition(db: Connection, within: Row, kind: str, name: str) -> Row:
    """One definition. Raises Fault 404."""
    row = await _named(db, within["id"], kind, name)
    if row is None:
        raise Fault(
            404,
            f"The metadata definition {kind} with name={name} was not found in namespace={within['namespace']}.",
        )
    return row


def new_definition(row_id: str, within: Row, kind: str, body: Row, now_us: int) -> Row:
    """A row for a definition."""
    return {
        "id": row_id,
        "namespace_id": within["id"],
        "kind": kind,
        "name": body["name"],
        "body": {key: value for key, value in body.items() if key != "name"},
        "created_us": now_us,
        "updated_us": now_us,
    }


async def define(db: Connection, within: Row, row: Row) -> None:
    """Add a definition. Raises Fault 409."""
    if await _named(db, within["id"], row["kind"], row["name"]) is not None:
        raise taken(within, row["kind"], row["name"])
    await rows.insert(db, DEFINITIONS, row)


def taken(within: Row, kind: str, name: str) -> Fault:
    """409: it is defined already."""
    return conflict(
        f"A metadata definition {kind} with name={name} already exists in namespace={within['namespace']}."
    )


async def redefine(db: Connection, within: Row, old: Row, body: Row, now_us: int) -> Row:
    """Replace a definition, perhaps under another name. Raises Fault 409."""
    name = body["name"]
    if name != old["name"] and await _named(db, within["id"], old["kind"], name) is not None:
        raise taken(within, old["kind"], name)
    changes = {
        "name": name,
        "body": {key: value for key, value in body.items() if key != "name"},
        "updated_us": now_us,
    }
    await rows.update(db, DEFINITIONS, old["id"], changes)
    return {**old, **changes}


async def undefine(db: Connection, *conditions: sa.ColumnElement[bool]) -> int:
    """Remove definitions; returns how many."""
    return await rows.delete(db, DEFINITIONS, *conditions)


async def undefine_all(db: Connection, namespace_id: str, kind: str) -> int:
    """Remove all definitions of a kind from a namespace."""
    return await undefine(
        db, DEFINITIONS.c.namespace_id == namespace_id, DEFINITIONS.c.kind == kind
    )


async def associations(db: Connection, namespace_id: str) -> list[Row]:
    """What a namespace applies to."""
    statement = sa.select(ASSOCIATIONS).where(ASSOCIATIONS.c.namespace_id == namespace_id)
    return await rows.fetch_all(db, statement.order_by(ASSOCIATIONS.c.name))


async def associate(db: Connection, within: Row, row: Row) -> None:
    """Let a namespace apply to a resource type. Raises Fault 409."""
    for other in await associations(db, within["id"]):
        if other["name"] == row["name"]:
            raise conflict(
                f"The metadata definition resource-type association of resource-type={row['name']} to"
                f" namespace={within['namespace']} already exists."
            )
    await rows.insert(db, ASSOCIATIONS, row)


def new_association(row_id: str, within: Row, body: dict[str, Any], now_us: int) -> Row:
    """A row for an association."""
    return {
        "id": row_id,
        "namespace_id": within["id"],
        "name": body["name"],
        "prefix": body.get("prefix"),
        "properties_target": body.get("properties_target"),
        "created_us": now_us,
        "updated_us": now_us,
    }


async def dissociate(db: Connection, namespace_id: str, name: str) -> int:
    """Let it apply no longer; returns how many went."""
    return await rows.delete(
        db,
        ASSOCIATIONS,
        ASSOCIATIONS.c.namespace_id == namespace_id,
        ASSOCIATIONS.c.name == name,
    )


async def resource_types(db: Connection) -> list[str]:
    """Names of resource types that are known."""
    statement = sa.select(ASSOCIATIONS.c.name).distinct()
    named = {row["name"] for row in await rows.fetch_all(db, statement)}
    return sorted({*RESOURCE_TYPES, *named})
