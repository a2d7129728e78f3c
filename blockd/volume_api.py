"""In-process volume API for other services, modelled on `cinder.volume.API`.

Methods change rows in the caller's transaction, and queue jobs for storage operations in the same
transaction.

`open_export` and `close_export` call a block daemon, and `limit_history` calls the object store.
They take no `db`, are idempotent, and must not be called inside a transaction.

The request context identifies the caller, and a volume that the caller does not own is treated as
missing. Errors are NotFound, Conflict and Refused from `core.errors`, with messages suitable for
the caller's client.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import msgspec

from blockd.access import caller_project_id, get_authorized_row, policy_target
from blockd.db import attachments, job_queue, references, snapshots, volume_types, volumes
from blockd.db.quotas import DEFAULTS, QUOTA
from blockd.operations import create_volume, delete_volume, export_placement, reimage
from blockd.operations.filesystems import Filesystem
from blockd.operations.live_migration import AttachmentMigration
from blockd.schemas import CommonFields, VolumeFields
from blockd.service import Service
from blockd.states import IDLE_STATUSES, SnapshotEvent, VolumeEvent
from blockd.tables.attachment import Connector
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import faults_as_errors
from core.api.visibility import is_visible
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from imaged.image_api import Location
from volume.contract import VolumeInfo

log = logging.getLogger("ringstack.block")

DEFERRED_DELAY_S = 86_400  # Longer than any job that starts or deletes a deferred snapshot.


class Volume(msgspec.Struct, frozen=True):
    """A volume as other services see it.

    `size_gb` is in GiB. `contents_id` changes with every reimage.
    """

    id: str
    status: str
    size_gb: int
    bootable: bool = False
    multiattach: bool = False
    name: str = ""
    project_id: str = ""
    volume_type: str = ""
    image_properties: Mapping[str, str] = {}
    contents_id: str = ""


class VolumeRequest(msgspec.Struct, frozen=True):
    """Parameters for creating a volume. `size_gb` is in GiB."""

    name: str
    size_gb: int
    image_id: str = ""
    snapshot_id: str = ""
    volume_type: str = ""
    # Only for a volume that has no source image or snapshot.
    filesystem: Filesystem | None = None


class Snapshot(msgspec.Struct, frozen=True):
    """A snapshot as other services see it.

    `size_gb` is in GiB. `location` is the source for an image created from the snapshot (see
    `imaged.image_api`).
    """

    id: str
    status: str
    size_gb: int
    location: Location
    image_properties: Mapping[str, str] = {}


class VolumeAPI:
    """Block storage API for services in the same process."""

    quota, quota_names = QUOTA, tuple(DEFAULTS)

    def __init__(self, service: Service) -> None:
        self._service = service
        self.migration = AttachmentMigration(service)

    def _context_for_rule(self, context: RequestContext, rule: str) -> RequestContext:
        return context.with_policy(self._service.policy, rule)

    async def volume(self, db: Connection, context: RequestContext, volume_id: str) -> Volume:
        """Return a volume that the caller may see, or raise NotFound."""
        with faults_as_errors():
            block_context = self._context_for_rule(context, "volume:get")
            return await _to_volume(db, await _get_authorized_volume(db, block_context, volume_id))

    async def limit_history(self, volume_id: str, limit_bytes: int | None) -> VolumeInfo:
        """Limit a volume's history as `Volumes.limit_history` does, without checking access.

        Raises:
            NotFound: The volume does not exist, or is still being created.
        """
        async with self._service.database.read() as db:
            with faults_as_errors():
                row = await volumes.get(db, volume_id)
        return await self._service.volumes.limit_history(row["engine_id"], limit_bytes)

    async def create(
        self, db: Connection, context: RequestContext, request: VolumeRequest
    ) -> Volume:
        """Create a volume in the caller's project and queue its creation job.

        The volume counts against the project's quota, unless the caller is the service identity.

        Raises:
            Refused: The request is invalid or exceeds the quota (code "OverQuota").
            NotFound: The source or type does not exist.
        """
        block_context = self._context_for_rule(context, "volume:create")
        body: VolumeFields = {
            "name": request.name,
            "size": request.size_gb,
            "imageRef": request.image_id,
            "snapshot_id": request.snapshot_id,
            "volume_type": request.volume_type,
        }
        with faults_as_errors():
            target = {
                "project_id": caller_project_id(block_context),
                "user_id": block_context.identity.user_id,
            }
            block_context.allow(of=target)
            row = await create_volume.begin(
                db, self._service, block_context, body, filesystem=request.filesystem
            )
            return await _to_volume(db, row)

    async def delete(self, db: Connection, context: RequestContext, volume_id: str) -> None:
        """Start deleting one of the caller's volumes, even if it is still being created.

        Do nothing if the volume is gone or attached, belongs to a group, or is being migrated. Also
        do nothing if it now belongs to another project, regardless of the caller's roles there.

        Snapshots prevent the deletion of a user's volume. If the caller is the service identity,
        the deletion uses `cascade` and `force`: it also deletes the snapshots, and ignores the
        volume's status and incomplete attachments.

        If only pending jobs or snapshot deletions block the deletion, a job retries it later.
        """
        await delete_volume.delete_if_unreferenced(db, self._service, context, volume_id)

    async def extend(
        self, db: Connection, context: RequestContext, volume_id: str, size_gb: int
    ) -> None:
        """Start extending a volume, attached or not, unless it is already large enough.

        The caller checks the size to detect success, because a failed extend leaves the volume
        unchanged.

        Raises:
            NotFound: The volume does not exist.
            Refused: The volume cannot be extended.
        """
        block_context = self._context_for_rule(context, "volume:extend")
        with faults_as_errors():
            row = await _get_authorized_volume(db, block_context, volume_id)
            if row["size"] < size_gb:
                await volumes.begin(db, self._service, row, VolumeEvent.EXTEND)
                deadline_s = await references.change_deadline_s(db, row["engine_id"])
                await job_queue.add(
                    db,
                    self._service,
                    block_context,
                    "volume.extend",
                    volume_id,
                    deadline_s=deadline_s,
                    size=size_gb,
                    unmarked=True,
                )

    async def attachable_volume(
        self, db: Connection, context: RequestContext, volume_id: str
    ) -> Volume:
        """Return a volume that policy allows the caller to attach, or raise Refused."""
        block_context = self._context_for_rule(context, "volume:attachment_create")
        with faults_as_errors():
            return await _to_volume(db, await _get_authorized_volume(db, block_context, volume_id))

    async def attachment_connection(self, db: Connection, attachment_id: str) -> JsonObject | None:
        """Return an attachment's connection info: empty without an export, None if it has ended."""
        row = await rows.by_id(db, attachments.TABLE, attachment_id)
        return None if row is None else attachments.flatten_connection(row["connection"])

    async def attachment_create(
        self, db: Connection, context: RequestContext, volume_id: str, server_id: str | None
    ) -> str:
        """Reserve a volume for a server or a bare-metal node (None); return the attachment's ID.

        The volume may still be `creating`. Every call creates a new attachment.

        Raises:
            NotFound: The volume does not exist.
            Refused: The volume is attached elsewhere or its status forbids it.
        """
        block_context = self._context_for_rule(context, "volume:attachment_create")
        with faults_as_errors():
            volume = await _get_authorized_volume(db, block_context, volume_id)
            if volume["multiattach"] and volume["bootable"]:
                block_context.allow("volume:multiattach_bootable_volume", of=policy_target(volume))
            row = await attachments.reserve(
                db, self._service, volume, instance_id=server_id, allow_creating=True
            )
        return row["id"]

    async def open_export(self, attachment_id: str, host: str, device: str) -> attachments.Export:
        """Export the volume to a host as `device`, such as `vdb`.

        Call this outside any transaction, and pass the result to `attachment_connected`.

        Raises:
            NotFound: The attachment has ended.
            Unavailable: The daemon is unreachable or the volume is still being created.
        """
        with faults_as_errors():
            async with self._service.database.read() as db:
                row = await attachments.get(db, attachment_id)
                volume = await volumes.get(db, row["volume_id"])
            return await attachments.connect(self._service, volume, row, _connector(host, device))

    async def attachment_connected(
        self, db: Connection, attachment_id: str, host: str, device: str, export: attachments.Export
    ) -> JsonObject:
        """Record the result of `open_export` and return the host's connection info.

        Raises:
            NotFound: The attachment has ended.
            Unavailable: The export must be opened again.
        """
        with faults_as_errors():
            row = await attachments.get(db, attachment_id)
            await attachments.record_connection(
                db, self._service, row, _connector(host, device), export
            )
        return attachments.flatten_connection(export["connection"])

    async def attachments_without_export(
        self, db: Connection, attachment_ids: Sequence[str]
    ) -> set[str]:
        """Return the IDs of attachments that have no export, such as after node failure."""
        attachment_rows = await rows.filter_in(db, attachments.TABLE, "id", attachment_ids)
        return {row["id"] for row in attachment_rows if row["connection"] is None}

    async def attachment_complete(self, db: Connection, attachment_id: str) -> None:
        """Mark an attachment as attached and its volume as in use, or raise NotFound."""
        with faults_as_errors():
            await attachments.complete(db, self._service, await attachments.get(db, attachment_id))

    async def close_export(self, attachment_id: str, host: str = "") -> None:
        """Close an attachment's export to `host`, unless the attachment is gone.

        Call this outside any transaction.

        Raises:
            Unavailable: The block daemon is unreachable.
        """
        async with self._service.database.read() as db:
            row = await rows.by_id(db, attachments.TABLE, attachment_id)
        if row is not None:
            await export_placement.close_export(self._service, row, host)

    async def attachments_expire(self, db: Connection, attachment_ids: Sequence[str]) -> None:
        """Expire the pending attachments of a server that is being deleted."""
        await attachments.expire_pending(db, attachment_ids)

    async def attachment_replace(self, db: Connection, attachment_id: str) -> str:
        """Replace an attachment when its server moves, and return the new ID.

        The volume is never free in between. The old export must already be closed.

        Raises:
            NotFound: The attachment does not exist.
        """
        with faults_as_errors():
            row = await attachments.get(db, attachment_id)
            return (await attachments.replace(db, self._service, row))["id"]

    async def attachment_delete(self, db: Connection, attachment_id: str) -> None:
        """Delete an attachment whose export is closed. Do nothing if it is gone."""
        row = await rows.by_id(db, attachments.TABLE, attachment_id)
        if row is not None:
            await attachments.remove(db, self._service, row)

    async def snapshot(self, db: Connection, context: RequestContext, snapshot_id: str) -> Snapshot:
        """Return a snapshot that the caller may see, or raise NotFound."""
        block_context = self._context_for_rule(context, "volume:get_snapshot")
        with faults_as_errors():
            row = await get_authorized_row(
                db, block_context, snapshots.TABLE, snapshot_id, "Snapshot"
            )
            return _to_snapshot(row, await volumes.get(db, row["volume_id"]))

    async def snapshot_create(
        self,
        db: Connection,
        context: RequestContext,
        volume_id: str,
        name: str,
        *,
        deferred: bool = False,
    ) -> Snapshot:
        """Start a snapshot of a volume, attached or not.

        A `deferred` snapshot counts against the quota immediately, but waits for `snapshots_start`.

        Raises:
            NotFound: The volume does not exist.
            Refused: The status forbids it or the quota is exceeded (code "OverQuota").
        """
        block_context = self._context_for_rule(context, "volume:create_snapshot")
        with faults_as_errors():
            volume = await _get_authorized_volume(db, block_context, volume_id)
            body: CommonFields = {"name": name}
            delay_s = DEFERRED_DELAY_S if deferred else 0
            row = await snapshots.create(
                db, self._service, block_context, volume, body, delay_s=delay_s
            )
            return _to_snapshot(row, volume)

    async def snapshots_start(self, db: Connection, snapshot_ids: Sequence[str]) -> None:
        """Take deferred snapshots now. Snapshots that are taken or deleted are skipped."""
        for snapshot_id in snapshot_ids:
            await job_queue.run_now(db, self._service, snapshot_id, "snapshot.create")

    async def snapshot_delete(
        self, db: Connection, context: RequestContext, snapshot_id: str
    ) -> None:
        """Start deleting a snapshot, even if it is still being created.

        Do nothing if the snapshot is gone or another operation is using it.
        """
        row = await rows.by_id(db, snapshots.TABLE, snapshot_id)
        block_context = self._context_for_rule(context, "volume:delete_snapshot")
        if (
            row is None
            or row["status"] == "deleting"
            or not is_visible(block_context, row["project_id"])
        ):
            return
        try:
            block_context.allow(of=policy_target(row))
            await snapshots.delete(
                db, self._service, block_context, row, SnapshotEvent.DELETE_BY_SERVICE
            )
        except Refused as error:
            log.info("snapshot %s was not deleted: %s", snapshot_id, error.message)

    async def check_reimage(
        self, db: Connection, context: RequestContext, volume_id: str, image_id: str
    ) -> None:
        """Check in advance that `reimage` will accept a volume, without changing anything.

        Call this while the server is still connected to the volume. Unlike `reimage`, this check
        ignores that connection.

        Raises:
            NotFound: The volume does not exist.
            Refused: The image or status is unsuitable, or several servers use the volume.
        """
        block_context = self._context_for_rule(context, "volume:reimage")
        with faults_as_errors():
            row = await _get_authorized_volume(db, block_context, volume_id)
            await reimage.get_validated_image(db, self._service, block_context, row, image_id)
            volumes.check_status(row, *IDLE_STATUSES, "error")
        if len(await volumes.get_attachments(db, volume_id)) > 1:
            raise Refused("Shared", f"Volume {volume_id} is attached to several servers.")

    async def reimage(
        self, db: Connection, context: RequestContext, volume_id: str, image_id: str
    ) -> str:
        """Start reimaging a volume, which has the status `downloading` meanwhile.

        A server may have reserved the volume, but no host may be connected to it. A failed reimage
        leaves the volume unchanged.

        Returns:
            The `contents_id` that the volume will have on success.

        Raises:
            NotFound: The volume does not exist.
            Refused: The volume cannot be reimaged, for example because the image is too large.
        """
        block_context = self._context_for_rule(context, "volume:reimage")
        with faults_as_errors():
            row = await _get_authorized_volume(db, block_context, volume_id)
            block_context.allow("volume:reimage_reserved", of=policy_target(row))
            return await reimage.begin(
                db, self._service, block_context, row, image_id, reserved=True, unmarked=True
            )

    async def cancel_reimage(
        self, db: Connection, context: RequestContext, contents_id: str
    ) -> None:
        """Cancel the reimage that returned `contents_id`, unless it has completed."""
        await reimage.cancel(db, self._service, context, contents_id)


async def _get_authorized_volume(
    db: Connection, context: RequestContext, volume_id: str
) -> VolumeRow:
    return await get_authorized_row(db, context, volumes.TABLE, volume_id, "Volume")


async def _to_volume(db: Connection, row: VolumeRow) -> Volume:
    type_row = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    return Volume(
        id=row["id"],
        status=row["status"],
        size_gb=row["size"],
        bootable=row["bootable"],
        multiattach=row["multiattach"],
        name=row["name"] or "",
        project_id=row["project_id"],
        volume_type=type_row["name"] if type_row else "",
        image_properties=row["image_metadata"] or {},
        contents_id=row["engine_id"],
    )


def _to_snapshot(row: SnapshotRow, parent: VolumeRow) -> Snapshot:
    location = Location(row["engine_id"], row["engine_snapshot_id"])
    image_properties = parent["image_metadata"] or {}
    return Snapshot(row["id"], row["status"], row["size"], location, image_properties)


def _connector(host: str, device: str) -> Connector:
    return {"host": host, "mountpoint": f"/dev/{device.removeprefix('/dev/')}"}
