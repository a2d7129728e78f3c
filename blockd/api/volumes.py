"""The `/volumes` API: create, list, show, update, delete and summary."""

from __future__ import annotations

import operator as op
from typing import NotRequired, TypedDict

import sqlalchemy as sa

from blockd.access import caller_project_id, get_authorized_row, policy_target
from blockd.api.handlers import VolumeHandlers
from blockd.api.listing import (
    Listing,
    fetch_project_page,
    filter_conditions,
    list_response,
    project_condition,
    query_flag,
)
from blockd.api.volume_view import format_detail, format_extended, format_summary, load_context
from blockd.db import groups, references, volumes
from blockd.operations import create_volume, delete_volume
from blockd.schemas import CommonFields, VolumeFields, legacy_naming_changes
from blockd.tables.volume import VolumeRow
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, validate, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import parse_query_time

CreateBody = TypedDict(
    "CreateBody",
    {"volume": VolumeFields, "OS-SCH-HNT:scheduler_hints": NotRequired[JsonObject | None]},
)
closed(CreateBody)
UPDATE_BODY = wrapped("volume", CommonFields)
BACKUPS_SINCE = (3, 47)
STRICT_SINCE = (3, 53)
FILTERS = by_name(
    volumes.TABLE.c.name,
    volumes.TABLE.c.status,
    volumes.TABLE.c.bootable,
    volumes.TABLE.c.migration_status,
    volumes.TABLE.c.availability_zone,
    volumes.TABLE.c.size,
    volumes.TABLE.c.multiattach,
    display_name=volumes.TABLE.c.name,
)
SORTS = by_name(
    volumes.TABLE.c.id,
    volumes.TABLE.c.name,
    volumes.TABLE.c.status,
    volumes.TABLE.c.size,
    volumes.TABLE.c.availability_zone,
    volumes.TABLE.c.bootable,
    display_name=volumes.TABLE.c.name,
    created_at=volumes.TABLE.c.created_us,
    updated_at=volumes.TABLE.c.updated_us,
)
LISTING = Listing(volumes.TABLE, FILTERS, SORTS, counts=True)
OPERATORS = {"gt": op.gt, "gte": op.ge, "lt": op.lt, "lte": op.le, "eq": op.eq, "neq": op.ne}
TIME_COLUMNS = by_name(created_at=volumes.TABLE.c.created_us, updated_at=volumes.TABLE.c.updated_us)


def listing_for(call: ApiRequest) -> Listing[VolumeRow]:
    """Return the listing with the filters allowed for this microversion and caller."""
    filters, table = dict(FILTERS), volumes.TABLE
    if call.microversion >= (3, 10):
        filters |= by_name(table.c.group_id)
    if call.microversion >= (3, 65):
        filters |= by_name(table.c.consumes_quota)
    if call.is_allowed("context_is_admin"):
        filters |= by_name(table.c.id, table.c.user_id, table.c.snapshot_id)
    return LISTING._replace(filters=filters)


