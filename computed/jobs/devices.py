"""Claiming and releasing the disks and interfaces of a server.

Volumes, attachments and ports change in the server's own transaction.

Remote steps, such as waiting for a new volume's data or calling the daemon that exports it, run
outside the transaction and are idempotent.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from typing import cast

import sqlalchemy as sa

from blockd.operations.filesystems import Filesystem
from blockd.read_model import Export
from blockd.volume_api import Volume, VolumeRequest
from computed.bare_metal import is_bare_metal
from computed.create import local_disks
from computed.create import request as create_request
from computed.db import hosts, servers
from computed.guest import image_properties
from computed.jobs.server_job import ServerJob, retry_error
from computed.server_schemas import DNS_LABEL
from computed.service import Service
from computed.tables.job import JobParameters
from computed.tables.server import DiskRow, NicRow, ServerRow
from computed.tables.server_json import DiskConnection, EmbeddedFlavor, EmbeddedImage, NicAddress
from core.api.context import RequestContext
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.contract import Subnet
from networkd.port_api import Binding, Port

LOCAL_VOLUME_PREFIX = "server-disk-"
# Sources of disks that a server has only temporarily.
TEMPORARY_SOURCES = frozenset({"rescue", "replaced"})
NO_HOST = ""  # Connection host of a shelved server's disks.
SHELVED = "shelved"  # Host name on a shelved server's attachments.
TransactionCallback = Callable[[Connection], Awaitable[None]]


def owner_context(service: Service, server: ServerRow, disk: DiskRow) -> RequestContext:
    """Return a request context for the owner of a disk's volume.

    The volumes of local disks belong to the compute service. All other volumes belong to the
    server's project and user.
    """
    if disk["hidden"]:
        return service.context()
    return service.context(server["project_id"], server["user_id"])


def volume_request_of(disk: DiskRow) -> VolumeRequest:
    """Return the request that creates a disk's volume."""
    source = disk["source"]
    return VolumeRequest(
        LOCAL_VOLUME_PREFIX + disk["id"],
        max(1, disk["size_gb"]),
        disk["source_id"] if source in {"image", "rescue"} else "",
        disk["source_id"] if source == "snapshot" else "",
        disk["volume_type"] or "",
        Filesystem(**disk["filesystem"]) if disk["filesystem"] else None,
    )


async def claim(db: Connection, service: Service, server: ServerRow) -> None:
    """Claim all ports and volumes that a server needs on its host.

    Raises:
        Refused: A claim failed, and the caller must roll back all of them.
    """
    for nic in await servers.get_nics(db, server["id"]):
        await claim_nic(db, service, server, nic)
    for disk in await servers.get_disks(db, server["id"]):
        await claim_disk(db, service, server, disk)


async def claim_disk(db: Connection, service: Service, server: ServerRow, disk: DiskRow) -> DiskRow:
    """Create a disk's volume if needed and its attachment; return the updated row.

    Raises:
        Conflict: Another server has taken the volume.
        Refused: The volume cannot be created.
    """
    if disk["attachment_id"] is not None or disk["source"] == "replaced":
        return disk
    context = owner_context(service, server, disk)
    changes: Partial[DiskRow] = {"connection": None, "plugged": False}
    volume_id = disk["volume_id"]
    if volume_id is None:
        volume = await service.volumes.create(db, context, volume_request_of(disk))
        volume_id = volume.id
        changes |= {"volume_id": volume_id, "size_gb": volume.size_gb}
    try:
        changes["attachment_id"] = await service.volumes.attachment_create(
            db, context, volume_id, server["id"]
        )
    except NotFound:
        raise
    except Refused as error:  # The volume was available when the request was validated.
        raise Conflict("VolumeInUse", error.message) from None
    await rows.update(db, servers.DISKS, disk["id"], changes)
    return {**disk, **changes}


async def ensure_volume(job: ServerJob, disk: DiskRow) -> DiskRow:
    """Claim a disk if needed, wait for its volume's data and return the disk row."""
    if disk["attachment_id"] is None:
        async with job.transaction() as db:
            disk = await claim_disk(db, job.service, await servers.get(db, job.server_id), disk)
    return {**disk, "size_gb": (await wait_for_volume(job, disk)).size_gb}


