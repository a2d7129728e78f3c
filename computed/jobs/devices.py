"""Disks and interfaces of a server, claimed and given back: volumes, attachments and ports change in the server's own transaction.

What is remote (the data of a new volume, the daemon that serves one to a host) is waited for or told outside of it, and may be repeated.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress

import sqlalchemy as sa

from blockd.operations.filesystems import Filesystem
from blockd.volume_api import Volume, VolumeRequest
from computed.api.server_schemas import DNS_LABEL
from computed.create import local_disks
from computed.create import request as create_request
from computed.db import hosts, servers
from computed.guest import image_properties
from computed.jobs.server_job import ServerJob, busy
from computed.service import Service
from core.api.context import RequestContext
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.contract import Subnet
from networkd.port_api import Binding, Port

OWN_NAME = "server-disk-"
PASSING = frozenset({"rescue", "replaced"})  # sources of disks that a server has for a while only
NOWHERE = ""  # where the disks of a shelved server are connected to
SHELVED = "shelved"  # the host of its attachments
LOST = "lost"  # said of a connection whose node has died: there will be another
Then = Callable[[Connection], Awaitable[None]]


def owner_of(service: Service, server: Row, disk: Row) -> RequestContext:
    """Whose the volume of a disk is: the server's own disks are the service's, all others its user's."""
    if disk["hidden"]:
        return service.context()
    return service.context(server["project_id"], server["user_id"])


def volume_request_of(disk: Row) -> VolumeRequest:
    """How the volume of a disk is to be. Pure."""
    source = disk["source"]
    return VolumeRequest(
        OWN_NAME + disk["id"],
        max(1, disk["size_gb"]),
        disk["source_id"] if source in {"image", "rescue"} else "",
        disk["source_id"] if source == "snapshot" else "",
        disk["volume_type"] or "",
        Filesystem(**disk["filesystem"]) if disk["filesystem"] else None,
    )


async def claim(db: Connection, service: Service, server: Row) -> None:
    """All that a server needs of others, on its host. Raises Refused, and then nothing of it may be kept."""
    for nic in await servers.nics_of(db, server["id"]):
        await claim_nic(db, service, server, nic)
    for disk in await servers.disks_of(db, server["id"]):
        await claim_disk(db, service, server, disk)


async def claim_disk(db: Connection, service: Service, server: Row, disk: Row) -> Row:
    """A disk with its volume, begun if need be, and an attachment of it. Raises Refused; Conflict when somebody else has it by now."""
    if disk["attachment_id"] is not None or disk["source"] == "replaced":
        return disk
    context, changes = owner_of(service, server, disk), Row(connection=None, plugged=False)
    if disk["volume_id"] is None:
        made = await service.volumes.create(db, context, volume_request_of(disk))
        changes |= {"volume_id": made.id, "size_gb": made.size_gb}
    volume_id = str(changes.get("volume_id", disk["volume_id"]))
    try:
        changes["attachment_id"] = await service.volumes.attachment_create(
            db, context, volume_id, server["id"]
        )
    except NotFound:
        raise
    except Refused as error:  # it was free when it was looked up
        raise Conflict("VolumeInUse", error.message) from None
    await rows.update(db, servers.DISKS, disk["id"], changes)
    return {**disk, **changes}


async def make_volume(job: ServerJob, disk: Row) -> Row:
    """A disk whose volume is there, with its data."""
    if disk["attachment_id"] is None:
        async with job.writing() as db:
            disk = await claim_disk(db, job.service, await servers.get(db, job.server_id), disk)
    return {**disk, "size_gb": (await volume_made(job, disk["volume_id"])).size_gb}


async def volume_made(job: ServerJob, volume_id: str) -> Volume:
    """A volume that has its contents and its size. Raises Refused when that has failed."""
    for attempt in range(10_000):
        await job.server()
        async with job.service.database.read() as db:
            held = await job.service.volumes.volume(db, job.service.context(), volume_id)
        # one that could not be enlarged is what it was
        if held.status.startswith("error") and held.status != "error_extending":
            raise Refused("NoVolume", f"volume {held.id} could not be made: it is {held.status}")
        if held.status not in {"creating", "downloading", "extending"}:
            return held
        await job.patience(attempt)
    raise busy(f"volume {volume_id} is not ready yet")


