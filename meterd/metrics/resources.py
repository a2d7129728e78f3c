"""Resource rows, one per revision, so that history is queried like current state."""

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
from meterd.metrics.resource_id import id_validator, resource_id
from meterd.metrics.resource_types import GENERIC, require_type
from meterd.metrics.search import Field, FieldOf, as_number, as_text
from meterd.metrics.times import format_timestamp
from meterd.metrics.validators import Check, Path, fields, identifier, optional, span, text
from meterd.service import Service

RESOURCES = tables.resource
TYPES = tables.resource_type

CURRENT = RESOURCES.c.revision_end_us.is_(None)
TIME_COLUMNS = {
    "started_at": "started_us",
    "ended_at": "ended_us",
    "revision_start": "revision_start_us",
    "revision_end": "revision_end_us",
}
STRING_COLUMNS = ("type", "user_id", "project_id", "original_resource_id")
SORTS = ("revision_start:asc", "started_at:asc")
COLUMNS = frozenset({"user_id", "project_id", "started_us", "ended_us", "attributes"})


def _lifespan(value: Any, path: Path = ()) -> int:
    return int(span(value, path)) // 1000


def _attribute(spec: Spec, name: str, now_ns: int) -> Field:
    json_value = RESOURCES.c.attributes[name]
    kind = spec["type"]
    if kind == "number":
        return Field(json_value.as_float(), as_number)
    if kind == "datetime":
        return Field(sa.cast(json_value.as_string(), sa.BigInteger), attributes.instant(now_ns))
    if kind == "bool":
        return Field(json_value.as_boolean(), attributes.validator_for(spec, now_ns))
    return Field(json_value.as_string(), identifier if kind == "uuid" else as_text, is_text=True)


def fields_of(kind: Row, caller: str, now_ns: int) -> FieldOf:
    """Return a function that maps a field name to its Field, for one resource type.

    Searching, sorting and grouping use it. `caller` is the caller's `user:project` string, which is
    needed to convert a resource ID that is not a UUID.
    """
    c = RESOURCES.c
    common_fields = {name: Field(c[name], as_text, is_text=True) for name in STRING_COLUMNS}
    common_fields |= {
        name: Field(c[column], attributes.instant(now_ns)) for name, column in TIME_COLUMNS.items()
    }
    common_fields |= {
        "id": Field(c.id, id_validator(caller)),
        "revision": Field(c.revision, as_number),
        "creator": Field(creator.column_of(RESOURCES), as_text, is_text=True),
        "created_by_user_id": Field(c.creator_user_id, as_text, is_text=True),
        "created_by_project_id": Field(c.creator_project_id, as_text, is_text=True),
        "lifespan": Field(c.ended_us - c.started_us, _lifespan),
    }

    def field_of(name: str) -> Field:
        if name in common_fields:
            return common_fields[name]
        spec = kind["attributes"].get(name)
        if spec is None:
            message = f"Resource type {kind['name']} has no {name[:80]} attribute"
            raise MetricFault(400, message)
        return _attribute(spec, name, now_ns)

    return field_of


def of_type(kind: Row) -> sa.ColumnElement[bool]:
    """Return the condition for a type's resources. The generic type matches all."""
    return sa.true() if kind["name"] == GENERIC else RESOURCES.c.type == kind["name"]


async def current(db: Connection, kind: Row, resource_id: str) -> Row | None:
    """Return a resource's current revision, or None."""
    match = (RESOURCES.c.id == resource_id, CURRENT, of_type(kind))
    return await rows.fetch_one(db, sa.select(RESOURCES).where(*match))


async def by_ids(db: Connection, resource_ids: Sequence[str]) -> list[Row]:
    """Return the current revisions of resources of any type."""
    resource_rows: list[Row] = []
    for at in range(0, len(resource_ids), metrics.BATCH_SIZE):
        in_batch = RESOURCES.c.id.in_(resource_ids[at : at + metrics.BATCH_SIZE])
        resource_rows += await rows.fetch_all(db, sa.select(RESOURCES).where(CURRENT, in_batch))
    return resource_rows


def no_such_resource(name: str) -> MetricFault:
    """Return the 404 Fault for an unknown resource."""
    return MetricFault(404, f"Resource {name} does not exist")