async def wait_for_volume(job: ServerJob, disk: DiskRow) -> Volume:
    """Wait until a disk's volume has its contents and size, and return it.

    Raises:
        Refused: The volume is in an error state.
    """
    volume_id = servers.volume_id_of(disk)
    for attempt in range(10_000):
        await job.server()
        async with job.service.database.read() as db:
            volume = await job.service.volumes.volume(db, job.service.context(), volume_id)
        # A volume that failed to extend is unchanged and still usable.
        if volume.status.startswith("error") and volume.status != "error_extending":
            raise Refused(
                "NoVolume",
                f"volume {volume.id} could not be created: its status is {volume.status}",
            )
        if volume.status not in {"creating", "downloading", "extending"}:
            return volume
        await job.back_off(attempt)
    raise retry_error(f"volume {volume_id} is not ready yet")


async def sync_with_root_volume(
    db: Connection, service: Service, server_id: str, job_params: JobParameters
) -> None:
    """Cancel a root volume's reimage, and make the server's row match the volume's contents.

    If the reimage is still pending, the volume keeps its old contents and the server is unchanged.
    If the reimage has finished, the server's stored image attributes and root disk bus are changed
    to those of the new image.
    """
    disks, service_context = await servers.get_disks(db, server_id), service.context()
    root = next((disk for disk in disks if disk["boot_index"] == 0), None)
    if root is None or not job_params.get("contents_id"):
        return
    await service.volumes.cancel_reimage(db, service_context, job_params["contents_id"])
    try:
        volume = await service.volumes.volume(db, service_context, servers.volume_id_of(root))
    except NotFound:  # The volume was force-deleted.
        return
    if volume.contents_id != job_params["contents_id"]:
        return
    image: EmbeddedImage = job_params.get("image") or (await servers.get(db, server_id))["image"]
    bus = image_properties.disk_bus(image.get("properties", {}))
    changes: Partial[ServerRow] = {"image": image}
    if root["bus"] != bus:  # The new guest may have drivers for a different bus.
        device = create_request.next_device_name(
            {disk["device"] for disk in disks if disk is not root}, bus
        )
        await rows.update(db, servers.DISKS, root["id"], {"bus": bus, "device": device})
        changes["root_device"] = device
    await servers.update(db, service, server_id, **changes)


async def resize_local_disks(job: ServerJob, flavor: EmbeddedFlavor) -> None:
    """Grow or add local disks to match a new flavor, while the guest is off.

    Disks are never shrunk or removed.
    """
    await _replace_small_swap(job, flavor)
    disks, properties = await job.disks(), (await job.server())["image"].get("properties", {})
    bus = image_properties.disk_bus(properties)
    flavor_disks_by_name = {
        disk["source_id"]: disk for disk in create_request.flavor_disks(job.service, flavor, bus)
    }
    for disk in disks:
        if not disk["hidden"]:
            continue
        size_gb = flavor["disk_gb"] if disk["boot_index"] == 0 else 0
        if disk["source"] == "blank":
            size_gb = flavor_disks_by_name.pop(disk["source_id"], disk)["size_gb"]
            # The disk was requested in place of the flavor's disks, or predates named disks.
            if not disk["source_id"]:
                flavor_disks_by_name.clear()
        if disk["size_gb"] < size_gb:
            async with job.transaction() as db:
                volume_id = servers.volume_id_of(disk)
                await job.service.volumes.extend(db, job.service.context(), volume_id, size_gb)
            if (await wait_for_volume(job, disk)).size_gb < size_gb:
                raise Refused("NotExtended", f"volume {disk['volume_id']} could not be enlarged")
    used_devices = {disk["device"] for disk in disks}
    local_disks.assign_labels([*disks, *flavor_disks_by_name.values()], properties)
    async with job.transaction() as db:
        for disk in flavor_disks_by_name.values():
            disk |= {
                "server_id": job.server_id,
                "device": create_request.next_device_name(used_devices, bus),
            }
            disk["position"] = len(used_devices)
            used_devices.add(disk["device"])
            await rows.insert(db, servers.DISKS, disk)


async def _replace_small_swap(job: ServerJob, flavor: EmbeddedFlavor) -> None:
    """Replace the swap disk with a new one if the new flavor has more swap.

    Growing the disk is not enough, because the swap header records the original size.
    """
    for disk in await job.disks():
        swap = disk["filesystem"] if disk["source_id"] == "swap" else None
        if not swap or swap["size_mb"] >= flavor["swap_mb"]:
            continue
        flavor_disks = create_request.flavor_disks(job.service, flavor, disk["bus"])
        larger = next(filter(local_disks.is_swap, flavor_disks))
        larger |= {
            "server_id": job.server_id,
            "device": disk["device"],
            "position": disk["position"],
        }
        if disk["attachment_id"]:
            await job.service.volumes.close_export(disk["attachment_id"])
        async with job.transaction() as db:
            server = await servers.get(db, job.server_id)
            await release_disk(db, job.service, server, disk, with_volume=True)
            await rows.insert(db, servers.DISKS, larger)


