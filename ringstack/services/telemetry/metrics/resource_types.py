"""`/v1/resource_type`: resource types and their attributes.

Changing a type needs no schema change; see `telemetry.tables.metric`.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Annotated, Any, NotRequired, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import validators
from ringstack.services.telemetry.metrics.attributes import (
    ATTRIBUTES_MAX,
    SpecWithFill,
    check_name,
    fill_of,
    parse_spec,
    parse_specs,
)
from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault, invalid_value
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import (
    AttributeSpec,
    AttributeValues,
    ResourceTypeRow,
)

RESOURCES = tables.resource
TYPES = tables.resource_type

COLLECTION_PATH = "/v1/resource_type"
ITEM_PATH = f"{COLLECTION_PATH}/{{name}}"
GENERIC = "generic"
PATCH_TYPE = "application/json-patch+json"
ATTRIBUTE = "/attributes/"
BATCH_SIZE = 200


def _attribute(value: Any, path: tuple[Any, ...]) -> str:
    name = str(value).removeprefix(ATTRIBUTE)
    if not isinstance(value, str) or name == value or not name or "/" in name or "~" in name:
        raise invalid_value("Only attributes can be modified", path)
    return name


class CreateBody(TypedDict):
    """The body that creates a resource type."""

    name: Annotated[str, validators.text(255, 1)]
    attributes: NotRequired[Annotated[dict[str, AttributeSpec], parse_specs]]


class PatchOperation(TypedDict):
    """A JSON patch operation on a resource type. `path` is reduced to the attribute's name."""

    op: Annotated[str, validators.one_of({"add", "remove"})]
    path: Annotated[str, _attribute]
    value: NotRequired[Annotated[SpecWithFill, partial(parse_spec, options=True)]]


PATCH_BODY = validators.list_of(validators.typed_fields(PatchOperation), max_items=ATTRIBUTES_MAX)


def render_resource_type(row: ResourceTypeRow) -> JsonObject:
    """Return the API representation of a resource type."""
    return {"name": row["name"], "attributes": row["attributes"], "state": "active"}


async def require_type(db: Connection, name: str, status: int = 404) -> ResourceTypeRow:
    """Return a resource type's row, or raise a Fault with `status`."""
    row = await rows.first_by(db, TYPES, name=name)
    if row is None:
        raise MetricFault(status, f"Resource type {name} does not exist")
    return row


def apply_patch(
    row: ResourceTypeRow, changes: list[PatchOperation], now_ns: int
) -> tuple[dict[str, AttributeSpec], AttributeValues]:
    """Apply JSON patch operations to a resource type and return (attributes, fill values).

    There is one fill value for each new or changed attribute. Existing resources that lack the
    attribute receive this value.
    """
    specs, fills = dict(row["attributes"]), AttributeValues()
    for number, change in enumerate(changes):
        name = change["path"]
        if change["op"] == "remove":
            if specs.pop(name, None) is None:
                raise MetricFault(400, f"can't remove a non-existent object '{name}'")
            fills.pop(name, None)
            continue
        if "value" not in change:
            raise InputFault("required key not provided", (number, "value"))
        check_name(name)
        spec, fill = change["value"]
        before = row["attributes"].get(name)
        if before is not None and before["type"] != spec["type"]:
            types = f"{before['type']} to {spec['type']}"
            message = f"Type update is not available yet. Changing {types}"
            raise MetricFault(400, f"{message} for attribute {name} of resource {row['name']}")
        if spec != before:
            fills[name] = fill_of(name, spec, fill, now_ns)
        specs[name] = spec
    if len(specs) > ATTRIBUTES_MAX:
        raise MetricFault(400, f"A resource type can have at most {ATTRIBUTES_MAX} attributes")
    return specs, fills


def apply_fills(
    stored: AttributeValues, fills: AttributeValues, old_attributes: Collection[str]
) -> AttributeValues:
    """Return a resource's attribute values, with missing ones taken from `fills`.

    If a filled attribute is not in `old_attributes`, the resource may still hold a value from an
    earlier attribute of the same name that was removed. That value is discarded first.
    """
    values = dict(stored)
    for name, fill in fills.items():
        if name not in old_attributes:
            values.pop(name, None)
        if values.get(name) is None and fill is not None:
            values[name] = fill
    return values


