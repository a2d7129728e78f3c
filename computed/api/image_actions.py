"""Server actions that create an image of a server: `createImage` and `createBackup`."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from computed.access import authorize, get_authorized_server, get_unlocked_server
from computed.api.base import Resource
from computed.create import request as create_request
from computed.db import servers
from computed.db.quotas import QUOTA
from computed.db.servers import ActionStart
from computed.jobs import images, quiesce
from computed.rules import API
from computed.schemas import MetadataItems, NonEmptyText, NonNegativeInteger, PrintableName
from computed.tables.job import BackupRetention, JobParameters
from computed.tables.server import BackupRow, ServerRow
from core.api.action import Action
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.validation import closed, validate
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

IMAGE_DEADLINE_S = 3600


@closed
class ImageArguments(TypedDict):
    """The arguments of `createImage`."""

    name: NonEmptyText
    metadata: NotRequired[JsonObject]  # Validated after the quota check.


@closed
class BackupArguments(TypedDict):
    """The arguments of `createBackup`."""

    name: PrintableName
    backup_type: str
    rotation: NonNegativeInteger
    metadata: NotRequired[MetadataItems]


class ImageActions(Resource):
    """Handlers for the actions that create snapshot and backup images."""

    def actions(self) -> list[Action]:
        return [
            Action(
                "createImage", f"{API}servers:create_image", self.create_image, 202, ImageArguments
            ),
            Action("createBackup", f"{API}os-create-backup", self.backup, 202, BackupArguments),
        ]

    async def create_image(self, call: ApiRequest) -> ApiResponse:
        """Create an image of the server's disk."""
        fields = call.body_as(ImageArguments)
        metadata = fields.get("metadata") or {}
        if not fields["name"].strip():
            raise bad_request("Invalid input for field 'name'")
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            await QUOTA.check_amount(db, row["project_id"], "metadata_items", len(metadata))
            validate(metadata, MetadataItems, "metadata")
            servers.check_state(row, "createImage")
            quiesce.check_possible(row)
            job_kind = "server.image"
            job_params: JobParameters = {"quiesce": quiesce.applies_to(row)}
            if not row["image_id"]:
                authorize(call, "servers:create_image:allow_volume_backed", row)
                job_kind = "server.volumes_image"
                image_metadata, job_params["snapshot_ids"] = await self._snapshot_volumes(
                    db, call, row, fields["name"]
                )
                metadata = {**metadata, **image_metadata}
            image_id = await create_request.create_queued_image(
                db, self._service, call, row, fields["name"], metadata
            )
            action = ActionStart("createImage", job_kind, "image_snapshot", IMAGE_DEADLINE_S)
            job_params["image_id"] = image_id
            await servers.start_action(db, self._service, call, row, action, **job_params)
        location_header = ("Location", call.url("images", image_id))
        if call.microversion >= (2, 45):
            return ApiResponse({"image_id": image_id}, 202)
        return ApiResponse(None, 202, (location_header,))

    async def _snapshot_volumes(
        self, db: Connection, call: ApiRequest, row: ServerRow, image_name: str
    ) -> tuple[dict[str, str], list[str]]:
        """Snapshot a server's volumes; return the image metadata and the snapshot IDs.

        Raises:
            Fault: 403 if the snapshot quota is exceeded, or 409 if a volume's status forbids it.
        """
        try:
            return await images.start_volume_snapshots(db, self._service, call, row, image_name)
        except Refused as error:
            status = 403 if error.code == "OverQuota" else 409
            raise Fault(status, error.message, code=error.code) from None

    async def backup(self, call: ApiRequest) -> ApiResponse:
        """Create a backup image, keeping only the newest `rotation` backups of its type."""
        fields = call.body_as(BackupArguments)
        properties = {**(fields.get("metadata") or {}), "backup_type": fields["backup_type"]}
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            await QUOTA.check_amount(db, row["project_id"], "metadata_items", len(properties))
            servers.check_state(row, "createImage")
            if not row["image_id"]:
                raise bad_request("Backup is not supported for volume-backed instances.")
            quiesce.check_possible(row)
            image_id = await create_request.create_queued_image(
                db, self._service, call, row, fields["name"], properties, kind="backup"
            )
            action = ActionStart("createBackup", "server.image", "image_backup", IMAGE_DEADLINE_S)
            retention = BackupRetention(
                backup_type=fields["backup_type"], rotation=fields["rotation"]
            )
            backup_row: BackupRow = {
                "id": image_id,
                "server_id": row["id"],
                "project_id": call.identity.project_id,
                "kind": fields["backup_type"],
                "created_us": self._service.now_us(),
            }
            await rows.insert(db, servers.BACKUPS, backup_row)
            parameters = JobParameters(
                image_id=image_id, backup=retention, quiesce=quiesce.applies_to(row)
            )
            await servers.start_action(db, self._service, call, row, action, **parameters)
        if call.microversion >= (2, 45):
            return ApiResponse({"image_id": image_id}, 202)
        return ApiResponse(None, 202, (("Location", call.url("images", image_id)),))