def time_conditions(call: ApiRequest) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions for time filters such as `created_at=gt:TIME,lt:TIME`.

    These filters are available from microversion 3.60.

    Raises:
        Fault: 400 if an operator or time is invalid.
    """
    clauses: list[sa.ColumnElement[bool]] = []
    for field, column in TIME_COLUMNS.items():
        raw = call.query.get(field)
        if raw is None or call.microversion < (3, 60):
            continue
        for part in raw.split(","):
            operator, _, timestamp = part.partition(":")
            us = parse_query_time(timestamp)
            if us is None or operator not in OPERATORS:
                raise bad_request(f"Invalid value for {field}: '{part[:80]}'")
            clauses.append(OPERATORS[operator](column, us))
    return clauses


class Volumes(VolumeHandlers):
    """Handlers for volumes."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/volumes", "/volumes/{volume_id}"
        return [
            Route("GET", collection_path, "volume:get_all", self.list),
            Route("GET", f"{collection_path}/detail", "volume:get_all", self.detail),
            Route(
                "GET", f"{collection_path}/summary", "volume:get_all", self.summary, since=(3, 12)
            ),
            Route("POST", collection_path, "volume:create", self.create, 202, CreateBody),
            Route("GET", item_path, "volume:get", self.show),
            Route("PUT", item_path, "volume:update", self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, "volume:delete", self.delete, 202),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List volumes with their names and links."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, listing_for(call), *time_conditions(call))
        return list_response(
            call, "volumes", page, [format_summary(call, row) for row in page.rows]
        )

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List volumes in detail."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, listing_for(call), *time_conditions(call))
            context = await load_context(db, self._service, page.rows)
        return list_response(
            call, "volumes", page, [format_extended(call, row, context) for row in page.rows]
        )

    async def summary(self, call: ApiRequest) -> JsonObject:
        """Return the count and total size of the matching volumes."""
        call.allow(of={"project_id": call.identity.project_id})
        table = volumes.TABLE
        where = project_condition(call, table), *filter_conditions(call, listing_for(call))
        async with self._database.read() as db:
            volume_rows = await rows.fetch_tuples(
                db, sa.select(table.c.size, table.c.metadata).where(*where)
            )
        body: JsonObject = {
            "total_size": sum(size for size, _ in volume_rows),
            "total_count": len(volume_rows),
        }
        if call.microversion >= (3, 36):
            # The inner dicts act as ordered sets of distinct values.
            values: dict[str, dict[str, None]] = {}
            for _, metadata in volume_rows:
                for key, value in metadata.items():
                    values.setdefault(key, {})[value] = None
            body["metadata"] = {
                key: list(distinct_values) for key, distinct_values in values.items()
            }
        return {"volume-summary": body}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Start creating a volume."""
        body = call.body_as(CreateBody)["volume"]
        call.allow(of={"project_id": caller_project_id(call), "user_id": call.identity.user_id})
        unknown = [name for name in body if name not in VolumeFields.__annotations__]
        if unknown and call.microversion >= STRICT_SINCE:
            raise bad_request(
                f"Additional properties are not allowed ('{unknown[0][:80]}' was unexpected)"
            )
        body["imageRef"] = body.get("imageRef") or body.get("image_id")
        create_volume.check_sources(body)
        for name in ("snapshot_id", "source_volid", "backup_id"):
            if body.get(name):
                validate(body[name], Uuid, name)
        if call.microversion < BACKUPS_SINCE:
            body["backup_id"] = None
        async with self._database.write() as db:
            group_id = await self._group(db, call, body)
            row = await create_volume.begin(db, self._service, call, body, group_id=group_id)
            context = await load_context(db, self._service, [row])
        return {"volume": format_detail(call, row, context)}

    async def _group(self, db: Connection, call: ApiRequest, body: VolumeFields) -> str | None:
        """Return the ID of the group that a new volume joins, or None."""
        if not (group_id := body.get("group_id")) or call.microversion < (3, 13):
            return None
        row = await get_authorized_row(db, call, groups.TABLE, group_id, "Group")
        type_reference = body.get("volume_type")
        if not type_reference:
            raise bad_request("volume_type must be provided when creating a volume in a group.")
        if row["status"] != "available":
            raise bad_request(f"Invalid group: {row['id']} is {row['status']}.")
        await groups.check_type(db, row, type_reference)
        return row["id"]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a volume."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            context = await load_context(db, self._service, [row])
        body = format_extended(call, row, context)
        return {"volume": body | references.engine_attributes(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name, description or metadata of a volume."""
        body = call.body_as(CommonFields)
        if not body and call.microversion >= STRICT_SINCE:
            raise bad_request("At least one attribute must be given.")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await volumes.update(db, self._service, row["id"], **legacy_naming_changes(body))
            if (metadata := body.get("metadata")) is not None:
                await volumes.update(db, self._service, row["id"], metadata=metadata)
            row = await volumes.get(db, row["id"])
            context = await load_context(db, self._service, [row])
        return {"volume": format_detail(call, row, context)}

    async def delete(self, call: ApiRequest) -> None:
        """Start deleting a volume."""
        cascade = query_flag(call, "cascade")
        force = call.microversion >= (3, 23) and query_flag(call, "force")
        async with self._database.write() as db:
            row = await self._row(db, call)
            if force:
                call.allow("volume:force_delete", of=policy_target(row))
            await delete_volume.begin(db, self._service, call, row, cascade=cascade, force=force)
