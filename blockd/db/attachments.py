"""Attachments in SQL, and how they and a volume's status go together.

A volume is `reserved` or `attaching` while an attachment is on its way, `in-use` while there is one that is attached.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from blockd.contract import ExportInfo, Limits
from blockd.db import job_queue, volume_types, volumes
from blockd.fault import absent
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import RESTING, AttachmentEvent, VolumeEvent
from blockd.tables import attachment
from core.api.context import RequestContext
from core.api.fault import Fault, bad_request
from core.errors import Unavailable
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = attachment.attachment
ATTACH_S = 3600  # how long a client may take between saying that it will attach and doing so
# in which its contents stay what they are
CONNECTABLE = frozenset({*RESTING, "extending", "error_extending", "uploading", "backing-up"})


async def leave(db: Connection, attachment_ids: Sequence[str]) -> None:
    """What is still on its way to where it was to be attached does not arrive any more."""
    event = AttachmentEvent.EXPIRED.value
    coming = TABLE.c.id.in_(attachment_ids), TABLE.c.status.in_(event.sources)
    await rows.update_where(db, TABLE, {"status": event.to}, *coming)


async def check_no_server(
    db: Connection, service: Service, context: RequestContext, *held: Row
) -> None:
    """CVE-2023-2088: what a server uses is connected, completed and detached by Compute, not behind its back. Raises Fault 409.

    Compute is asked about each: `instance_id` is what a client has said.
    """
    if not context.may("service_role"):
        named = [row["id"] for row in held]
        await service.callbacks.notify(db, "attachment", Event.BEFORE_DELETE, named)


async def get(db: Connection, attachment_id: str) -> Row:
    """An attachment, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, attachment_id)
    if row is None:
        raise absent("Volume attachment", attachment_id[:80])
    return row


def new_row(service: Service, volume: Row, **columns: Any) -> Row:
    """An attachment of a volume; `columns` say what is known already."""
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


async def reserve(
    db: Connection,
    service: Service,
    volume: Row,
    *,
    mode: str = "rw",
    instance_id: str | None = None,
    unmade: bool = False,
) -> Row:
    """A new attachment of a volume that has room for one; `unmade`: it may still be being made. Raises Fault 400."""
    shared = volume["multiattach"] and volume["status"] in RESTING
    free = ("available", "creating") if unmade else ("available",)
    known = volume["status"] in free or service.env.quirk("status-not-asked")
    if not shared and (not known or await volumes.attachments_of(db, volume["id"])):
        raise bad_request(
            f"Volume {volume['id']} status must be available to reserve, but the current status is"
            f" {volume['status']}."
        )
    if mode == "rw" and volume["read_only"]:
        raise bad_request(f"Volume {volume['id']} is read-only.")
    row = new_row(service, volume, mode=mode, instance_id=instance_id)
    await rows.insert(db, TABLE, row)
    await volumes.move(db, service, volume["id"], VolumeEvent.ATTACHMENTS_CHANGED)
    return row


async def expire(db: Connection, service: Service, context: RequestContext, row: Row) -> None:
    """One that nobody completes within a day is given up."""
    await job_queue.add(db, service, context, "attachment.expire", row["id"], delay_s=24 * ATTACH_S)


async def give_up(service: Service, row: Row) -> None:
    """End one of which nobody has heard. While the daemon that may serve it is away, that is left to the job that expires it."""
    try:
        await export_placement.close_export(service, row)
    except Unavailable:
        async with service.database.write() as db:
            await leave(db, [row["id"]])
            await job_queue.hurry(db, service, row["id"], "attachment.expire")
        return
    async with service.database.write() as db:
        await remove(db, service, row)


