"""The user message, resource filter, default type and volume encryption APIs.

The paths are `/messages` (3.3), `/resource_filters` (3.33), `/default-types` (3.62) and
`/volumes/{id}/encryption`.
"""

from __future__ import annotations

from functools import partial
from typing import TypedDict

import sqlalchemy as sa

from blockd.access import get_authorized_row, target_project_id
from blockd.api import attachments as attachments_api
from blockd.api import snapshots as snapshots_api
from blockd.api import volumes as volumes_api
from blockd.api.handlers import Handlers, VolumeHandlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.api.paths import links
from blockd.db import messages, volume_types
from blockd.fault import resource_not_found
from blockd.schemas import RequiredText
from blockd.tables.message import MessageRow
from blockd.tables.volume_type import Encryption
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault
from core.api.paging import by_name
from core.api.route import OWN, Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial
from core.timestamps import format_naive

MESSAGES = Listing(
    messages.TABLE,
    by_name(
        messages.TABLE.c.resource_type,
        messages.TABLE.c.event_id,
        messages.TABLE.c.request_id,
        resource_uuid=messages.TABLE.c.resource_id,
        message_level=messages.TABLE.c.level,
    ),
    by_name(
        messages.TABLE.c.id,
        messages.TABLE.c.event_id,
        messages.TABLE.c.resource_type,
        messages.TABLE.c.request_id,
        created_at=messages.TABLE.c.created_us,
        guaranteed_until=messages.TABLE.c.expires_us,
        resource_uuid=messages.TABLE.c.resource_id,
        message_level=messages.TABLE.c.level,
    ),
)
RULE = "volume_extension:default"


@closed
class DefaultType(TypedDict):
    """The name or ID of a default volume type."""

    volume_type: RequiredText


DEFAULT_TYPE_BODY = wrapped("default_type", DefaultType)