async def connect_disks(
    job: ServerJob, host: str, callback: TransactionCallback | None = None
) -> None:
    """Connect all of a server's disks to a host.

    The callback `callback` runs in the transaction that records the connections.
    """
    exports = []
    for disk in await job.remaining_disks():
        if disk["source"] != "replaced" and needs_export(disk):
            ready_disk = await ensure_volume(job, disk)
            exports.append((ready_disk, await _open_export(job, ready_disk, host)))
    async with job.transaction() as db:
        for disk, export in exports:
            await _store_connection(db, job, disk, host, export)
        if callback is not None:
            await callback(db)


def needs_export(disk: DiskRow) -> bool:
    """Return True if a disk has no connection or its connection was lost."""
    return disk["connection"] is None or "lost" in disk["connection"]


def device_name(disk: DiskRow) -> str:
    """Return a disk's device name without `/dev/`, such as `vdb`."""
    return disk["device"].removeprefix("/dev/")


async def _open_export(job: ServerJob, disk: DiskRow, host: str) -> Export:
    attachment_id = servers.attachment_id_of(disk)
    return await job.service.volumes.open_export(attachment_id, host, device_name(disk))


async def _store_connection(
    db: Connection, job: ServerJob, disk: DiskRow, host: str, export: Export
) -> None:
    """Store the connection details that a host needs to reach a disk's volume."""
    info = await job.service.volumes.attachment_connected(
        db, servers.attachment_id_of(disk), host or SHELVED, device_name(disk), export
    )
    connection = cast("DiskConnection", {**info, "at": host})
    columns: Partial[DiskRow] = {"connection": connection, "size_gb": disk["size_gb"]}
    await rows.update(db, servers.DISKS, disk["id"], columns)


async def connect_disk(
    job: ServerJob, disk: DiskRow, host: str, callback: TransactionCallback | None = None
) -> None:
    """Connect one disk to a host.

    The callback `callback` runs in the transaction that records the connection.
    """
    ready_disk = await ensure_volume(job, disk)
    if needs_export(disk):
        export = await _open_export(job, ready_disk, host)
        async with job.transaction() as db:
            await _store_connection(db, job, ready_disk, host, export)
            if callback is not None:
                await callback(db)


async def complete_attachments(db: Connection, service: Service, server_id: str) -> None:
    """Mark the Block Storage attachments of a server's connected disks as complete.

    This also sets `plugged` in each disk's row. Disks that already have it are skipped.
    """
    for disk in await servers.get_disks(db, server_id):
        if disk["attachment_id"] and disk["connection"] and not disk["plugged"]:
            await service.volumes.attachment_complete(db, disk["attachment_id"])
            await rows.update(db, servers.DISKS, disk["id"], {"plugged": True})


async def record_attached(
    db: Connection, service: Service, host: str, attachment_ids: Collection[str]
) -> None:
    """Mark the attachments that a host reports in its guests as complete.

    This happens even if the job that was attaching the disk has already failed.
    """
    if not attachment_ids:
        return
    disks, server = servers.DISKS, servers.TABLE
    server_ids_query = sa.select(server.c.id).where(server.c.host == host)
    waiting = sa.select(disks).where(
        disks.c.server_id.in_(server_ids_query), disks.c.plugged.is_(False)
    )
    for disk in await rows.fetch_all(db, waiting):
        if disk["attachment_id"] and disk["attachment_id"] in attachment_ids:
            # A host's report must be accepted regardless of its content.
            with suppress(NotFound):
                await service.volumes.attachment_complete(db, disk["attachment_id"])
            await rows.update(db, disks, disk["id"], {"plugged": True})


async def complete_disks(job: ServerJob) -> None:
    """Run `complete_attachments` for the job's server in a separate transaction."""
    async with job.transaction() as db:
        await complete_attachments(db, job.service, job.server_id)


