"""Resource rows, one per revision, so that history is queried like current state."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final, Literal, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import fetch_page
from core.timestamps import format_with_offset
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import attributes, creator, metrics, paging
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.metrics.paging import Page
from ringstack.services.telemetry.metrics.resource_id import id_validator, resource_id
from ringstack.services.telemetry.metrics.resource_types import GENERIC, require_type
from ringstack.services.telemetry.metrics.search import Field, FieldOf, as_number, as_text
from ringstack.services.telemetry.metrics.validators import (
    Check,
    Path,
    fields,
    identifier,
    optional,
    span,
    text,
)
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import (
    AttributeSpec,
    AttributeValues,
    CreatorColumns,
    MetricRow,
    ResourceRow,
    ResourceTypeRow,
)

METRICS = tables.metric
RESOURCES = tables.resource
TYPES = tables.resource_type

CURRENT = RESOURCES.c.revision_end_us.is_(None)
TimeColumn = Literal["started_us", "ended_us", "revision_start_us", "revision_end_us"]
TIME_COLUMNS: Mapping[str, TimeColumn] = {
    "started_at": "started_us",
    "ended_at": "ended_us",
    "revision_start": "revision_start_us",
    "revision_end": "revision_end_us",
}
STRING_COLUMNS: Final = ("type", "user_id", "project_id", "original_resource_id")
SORTS = ("revision_start:asc", "started_at:asc")


class ResourceValues(TypedDict, total=False):
    """The values that create or update a resource. An update keeps the omitted values."""

    id: tuple[str, str]  # The client's ID and the UUID derived from it. Only for a new resource.
    user_id: str | None
    project_id: str | None
    started_us: int
    ended_us: int | None
    attributes: AttributeValues
    metrics: metrics.MetricSpecs


def _lifespan(value: Any, path: Path = ()) -> int:
    return span(value, path) // 1000


def _attribute(spec: AttributeSpec, name: str, now_ns: int) -> Field:
    json_value = RESOURCES.c.attributes[name]
    kind = spec["type"]
    if kind == "number":
        return Field(json_value.as_float(), as_number)
    if kind == "datetime":
        return Field(sa.cast(json_value.as_string(), sa.BigInteger), attributes.instant(now_ns))
    if kind == "bool":
        return Field(json_value.as_boolean(), attributes.validator_for(spec, now_ns))
    return Field(json_value.as_string(), identifier if kind == "uuid" else as_text, is_text=True)


def fields_of(kind: ResourceTypeRow, caller: str, now_ns: int) -> FieldOf:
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


def of_type(kind: ResourceTypeRow) -> sa.ColumnElement[bool]:
    """Return the condition for a type's resources. The generic type matches all."""
    return sa.true() if kind["name"] == GENERIC else RESOURCES.c.type == kind["name"]


async def current(db: Connection, resource_id: str) -> ResourceRow | None:
    """Return a resource's current revision, or None."""
    return await rows.first_by(db, RESOURCES, id=resource_id, revision_end_us=None)


async def by_ids(db: Connection, resource_ids: Sequence[str]) -> list[ResourceRow]:
    """Return the current revisions of resources of any type."""
    resource_rows: list[ResourceRow] = []
    for at in range(0, len(resource_ids), metrics.BATCH_SIZE):
        in_batch = RESOURCES.c.id.in_(resource_ids[at : at + metrics.BATCH_SIZE])
        resource_rows += await rows.fetch_all(db, sa.select(RESOURCES).where(CURRENT, in_batch))
    return resource_rows


def no_such_resource(name: str) -> MetricFault:
    """Return the 404 Fault for an unknown resource."""
    return MetricFault(404, f"Resource {name} does not exist")


async def load_from_path(db: Connection, call: ApiRequest) -> tuple[ResourceTypeRow, ResourceRow]:
    """Return the type and resource in the path, or raise Fault 404. Policy is not checked here."""
    kind = await require_type(db, call.variables["type"])
    name = call.variables["id"]
    try:
        name = resource_id(name, creator.creator_of(call.identity))
    except ValueError:
        raise no_such_resource(name) from None
    resource_row = await current(db, name)
    if resource_row is None or kind["name"] not in {GENERIC, resource_row["type"]}:
        raise no_such_resource(name)
    return kind, resource_row


