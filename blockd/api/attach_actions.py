"""The legacy attach workflow, implemented as volume actions.

The steps are reserve, initialise, attach, begin detaching, terminate and detach. They use the same
rows and exports as the attachments API.
"""

from __future__ import annotations

from typing import Annotated, Literal, Required, TypedDict

from blockd.api.handlers import VolumeHandlers
from blockd.db import attachments, job_queue, volumes
from blockd.operations import export_placement
from blockd.schemas import NULL_AS_EMPTY, RequiredText
from blockd.states import VolumeEvent
from blockd.tables.attachment import AttachmentRow, Connector
from blockd.tables.volume import VolumeRow
from core.api.action import Action
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import ShortText
from core.api.validation import closed
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

RULE = "volume_extension:volume_actions"


@closed
class Attach(TypedDict, total=False):
    """The arguments of `os-attach`."""

    mountpoint: Required[RequiredText]
    instance_uuid: ShortText | None
    host_name: ShortText | None
    mode: Literal["rw", "ro"] | None


class Detach(TypedDict, total=False):
    """The arguments of `os-detach`."""

    attachment_id: ShortText | None


@closed
class ForceDetach(Detach, total=False):
    """The arguments of `os-force_detach`."""

    connector: Connector | None


class Connect(TypedDict):
    """The arguments of `os-initialize_connection` and `os-terminate_connection`."""

    connector: Connector


NullableDetach = Annotated[Detach, NULL_AS_EMPTY]