class Messages(Handlers):
    """Handlers for user messages."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/messages", "/messages/{message_id}"
        return [
            Route("GET", collection_path, "message:get_all", self.list, since=(3, 3)),
            Route("GET", item_path, "message:get", self.show, since=(3, 3)),
            Route("DELETE", item_path, "message:delete", self.delete, 204, since=(3, 3)),
        ]

    def _format_message(self, call: ApiRequest, row: MessageRow) -> JsonObject:
        return {
            "id": row["id"],
            "event_id": row["event_id"],
            "user_message": row["text"],
            "message_level": row["level"],
            "resource_type": row["resource_type"],
            "resource_uuid": row["resource_id"],
            "request_id": row["request_id"],
            "created_at": format_naive(row["created_us"]),
            "guaranteed_until": format_naive(row["expires_us"]),
            "links": links(call, "messages", row["id"]),
        }

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the messages of a project."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, MESSAGES)
        bodies = [self._format_message(call, row) for row in page.rows]
        return list_response(call, "messages", page, bodies)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a message."""
        async with self._database.read() as db:
            name = call.variables["message_id"]
            row = await get_authorized_row(db, call, messages.TABLE, name, "Message")
        return {"message": self._format_message(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a message."""
        async with self._database.write() as db:
            name = call.variables["message_id"]
            row = await get_authorized_row(db, call, messages.TABLE, name, "Message")
            await rows.delete(db, messages.TABLE, messages.TABLE.c.id == row["id"])


class ResourceFilters(Handlers):
    """Handler that reports the filters supported by each list."""

    def routes(self) -> list[Route]:
        return [Route("GET", "/resource_filters", OWN, self.list, since=(3, 33))]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the filters of all resource types, or of the type given in `resource`."""
        resource_type = call.query.get("resource")
        filters_by_type: dict[str, list[str]] = {
            "volume": sorted({*volumes_api.FILTERS, "metadata", "group_id", "created_at"}),
            "snapshot": sorted({*snapshots_api.FILTERS, "metadata"}),
            "attachment": sorted(attachments_api.FILTERS),
            "backup": ["name", "status", "volume_id"],
            "group": ["name", "status"],
            "group_snapshot": ["group_id", "name", "status"],
            "message": sorted(MESSAGES.filters),
            "pool": ["name"],
            "volume_type": ["extra_specs", "is_public"],
        }
        return {
            "resource_filters": [
                {"resource": kind, "filters": filters}
                for kind, filters in filters_by_type.items()
                if resource_type in {None, kind}
            ]
        }


class DefaultTypes(Handlers):
    """Handlers for the default volume type of each project."""

    def routes(self) -> list[Route]:
        item_path = "/default-types/{target_id}"
        route = partial(Route, since=(3, 62))
        return [
            route("GET", "/default-types", f"{RULE}_get_all", self.list),
            route("GET", item_path, f"{RULE}_get", self.show),
            route("PUT", item_path, f"{RULE}_set_or_update", self.set, 200, DEFAULT_TYPE_BODY),
            route("DELETE", item_path, f"{RULE}_unset", self.unset, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the default types of all projects that have set one."""
        call.allow()
        table = volume_types.DEFAULT
        async with self._database.read() as db:
            default_rows = await rows.fetch_all(db, sa.select(table).order_by(table.c.project_id))
        return {
            "default_types": [
                {"project_id": row["project_id"], "volume_type_id": row["type_id"]}
                for row in default_rows
            ]
        }

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the default volume type of a project."""
        call.allow()
        target_id, table = call.variables["target_id"], volume_types.DEFAULT
        async with self._database.read() as db:
            row = await rows.first_by(db, table, project_id=target_id)
        if row is None:
            raise Fault(404, f"Default type for project {target_id[:80]} not found.")
        return {"default_type": {"project_id": target_id, "volume_type_id": row["type_id"]}}

    async def set(self, call: ApiRequest) -> JsonObject:
        """Set the default volume type of a project."""
        call.allow()
        target_id, table = target_project_id(call), volume_types.DEFAULT
        async with self._database.write() as db:
            type_row = await volume_types.get_usable(
                db, call, call.body_as(DefaultType)["volume_type"]
            )
            await rows.delete(db, table, table.c.project_id == target_id)
            await rows.insert(db, table, {"project_id": target_id, "type_id": type_row["id"]})
        return {"default_type": {"project_id": target_id, "volume_type_id": type_row["id"]}}

    async def unset(self, call: ApiRequest) -> None:
        """Unset a project's default volume type, so that the global default applies."""
        call.allow()
        table = volume_types.DEFAULT
        async with self._database.write() as db:
            await rows.delete(db, table, table.c.project_id == call.variables["target_id"])


class VolumeEncryption(VolumeHandlers):
    """Handlers for the encryption metadata of a volume."""

    def routes(self) -> list[Route]:
        collection_path = "/volumes/{volume_id}/encryption"
        rule = "volume_extension:volume_encryption_metadata"
        return [
            Route("GET", collection_path, rule, self.show),
            Route("GET", f"{collection_path}/{{name}}", rule, self.show_item),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the encryption metadata of a volume.

        For an unencrypted volume, the response contains only a null `encryption_key_id`.
        """
        async with self._database.read() as db:
            row = await self._row(db, call)
            type_row = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
        if not row["encrypted"]:
            return {"encryption_key_id": None}
        specs: Partial[Encryption] = {}
        if type_row is not None and type_row["encryption"] is not None:
            specs = {**type_row["encryption"]}
        return {
            "encryption_key_id": row["encryption_key_id"],
            "provider": specs.get("provider"),
            "cipher": specs.get("cipher"),
            "key_size": specs.get("key_size"),
            "control_location": specs.get("control_location"),
        }

    async def show_item(self, call: ApiRequest) -> ApiResponse:
        """Show one encryption metadata value as plain text."""
        encryption, name = await self.show(call), call.variables["name"]
        if name not in encryption:
            raise resource_not_found("Encryption item", name[:80])
        text_type = (("Content-Type", "text/plain; charset=UTF-8"),)
        return ApiResponse(str(encryption[name] or "").encode(), 200, text_type)