async def follow_volume(db: Connection, service: Service, server_id: str, asked: Row) -> None:
    """A rebuild waits no longer for its root volume: that keeps what it holds now, and the machine is made for the guest in it."""
    disks, own = await servers.disks_of(db, server_id), service.context()
    root = next((one for one in disks if one["boot_index"] == 0), None)
    if root is None or "contents_id" not in asked:
        return
    await service.volumes.give_up_reimage(db, own, asked["contents_id"])
    try:
        held = await service.volumes.volume(db, own, root["volume_id"])
    except NotFound:  # removed by force
        return
    if held.contents_id != asked["contents_id"]:
        return
    image: Row = asked.get("image") or (await servers.get(db, server_id))["image"]
    bus, changes = image_properties.disk_bus(image.get("properties", {})), Row(image=image)
    if root["bus"] != bus:  # the new guest may have drivers for another one
        device = create_request.free_device(
            {one["device"] for one in disks if one is not root}, bus
        )
        await rows.update(db, servers.DISKS, root["id"], {"bus": bus, "device": device})
        changes["root_device"] = device
    await servers.change(db, service, server_id, **changes)


async def fit_disks(job: ServerJob, flavor: Row) -> None:
    """A server has the disks that its new flavor promises, as large as it says; its machine is off. None becomes smaller, or goes."""
    await _replace_small_swap(job, flavor)
    disks, properties = await job.disks(), (await job.server())["image"].get("properties", {})
    bus = image_properties.disk_bus(properties)
    promised = {
        disk["source_id"]: disk for disk in create_request.flavor_disks(job.service, flavor, bus)
    }
    for disk in disks:
        if not disk["hidden"]:
            continue
        size_gb = flavor["disk_gb"] if disk["boot_index"] == 0 else 0
        if disk["source"] == "blank":
            size_gb = promised.pop(disk["source_id"], disk)["size_gb"]
            if not disk["source_id"]:  # asked for in place of them, or from before they had names
                promised.clear()
        if disk["size_gb"] < size_gb:
            async with job.writing() as db:
                own = job.service.context()
                await job.service.volumes.extend(db, own, disk["volume_id"], size_gb)
            if (await volume_made(job, disk["volume_id"])).size_gb < size_gb:
                raise Refused("NotExtended", f"volume {disk['volume_id']} could not be enlarged")
    taken = {disk["device"] for disk in disks}
    local_disks.assign_labels([*disks, *promised.values()], properties)
    async with job.writing() as db:
        for disk in promised.values():
            disk |= {"server_id": job.server_id, "device": create_request.free_device(taken, bus)}
            disk["position"] = len(taken)
            taken.add(disk["device"])
            await rows.insert(db, servers.DISKS, disk)


async def _replace_small_swap(job: ServerJob, flavor: Row) -> None:
    """Replace the flavor's swap disk if the new flavor has more: a swap header fixes the size."""
    for disk in await job.disks():
        formatted = disk["source_id"] == "swap" and disk["filesystem"]
        if not formatted or disk["filesystem"]["size_mb"] >= flavor["swap_mb"]:
            continue
        flavor_disks = create_request.flavor_disks(job.service, flavor, disk["bus"])
        larger = next(filter(local_disks.is_swap, flavor_disks))
        larger |= {name: disk[name] for name in ("server_id", "device", "position")}
        if disk["attachment_id"]:
            await job.service.volumes.close_export(disk["attachment_id"])
        async with job.writing() as db:
            server = await servers.get(db, job.server_id)
            await release_disk(db, job.service, server, disk, with_volume=True)
            await rows.insert(db, servers.DISKS, larger)


async def make_disks(job: ServerJob, host: str, then: Then | None = None) -> None:
    """All disks of a server, ready for a host; `then` changes more in the transaction that says so."""
    exports = []
    for disk in await job.staying_disks():
        if disk["source"] != "replaced" and needs_export(disk):
            made = await make_volume(job, disk)
            name = device_name(made)
            opened = await job.service.volumes.open_export(made["attachment_id"], host, name)
            exports.append((made, opened))
    async with job.writing() as db:
        for disk, opened in exports:
            await _connected(db, job, disk, host, opened)
        if then is not None:
            await then(db)


def needs_export(disk: Row) -> bool:
    """Its host has no way to it, or one that leads nowhere any more. Pure."""
    return disk["connection"] is None or LOST in disk["connection"]


def device_name(disk: Row) -> str:
    """`vdb`. Pure."""
    return str(disk["device"]).removeprefix("/dev/")


async def _connected(db: Connection, job: ServerJob, disk: Row, host: str, opened: Row) -> None:
    """A host is told the way to a disk's volume."""
    info = await job.service.volumes.attachment_connected(
        db, disk["attachment_id"], host or SHELVED, device_name(disk), opened
    )
    known = {"connection": {**info, "at": host}, "size_gb": disk["size_gb"]}
    await rows.update(db, servers.DISKS, disk["id"], known)