async def replace(db: Connection, service: Service, row: Row) -> Row:
    """A fresh attachment in the place of one whose export is closed: nobody else can take the volume, whatever else is done with it."""
    volume = await volumes.get(db, row["volume_id"])
    fresh = new_row(service, volume, mode=row["mode"], instance_id=row["instance_id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await rows.insert(db, TABLE, fresh)
    await volumes.move(db, service, volume["id"], VolumeEvent.ATTACHMENTS_CHANGED)
    return fresh


async def limits_of(db: Connection, volume: Row) -> Limits:
    """What the QoS specs of a volume's type allow it."""
    kind = await rows.by_id(db, volume_types.TABLE, volume["volume_type_id"])
    return Limits() if kind is None else await volume_types.limits_of(db, kind, volume["size"])


async def connect(
    service: Service, volume: Row, row: Row, connector: dict[str, Any]
) -> dict[str, Any]:
    """Open the export of an attachment: which volume of the library it is (`engine_id`), and what a host needs to reach it.

    Raises Unavailable while the volume is being made or given other contents.
    """
    if volume["status"] not in CONNECTABLE:
        raise Unavailable("NotYet", f"volume {volume['id']} is {volume['status']}: try again")
    read_only = row["mode"] == "ro" or bool(volume["read_only"])
    async with service.database.read() as db:
        limits = await limits_of(db, volume)
    host = str(connector.get("host") or "")
    opening = export_placement.open_export(
        service, volume, row, host, read_only=read_only, limits=limits
    )
    info = await asyncio.shield(opening)  # what is opened for somebody who has gone is closed again
    connection = connection_of(volume, row, info, limits)
    return {"engine_id": volume["engine_id"], "connection": connection}


def connection_of(volume: Row, row: Row, info: ExportInfo, limits: Limits) -> dict[str, Any]:
    """Connection info in the form that compute services know. Pure."""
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


def info_of(connection: Row | None) -> Row:
    """Connection info as Nova reads it: on one level. Pure."""
    if not connection:
        return {}
    return {"driver_volume_type": connection["driver_volume_type"], **connection["data"]}


async def connected(
    db: Connection, service: Service, row: Row, connector: dict[str, Any], export: Row
) -> None:
    """Remember that a host is told the way that `connect` has opened. Raises NotFound when the attachment is over.

    Raises Unavailable when another node has just begun to serve the volume, or it has other contents by now.
    """
    volume = await volumes.get(db, row["volume_id"])
    if volume["status"] not in CONNECTABLE or volume["engine_id"] != export["engine_id"]:
        raise Unavailable("Changed", "the volume is being given other contents: try again")
    others = await volumes.attachments_of(db, row["volume_id"])
    connection = export["connection"]
    node = connection["data"]["node"]
    told = [one for one in others if one["connection"]]
    if any((export_placement.node_of(one) or node) != node for one in told):
        raise Unavailable("TwoNodes", "the volume is being attached elsewhere: try again")
    changes = {
        "connector": connector,
        "connection": connection,
        "host": str(connector.get("host") or "")[:255] or None,
        "mountpoint": str(connector.get("mountpoint") or "")[:255] or row["mountpoint"],
    }
    event = AttachmentEvent.CONNECTED if row["status"] != "attached" else AttachmentEvent.COMPLETED
    if not await rows.transition(db, TABLE, row["id"], event.value, changes):
        raise absent("Volume attachment", row["id"])
    await volumes.move(db, service, row["volume_id"], VolumeEvent.ATTACHMENTS_CHANGED)


async def complete(db: Connection, service: Service, row: Row, **columns: Any) -> None:
    """It is attached. Raises Fault 404 when it is over."""
    changes = {"attached_us": service.now_us(), **columns}
    if not await rows.transition(db, TABLE, row["id"], AttachmentEvent.COMPLETED.value, changes):
        raise absent("Volume attachment", row["id"])
    await volumes.move(db, service, row["volume_id"], VolumeEvent.ATTACHMENTS_CHANGED)
    await job_queue.end_for(db, row["id"], "attachment.expire")
    await job_queue.end_for(db, row["volume_id"], "volume.unstick", job_queue.LET_GO)


def check_host(volume: Row, held: list[Row], host: str | None) -> None:
    """Only a volume that is made for it is used from several hosts. Raises Fault 400."""
    if not volume["multiattach"] and any(one["host"] not in {None, host} for one in held):
        raise bad_request("The volume is being attached to another host.")


async def remove(db: Connection, service: Service, row: Row) -> None:
    """It is gone; the volume is free once no other is left."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await job_queue.end_for(db, row["id"], "attachment.expire")
    await settle_status(db, service, row["volume_id"])


async def settle_status(db: Connection, service: Service, volume_id: str) -> None:
    """The status that its attachments give a volume with which nothing else is being done."""
    await volumes.move(db, service, volume_id, VolumeEvent.ATTACHMENTS_CHANGED)
    if not await volumes.attachments_of(db, volume_id):
        await job_queue.end_for(db, volume_id, "volume.unstick")


def named(found: list[Row], attachment_id: str | None) -> Row | None:
    """The one that an action names; without a name there may be only one. Raises Fault 400, 404."""
    if attachment_id:
        for row in found:
            if row["id"] == attachment_id:
                return row
        raise Fault(404, f"Volume attachment {attachment_id[:80]} could not be found.")
    if len(found) > 1:
        raise bad_request("The volume has several attachments: name one.")
    return found[0] if found else None
