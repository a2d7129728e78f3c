"""Database access for attachments, and their effect on the volume status.

A volume is `reserved` or `attaching` while an attachment is pending, and `in-use` while at least
one attachment is attached.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TypedDict, Unpack

from blockd.contract import ExportInfo, Limits
from blockd.db import job_queue, volume_types, volumes
from blockd.fault import resource_not_found
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import IDLE_STATUSES, AttachmentEvent, VolumeEvent
from blockd.tables import attachment
from blockd.tables.attachment import AttachmentRow, ConnectionInfo, Connector
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import Fault, bad_request
from core.errors import Unavailable
from core.json_types import JsonObject
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = attachment.attachment
# Seconds that a client may take between announcing an attachment and completing it.
ATTACH_TIMEOUT_S = 3600
# Volume statuses in which the contents are not being replaced.
CONNECTABLE = frozenset({*IDLE_STATUSES, "extending", "error_extending", "uploading", "backing-up"})


class Export(TypedDict):
    """An open export. `engine_id` is the volume's ID in the volume engine."""

    engine_id: str
    connection: ConnectionInfo


async def expire_pending(db: Connection, attachment_ids: Sequence[str]) -> None:
    """Mark the given attachments as expired if they are still pending."""
    event = AttachmentEvent.EXPIRED.value
    pending = TABLE.c.id.in_(attachment_ids), TABLE.c.status.in_(event.sources)
    await rows.update_where(db, TABLE, {"status": event.to}, *pending)


async def check_not_used_by_server(
    db: Connection, service: Service, context: RequestContext, *attachment_rows: AttachmentRow
) -> None:
    """Raise a 409 Fault if a non-service caller changes a server's attachment.

    Only the compute service may connect, complete or detach an attachment that a server uses
    (CVE-2023-2088).

    The compute service is consulted for every attachment, because `instance_id` is supplied by the
    client.
    """
    if not context.is_allowed("service_role"):
        attachment_ids = [row["id"] for row in attachment_rows]
        await service.callbacks.notify(db, "attachment", Event.BEFORE_DELETE, attachment_ids)


