"""The resolution of a request for a new instance, with the caller's access checked."""

from __future__ import annotations

import ipaddress

from computed.read_model import list_zones
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.validation import InvalidField
from core.api.visibility import is_visible
from core.sql.database import Connection
from core.timestamps import parse_time
from networkd.read_model import get_network
from ringstack.services.database import tables
from ringstack.services.database.api import bodies
from ringstack.services.database.api.accounts import database_rows, user_rows
from ringstack.services.database.api.common import in_project
from ringstack.services.database.api.configurations import check_attachable
from ringstack.services.database.api.offerings import find_flavor, find_version, versions
from ringstack.services.database.lifecycle.operations import NewInstance
from ringstack.services.database.lifecycle.resources import find_volume_type
from ringstack.services.database.service import Service
from ringstack.services.database.tables import BackupRow, InstanceRow
from ringstack.services.managed_guests.contract import GuestImage

DEFAULT_NETWORKS = frozenset({"private", "default", "auto_allocated_network"})


async def resolve(db: Connection, service: Service, call: ApiRequest) -> NewInstance:
    """Return the parameters of a new instance. A branch or replica defaults to its source's."""
    body, project_id = call.body_as(bodies.NewInstance), call.identity.project_id
    source, backup, time_us = await _origin(db, body, project_id)
    if source is None:
        for key in sorted({"flavorRef", "volume"} - body.keys()):
            raise InvalidField(("instance", key), kind="missing")
    image = await _image(db, service, body.get("datastore", {}), source or backup)
    flavor_id = body.get("flavorRef") or (source["flavor_id"] if source else "")
    flavor = await find_flavor(db, flavor_id, project_id, image)
    volume = body.get("volume") or {"size": source["size_gb"] if source else 0}
    if type_name := volume.get("type"):  # A replica's volume is created after the response.
        await find_volume_type(db, project_id, type_name)
    group_id = body.get("configuration", source and source["configuration_id"]) or ""
    if group_id:
        await check_attachable(db, group_id, project_id, image.engine)
    nic = next(iter(body.get("nics", [])), None) or {}
    network_id, subnet_id, address = await _network(db, service, call, nic, source)
    databases = database_rows(image.engine, body.get("databases", []))
    names = None if source or backup else {row["name"] for row in databases}
    users = user_rows(service, project_id, image.engine, body.get("users", []), names)
    access = body.get("access", {})
    zone = body.get("availability_zone") or ""
    if zone and (":" in zone or zone not in await list_zones(db)):  # `zone:host` selects a host.
        raise bad_request("The requested availability zone is not available")
    return NewInstance(
        project_id=project_id,
        name=body["name"],
        image=image,
        flavor_id=flavor["id"],
        ram_mb=flavor["ram_mb"],
        size_gb=volume["size"],
        volume_type=volume.get("type") or "",
        network_id=network_id,
        subnet_id=subnet_id,
        address=address,
        availability_zone=zone,
        locality=body.get("locality", ""),
        is_public=access.get("is_public", False),
        # A copy of the data must not be reachable from more addresses than its source by default.
        allowed_cidrs=access.get("allowed_cidrs", source and source["allowed_cidrs"]) or (),
        configuration_id=group_id,
        users=users,
        databases=databases,
        backup=backup,
        source=source,
        time_us=time_us,
        is_replica=bool(body.get("replica_of")),
    )


async def _origin(
    db: Connection, body: bodies.NewInstance, project_id: str
) -> tuple[InstanceRow | None, BackupRow | None, int | None]:
    point, primary_id = body.get("restorePoint", {}), body.get("replica_of")
    backup_id, source_id = point.get("backupRef"), point.get("instanceRef")
    count = sum(map(bool, (backup_id, source_id, primary_id)))
    if count > 1 or (point and not (backup_id or source_id)):
        raise bad_request(
            "Specify exactly one of restorePoint.backupRef, restorePoint.instanceRef and "
            "replica_of."
        )
    if "replica_count" in body and not primary_id:
        raise bad_request("Replica count only valid when creating replicas.")
    time_us = parse_time(point.get("time"))
    if "time" in point and (time_us is None or not source_id):
        raise bad_request("restorePoint.time must be an ISO 8601 time, and needs instanceRef.")
    source_id = source_id or primary_id
    source = await in_project(db, tables.instance, source_id, project_id) if source_id else None
    backup = await in_project(db, tables.backup, backup_id, project_id) if backup_id else None
    return source, backup, time_us


async def _image(
    db: Connection,
    service: Service,
    datastore: bodies.DatastoreBody,
    origin: InstanceRow | BackupRow | None,
) -> GuestImage:
    """Default to the origin's version, or to the newest of its series once that image is gone."""
    if origin is not None:
        datastore = {**datastore, "type": datastore.get("type") or origin["engine"]}
        if not datastore.get("version") and not datastore.get("version_number"):
            offered = {image.version for image in await versions(db, service, origin["engine"])}
            version = origin["version"]
            datastore["version"] = version if version in offered else version.rpartition(".")[0]
    return await find_version(db, service, datastore)


async def _network(
    db: Connection, service: Service, call: ApiRequest, nic: bodies.Nic, source: InstanceRow | None
) -> tuple[str, str, str]:
    """Return the network, and the subnet and address if requested.

    The service creates the port with its own rights, so this applies Networking's default policy.
    """
    api, project_id = service.networks, call.identity.project_id
    network_id, subnet_id = nic.get("network_id") or nic.get("net-id"), nic.get("subnet_id", "")
    address = nic.get("ip_address") or nic.get("v4-fixed-ip", "")
    if subnet_id and not network_id:
        network_id = await api.usable_network_of(db, call, subnet_id, project_id)
        if network_id is None:
            raise bad_request(f"Subnet {subnet_id} cannot be found.")
    network_id = network_id or (source and source["network_id"])
    candidates = await api.networks(db, call, [network_id] if network_id else ())
    owners = {n.id: (await get_network(db, n.id))["project_id"] for n in candidates}
    candidates = [n for n in candidates if owners[n.id] == project_id] or candidates
    candidates = [n for n in candidates if n.name in DEFAULT_NETWORKS] or candidates
    if len(candidates) != 1:
        raise bad_request(
            f"Network {network_id} cannot be found."
            if network_id
            else "The project has no network, or several. Specify one in nics."
        )
    (network,) = candidates
    subnets = [
        subnet.id
        for subnet in (await api.subnets(db, network.subnet_ids)).values()
        if subnet.ip_version == 4 and subnet.dhcp and subnet_id in {"", subnet.id}
        if not address or ipaddress.ip_address(address) in ipaddress.ip_network(subnet.cidr)
    ]
    if not subnets:
        raise bad_request(f"Network {network.id} has no matching IPv4 subnet with DHCP.")
    if await api.usable_network_of(db, call, subnets[0], project_id) is None:
        raise bad_request(f"Network {network.id} is neither the project's nor shared.")
    if address and not is_visible(call, owners[network.id]):
        raise forbidden("Only the project that owns a network may choose an address on it.")
    return network.id, subnets[0] if address else subnet_id, address
