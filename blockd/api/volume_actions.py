"""Volume actions at `POST /volumes/{id}/action`.

They include extend, retype, revert, reimage, set bootable, upload, reset status and force delete.
"""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from blockd.access import policy_target
from blockd.api.attach_actions import AttachActions
from blockd.api.handlers import VolumeHandlers
from blockd.api.image_metadata import ImageMetadata
from blockd.db import attachments, job_queue, quotas, references, snapshots, volume_types, volumes
from blockd.db.quotas import QUOTA
from blockd.operations import (
    create_volume,
    delete_volume,
    export_placement,
    manage_existing,
    reimage,
    upload_to_image,
)
from blockd.operations.copy_volume import get_last_owner
from blockd.schemas import RequiredText
from blockd.states import STATUSES, SnapshotEvent, VolumeEvent
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import NOT_EMPTY, Flag, ShortText, Uuid
from core.api.route import Route
from core.api.validation import closed
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.table import Partial

ADMIN = "volume_extension:volume_admin_actions"


@closed
class Extend(TypedDict):
    """The arguments of `os-extend`."""

    new_size: create_volume.VolumeSize


@closed
class Retype(TypedDict):
    """The arguments of `os-retype`."""

    new_type: RequiredText
    migration_policy: NotRequired[Literal["never", "on-demand"] | None]


@closed
class Revert(TypedDict):
    """The arguments of `revert`."""

    snapshot_id: RequiredText


@closed
class Reimage(TypedDict):
    """The arguments of `os-reimage`."""

    image_id: Uuid
    reimage_reserved: NotRequired[Flag]


@closed
class SetBootable(TypedDict):
    """The arguments of `os-set_bootable`."""

    bootable: Flag


@closed
class SetReadOnly(TypedDict):
    """The arguments of `os-update_readonly_flag`."""

    readonly: Flag


@closed
class CompleteExtend(TypedDict):
    """The arguments of `os-extend_volume_completion`."""

    error: bool


@closed
class Statuses(TypedDict, total=False):
    """The arguments of `os-reset_status`."""

    status: ShortText | None
    attach_status: Literal["attached", "detached"] | None
    migration_status: ShortText | None


Reset = Annotated[Statuses, NOT_EMPTY]