class ResourceTypes(Component):
    """Handlers for resource types."""

    def routes(self) -> list[Route]:
        return [
            Route("GET", COLLECTION_PATH, "list resource type", self.index),
            Route("POST", COLLECTION_PATH, "create resource type", self.create, 201),
            Route("GET", ITEM_PATH, "get resource type", self.show),
            Route("PATCH", ITEM_PATH, "update resource type", self.update),
            Route("DELETE", ITEM_PATH, "delete resource type", self.delete, 204),
            Route("GET", "/v1/resource", "list resource type", self.collection_urls),
        ]

    async def _all(self) -> list[ResourceTypeRow]:
        async with self._database.read() as db:
            return await rows.fetch_all(db, sa.select(TYPES).order_by(TYPES.c.name))

    async def index(self, call: ApiRequest) -> list[JsonObject]:
        """List all resource types."""
        call.allow()
        return [render_resource_type(row) for row in await self._all()]

    async def collection_urls(self, call: ApiRequest) -> dict[str, str]:
        """Return the URL of each type's resource collection."""
        call.allow()
        return {row["name"]: call.url("v1", "resource", row["name"]) for row in await self._all()}

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create a resource type."""
        call.allow()
        body = validators.typed_fields(CreateBody)(validators.body_of(call), ())
        row: ResourceTypeRow = {"name": body["name"], "attributes": body.get("attributes", {})}
        if "/" in row["name"]:
            raise invalid_value("'/' is not supported in resource type", ("name",))
        async with self._database.write() as db:
            if await rows.count(db, TYPES, TYPES.c.name == row["name"]):
                raise MetricFault(409, f"Resource type {row['name']} already exists")
            await rows.insert(db, TYPES, row)
        headers = (("Location", call.url("v1", "resource_type", row["name"])),)
        return ApiResponse(render_resource_type(row), headers=headers)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return one resource type."""
        call.allow()
        async with self._database.read() as db:
            return render_resource_type(await require_type(db, call.variables["name"]))

    async def update(self, call: ApiRequest) -> JsonObject:
        """Add, change or remove attributes of a resource type.

        The fill values are first written to existing resources in batches. Clients do not see a new
        attribute until the last transaction changes the type. An interrupted update can safely be
        repeated.
        """
        call.allow()
        name = call.variables["name"]
        async with self._database.read() as db:
            row = await require_type(db, name)
        changes: list[PatchOperation] = PATCH_BODY(validators.body_of(call, PATCH_TYPE), ())
        if name == GENERIC:
            raise MetricFault(400, "Resource type generic cannot have custom attributes")
        started_us = self._service.now_us()
        _, fills = apply_patch(row, changes, started_us * 1000)
        after: tuple[str, int] | None = ("", 0)
        while fills and after is not None:
            async with self._database.write() as db:
                after = await self._fill(db, row, fills, after=after)
        async with self._database.write() as db:
            current = await require_type(db, name)
            if current != row:
                raise MetricFault(409, f"Resource type {name} was modified concurrently: try again")
            specs, _ = apply_patch(current, changes, started_us * 1000)
            if fills:
                await self._fill(db, row, fills, since_us=started_us)
            await rows.update_where(db, TYPES, {"attributes": specs}, TYPES.c.name == name)
        return render_resource_type(row | {"attributes": specs})

    @staticmethod
    async def _fill(
        db: Connection,
        kind: ResourceTypeRow,
        fills: AttributeValues,
        *,
        after: tuple[str, int] = ("", 0),
        since_us: int | None = None,
    ) -> tuple[str, int] | None:
        """Write the fill values to one batch of a type's resource revisions.

        The batch starts after the (resource ID, revision) key `after`. If `since_us` is set, all
        revisions that began at or after that time are processed instead.

        Return the key to pass as `after` for the next batch, or None at the end.
        """
        key = sa.tuple_(RESOURCES.c.id, RESOURCES.c.revision)
        columns = (RESOURCES.c.id, RESOURCES.c.revision, RESOURCES.c.attributes)
        statement = (
            sa.select(*columns).where(RESOURCES.c.type == kind["name"]).order_by(*columns[:2])
        )
        if since_us is None:
            statement = statement.where(key > sa.tuple_(*after)).limit(BATCH_SIZE)
        else:
            statement = statement.where(RESOURCES.c.revision_start_us >= since_us)
        revisions = await rows.fetch_tuples(db, statement)
        for resource_id, revision, stored in revisions:
            values = apply_fills(stored, fills, kind["attributes"])
            if values != stored:
                this_revision = RESOURCES.c.id == resource_id, RESOURCES.c.revision == revision
                await rows.update_where(db, RESOURCES, {"attributes": values}, *this_revision)
        return (revisions[-1][0], revisions[-1][1]) if len(revisions) == BATCH_SIZE else None

    async def delete(self, call: ApiRequest) -> None:
        """Delete a resource type that no resource uses."""
        call.allow()
        name = call.variables["name"]
        async with self._database.write() as db:
            await require_type(db, name)
            if name == GENERIC or await rows.count(db, RESOURCES, RESOURCES.c.type == name):
                raise MetricFault(400, f"Resource type {name} is still in use")
            await rows.delete(db, TYPES, TYPES.c.name == name)
