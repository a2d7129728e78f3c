"""Cinder API for `/attachments` (3.27): reserve, connect, complete and delete."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Literal, Required, TypedDict

from blockd.access import caller_project_id, get_authorized_row, policy_target
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.db import attachments, volumes
from blockd.operations import export_placement
from blockd.tables.attachment import AttachmentRow, Connector
from blockd.tables.volume import VolumeRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import NOT_EMPTY, Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, since, wrapped
from core.json_types import JsonObject
from core.sql.database import Connection
from core.timestamps import format_naive

TABLE = attachments.TABLE
SINCE = (3, 27)


@closed
class NewAttachment(TypedDict, total=False):
    """The attributes of a new attachment."""

    volume_uuid: Required[Uuid]
    instance_uuid: Uuid | None
    connector: Connector | None
    mode: Annotated[Literal["rw", "ro"], since((3, 54))]


CREATE_BODY = wrapped("attachment", NewAttachment)


@closed
class AttachmentChanges(TypedDict):
    """The attribute that connects an attachment."""

    connector: Annotated[Connector, NOT_EMPTY]


UPDATE_BODY = wrapped("attachment", AttachmentChanges)
FILTERS = by_name(
    TABLE.c.volume_id, TABLE.c.status, TABLE.c.instance_id, attach_status=TABLE.c.status
)
LISTING = Listing(
    TABLE, FILTERS, by_name(TABLE.c.id, TABLE.c.status, created_at=TABLE.c.created_us)
)


def render_summary(row: AttachmentRow) -> JsonObject:
    """Render an attachment for a summary listing."""
    return {
        "id": row["id"],
        "status": row["status"],
        "instance": row["instance_id"],
        "volume_id": row["volume_id"],
    }


def render(row: AttachmentRow) -> JsonObject:
    """Render an attachment with its connection information, as Nova expects."""
    return {
        **render_summary(row),
        "attached_at": format_naive(row["attached_us"]) or "",
        "detached_at": "",
        "attach_mode": row["mode"],
        "connection_info": attachments.flatten_connection(row["connection"]),
    }


def redact_connection(call: ApiRequest, row: AttachmentRow) -> AttachmentRow:
    """Return the attachment, without its connection unless the caller may see it.

    The connection information grants write access to the volume. The caller that opens the
    connection receives it at that time.

    Afterwards, services and administrators can always see it. Callers that may update the
    attachment see it only if no server uses it. Readers never see it.
    """
    if call.is_allowed("service_role") or call.is_allowed("context_is_admin"):
        return row
    if row["instance_id"] is None and call.is_allowed(
        "volume:attachment_update", of=policy_target(row)
    ):
        return row
    return {**row, "connection": None}


class Attachments(Handlers):
    """Operations on attachments."""

    def routes(self) -> list[Route]:
        route = partial(Route, since=SINCE)
        collection_path, item_path = "/attachments", "/attachments/{attachment_id}"
        rule, get_rule = "volume:attachment", "volume:get"
        complete_action = Action(
            "os-complete", f"{rule}_complete", self.complete, 204, since=(3, 44)
        )
        return [
            route("GET", collection_path, get_rule, self.list),
            route("GET", f"{collection_path}/detail", get_rule, self.detail),
            route("POST", collection_path, f"{rule}_create", self.create, 200, CREATE_BODY),
            route("GET", item_path, get_rule, self.show),
            route("PUT", item_path, f"{rule}_update", self.update, 200, UPDATE_BODY),
            route("DELETE", item_path, f"{rule}_delete", self.delete),
            Actions("POST", f"{item_path}/action", [complete_action]).route,
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> AttachmentRow:
        name = call.variables["attachment_id"]
        return await get_authorized_row(db, call, TABLE, name, "Volume attachment")

    async def list(self, call: ApiRequest) -> JsonObject:
        """List attachment summaries."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        return list_response(call, "attachments", page, map(render_summary, page.rows))

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List attachments with details."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        views = [render(redact_connection(call, row)) for row in page.rows]
        return list_response(call, "attachments", page, views)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an attachment."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        return {"attachment": render(redact_connection(call, row))}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Reserve a volume, and export it immediately if a connector is given."""
        attributes = call.body_as(NewAttachment)
        call.allow(of={"project_id": caller_project_id(call)})
        async with self._database.write() as db:
            volume_id = attributes["volume_uuid"]
            volume = await get_authorized_row(db, call, volumes.TABLE, volume_id, "Volume")
            if volume["multiattach"] and volume["bootable"]:
                call.allow("volume:multiattach_bootable_volume", of=policy_target(volume))
            row = await attachments.reserve(
                db,
                self._service,
                volume,
                mode=attributes.get("mode", "rw"),
                instance_id=attributes.get("instance_uuid"),
            )
            await attachments.schedule_expiry(db, self._service, call, row)
        if connector := attributes.get("connector"):
            row = await self._connect(volume, row, connector, newly_created=True)
        return {"attachment": render(row)}

    async def _connect(
        self, volume: VolumeRow, row: AttachmentRow, connector: Connector, *, newly_created: bool
    ) -> AttachmentRow:
        try:
            export = await attachments.connect(self._service, volume, row, connector)
            async with self._database.write() as db:
                await attachments.record_connection(db, self._service, row, connector, export)
                return await attachments.get(db, row["id"])
        except Exception:
            if newly_created:
                await attachments.abandon_attachment(self._service, row)
            raise

    async def update(self, call: ApiRequest) -> JsonObject:
        """Set an attachment's connector and return its connection information."""
        connector = call.body_as(AttachmentChanges)["connector"]
        async with self._database.read() as db:
            row = await self._row(db, call)
            volume = await volumes.get(db, row["volume_id"])
            await attachments.check_not_used_by_server(db, self._service, call, row)
            others = await volumes.get_attachments(db, volume["id"])
        if row["status"] == "attached":
            raise bad_request("The attachment is complete: it cannot be updated.")
        others = [other for other in others if other["id"] != row["id"]]
        attachments.check_host(volume, others, connector.get("host"))
        return {
            "attachment": render(await self._connect(volume, row, connector, newly_created=False))
        }

    async def complete(self, call: ApiRequest) -> None:
        """Mark an attachment as in use."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await attachments.check_not_used_by_server(db, self._service, call, row)
            await attachments.complete(db, self._service, row)

    async def delete(self, call: ApiRequest) -> JsonObject:
        """Close an attachment's export and delete it.

        The volume becomes available when no attachment remains.
        """
        async with self._database.read() as db:
            row = await self._row(db, call)
            self._check_caller(call, row)
            await attachments.check_not_used_by_server(db, self._service, call, row)
        await export_placement.close_export(self._service, row)
        async with self._database.write() as db:
            await attachments.remove(db, self._service, row)
            remaining = await volumes.get_attachments(db, row["volume_id"])
        return {"attachments": [render_summary(other) for other in remaining]}

    def _check_caller(self, call: ApiRequest, row: AttachmentRow) -> None:
        """Reject user deletion of an attachment that an instance uses (CVE-2023-2088).

        Such a volume must be detached through the compute service.
        """
        if row["instance_id"] is None or row["status"] != "attached":
            return
        if not call.is_allowed("service_role") and not call.is_allowed("context_is_admin"):
            raise Fault(
                409, f"Detach volume from instance {row['instance_id']} using the Compute API"
            )