class VolumeActions(VolumeHandlers):
    """Handlers for all volume actions."""

    def routes(self) -> list[Route]:
        """Return the single route, which dispatches on the action named in the body."""
        all_actions = [
            *self._core_actions(),
            *AttachActions(self._service).actions(),
            *ImageMetadata(self._service).actions(),
        ]
        return [Actions("POST", "/volumes/{volume_id}/action", all_actions).route]

    def _core_actions(self) -> list[Action]:
        upload = "volume_extension:volume_actions:upload_image"
        return [
            Action("os-extend", "volume:extend", self.extend, 202, Extend),
            Action("os-retype", "volume:retype", self.retype, 202, Retype),
            Action("revert", "volume:revert_to_snapshot", self.revert, 202, Revert, since=(3, 40)),
            Action("os-reimage", "volume:reimage", self.reimage, 202, Reimage, since=(3, 68)),
            Action("os-set_bootable", "volume:update", self.set_bootable, 200, SetBootable),
            Action(
                "os-update_readonly_flag",
                "volume:update_readonly_flag",
                self.set_readonly,
                202,
                SetReadOnly,
            ),
            Action("os-volume_upload_image", upload, self.upload, 202, upload_to_image.Upload),
            Action("os-reset_status", f"{ADMIN}:reset_status", self.reset, 202, Reset),
            Action("os-force_delete", f"{ADMIN}:force_delete", self.force_delete),
            Action("os-unmanage", "volume_extension:volume_unmanage", self.unmanage),
            Action("os-migrate_volume", f"{ADMIN}:migrate_volume", self.migrate),
            Action(
                "os-migrate_volume_completion", f"{ADMIN}:migrate_volume_completion", self.migrate
            ),
            Action(
                "os-extend_volume_completion",
                f"{ADMIN}:extend_volume_completion",
                self.complete_extend,
                202,
                CompleteExtend,
                since=(3, 71),
            ),
        ]

    async def extend(self, call: ApiRequest) -> None:
        """Extend a volume. From microversion 3.42, the volume may be attached."""
        size = call.body_as(Extend)["new_size"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            allow_attached = call.microversion >= (3, 42)
            volumes.check_status(row, "available", *(["in-use"] if allow_attached else []))
            if row["status"] == "in-use":
                call.allow("volume:extend_attached_volume", of=policy_target(row))
            if size <= row["size"]:
                raise bad_request(
                    "New size for extend must be greater than current size. (current: "
                    f"{row['size']}, extended: {size})."
                )
            type_names = await quotas.type_names(db)
            project_id = row["project_id"]
            await QUOTA.check_amount(db, project_id, "per_volume_gigabytes", size)
            quota_deltas = {"gigabytes": size - row["size"]}
            await quotas.check(
                db, project_id, quota_deltas, type_names.get(row["volume_type_id"], "")
            )
            await volumes.begin(db, self._service, row, VolumeEvent.EXTEND)
            deadline_s = await references.change_deadline_s(db, row["engine_id"])
            job_kind = "volume.extend"
            await job_queue.add(
                db, self._service, call, job_kind, row["id"], deadline_s=deadline_s, size=size
            )

    async def complete_extend(self, call: ApiRequest) -> None:
        """Reject the compute service's completion report for an extend.

        An extend completes before the compute service is notified, so no volume waits for this
        report.
        """
        async with self._database.write() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "extending")
            raise bad_request(f"Volume {row['id']} has no extend operation awaiting completion.")

    async def retype(self, call: ApiRequest) -> None:
        """Change the type of a volume without moving its data.

        A type that would require the data to be rewritten is rejected.
        """
        body = call.body_as(Retype)
        async with self._database.write() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "available", "in-use")
            new_type = await volume_types.get_usable(db, call, body["new_type"])
            if new_type["id"] == row["volume_type_id"]:
                raise bad_request(f"The volume already has type {new_type['name']}.")
            unmet = volume_types.unmet_requirement(new_type)
            if unmet is not None:
                raise bad_request(f"No backend matches the volume type: {unmet}.")
            if (new_type["encryption"] is not None) != row["encrypted"]:
                raise bad_request(
                    "Retype between encrypted and unencrypted types is not possible: copy the "
                    "volume."
                )
            old_type = await volume_types.find(db, row["volume_type_id"])
            new_settings = volume_types.storage_settings(new_type)
            if old_type is not None and volume_types.storage_settings(old_type) != new_settings:
                raise bad_request(
                    "Retype between types with different storage settings is not possible: "
                    "copy the volume."
                )
            multiattach = volume_types.allows_multiattach(new_type)
            if row["status"] == "in-use" and multiattach != row["multiattach"]:
                raise bad_request(
                    "The multiattach setting of an attached volume cannot be changed."
                )
            type_name = new_type["name"]
            quota_deltas = {f"volumes_{type_name}": 1, f"gigabytes_{type_name}": row["size"]}
            await quotas.check(db, row["project_id"], quota_deltas)
            await volumes.update(
                db, self._service, row["id"], volume_type_id=new_type["id"], multiattach=multiattach
            )

    async def revert(self, call: ApiRequest) -> None:
        """Revert a volume to its latest snapshot."""
        async with self._database.read() as db:
            row, _ = await self._get_revert_rows(db, call)
        owner = await get_last_owner(self._service.volumes, row["engine_id"])
        async with self._database.write() as db:
            row, newest = await self._get_revert_rows(db, call)
            await volumes.begin(db, self._service, row, VolumeEvent.REVERT)
            await snapshots.begin(db, self._service, newest, SnapshotEvent.REVERT)
            await job_queue.add(
                db,
                self._service,
                call,
                "volume.revert",
                row["id"],
                deadline_s=await references.change_deadline_s(db, row["engine_id"]),
                snapshot_id=newest["id"],
                engine_snapshot_id=newest["engine_snapshot_id"],
                owner=owner,
            )

    async def _get_revert_rows(
        self, db: Connection, call: ApiRequest
    ) -> tuple[VolumeRow, SnapshotRow]:
        """Return the volume and its latest snapshot, which must be the requested one.

        Raises:
            Fault: 400 if the snapshot is unsuitable, 409 if either is not available.
        """
        snapshot_id = call.body_as(Revert)["snapshot_id"]
        row = await self._row(db, call)
        snapshot_rows = await volumes.get_snapshots(db, row["id"])
        newest = snapshot_rows[-1] if snapshot_rows else None
        if newest is None or newest["id"] != snapshot_id:
            raise bad_request(
                f"Specified snapshot {snapshot_id[:80]} is not the latest one of volume "
                f"{row['id']}."
            )
        if newest["size"] != row["size"]:
            raise bad_request("The volume size must be equal to the snapshot size.")
        if row["status"] != "available" or newest["status"] != "available":
            raise Fault(409, "Volume and snapshot must be available to be reverted.")
        if newest["engine_id"] != row["engine_id"]:
            raise bad_request("The volume was reimaged after the snapshot was created.")
        return row, newest

    async def reimage(self, call: ApiRequest) -> None:
        """Replace the contents of a volume with an image."""
        body = call.body_as(Reimage)
        async with self._database.write() as db:
            row = await self._row(db, call)
            reserved = body.get("reimage_reserved", False)
            if reserved:
                call.allow("volume:reimage_reserved", of=policy_target(row))
            await reimage.begin(db, self._service, call, row, body["image_id"], reserved=reserved)

    async def set_bootable(self, call: ApiRequest) -> None:
        """Set whether servers can boot from the volume."""
        bootable = call.body_as(SetBootable)["bootable"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            await volumes.update(db, self._service, row["id"], bootable=bootable)

    async def set_readonly(self, call: ApiRequest) -> None:
        """Set whether attachments of the volume are read-only."""
        read_only = call.body_as(SetReadOnly)["readonly"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            volumes.check_status(row, "available")
            await volumes.update(db, self._service, row["id"], read_only=read_only)

    async def upload(self, call: ApiRequest) -> JsonObject:
        """Upload the volume as an image."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            body = call.body_as(upload_to_image.Upload)
            return await upload_to_image.begin(db, self._service, call, row, body)

    async def reset(self, call: ApiRequest) -> None:
        """Reset the status, attach status or migration status of a volume."""
        body = call.body_as(Reset)
        changes: Partial[VolumeRow] = {}
        if (status := body.get("status")) is not None:
            if status.lower() not in STATUSES:
                raise bad_request(f"Must specify a valid status: {status[:80]}")
            changes["status"] = status.lower()
        if "migration_status" in body:
            migration_status = body["migration_status"]
            changes["migration_status"] = (
                None
                if migration_status is None or migration_status == "none"
                else migration_status[:64]
            )
        detached = body.get("attach_status") == "detached"
        async with self._database.read() as db:
            row = await self._row(db, call)
            attachment_rows = await volumes.get_attachments(db, row["id"]) if detached else []
            await attachments.check_not_used_by_server(db, self._service, call, *attachment_rows)
        # Close each export, so that no client writes through a deleted attachment.
        for attachment_row in attachment_rows:
            await export_placement.close_export(self._service, attachment_row)
        async with self._database.write() as db:
            for attachment_row in attachment_rows:
                await attachments.remove(db, self._service, attachment_row)
            if changes.get("status", "deleting") != "deleting":
                await job_queue.cancel_queued(db, row["id"], "volume.delete")
                await job_queue.check_idle(db, row["group_id"] or "", "group.delete")
            await volumes.update(db, self._service, row["id"], **changes)

    async def force_delete(self, call: ApiRequest) -> None:
        """Delete a volume regardless of its status."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await delete_volume.begin(db, self._service, call, row, force=True)

    async def unmanage(self, call: ApiRequest) -> None:
        """Unmanage a volume. It stays in the volume engine and can be managed again."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await manage_existing.unmanage_volume(db, row)

    async def migrate(self, call: ApiRequest) -> None:
        """Reject a migration with 501.

        There is only one backend, and the ring moves data automatically.
        """
        async with self._database.read() as db:
            await self._row(db, call)
        raise Fault(
            501,
            "Volume migration is not supported: there is only one backend, and the ring "
            "rebalances its data.",
        )