async def disconnect_disk(job: ServerJob, disk: DiskRow) -> DiskRow:
    """Cut off the host's access to a disk and return the updated row.

    The volume stays reserved for the server.
    """
    if disk["attachment_id"] is None:
        return disk
    await job.service.volumes.close_export(disk["attachment_id"])
    async with job.transaction() as db:
        new_attachment_id = await job.service.volumes.attachment_replace(db, disk["attachment_id"])
        columns: Partial[DiskRow] = {
            "attachment_id": new_attachment_id,
            "connection": None,
            "plugged": False,
        }
        await rows.update(db, servers.DISKS, disk["id"], columns)
    return {**disk, **columns}


async def reserve_disk(job: ServerJob, disk: DiskRow) -> None:
    """Attach a disk's volume to a shelved server, so that no other server can take it.

    A shelved server has no host, so the attachment uses the placeholder host name `SHELVED`.
    """
    is_shelved = disk["connection"] is not None and disk["connection"].get("at") == NO_HOST
    if disk["volume_id"] is None or (is_shelved and disk["plugged"]):
        return
    if disk["connection"] is not None and not is_shelved:
        disk = await disconnect_disk(job, disk)
    ready_disk = await ensure_volume(job, disk)
    export = await _open_export(job, ready_disk, SHELVED)
    async with job.transaction() as db:
        await _store_connection(db, job, ready_disk, NO_HOST, export)
        await job.service.volumes.attachment_complete(db, servers.attachment_id_of(ready_disk))
        await rows.update(db, servers.DISKS, disk["id"], {"plugged": True})


async def drop_disk(job: ServerJob, disk: DiskRow, *, with_volume: bool) -> None:
    """Close a disk's export and release the disk.

    Set `with_volume` to also delete a volume that was created only for this server.
    """
    if disk["attachment_id"]:
        await job.service.volumes.close_export(disk["attachment_id"])
    async with job.transaction() as db:
        server = await servers.get(db, job.server_id)
        await release_disk(db, job.service, server, disk, with_volume=with_volume)


def was_created_for_server(disk: DiskRow) -> bool:
    """Return True if a disk's volume was created for the server.

    Such a volume is deleted if the operation that created it fails.
    """
    return disk["source"] != "volume"


async def release_disk(
    db: Connection, service: Service, server: ServerRow, disk: DiskRow, *, with_volume: bool
) -> None:
    """Delete a disk's attachment and row, and also its volume if `with_volume` is set.

    The volume is deleted in the background by a block storage job. A volume that the user supplied
    is not deleted if the disk never got an attachment.
    """
    was_attached = disk["attachment_id"] is not None
    if disk["attachment_id"] is not None:
        await service.volumes.attachment_delete(db, disk["attachment_id"])
    if (
        with_volume
        and disk["volume_id"] is not None
        and (was_attached or was_created_for_server(disk))
    ):
        await service.volumes.delete(db, owner_context(service, server, disk), disk["volume_id"])
    await rows.delete(db, servers.DISKS, servers.DISKS.c.id == disk["id"])


def binding_of(server: ServerRow) -> Binding:
    """Return the device ID, device owner, host and DNS name to set on a server's ports."""
    owner = f"compute:{server['availability_zone']}"
    hostname = server["hostname"].lower()
    # Older releases accepted host names that are not valid DNS names.
    valid = all(re.fullmatch(DNS_LABEL, label) for label in hostname.split("."))
    # The bare-metal service binds the ports of a node.
    host = "" if is_bare_metal(server["flavor"]) else server["host"] or ""
    return Binding(server["id"], owner, host, hostname if valid else "")


async def rename_ports(
    db: Connection, service: Service, server: ServerRow, hostname: str | None
) -> None:
    """Publish a server's new host name in DNS. `server` is the row from before the change."""
    if hostname is None:
        return
    for nic in await servers.get_nics(db, server["id"]):
        if nic["port_id"]:
            await service.networks.rename_port(
                db, nic["port_id"], binding_of(server), hostname.lower()
            )


def address_entries(port: Port) -> list[NicAddress]:
    """Return a port's fixed and floating addresses in the format that servers store."""
    fixed: list[NicAddress] = [{"addr": address, "type": "fixed"} for _, address in port.addresses]
    return fixed + [{"addr": address, "type": "floating"} for address in port.floating]


async def get_ports(db: Connection, service: Service, nics: Sequence[NicRow]) -> dict[str, Port]:
    """Return the interfaces' ports by ID, omitting ports no longer bound to their server."""
    owners = {nic["port_id"]: nic["server_id"] for nic in nics if nic["port_id"]}
    port_list = await service.networks.ports(db, list(owners)) if owners else []
    return {port.id: port for port in port_list if port.device_id == owners[port.id]}