async def get(db: Connection, attachment_id: str) -> AttachmentRow:
    """Return an attachment row without an access check, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, attachment_id)
    if row is None:
        raise resource_not_found("Volume attachment", attachment_id[:80])
    return row


def new_row(
    service: Service, volume: VolumeRow, **columns: Unpack[Partial[AttachmentRow]]
) -> AttachmentRow:
    """Build an attachment row for a volume. `columns` overrides the defaults."""
    return {
        "id": service.new_id(),
        "volume_id": volume["id"],
        "sole_volume_id": None if volume["multiattach"] else volume["id"],
        "project_id": volume["project_id"],
        "instance_id": None,
        "host": None,
        "mountpoint": None,
        "mode": "rw",
        "status": "reserved",
        "connector": None,
        "connection": None,
        "created_us": service.now_us(),
        "attached_us": None,
        **columns,
    }


def _is_attachable(status: str, *, allow_creating: bool) -> bool:
    return status == "available" or (allow_creating and status == "creating")


async def reserve(
    db: Connection,
    service: Service,
    volume: VolumeRow,
    *,
    mode: str = "rw",
    instance_id: str | None = None,
    allow_creating: bool = False,
) -> AttachmentRow:
    """Create a reserved attachment for a volume that can accept one.

    If `allow_creating` is True, the volume may still be `creating`.

    Raises:
        Fault: 400 if the volume is unavailable, or is read-only and `mode` is "rw".
    """
    shared = volume["multiattach"] and volume["status"] in IDLE_STATUSES
    status_allowed = _is_attachable(volume["status"], allow_creating=allow_creating)
    if not shared and (not status_allowed or await volumes.get_attachments(db, volume["id"])):
        raise bad_request(
            f"Volume {volume['id']} status must be available to reserve, but the current "
            f"status is {volume['status']}."
        )
    others = await volumes.get_attachments(db, volume["id"]) if shared else []
    if any(map(export_placement.migration_target_of, others)):
        raise bad_request(
            f"Volume {volume['id']} belongs to a server that is being live-migrated. Retry when "
            "the migration has ended."
        )
    if mode == "rw" and volume["read_only"]:
        raise bad_request(f"Volume {volume['id']} is read-only.")
    row = new_row(service, volume, mode=mode, instance_id=instance_id)
    await rows.insert(db, TABLE, row)
    await volumes.transition(db, service, volume["id"], VolumeEvent.ATTACHMENTS_CHANGED)
    return row


async def schedule_expiry(
    db: Connection, service: Service, context: RequestContext, row: AttachmentRow
) -> None:
    """Queue a job that expires the attachment unless it is completed within a day."""
    await job_queue.add(
        db, service, context, "attachment.expire", row["id"], delay_s=24 * ATTACH_TIMEOUT_S
    )


async def abandon_attachment(service: Service, row: AttachmentRow) -> None:
    """Close and delete an attachment that was never returned to a client.

    If the daemon that may export it is unreachable, the expiry job does the cleanup.
    """
    try:
        await export_placement.close_export(service, row)
    except Unavailable:
        async with service.database.write() as db:
            await expire_pending(db, [row["id"]])
            await job_queue.run_now(db, service, row["id"], "attachment.expire")
        return
    async with service.database.write() as db:
        await remove(db, service, row)


async def replace(db: Connection, service: Service, row: AttachmentRow) -> AttachmentRow:
    """Replace an attachment with a new reserved one for the same server, and return the new row.

    The old attachment's export must already be closed. Both changes happen in one transaction, so
    no other client can reserve the volume in between. The volume's status is not checked.
    """
    volume = await volumes.get(db, row["volume_id"])
    replacement = new_row(service, volume, mode=row["mode"], instance_id=row["instance_id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await rows.insert(db, TABLE, replacement)
    await volumes.transition(db, service, volume["id"], VolumeEvent.ATTACHMENTS_CHANGED)
    return replacement


async def get_limits(db: Connection, volume: VolumeRow) -> Limits:
    """Return the I/O limits from the QoS specs of a volume's type."""
    type_row = await rows.by_id(db, volume_types.TABLE, volume["volume_type_id"])
    return await volume_types.get_limits(db, type_row, volume["size"]) if type_row else Limits()


async def connect(
    service: Service, volume: VolumeRow, row: AttachmentRow, connector: Connector
) -> Export:
    """Open the export of an attachment.

    Raises:
        Unavailable: The volume is being created or its contents are being replaced.
    """
    # A live migration must finish even if an administrator has reset the volume to `error`.
    is_moving = volume["status"] == "error" and export_placement.migration_target_of(row)
    if volume["status"] not in CONNECTABLE and not is_moving:
        raise Unavailable("NotYet", f"volume {volume['id']} is {volume['status']}: try again")
    read_only = row["mode"] == "ro" or bool(volume["read_only"])
    async with service.database.read() as db:
        limits = await get_limits(db, volume)
    host = connector.get("host") or ""
    opening = export_placement.open_export(
        service, volume, row, host, read_only=read_only, limits=limits
    )
    # Shielded, so that an export opened for a disconnected client is closed again.
    info = await asyncio.shield(opening)
    connection = build_connection_info(volume, row, info, limits)
    return {"engine_id": volume["engine_id"], "connection": connection}


def build_connection_info(
    volume: VolumeRow, row: AttachmentRow, info: ExportInfo, limits: Limits
) -> ConnectionInfo:
    """Build connection info in the format that compute services expect."""
    qos = {
        f"{name}_sec": value
        for name in ("read_iops", "write_iops", "total_iops")
        if (value := getattr(limits, name))
    }
    return {
        "driver_volume_type": "nbd",
        "data": {
            "volume_id": volume["id"],
            "attachment_id": row["id"],
            "export": info.export,
            "node": info.node,
            "via": info.via,
            "host": info.host,
            "port": info.port,
            "tls": info.tls,
            "unix_socket": info.unix_socket,
            "read_only": row["mode"] == "ro" or bool(volume["read_only"]),
            "access_mode": row["mode"],
            "qos_specs": qos or None,
            "encrypted": volume["encrypted"],
            "discard": True,
        },
    }


