"""Rows of resources: each is what a resource was from one change to the next, so that its history can be asked like the present."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd import tables
from meterd.metrics import attributes, creator, metrics, paging
from meterd.metrics.attributes import Spec
from meterd.metrics.fault import MetricFault
from meterd.metrics.paging import Page
from meterd.metrics.resource_id import id_by, resource_id
from meterd.metrics.resource_types import GENERIC, type_named
from meterd.metrics.search import Field, FieldOf, as_number, as_text
from meterd.metrics.times import instant_text
from meterd.metrics.validators import Check, Path, fields, identifier, optional, span, text
from meterd.service import Service

RESOURCES = tables.resource
TYPES = tables.resource_type

CURRENT = RESOURCES.c.revision_end_us.is_(None)
TIMES = {
    "started_at": "started_us",
    "ended_at": "ended_us",
    "revision_start": "revision_start_us",
    "revision_end": "revision_end_us",
}
TEXTS = ("type", "user_id", "project_id", "original_resource_id")
SORTS = ("revision_start:asc", "started_at:asc")
COLUMNS = frozenset({"user_id", "project_id", "started_us", "ended_us", "attributes"})


def _lifespan(value: Any, path: Path = ()) -> int:
    return int(span(value, path)) // 1000


def _attribute(spec: Spec, name: str, now_ns: int) -> Field:
    held = RESOURCES.c.attributes[name]
    kind = spec["type"]
    if kind == "number":
        return Field(held.as_float(), as_number)
    if kind == "datetime":
        return Field(sa.cast(held.as_string(), sa.BigInteger), attributes.instant(now_ns))
    if kind == "bool":
        return Field(held.as_boolean(), attributes.check_of(spec, now_ns))
    return Field(held.as_string(), identifier if kind == "uuid" else as_text, is_text=True)


def fields_of(kind: Row, asking: str, now_ns: int) -> FieldOf:
    """What resources of a type can be searched for, sorted and grouped by; `asking`: who names ids, as a creator."""
    c = RESOURCES.c
    known = {name: Field(c[name], as_text, is_text=True) for name in TEXTS}
    known |= {name: Field(c[column], attributes.instant(now_ns)) for name, column in TIMES.items()}
    known |= {
        "id": Field(c.id, id_by(asking)),
        "revision": Field(c.revision, as_number),
        "creator": Field(creator.column_of(RESOURCES), as_text, is_text=True),
        "created_by_user_id": Field(c.creator_user_id, as_text, is_text=True),
        "created_by_project_id": Field(c.creator_project_id, as_text, is_text=True),
        "lifespan": Field(c.ended_us - c.started_us, _lifespan),
    }

    def field_of(name: str) -> Field:
        if name in known:
            return known[name]
        spec = kind["attributes"].get(name)
        if spec is None:
            told = f"Resource type {kind['name']} has no {name[:80]} attribute"
            raise MetricFault(400, told)
        return _attribute(spec, name, now_ns)

    return field_of


def of_type(kind: Row) -> sa.ColumnElement[bool]:
    """Resources that a type's address holds: the generic one's holds all."""
    return sa.true() if kind["name"] == GENERIC else RESOURCES.c.type == kind["name"]


async def current(db: Connection, kind: Row, resource_id: str) -> Row | None:
    """A resource as it is now."""
    same = (RESOURCES.c.id == resource_id, CURRENT, of_type(kind))
    return await rows.fetch_one(db, sa.select(RESOURCES).where(*same))


async def by_ids(db: Connection, resource_ids: Sequence[str]) -> list[Row]:
    """Resources as they are now, of whatever type."""
    found: list[Row] = []
    for at in range(0, len(resource_ids), metrics.AT_ONCE):
        some = RESOURCES.c.id.in_(resource_ids[at : at + metrics.AT_ONCE])
        found += await rows.fetch_all(db, sa.select(RESOURCES).where(CURRENT, some))
    return found


def no_such_resource(name: str) -> MetricFault:
    """404."""
    return MetricFault(404, f"Resource {name} does not exist")


async def addressed(db: Connection, call: ApiRequest) -> tuple[Row, Row]:
    """The type and the resource that an address names. Raises 404; whether the caller may is not asked here."""
    kind = await type_named(db, call.variables["type"])
    name = call.variables["id"]
    try:
        name = resource_id(name, creator.creator_of(call.identity))
    except ValueError:
        raise no_such_resource(name) from None
    found = await current(db, kind, name)
    if found is None:
        raise no_such_resource(name)
    return kind, found


def marker_of(row: Mapping[str, Any], *, history: bool) -> str:
    """What names a row of a list; of a history, the last revision is -1."""
    revision = -1 if row["revision_end_us"] is None else row["revision"]
    return f"{row['id']}@{revision}" if history else str(row["id"])


async def listed(
    db: Connection,
    field_of: FieldOf,
    condition: sa.ColumnElement[bool],
    page: Page,
    *,
    history: bool = False,
) -> list[Row]:
    """One page of resources. Raises 400 for a sort key or a marker that is none."""

    def column_of(name: str) -> sa.ColumnElement[Any]:
        try:
            found: sa.ColumnElement[Any] = field_of(name).column
        except MetricFault:
            raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}") from None
        return found

    keys = paging.keys_of(page.sorts, ("id", "revision") if history else ("id",), column_of)
    wanted = [condition] if history else [condition, CURRENT]
    if page.marker is not None:
        name, _, revision = page.marker.partition("@")
        same = [
            condition,
            RESOURCES.c.id == name,
        ]  # else it would tell of what the asker cannot see
        if history and revision != "-1":
            if not revision.isascii() or not revision.isdigit() or len(revision) > 15:
                raise paging.invalid(f"Invalid marker: `{page.marker[:80]}'")
            same.append(RESOURCES.c.revision == int(revision))
        else:
            same.append(CURRENT)
        values = sa.select(*(key.column.label(f"k{at}") for at, key in enumerate(keys)))
        marker = (await db.execute(values.where(*same))).first()
        if marker is None:
            raise paging.invalid(f"Invalid marker: `{page.marker[:80]}'")
        wanted.append(paging.behind(keys, marker))
    order = [part for key in keys for part in key.order()]
    return await rows.fetch_all(
        db, sa.select(RESOURCES).where(*wanted).order_by(*order).limit(page.limit)
    )


def shown(
    row: Row, specs: Mapping[str, Spec], held: Sequence[Row] | None, only: Collection[str] = ()
) -> dict[str, Any]:
    """A resource as clients read it, with its metrics if they are given; `only` some of its attributes."""
    found = {
        **attributes.shown(specs, row["attributes"]),
        **{name: row[name] for name in ("id", *TEXTS)},
        **creator.told(row),
        **{
            name: None if row[column] is None else instant_text(row[column])
            for name, column in TIMES.items()
        },
    }
    if held is not None:
        found["metrics"] = {one["name"]: one["id"] for one in held}
    return {name: found[name] for name in found if name in only} if only else found


async def all_shown(
    db: Connection,
    kind: Row,
    found: Sequence[Row],
    *,
    details: bool = False,
    only: Collection[str] = (),
) -> list[dict[str, Any]]:
    """Resources with their metrics; with `details`, each with the attributes that its own type has."""
    held = await metrics.of_resources(db, (row["id"] for row in found))
    specs = {kind["name"]: kind["attributes"]}
    if details:
        types = await rows.filter_in(db, TYPES, "name", {row["type"] for row in found})
        specs = {row["name"]: row["attributes"] for row in types}
    return [
        shown(
            row,
            specs.get(row["type"] if details else kind["name"], {}),
            held.get(row["id"], ()),
            only,
        )
        for row in found
    ]


def facts(row: Row) -> dict[str, Any]:
    """What policy rules ask of a resource."""
    return {**creator.told(row), "project_id": row["project_id"], "resource_type": row["type"]}


def body_check(kind: Row, now_ns: int, id_check: Check | None = None) -> Callable[[Any], Row]:
    """What a body says of a resource of a type, as columns and `metrics`; with `id_check` it is a new one, which must have all that its type requires."""
    specs: Mapping[str, Spec] = kind["attributes"]
    moment = attributes.instant(now_ns)
    known: dict[str, Check] = {
        **{name: attributes.check_of(spec, now_ns) for name, spec in specs.items()},
        "started_at": moment,
        "ended_at": optional(moment),
        "user_id": optional(text()),
        "project_id": optional(text()),
        "metrics": metrics.BY_NAME,
    }
    required: list[str] = []
    if id_check is not None:
        known["id"] = lambda value, path: (value, id_check(value, path))
        required = ["id", *(name for name, spec in specs.items() if spec["required"])]
    check = fields(known, required)

    def read(body: Any) -> Row:
        given = check(body, ())
        found = {name: value for name, value in given.items() if name not in specs}
        for name in ("started_at", "ended_at"):
            if name in found:
                found[TIMES[name]] = found.pop(name)
        found["attributes"] = {name: given[name] for name in given if name in specs}
        return found

    return read


def check_times(row: Row) -> None:
    """Raises 400 when a resource ends before it starts."""
    if row["ended_us"] is not None and row["started_us"] > row["ended_us"]:
        raise MetricFault(400, "Start timestamp cannot be after end timestamp")


async def create(service: Service, db: Connection, kind: Row, made_by: Row, given: Row) -> Row:
    """Keep a resource with its metrics. Raises 409 when it is there, 400 and 409 for its metrics."""
    original, resource_id = given["id"]
    now_us = service.now_us()
    row = {
        **made_by,
        "id": resource_id,
        "original_resource_id": original,
        "revision": 1,
        "revision_start_us": now_us,
        "revision_end_us": None,
        "type": kind["name"],
        "user_id": given.get("user_id"),
        "project_id": given.get("project_id"),
        "started_us": given.get("started_us", now_us),
        "ended_us": given.get("ended_us"),
        "attributes": given["attributes"],
    }
    check_times(row)
    if await rows.count(db, RESOURCES, RESOURCES.c.id == resource_id):
        raise MetricFault(409, f"Resource {resource_id} already exists")
    await rows.insert(db, RESOURCES, row)
    await metrics.attach(service, db, row, given.get("metrics", {}))
    return row


async def change(service: Service, db: Connection, row: Row, given: Row) -> Row:
    """Change a resource; what it was is kept, if anything but its metrics changes."""
    new = {name: value for name, value in given.items() if name in COLUMNS}
    new["attributes"] = row["attributes"] | given["attributes"]
    changed = row | new
    if changed != row:
        check_times(changed)
        now_us = max(service.now_us(), row["revision_start_us"] + 1)
        same = (RESOURCES.c.id == row["id"], RESOURCES.c.revision == row["revision"])
        await rows.update_where(db, RESOURCES, {"revision_end_us": now_us}, *same)
        changed |= {"revision": row["revision"] + 1, "revision_start_us": now_us}
        await rows.insert(db, RESOURCES, changed)
    if "metrics" in given:
        free = {"resource_id": None}
        table = tables.metric
        await rows.update_where(db, table, free, table.c.resource_id == row["id"])
        await metrics.attach(service, db, changed, given["metrics"])
    return changed


async def leave_behind(service: Service, db: Connection, row: Row) -> None:
    """End a resource, and give it another id with its history and its metrics: its own is free for one that has no past."""
    if row["ended_us"] is None:
        ended_us = max(service.now_us(), row["started_us"])
        await change(service, db, row, {"ended_us": ended_us, "attributes": {}})
    past_id = service.new_id()
    for table, column in ((tables.metric, "resource_id"), (RESOURCES, "id")):
        await rows.update_where(db, table, {column: past_id}, table.c[column] == row["id"])


async def delete(db: Connection, resource_ids: Sequence[str]) -> list[str]:
    """Remove resources with their history and the rows of their metrics; returns the metrics' ids."""
    held = await metrics.of_resources(db, resource_ids)
    for table, column in ((tables.metric, "resource_id"), (RESOURCES, "id")):
        await rows.delete(db, table, table.c[column].in_(resource_ids))
    return [row["id"] for several in held.values() for row in several]
