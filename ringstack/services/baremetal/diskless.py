"""Diskless nodes: the attachment of the volume that holds a node's root file system.

The export has the name of the attachment, and its TLS pre-shared key is derived from that name.
The key therefore gives access to one volume, and only until the attachment ends.
"""

from __future__ import annotations

from typing import NamedTuple

from blockd.nbd.export import derive_secret
from core.api.context import RequestContext
from core.auth.service_token import is_service, on_behalf
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow, VolumeTargetRow, volume_target

VOLUME_TYPE = "nbd"
DEVICE = "nbd0"


class RootExport(NamedTuple):
    """A block daemon's address, an export's name (also the PSK identity) and its key in hex."""

    host: str
    port: int
    name: str
    key: str


async def _root_target(db: Connection, node_id: str) -> VolumeTargetRow | None:
    return await rows.first_by(db, volume_target, node_id=node_id, boot_index=0)


async def is_diskless(db: Connection, node_id: str) -> bool:
    """Return True if a node has a volume target with boot index 0."""
    return await _root_target(db, node_id) is not None


async def names_volume(db: Connection, node_id: str) -> bool:
    """Return True if a node's root target names a volume of this cloud."""
    target = await _root_target(db, node_id)
    return target is not None and target["volume_project_id"] is not None


async def _is_attached(db: Connection, service: Service, target: VolumeTargetRow) -> bool:
    attachment_id = target["attachment_id"] or ""
    return await service.volumes.attachment_connection(db, attachment_id) is not None


async def check_detached(db: Connection, service: Service, target: VolumeTargetRow) -> None:
    """Raise Conflict if a target's volume is attached to its node."""
    if await _is_attached(db, service, target):
        raise Conflict(
            "VolumeAttached",
            f"Volume {target['volume_id']} is attached to node {target['node_id']}. Undeploy the "
            f"node, or delete volume attachment {target['attachment_id']}.",
        )


async def check_node_detached(service: Service, db: Connection, node: NodeRow) -> None:
    """Raise Conflict if a node that is about to be deleted still has access to a volume."""
    if target := await _root_target(db, node["id"]):
        await check_detached(db, service, target)


async def authorize(
    db: Connection, service: Service, context: RequestContext, target: VolumeTargetRow
) -> str | None:
    """Check that the caller may attach a new or changed target's volume, and return its project.

    Return None for a target of another type than `nbd`, which is stored but never attached.

    Raises:
        Refused: The volume is unknown to the caller, or policy denies its attachment.
        Conflict: The target is in use.
    """
    await check_detached(db, service, target)
    return await _authorize_volume(db, service, context, target)


async def authorize_deployment(
    db: Connection, service: Service, context: RequestContext, node_id: str
) -> None:
    """Raise Refused unless the caller may attach a node's root volume, if the node has one.

    Another project may have created the target: the owner, the lessee or a former lessee.
    """
    if not is_service(context.identity) and (target := await _root_target(db, node_id)):
        await _authorize_volume(db, service, context, target)


async def _authorize_volume(
    db: Connection, service: Service, context: RequestContext, target: VolumeTargetRow
) -> str | None:
    if target["volume_type"] != VOLUME_TYPE:
        return None
    try:
        volume = await service.volumes.attachable_volume(db, context, target["volume_id"])
    except NotFound as error:
        raise Refused("InvalidVolume", error.message) from None
    return volume.project_id


async def attach(service: Service, node_id: str) -> None:
    """Attach and export a node's root volume, if it has one. Call this outside any transaction.

    Raises:
        Refused: A target is unsupported, or the volume is in use or has left its project.
        Unavailable: The volume is being created, or the block daemon is unreachable.
    """
    volumes, host = service.volumes, f"baremetal-{node_id}"
    async with service.database.write() as db:
        targets = await rows.filter_by(db, volume_target, node_id=node_id)
        if not targets:
            return
        target, project_id = targets[0], targets[0]["volume_project_id"]
        if len(targets) > 1 or target["boot_index"] or project_id is None:
            raise Refused(
                "UnsupportedTarget",
                f"A diskless node needs exactly one volume target, of type {VOLUME_TYPE} and with "
                "boot index 0.",
            )
        attachment_id = target["attachment_id"] or ""
        if not await _is_attached(db, service, target):
            # This identity cannot see a volume that has been transferred since `authorize`.
            owner = RequestContext(service.policy, on_behalf(project_id, node_id))
            attachment_id = await volumes.attachment_create(db, owner, target["volume_id"], None)
            await rows.update(db, volume_target, target["id"], {"attachment_id": attachment_id})
    export = await volumes.open_export(attachment_id, host, DEVICE)
    async with service.database.write() as db:
        await volumes.attachment_connected(db, attachment_id, host, DEVICE, export)
        await volumes.attachment_complete(db, attachment_id)


async def reconnect(service: Service, node_id: str) -> None:
    """Export an attached root volume again, if a restore on new machines has ended its export."""
    async with service.database.read() as db:
        target = await _root_target(db, node_id)
        is_attached = target is not None and await _is_attached(db, service, target)
        is_exported = await root_export(db, service, node_id) is not None
    if is_attached and not is_exported:
        await attach(service, node_id)


async def detach(service: Service, node_id: str) -> None:
    """Close a node's export and delete its attachment. Call this outside any transaction.

    Raises:
        Unavailable: The block daemon is unreachable.
    """
    async with service.database.read() as db:
        target = await _root_target(db, node_id)
    if target is None or target["attachment_id"] is None:
        return
    await service.volumes.close_export(target["attachment_id"])
    async with service.database.write() as db:
        await service.volumes.attachment_delete(db, target["attachment_id"])
        await rows.update(db, volume_target, target["id"], {"attachment_id": None})


async def root_export(db: Connection, service: Service, node_id: str) -> RootExport | None:
    """Return the export of a node's root volume, or None if the volume is not attached to it."""
    target = await _root_target(db, node_id)
    if target is None or target["attachment_id"] is None:
        return None
    connection = await service.volumes.attachment_connection(db, target["attachment_id"])
    if not connection:
        return None
    name = connection["export"]
    key = derive_secret(service.cluster_key, name).hex()
    return RootExport(connection["host"].strip("[]"), connection["port"], name, key)