async def load_from_path(db: Connection, call: ApiRequest) -> tuple[Row, Row]:
    """Return the type and resource in the path, or raise Fault 404. Policy is not checked here."""
    kind = await require_type(db, call.variables["type"])
    name = call.variables["id"]
    try:
        name = resource_id(name, creator.creator_of(call.identity))
    except ValueError:
        raise no_such_resource(name) from None
    resource_row = await current(db, kind, name)
    if resource_row is None:
        raise no_such_resource(name)
    return kind, resource_row


def marker_of(row: Mapping[str, Any], *, history: bool) -> str:
    """Return a row's pagination marker: its ID, or `ID@REVISION` in a history listing.

    REVISION is -1 for a resource's current revision.
    """
    revision = -1 if row["revision_end_us"] is None else row["revision"]
    return f"{row['id']}@{revision}" if history else str(row["id"])


async def list_page(
    db: Connection,
    field_of: FieldOf,
    condition: sa.ColumnElement[bool],
    page: Page,
    *,
    history: bool = False,
) -> list[Row]:
    """Return a page of resources, or raise Fault 400 for a bad sort key or marker."""

    def column_of(name: str) -> sa.ColumnElement[Any]:
        try:
            column: sa.ColumnElement[Any] = field_of(name).column
        except MetricFault:
            raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}") from None
        return column

    keys = paging.parse_sort_keys(page.sorts, ("id", "revision") if history else ("id",), column_of)
    conditions = [condition] if history else [condition, CURRENT]
    if page.marker is not None:
        name, _, revision = page.marker.partition("@")
        match = [
            condition,
            RESOURCES.c.id == name,
        ]  # Apply the condition here too, or the marker could reveal hidden resources.
        if history and revision != "-1":
            if not revision.isascii() or not revision.isdigit() or len(revision) > 15:
                raise paging.invalid(f"Invalid marker: `{page.marker[:80]}'")
            match.append(RESOURCES.c.revision == int(revision))
        else:
            match.append(CURRENT)
        values = sa.select(*(key.column.label(f"k{at}") for at, key in enumerate(keys)))
        marker = (await db.execute(values.where(*match))).first()
        if marker is None:
            raise paging.invalid(f"Invalid marker: `{page.marker[:80]}'")
        conditions.append(paging.after_marker(keys, marker))
    order = [part for key in keys for part in key.order()]
    return await rows.fetch_all(
        db, sa.select(RESOURCES).where(*conditions).order_by(*order).limit(page.limit)
    )


def render_resource(
    row: Row,
    specs: Mapping[str, Spec],
    metric_rows: Sequence[Row] | None,
    only: Collection[str] = (),
) -> dict[str, Any]:
    """Render a resource, with its metrics if given. `only` restricts the attributes."""
    body = {
        **attributes.render_attributes(specs, row["attributes"]),
        **{name: row[name] for name in ("id", *STRING_COLUMNS)},
        **creator.creator_fields(row),
        **{
            name: None if row[column] is None else format_timestamp(row[column])
            for name, column in TIME_COLUMNS.items()
        },
    }
    if metric_rows is not None:
        body["metrics"] = {metric_row["name"]: metric_row["id"] for metric_row in metric_rows}
    return {name: body[name] for name in body if name in only} if only else body


async def render_resources(
    db: Connection,
    kind: Row,
    resource_rows: Sequence[Row],
    *,
    details: bool = False,
    only: Collection[str] = (),
) -> list[dict[str, Any]]:
    """Render resources with their metrics.

    With `details`, each includes the attributes of its own type.
    """
    metrics_by_resource = await metrics.of_resources(db, (row["id"] for row in resource_rows))
    specs = {kind["name"]: kind["attributes"]}
    if details:
        types = await rows.filter_in(db, TYPES, "name", {row["type"] for row in resource_rows})
        specs = {row["name"]: row["attributes"] for row in types}
    return [
        render_resource(
            row,
            specs.get(row["type"] if details else kind["name"], {}),
            metrics_by_resource.get(row["id"], ()),
            only,
        )
        for row in resource_rows
    ]


def policy_target(row: Row) -> dict[str, Any]:
    """Return the attributes that access rules check: a resource's creator, project and type."""
    return {
        **creator.creator_fields(row),
        "project_id": row["project_id"],
        "resource_type": row["type"],
    }