async def connect_disk(job: ServerJob, disk: Row, host: str, then: Then | None = None) -> None:
    """One disk, ready for a host; `then` changes more in the transaction that says so."""
    made = await make_volume(job, disk)
    if needs_export(disk):
        opened = await job.service.volumes.open_export(
            made["attachment_id"], host, device_name(made)
        )
        async with job.writing() as db:
            await _connected(db, job, made, host, opened)
            if then is not None:
                await then(db)


async def complete(db: Connection, service: Service, server_id: str) -> None:
    """The machine has its disks."""
    for disk in await servers.disks_of(db, server_id):
        if disk["attachment_id"] and disk["connection"] and not disk["plugged"]:
            await service.volumes.attachment_complete(db, disk["attachment_id"])
            await rows.update(db, servers.DISKS, disk["id"], {"plugged": True})


async def record_attached(
    db: Connection, service: Service, host: str, attachment_ids: Collection[str]
) -> None:
    """The machines of a host have these disks: that is so whoever waited for it, also when he has given up."""
    disks, server = servers.DISKS, servers.TABLE
    there = sa.select(server.c.id).where(server.c.host == host)
    waiting = sa.select(disks).where(disks.c.server_id.in_(there), disks.c.plugged.is_(False))
    for disk in await rows.fetch_all(db, waiting):
        if disk["attachment_id"] in attachment_ids:
            with suppress(NotFound):  # a host is heard whatever it says
                await service.volumes.attachment_complete(db, disk["attachment_id"])
            await rows.update(db, disks, disk["id"], {"plugged": True})


async def complete_disks(job: ServerJob) -> None:
    """The same, in a transaction of its own."""
    async with job.writing() as db:
        await complete(db, job.service, job.server_id)


async def disconnect_disk(job: ServerJob, disk: Row) -> Row:
    """The disk without a connection: its host reaches the volume no more, and nobody else can take it meanwhile."""
    if disk["attachment_id"] is None:
        return disk
    await job.service.volumes.close_export(disk["attachment_id"])
    async with job.writing() as db:
        fresh = await job.service.volumes.attachment_replace(db, disk["attachment_id"])
        free = {"attachment_id": fresh, "connection": None, "plugged": False}
        await rows.update(db, servers.DISKS, disk["id"], free)
    return {**disk, **free}


async def hold_disk(job: ServerJob, disk: Row) -> None:
    """Keep a volume for a server that is on no host: nobody else can have it meanwhile."""
    held = disk["connection"] is not None and disk["connection"].get("at") == NOWHERE
    if disk["volume_id"] is None or (held and disk["plugged"]):
        return
    if disk["connection"] is not None and not held:
        disk = await disconnect_disk(job, disk)
    made = await make_volume(job, disk)
    opened = await job.service.volumes.open_export(
        made["attachment_id"], SHELVED, device_name(made)
    )
    async with job.writing() as db:
        await _connected(db, job, made, NOWHERE, opened)
        await job.service.volumes.attachment_complete(db, made["attachment_id"])
        await rows.update(db, servers.DISKS, disk["id"], {"plugged": True})


async def drop_disk(job: ServerJob, disk: Row, *, with_volume: bool) -> None:
    """Give a disk back; `with_volume`: what was made for the server, and serves nobody else."""
    if disk["attachment_id"]:
        await job.service.volumes.close_export(disk["attachment_id"])
    async with job.writing() as db:
        server = await servers.get(db, job.server_id)
        await release_disk(db, job.service, server, disk, with_volume=with_volume)


def was_created_for_server(disk: Row) -> bool:
    """Its volume was made for the server: it goes when what it was made for comes to nothing. Pure."""
    return bool(disk["source"] != "volume")


async def release_disk(
    db: Connection, service: Service, server: Row, disk: Row, *, with_volume: bool
) -> None:
    """A disk's attachment, its row, and its volume by a job of block storage: one that the disk never had stays."""
    had = disk["attachment_id"] is not None
    if had:
        await service.volumes.attachment_delete(db, disk["attachment_id"])
    if with_volume and disk["volume_id"] is not None and (had or was_created_for_server(disk)):
        await service.volumes.delete(db, owner_of(service, server, disk), disk["volume_id"])
    await rows.delete(db, servers.DISKS, servers.DISKS.c.id == disk["id"])


def binding_of(server: Row) -> Binding:
    """What has the ports of a server. Pure."""
    owner = f"compute:{server['availability_zone']}"
    hostname = server["hostname"].lower()
    # Older releases accepted host names that are not valid DNS names.
    valid = all(re.fullmatch(DNS_LABEL, label) for label in hostname.split("."))
    return Binding(server["id"], owner, server["host"] or "", hostname if valid else "")