def flatten_connection(connection: ConnectionInfo | None) -> JsonObject:
    """Flatten connection info to the single level that Nova reads."""
    if not connection:
        return {}
    return {"driver_volume_type": connection["driver_volume_type"], **connection["data"]}


async def record_connection(
    db: Connection, service: Service, row: AttachmentRow, connector: Connector, export: Export
) -> None:
    """Record the connection that `connect` opened, before it is sent to the host.

    Raises:
        Fault: 404 if the attachment has ended.
        Unavailable: Another node has just started to export the volume, or its contents were
            replaced.
    """
    volume = await volumes.get(db, row["volume_id"])
    if volume["status"] not in CONNECTABLE or volume["engine_id"] != export["engine_id"]:
        raise Unavailable("Changed", "the volume's contents are being replaced: try again")
    others = await volumes.get_attachments(db, row["volume_id"])
    connection = export["connection"]
    node = connection["data"]["node"]
    connected_rows = [other for other in others if other["connection"]]
    if any((export_placement.node_of(other) or node) != node for other in connected_rows):
        raise Unavailable("TwoNodes", "the volume is being attached elsewhere: try again")
    changes: Partial[AttachmentRow] = {
        "connector": connector,
        "connection": connection,
        "host": (connector.get("host") or "")[:255] or None,
        "mountpoint": (connector.get("mountpoint") or "")[:255] or row["mountpoint"],
    }
    event = AttachmentEvent.CONNECTED if row["status"] != "attached" else AttachmentEvent.COMPLETED
    if not await rows.transition(db, TABLE, row["id"], event.value, changes):
        raise resource_not_found("Volume attachment", row["id"])
    await volumes.transition(db, service, row["volume_id"], VolumeEvent.ATTACHMENTS_CHANGED)


async def complete(
    db: Connection, service: Service, row: AttachmentRow, **columns: Unpack[Partial[AttachmentRow]]
) -> None:
    """Mark an attachment as attached, or raise a 404 Fault if it has ended."""
    changes: Partial[AttachmentRow] = {"attached_us": service.now_us(), **columns}
    if not await rows.transition(db, TABLE, row["id"], AttachmentEvent.COMPLETED.value, changes):
        raise resource_not_found("Volume attachment", row["id"])
    await volumes.transition(db, service, row["volume_id"], VolumeEvent.ATTACHMENTS_CHANGED)
    await job_queue.end_for(db, row["id"], "attachment.expire")
    await job_queue.end_for(db, row["volume_id"], "volume.unstick", job_queue.DEFERRED_DELETE)


def check_host(volume: VolumeRow, attachment_rows: list[AttachmentRow], host: str | None) -> None:
    """Raise a 400 Fault if a non-multiattach volume is attached to another host."""
    if not volume["multiattach"] and any(
        attachment_row["host"] not in {None, host} for attachment_row in attachment_rows
    ):
        raise bad_request("The volume is being attached to another host.")


async def remove(db: Connection, service: Service, row: AttachmentRow) -> None:
    """Delete an attachment. The volume becomes available if it has no others."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await job_queue.end_for(db, row["id"], "attachment.expire")
    await recompute_status(db, service, row["volume_id"])


async def recompute_status(db: Connection, service: Service, volume_id: str) -> None:
    """Set a volume's status from its attachments, unless another operation is in progress."""
    await volumes.transition(db, service, volume_id, VolumeEvent.ATTACHMENTS_CHANGED)
    if not await volumes.get_attachments(db, volume_id):
        await job_queue.end_for(db, volume_id, "volume.unstick")


def select_attachment(
    attachment_rows: list[AttachmentRow], attachment_id: str | None
) -> AttachmentRow | None:
    """Return the attachment with the given ID, or the only one if no ID is given.

    Raises:
        Fault: 404 if the ID is unknown, 400 if no ID is given and there are several attachments.
    """
    if attachment_id:
        for row in attachment_rows:
            if row["id"] == attachment_id:
                return row
        raise Fault(404, f"Volume attachment {attachment_id[:80]} could not be found.")
    if len(attachment_rows) > 1:
        raise bad_request("The volume has several attachments: specify an attachment ID.")
    return attachment_rows[0] if attachment_rows else None