def body_parser(kind: Row, now_ns: int, id_check: Check | None = None) -> Callable[[Any], Row]:
    """Return a parser that converts a resource request body to column values and `metrics`.

    For a create request, pass the ID validator as `id_check`. The body must then contain `id` and
    all required attributes of the type.
    """
    specs: Mapping[str, Spec] = kind["attributes"]
    timestamp = attributes.instant(now_ns)
    validators: dict[str, Check] = {
        **{name: attributes.validator_for(spec, now_ns) for name, spec in specs.items()},
        "started_at": timestamp,
        "ended_at": optional(timestamp),
        "user_id": optional(text()),
        "project_id": optional(text()),
        "metrics": metrics.BY_NAME,
    }
    required: list[str] = []
    if id_check is not None:
        validators["id"] = lambda value, path: (value, id_check(value, path))
        required = ["id", *(name for name, spec in specs.items() if spec["required"])]
    check = fields(validators, required)

    def read(body: Any) -> Row:
        parsed = check(body, ())
        columns = {name: value for name, value in parsed.items() if name not in specs}
        for name in ("started_at", "ended_at"):
            if name in columns:
                columns[TIME_COLUMNS[name]] = columns.pop(name)
        columns["attributes"] = {name: parsed[name] for name in parsed if name in specs}
        return columns

    return read


def check_times(row: Row) -> None:
    """Raise Fault 400 if a resource ends before it starts."""
    if row["ended_us"] is not None and row["started_us"] > row["ended_us"]:
        raise MetricFault(400, "Start timestamp cannot be after end timestamp")


async def create(service: Service, db: Connection, kind: Row, created_by: Row, values: Row) -> Row:
    """Create a resource with its metrics.

    Raises:
        Fault: 409 if the resource exists, or 400 or 409 for an invalid metric.
    """
    original, resource_id = values["id"]
    now_us = service.now_us()
    row = {
        **created_by,
        "id": resource_id,
        "original_resource_id": original,
        "revision": 1,
        "revision_start_us": now_us,
        "revision_end_us": None,
        "type": kind["name"],
        "user_id": values.get("user_id"),
        "project_id": values.get("project_id"),
        "started_us": values.get("started_us", now_us),
        "ended_us": values.get("ended_us"),
        "attributes": values["attributes"],
    }
    check_times(row)
    if await rows.count(db, RESOURCES, RESOURCES.c.id == resource_id):
        raise MetricFault(409, f"Resource {resource_id} already exists")
    await rows.insert(db, RESOURCES, row)
    await metrics.attach(service, db, row, values.get("metrics", {}))
    return row


async def change(service: Service, db: Connection, row: Row, changes: Row) -> Row:
    """Update a resource, adding a revision if anything but its metrics changes."""
    new = {name: value for name, value in changes.items() if name in COLUMNS}
    new["attributes"] = row["attributes"] | changes["attributes"]
    changed = row | new
    if changed != row:
        check_times(changed)
        now_us = max(service.now_us(), row["revision_start_us"] + 1)
        match = (RESOURCES.c.id == row["id"], RESOURCES.c.revision == row["revision"])
        await rows.update_where(db, RESOURCES, {"revision_end_us": now_us}, *match)
        changed |= {"revision": row["revision"] + 1, "revision_start_us": now_us}
        await rows.insert(db, RESOURCES, changed)
    if "metrics" in changes:
        detached = {"resource_id": None}
        table = tables.metric
        await rows.update_where(db, table, detached, table.c.resource_id == row["id"])
        await metrics.attach(service, db, changed, changes["metrics"])
    return changed


async def archive_under_new_id(service: Service, db: Connection, row: Row) -> None:
    """End a resource and move it, with its history and metrics, to a new ID.

    The original ID is then free for a new resource.
    """
    if row["ended_us"] is None:
        ended_us = max(service.now_us(), row["started_us"])
        await change(service, db, row, {"ended_us": ended_us, "attributes": {}})
    archive_id = service.new_id()
    for table, column in ((tables.metric, "resource_id"), (RESOURCES, "id")):
        await rows.update_where(db, table, {column: archive_id}, table.c[column] == row["id"])


async def delete(db: Connection, resource_ids: Sequence[str]) -> list[str]:
    """Delete resources with their history and metric rows; return the metric IDs."""
    metrics_by_resource = await metrics.of_resources(db, resource_ids)
    for table, column in ((tables.metric, "resource_id"), (RESOURCES, "id")):
        await rows.delete(db, table, table.c[column].in_(resource_ids))
    return [row["id"] for metric_rows in metrics_by_resource.values() for row in metric_rows]