async def load_allowed(db: Connection, call: ApiRequest) -> tuple[ResourceTypeRow, ResourceRow]:
    """Return the type and the resource in the path, after checking policy."""
    kind, resource_row = await load_from_path(db, call)
    call.allow(None, policy_target(resource_row))
    return kind, resource_row


def marker_of(row: ResourceRow, *, history: bool) -> str:
    """Return a row's pagination marker: its ID, or `ID@REVISION` in a history listing.

    REVISION is -1 for a resource's current revision.
    """
    revision = -1 if row["revision_end_us"] is None else row["revision"]
    return f"{row['id']}@{revision}" if history else row["id"]


def sort_column(field_of: FieldOf, name: str) -> sa.ColumnElement[Any]:
    """Return the SQL expression for a sort key, or raise Fault 400."""
    try:
        return field_of(name).column
    except MetricFault:
        raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}") from None


async def list_page(
    db: Connection,
    field_of: FieldOf,
    condition: sa.ColumnElement[bool],
    page: Page,
    *,
    history: bool = False,
) -> list[ResourceRow]:
    """Return a page of resources, or raise Fault 400 for a bad sort key or marker."""
    column_of = partial(sort_column, field_of)

    request = paging.page_request(page, ("id", "revision") if history else ("id",), column_of)
    name, _, revision = (page.marker or "").partition("@")
    is_revision: sa.ColumnElement[bool] = CURRENT
    if history and revision != "-1":
        is_valid = revision.isascii() and revision.isdigit() and len(revision) <= 15
        is_revision = RESOURCES.c.revision == int(revision) if is_valid else sa.false()
    statement = sa.select(RESOURCES).where(condition, sa.true() if history else CURRENT)
    is_marker = (RESOURCES.c.id == name) & is_revision
    return (await fetch_page(db, statement, request, is_marker=is_marker)).rows


def render_resource(
    row: ResourceRow,
    specs: Mapping[str, AttributeSpec],
    metric_rows: Sequence[MetricRow] | None,
    only: Collection[str] = (),
) -> JsonObject:
    """Render a resource, with its metrics if given. `only` restricts the attributes."""
    body: JsonObject = {
        **attributes.render_attributes(specs, row["attributes"]),
        "id": row["id"],
        **{name: row[name] for name in STRING_COLUMNS},
        **creator.creator_fields(row),
        **{name: format_with_offset(row[column]) for name, column in TIME_COLUMNS.items()},
    }
    if metric_rows is not None:
        body["metrics"] = {metric_row["name"]: metric_row["id"] for metric_row in metric_rows}
    return {name: body[name] for name in body if name in only} if only else body


def render_owner(row: ResourceRow | None) -> JsonObject | None:
    """Render a metric's resource, without the attributes of its type and without metrics."""
    return None if row is None else render_resource(row, {}, None)


async def render_resources(
    db: Connection,
    kind: ResourceTypeRow,
    resource_rows: Sequence[ResourceRow],
    *,
    details: bool = False,
    only: Collection[str] = (),
) -> list[JsonObject]:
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


def policy_target(row: ResourceRow) -> JsonObject:
    """Return the attributes that access rules check: a resource's creator, project and type."""
    return {
        **creator.creator_fields(row),
        "project_id": row["project_id"],
        "resource_type": row["type"],
    }


def parse_body(
    body: object, kind: ResourceTypeRow, now_ns: int, id_check: Check | None = None
) -> ResourceValues:
    """Convert a resource request body to column values and `metrics`, or raise Fault 400.

    For a create request, pass the ID validator as `id_check`. The body must then contain `id` and
    all required attributes of the type.
    """
    specs: Mapping[str, AttributeSpec] = kind["attributes"]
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
    parsed = fields(validators, required)(body, ())
    parsed["attributes"] = {name: parsed.pop(name) for name in list(parsed) if name in specs}
    for name in ("started_at", "ended_at"):
        if name in parsed:
            parsed[TIME_COLUMNS[name]] = parsed.pop(name)
    values: ResourceValues = parsed
    return values


