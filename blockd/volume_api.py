"""Volumes for the services above: functions inside the caller's transaction, as `cinder.volume.API` has them.

Rows change in the caller's transaction; what the ring has to do is a job written in the same one. What a daemon has to do (`open_export`,
`close_export`) has no `db`, may be repeated, and is never called inside a transaction. Whoever asks comes as a context: a volume that is not
his (any more) is not there. Refusals are those of `core.errors`: NotFound, Conflict, Refused, with a message for the caller's client.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from blockd.access import about, allowed, own_project, visible
from blockd.db import attachments, job_queue, references, snapshots, volume_types, volumes
from blockd.operations import create_volume, delete_volume, export_placement, reimage
from blockd.operations.filesystems import Filesystem
from blockd.service import Service
from blockd.states import RESTING, SnapshotEvent, VolumeEvent
from core.api.context import RequestContext
from core.api.fault import refusals
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.image_api import Location

log = logging.getLogger("ringstack.block")

DEFERRED_S = 86_400  # longer than any job that starts or deletes a deferred snapshot


class Volume(msgspec.Struct, frozen=True):
    """A volume. `size_gb` is GiB; `contents_id` is another one after each image that it was given."""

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
    """A volume to be made. `size_gb` is GiB."""

    name: str
    size_gb: int
    image_id: str = ""
    snapshot_id: str = ""
    volume_type: str = ""
    filesystem: Filesystem | None = None  # only for a volume without an image or a snapshot


class Snapshot(msgspec.Struct, frozen=True):
    """A snapshot. `size_gb` is GiB; `location` is where an image that is made of it begins (`imaged.image_api`)."""

    id: str
    status: str
    size_gb: int
    location: Location
    image_properties: Mapping[str, str] = {}


class VolumeAPI:
    """Block storage for services of the same process."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def _asked(self, context: RequestContext, rule: str) -> RequestContext:
        return context.under(self._service.policy, rule)

    async def volume(self, db: Connection, context: RequestContext, volume_id: str) -> Volume:
        """A volume that the caller may see. Raises NotFound."""
        with refusals():
            asked = self._asked(context, "volume:get")
            return await _volume(db, await _allowed(db, asked, volume_id))

    async def create(
        self, db: Connection, context: RequestContext, request: VolumeRequest
    ) -> Volume:
        """A new volume of the caller's project, and the job that makes it.

        Counts against the project's quota, unless the service itself asks. Raises Refused ("OverQuota"), NotFound.
        """
        asked = self._asked(context, "volume:create")
        given = {
            "name": request.name,
            "size": request.size_gb,
            "imageRef": request.image_id,
            "snapshot_id": request.snapshot_id,
            "volume_type": request.volume_type,
        }
        with refusals():
            own = {"project_id": own_project(asked), "user_id": asked.identity.user_id}
            asked.allow(of=own)
            row = await create_volume.begin(
                db, self._service, asked, given, filesystem=request.filesystem
            )
            return await _volume(db, row)

    async def delete(self, db: Connection, context: RequestContext, volume_id: str) -> None:
        """Begin to remove a volume of the caller's, whether it is still being made or not.

        Nothing when it is gone, another project's by now (whatever the caller may do there), attached to something else, or has
        snapshots: what anybody names stays. One that is only busy goes when that is over.
        """
        await delete_volume.let_go(db, self._service, context, volume_id)

    async def extend(
        self, db: Connection, context: RequestContext, volume_id: str, size_gb: int
    ) -> None:
        """Begin to enlarge a volume, attached or not; nothing when it is as large already. Raises NotFound, Refused.

        Its size tells whether that has ended well: one that could not be enlarged is what it was.
        """
        asked = self._asked(context, "volume:extend")
        with refusals():
            row = await _allowed(db, asked, volume_id)
            if row["size"] < size_gb:
                await volumes.begin(db, self._service, row, VolumeEvent.EXTEND)
                wait_s, job = await references.patience_s(db, row["engine_id"]), "volume.extend"
                await job_queue.add(
                    db,
                    self._service,
                    asked,
                    job,
                    volume_id,
                    deadline_s=wait_s,
                    size=size_gb,
                    unmarked=True,
                )

    async def attachment_create(
        self, db: Connection, context: RequestContext, volume_id: str, server_id: str
    ) -> str:
        """Reserve a volume for a server; the attachment's id. The volume may still be being made.

        Each call is a new attachment. Raises NotFound, Refused: another has it, or its state forbids it.
        """
        asked = self._asked(context, "volume:attachment_create")
        with refusals():
            volume = await _allowed(db, asked, volume_id)
            if volume["multiattach"] and volume["bootable"]:
                asked.allow("volume:multiattach_bootable_volume", of=about(volume))
            row = await attachments.reserve(
                db, self._service, volume, instance_id=server_id, unmade=True
            )
        return str(row["id"])

    async def open_export(self, attachment_id: str, host: str, device: str) -> dict[str, Any]:
        """Have a daemon serve the volume to a host as `device` (`vdb`); what `attachment_connected` is to remember.

        Outside any transaction. Raises NotFound, Unavailable (also while the volume is being made).
        """
        with refusals():
            async with self._service.database.read() as db:
                row = await attachments.get(db, attachment_id)
                volume = await volumes.get(db, row["volume_id"])
            return await attachments.connect(self._service, volume, row, _connector(host, device))

    async def attachment_connected(
        self, db: Connection, attachment_id: str, host: str, device: str, export: dict[str, Any]
    ) -> dict[str, Any]:
        """Remember what `open_export` gave; the connection info for the host.

        Raises NotFound when the attachment is over, Unavailable when the export has to be opened again.
        """
        with refusals():
            row = await attachments.get(db, attachment_id)
            await attachments.connected(db, self._service, row, _connector(host, device), export)
        return attachments.info_of(export["connection"])

    async def without_way(self, db: Connection, attachment_ids: Sequence[str]) -> set[str]:
        """Of these attachments those that no daemon serves: the node that did has died."""
        found = await rows.filter_in(db, attachments.TABLE, "id", attachment_ids)
        return {row["id"] for row in found if row["connection"] is None}

    async def attachment_complete(self, db: Connection, attachment_id: str) -> None:
        """The machine has it: the volume is in use. Raises NotFound."""
        with refusals():
            await attachments.complete(db, self._service, await attachments.get(db, attachment_id))

    async def close_export(self, attachment_id: str, host: str = "") -> None:
        """Have no daemon serve it any more, to the `host` it was for; nothing when the attachment is over.

        Outside any transaction. Raises Unavailable.
        """
        async with self._service.database.read() as db:
            row = await rows.by_id(db, attachments.TABLE, attachment_id)
        if row is not None:
            await export_placement.close_export(self._service, row, host)

    async def attachments_leave(self, db: Connection, attachment_ids: Sequence[str]) -> None:
        """A server is going: of these, none that is still on its way is served to it any more."""
        await attachments.leave(db, attachment_ids)

    async def attachment_replace(self, db: Connection, attachment_id: str) -> str:
        """The same server has the volume somewhere else from now on: a new attachment, with no moment between in which it is free.

        Its export is closed already. Raises NotFound.
        """
        with refusals():
            row = await attachments.get(db, attachment_id)
            return str((await attachments.replace(db, self._service, row))["id"])

    async def attachment_delete(self, db: Connection, attachment_id: str) -> None:
        """The attachment is over (its export is closed already); nothing when it is gone."""
        row = await rows.by_id(db, attachments.TABLE, attachment_id)
        if row is not None:
            await attachments.remove(db, self._service, row)

    async def snapshot(self, db: Connection, context: RequestContext, snapshot_id: str) -> Snapshot:
        """A snapshot that the caller may see. Raises NotFound."""
        asked = self._asked(context, "volume:get_snapshot")
        with refusals():
            row = await allowed(db, asked, snapshots.TABLE, snapshot_id, "Snapshot")
            return _snapshot(row, await volumes.get(db, row["volume_id"]))

    async def snapshot_create(
        self,
        db: Connection,
        context: RequestContext,
        volume_id: str,
        name: str,
        *,
        deferred: bool = False,
    ) -> Snapshot:
        """Begin a snapshot of a volume, attached or not. Raises NotFound, Refused ("OverQuota").

        A `deferred` snapshot counts against the quota at once, but waits for `snapshots_start`.
        """
        asked = self._asked(context, "volume:create_snapshot")
        with refusals():
            volume = await _allowed(db, asked, volume_id)
            given = {"name": name}
            delay_s = DEFERRED_S if deferred else 0
            row = await snapshots.create(db, self._service, asked, volume, given, delay_s=delay_s)
            return _snapshot(row, volume)

    async def snapshots_start(self, db: Connection, snapshot_ids: Sequence[str]) -> None:
        """Take deferred snapshots now. Snapshots that are taken or deleted are skipped."""
        for snapshot_id in snapshot_ids:
            await job_queue.hurry(db, self._service, snapshot_id, "snapshot.create")

    async def snapshot_delete(
        self, db: Connection, context: RequestContext, snapshot_id: str
    ) -> None:
        """Begin to remove a snapshot, whether it is still being taken or not.

        Nothing when it is gone, or something else is being done with it: what anybody uses stays.
        """
        row = await rows.by_id(db, snapshots.TABLE, snapshot_id)
        asked = self._asked(context, "volume:delete_snapshot")
        if row is None or row["status"] == "deleting" or not visible(asked, row):
            return
        try:
            asked.allow(of=about(row))
            await snapshots.delete(db, self._service, asked, row, SnapshotEvent.GIVE_UP)
        except Refused as error:
            log.info("snapshot %s stays: %s", snapshot_id, error.message)

    async def check_reimage(
        self, db: Connection, context: RequestContext, volume_id: str, image_id: str
    ) -> None:
        """Raise now what `reimage` would, once the one server that has the volume has let go of the way to it: NotFound, Refused."""
        asked = self._asked(context, "volume:reimage")
        with refusals():
            row = await _allowed(db, asked, volume_id)
            await reimage.fitting_image(db, self._service, asked, row, image_id)
            volumes.check_status(row, *RESTING, "error")
        if len(await volumes.attachments_of(db, volume_id)) > 1:
            raise Refused("Shared", f"Volume {volume_id} is attached to several servers.")

    async def reimage(
        self, db: Connection, context: RequestContext, volume_id: str, image_id: str
    ) -> str:
        """Begin to write a volume anew from an image; it is `downloading` meanwhile. Raises NotFound, Refused (too large an image).

        A server may hold it, as long as no host is told the way to it. Returns the `contents_id` that it has if that ends well;
        otherwise it is what it was.
        """
        asked = self._asked(context, "volume:reimage")
        with refusals():
            row = await _allowed(db, asked, volume_id)
            asked.allow("volume:reimage_reserved", of=about(row))
            return await reimage.begin(
                db, self._service, asked, row, image_id, reserved=True, unmarked=True
            )

    async def give_up_reimage(
        self, db: Connection, context: RequestContext, contents_id: str
    ) -> None:
        """The volume that `reimage` has promised these contents does not get them any more; nothing when it has them."""
        await reimage.call_off(db, self._service, context, contents_id)


async def _allowed(db: Connection, context: RequestContext, volume_id: str) -> Row:
    return await allowed(db, context, volumes.TABLE, volume_id, "Volume")


async def _volume(db: Connection, row: Row) -> Volume:
    kind = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    return Volume(
        id=row["id"],
        status=row["status"],
        size_gb=row["size"],
        bootable=row["bootable"],
        multiattach=row["multiattach"],
        name=row["name"] or "",
        project_id=row["project_id"],
        volume_type=kind["name"] if kind else "",
        image_properties=row["image_metadata"] or {},
        contents_id=row["engine_id"],
    )


def _snapshot(row: Row, parent: Row) -> Snapshot:
    place = Location(row["engine_id"], row["engine_snapshot_id"])
    about = parent["image_metadata"] or {}
    return Snapshot(row["id"], row["status"], row["size"], place, about)


def _connector(host: str, device: str) -> Row:
    return {"host": host, "mountpoint": f"/dev/{device.removeprefix('/dev/')}"}