async def rename_ports(db: Connection, service: Service, server: Row, hostname: str | None) -> None:
    """Publish a server's new host name in DNS. `server` is the row from before the change."""
    if hostname is None:
        return
    for nic in await servers.nics_of(db, server["id"]):
        if nic["port_id"]:
            await service.networks.rename_port(
                db, nic["port_id"], binding_of(server), hostname.lower()
            )


def shown_addresses(port: Port) -> list[Row]:
    """A port's addresses as servers show them. Pure."""
    fixed = [{"addr": address, "type": "fixed"} for _, address in port.addresses]
    return fixed + [{"addr": address, "type": "floating"} for address in port.floating]


async def ports_of(db: Connection, service: Service, nics: Sequence[Row]) -> dict[str, Port]:
    """The ports of these interfaces, by id; without those that their servers do not have any more."""
    owners = {nic["port_id"]: nic["server_id"] for nic in nics if nic["port_id"]}
    found = await service.networks.ports(db, list(owners)) if owners else []
    return {port.id: port for port in found if port.device_id == owners[port.id]}


async def addresses_of(
    db: Connection, service: Service, nics: Sequence[Row]
) -> dict[str, list[tuple[str, Subnet]]]:
    """The fixed addresses of these interfaces with their subnets, by port."""
    ports = await ports_of(db, service, nics)
    named = {subnet_id for port in ports.values() for subnet_id, _ in port.addresses}
    subnets = await service.networks.subnets(db, named)
    return {
        port.id: [
            (address, subnets[subnet_id])
            for subnet_id, address in port.addresses
            if subnet_id in subnets
        ]
        for port in ports.values()
    }


async def claim_nic(db: Connection, service: Service, server: Row, nic: Row) -> Port:
    """An interface's port, made or taken, bound to the server's host.

    Raises Conflict (it is another server's by now), Refused (no address is left).
    """
    asked, binding = nic["asked"], binding_of(server)
    if nic["port_id"]:
        context = service.context()
        port = await service.networks.bind_port(db, context, nic["port_id"], binding)
    else:
        maker = str(
            asked.get("user_id", "")
        )  # an administrator's port may be what its user's may not
        port = await service.networks.create_port(
            db,
            service.context(server["project_id"], maker) if maker else service.context(),
            nic["network_id"],
            binding,
            project_id=server["project_id"],
            group_ids=tuple(asked.get("group_ids", ())),
            address=str(asked.get("address", "")),
        )
    known = {}
    if not nic["mtu"] or "bound" in asked:  # else it has just been looked up
        network = await service.networks.network(db, port.network_id)
        known = {"network_name": network.name, "mtu": network.mtu}
    made = {
        **known,
        "port_id": port.id,
        "network_id": port.network_id,
        "mac": port.mac,
        "addresses": shown_addresses(port),
        "asked": {**asked, "bound": binding.host},
    }
    await rows.update(db, servers.NICS, nic["id"], made)
    return port


async def bind_nics(db: Connection, service: Service, server: Row) -> None:
    """All ports of a server, bound to its host."""
    for nic in await servers.nics_of(db, server["id"]):
        if nic["port_id"] is None or nic["asked"].get("bound") != server["host"]:
            await claim_nic(db, service, server, nic)


async def release_nic(db: Connection, service: Service, server: Row, nic: Row) -> None:
    """A port of the service's making goes, another is free again; one that is another server's is left alone."""
    if nic["port_id"]:
        host = await hosts.get_by_name(db, server["host"] or "")
        heard = host is None or hosts.alive(service, host)
        # a port that has not followed its server yet is where another machine may have it
        there = nic["asked"].get("bound") == server["host"]
        let_go = heard and there and nic["port_id"] not in server["seen"]["interfaces"]
        end = service.networks.delete_port if nic["made"] else service.networks.release_port
        await end(db, nic["port_id"], nic["server_id"], let_go=let_go)
    await rows.delete(db, servers.NICS, servers.NICS.c.id == nic["id"])


async def close_disks(job: ServerJob) -> None:
    """No daemon serves a server's disks any more."""
    host = (await job.server())["host"] or ""
    for disk in await job.disks():
        if disk["attachment_id"]:
            await job.service.volumes.close_export(disk["attachment_id"], host)


async def release_all(db: Connection, service: Service, server: Row, *, at_end: bool) -> None:
    """All that a server has of others.

    At its end that is also what its user wanted to go with it (`delete_on_termination`); otherwise only what was made for it.
    """
    for disk in await servers.disks_of(db, server["id"]):
        goes = disk["delete_with_server"] if at_end else was_created_for_server(disk)
        await release_disk(db, service, server, disk, with_volume=goes)
    for nic in await servers.nics_of(db, server["id"]):
        await release_nic(db, service, server, nic)