def check_times(row: ResourceRow) -> None:
    """Raise Fault 400 if a resource ends before it starts."""
    if row["ended_us"] is not None and row["started_us"] > row["ended_us"]:
        raise MetricFault(400, "Start timestamp cannot be after end timestamp")


async def create(
    service: Service,
    db: Connection,
    type_name: str,
    created_by: CreatorColumns,
    values: ResourceValues,
) -> ResourceRow:
    """Create a resource with its metrics.

    Raises:
        Fault: 409 if the resource exists, or 400 or 409 for an invalid metric.
    """
    original, resource_id = values["id"]
    now_us = service.now_us()
    row: ResourceRow = {
        **created_by,
        "id": resource_id,
        "original_resource_id": original,
        "revision": 1,
        "revision_start_us": now_us,
        "revision_end_us": None,
        "type": type_name,
        "user_id": values.get("user_id"),
        "project_id": values.get("project_id"),
        "started_us": values.get("started_us", now_us),
        "ended_us": values.get("ended_us"),
        "attributes": values.get("attributes", {}),
    }
    check_times(row)
    if await rows.count(db, RESOURCES, RESOURCES.c.id == resource_id):
        raise MetricFault(409, f"Resource {resource_id} already exists")
    await rows.insert(db, RESOURCES, row)
    await metrics.attach(service, db, row, values.get("metrics", {}))
    return row


async def change(
    service: Service, db: Connection, row: ResourceRow, changes: ResourceValues
) -> ResourceRow:
    """Update a resource, adding a revision if anything but its metrics changes."""
    changed = row | {
        "user_id": changes.get("user_id", row["user_id"]),
        "project_id": changes.get("project_id", row["project_id"]),
        "started_us": changes.get("started_us", row["started_us"]),
        "ended_us": changes.get("ended_us", row["ended_us"]),
        "attributes": row["attributes"] | changes.get("attributes", {}),
    }
    if changed != row:
        check_times(changed)
        now_us = max(service.now_us(), row["revision_start_us"] + 1)
        match = (RESOURCES.c.id == row["id"], RESOURCES.c.revision == row["revision"])
        await rows.update_where(db, RESOURCES, {"revision_end_us": now_us}, *match)
        changed |= {"revision": row["revision"] + 1, "revision_start_us": now_us}
        await rows.insert(db, RESOURCES, changed)
    if "metrics" in changes:
        attached = METRICS.c.resource_id == row["id"]
        await rows.update_where(db, METRICS, {"resource_id": None}, attached)
        await metrics.attach(service, db, changed, changes["metrics"])
    return changed


async def archive_under_new_id(service: Service, db: Connection, row: ResourceRow) -> None:
    """End a resource and move it, with its history and metrics, to a new ID.

    The original ID is then free for a new resource.
    """
    if row["ended_us"] is None:
        ended_us = max(service.now_us(), row["started_us"])
        await change(service, db, row, {"ended_us": ended_us})
    archive_id = service.new_id()
    attached = METRICS.c.resource_id == row["id"]
    await rows.update_where(db, METRICS, {"resource_id": archive_id}, attached)
    await rows.update_where(db, RESOURCES, {"id": archive_id}, RESOURCES.c.id == row["id"])


async def delete(db: Connection, resource_ids: Sequence[str]) -> list[str]:
    """Delete resources with their history and metric rows; return the metric IDs."""
    metrics_by_resource = await metrics.of_resources(db, resource_ids)
    await rows.delete(db, METRICS, METRICS.c.resource_id.in_(resource_ids))
    await rows.delete(db, RESOURCES, RESOURCES.c.id.in_(resource_ids))
    return [row["id"] for metric_rows in metrics_by_resource.values() for row in metric_rows]