async def get_addresses(
    db: Connection, service: Service, nics: Sequence[NicRow]
) -> dict[str, list[tuple[str, Subnet]]]:
    """Return the interfaces' fixed addresses with their subnets, by port ID."""
    ports = await get_ports(db, service, nics)
    subnet_ids = {subnet_id for port in ports.values() for subnet_id, _ in port.addresses}
    subnets = await service.networks.subnets(db, subnet_ids)
    return {
        port.id: [
            (address, subnets[subnet_id])
            for subnet_id, address in port.addresses
            if subnet_id in subnets
        ]
        for port in ports.values()
    }


async def claim_nic(db: Connection, service: Service, server: ServerRow, nic: NicRow) -> Port:
    """Create or claim an interface's port and bind it to the server's host.

    Raises:
        Conflict: Another server has taken the port.
        Refused: No address is available.
    """
    port_request, binding = nic["requested"], binding_of(server)
    if nic["port_id"]:
        context = service.context()
        port = await service.networks.bind_port(db, context, nic["port_id"], binding)
    else:
        # An administrator may create a port that the server's user may not.
        creator_id = port_request.get("user_id", "")
        port = await service.networks.create_port(
            db,
            service.context(server["project_id"], creator_id) if creator_id else service.context(),
            nic["network_id"],
            binding,
            project_id=server["project_id"],
            group_ids=tuple(port_request.get("group_ids", ())),
            address=port_request.get("address", ""),
        )
    network_columns: Partial[NicRow] = {}
    if not nic["mtu"] or "bound" in port_request:  # Otherwise the network was just looked up.
        network = await service.networks.network(db, port.network_id)
        network_columns = {"network_name": network.name, "mtu": network.mtu}
    columns: Partial[NicRow] = {
        **network_columns,
        "port_id": port.id,
        "network_id": port.network_id,
        "mac": port.mac,
        "addresses": address_entries(port),
        "requested": {**port_request, "bound": binding.host},
    }
    await rows.update(db, servers.NICS, nic["id"], columns)
    return port


async def bind_nics(db: Connection, service: Service, server: ServerRow) -> None:
    """Bind all of a server's ports to its host."""
    for nic in await servers.get_nics(db, server["id"]):
        if nic["port_id"] is None or nic["requested"].get("bound") != server["host"]:
            await claim_nic(db, service, server, nic)


async def release_nic(db: Connection, service: Service, server: ServerRow, nic: NicRow) -> None:
    """Delete a port that the service created, or unbind one that the user supplied.

    A port that now belongs to another server is left alone.
    """
    if nic["port_id"]:
        host = await hosts.get_by_name(db, server["host"] or "")
        host_is_responsive = host is None or hosts.is_alive(service, host)
        # A port that has not yet moved with its server may still be in use by a guest on the old
        # host.
        bound_to_host = nic["requested"].get("bound") == server["host"]
        is_unplugged = (
            host_is_responsive
            and bound_to_host
            and nic["port_id"] not in server["observed"]["interfaces"]
        )
        is_unplugged |= is_bare_metal(server["flavor"])  # The node has been powered off.
        release = (
            service.networks.delete_port if nic["owns_port"] else service.networks.release_port
        )
        await release(db, nic["port_id"], nic["server_id"], released=is_unplugged)
    await rows.delete(db, servers.NICS, servers.NICS.c.id == nic["id"])


async def close_disks(job: ServerJob) -> None:
    """Close the exports of all of a server's disks."""
    host = (await job.server())["host"] or ""
    for disk in await job.disks():
        if disk["attachment_id"]:
            await job.service.volumes.close_export(disk["attachment_id"], host)


async def release_all(
    db: Connection, service: Service, server: ServerRow, *, deleting: bool
) -> None:
    """Release all of a server's disks and ports.

    If `deleting` is set, volumes marked `delete_on_termination` are deleted. Otherwise only volumes
    created for the server are deleted.
    """
    for disk in await servers.get_disks(db, server["id"]):
        delete_volume = disk["delete_with_server"] if deleting else was_created_for_server(disk)
        await release_disk(db, service, server, disk, with_volume=delete_volume)
    for nic in await servers.get_nics(db, server["id"]):
        await release_nic(db, service, server, nic)