class AttachActions(VolumeHandlers):
    """Handlers for the legacy attach actions."""

    def actions(self) -> list[Action]:
        admin = "volume_extension:volume_admin_actions"
        initialize, terminate = f"{RULE}:initialize_connection", f"{RULE}:terminate_connection"
        return [
            Action("os-reserve", f"{RULE}:reserve", self.reserve),
            Action("os-unreserve", f"{RULE}:unreserve", self.unreserve),
            Action("os-begin_detaching", f"{RULE}:begin_detaching", self.begin_detaching),
            Action("os-roll_detaching", f"{RULE}:roll_detaching", self.roll_detaching),
            Action("os-attach", f"{RULE}:attach", self.attach, 202, Attach),
            Action("os-detach", f"{RULE}:detach", self.detach, 202, NullableDetach),
            Action("os-force_detach", f"{admin}:force_detach", self.force_detach, 202, ForceDetach),
            Action("os-initialize_connection", initialize, self.initialize, 200, Connect),
            Action("os-terminate_connection", terminate, self.terminate, 202, Connect),
        ]

    async def _begin_client_step(
        self, db: Connection, call: ApiRequest, row: VolumeRow, event: VolumeEvent
    ) -> None:
        """Set a transitional volume status that lasts until the client's next request.

        Also queue a delayed job that resets the status if the client never sends that request.
        """
        await volumes.begin(db, self._service, row, event)
        await job_queue.add(
            db,
            self._service,
            call,
            "volume.unstick",
            row["id"],
            delay_s=attachments.ATTACH_TIMEOUT_S,
            status=event.value.to,
        )

    async def reserve(self, call: ApiRequest) -> None:
        """Reserve a volume for attachment."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if not (row["multiattach"] and row["status"] == "in-use"):
                volumes.check_status(row, "available")
            await self._begin_client_step(db, call, row, VolumeEvent.AWAIT_ATTACHMENT)

    async def unreserve(self, call: ApiRequest) -> None:
        """Cancel a reservation, deleting attachments with no connection or instance."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] != "attaching":
                return
            for attachment in await volumes.get_attachments(db, row["id"]):
                in_use = attachment["connection"] or attachment["instance_id"]
                if attachment["status"] == "attaching" and not in_use:
                    await attachments.remove(db, self._service, attachment)
            await attachments.recompute_status(db, self._service, row["id"])

    async def begin_detaching(self, call: ApiRequest) -> None:
        """Mark a volume as detaching."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "in-use")
            if not await volumes.get_attachments(db, row["id"]):
                raise bad_request(f"Volume {row['id']} is not attached.")
            await self._begin_client_step(db, call, row, VolumeEvent.AWAIT_DETACHMENT)

    async def roll_detaching(self, call: ApiRequest) -> None:
        """Cancel a detach, so that the volume stays attached."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] == "detaching":
                await attachments.recompute_status(db, self._service, row["id"])

    async def attach(self, call: ApiRequest) -> None:
        """Mark a volume as attached to an instance or a host."""
        body = call.body_as(Attach)
        instance, host = body.get("instance_uuid"), body.get("host_name")
        if not instance and not host:
            raise bad_request("Invalid request to attach volume to an invalid target")
        mode = body.get("mode") or "rw"
        async with self._database.write() as db:
            row = await self._row(db, call)
            if mode == "rw" and row["read_only"]:
                raise bad_request(f"Volume {row['id']} is read-only.")
            pending = [
                candidate
                for candidate in await volumes.get_attachments(db, row["id"])
                if candidate["status"] in {"reserved", "attaching"}
            ]
            shared = row["multiattach"] and row["status"] == "in-use"
            if not shared:
                volumes.check_status(row, "available", "attaching", "reserved")
            attachment = pending[0] if pending else await self._create_attachment(db, row)
            await attachments.check_not_used_by_server(db, self._service, call, attachment)
            await attachments.complete(
                db,
                self._service,
                attachment,
                instance_id=instance,
                host=host,
                mountpoint=body["mountpoint"],
                mode=mode,
            )

    async def _create_attachment(self, db: Connection, row: VolumeRow) -> AttachmentRow:
        attachment = attachments.new_row(self._service, row, status="attaching")
        await rows.insert(db, attachments.TABLE, attachment)
        return attachment

    async def detach(self, call: ApiRequest) -> None:
        """Detach a volume and close its export."""
        body = call.body_as(NullableDetach)
        async with self._database.read() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "in-use", "detaching")
            attachment_rows = await volumes.get_attachments(db, row["id"])
            attachment = attachments.select_attachment(attachment_rows, body.get("attachment_id"))
            await attachments.check_not_used_by_server(
                db, self._service, call, *([attachment] if attachment else [])
            )
        await self._remove_attachment(row, attachment)

    async def _remove_attachment(self, row: VolumeRow, attachment: AttachmentRow | None) -> None:
        if attachment is not None:
            await export_placement.close_export(self._service, attachment)
        async with self._database.write() as db:
            if attachment is not None:
                await attachments.remove(db, self._service, attachment)
            else:
                await attachments.recompute_status(db, self._service, row["id"])

    async def force_detach(self, call: ApiRequest) -> None:
        """Detach a volume in any status.

        The export is closed, and its writer is fenced by the next attachment.
        """
        body = call.body_as(ForceDetach)
        async with self._database.read() as db:
            row = await self._row(db, call)
            attachment_rows = await volumes.get_attachments(db, row["id"])
            attachment = attachments.select_attachment(attachment_rows, body.get("attachment_id"))
            if attachment is None:
                raise bad_request(f"Volume {row['id']} is not attached.")
            await attachments.check_not_used_by_server(db, self._service, call, attachment)
        await self._remove_attachment(row, attachment)

    async def initialize(self, call: ApiRequest) -> JsonObject:
        """Export a volume and return its connection information."""
        connector = call.body_as(Connect)["connector"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "available", "attaching", "reserved", "in-use", "detaching")
            attachment_rows = await volumes.get_attachments(db, row["id"])
            host = connector.get("host")
            candidates = [
                candidate
                for candidate in attachment_rows
                if candidate["host"] == host or candidate["connector"] is None
            ]
            attachments.check_host(row, attachment_rows, host)
            if not row["multiattach"]:
                candidates = candidates or attachment_rows
            if not candidates:
                candidates = [await self._create_attachment(db, row)]
                await attachments.schedule_expiry(db, self._service, call, candidates[0])
            attachment = candidates[0]
            await attachments.check_not_used_by_server(db, self._service, call, attachment)
        export = await attachments.connect(self._service, row, attachment, connector)
        async with self._database.write() as db:
            await attachments.record_connection(db, self._service, attachment, connector, export)
        return {"connection_info": export["connection"]}

    async def terminate(self, call: ApiRequest) -> None:
        """Close the exports for the connector's host, or all of them if it names none."""
        connector = call.body_as(Connect)["connector"]
        async with self._database.read() as db:
            row = await self._row(db, call)
            attachment_rows = await volumes.get_attachments(db, row["id"])
            host = connector.get("host")
            matching = [
                candidate
                for candidate in attachment_rows
                if host is None or candidate["host"] == host
            ]
            await attachments.check_not_used_by_server(db, self._service, call, *matching)
        for attachment in matching:
            await export_placement.close_export(self._service, attachment)
            if attachment["status"] != "attached":
                async with self._database.write() as db:
                    await attachments.remove(db, self._service, attachment)
