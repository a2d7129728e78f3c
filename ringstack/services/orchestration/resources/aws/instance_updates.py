"""In-place updates of `AWS::EC2::Instance`: security groups, interfaces and volumes.

Reference: the "Update requires" entries of the AWS CloudFormation User Guide.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from core.errors import Conflict, NotFound
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import (
    block_devices,
    ids,
    interfaces,
    resources,
    security_groups,
)
from ringstack.services.ec2.mapping.addresses import assign_automatic, associate
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.volume import MULTIATTACH_VERSION, SERVERS, Volume

Entries = Sequence[Mapping[str, Any]]

# Key in the resource's data: {"attach": {volume ID: device}, "detach": [volume ID]}.
VOLUME_PLAN = "volume_plan"
# How long to wait for a volume that the same update may be detaching from another instance.
HANDOVER_US = 120_000_000


def differ_only_in_termination(before: Entries, after: Entries) -> bool:
    """Return True if two `BlockDeviceMappings` differ at most in `DeleteOnTermination`."""

    def disks(mappings: Entries) -> dict[Any, dict[str, str]]:
        return {
            mapping.get("DeviceName"): {
                name: str(value)
                for name, value in (mapping.get("Ebs") or {}).items()
                if name != "DeleteOnTermination"
            }
            for mapping in mappings
        }

    return disks(before) == disks(after)


def moves_device(before: Entries, after: Entries) -> bool:
    """Return True if a volume is in both `Volumes` lists, with different device names."""
    old, new = _devices(before), _devices(after)
    return any(old[volume_id] != new[volume_id] for volume_id in old.keys() & new.keys())


def _devices(volumes: Entries | None) -> dict[str, str | None]:
    return {str(volume.get("VolumeId")): volume.get("Device") for volume in volumes or ()}


def plan_volumes(context: ResourceContext) -> None:
    """Store in the resource data which volumes `sync_volumes` must attach and detach."""
    requested = _devices(context.properties["Volumes"])
    unfinished = context.data.get(VOLUME_PLAN, {}).get("detach", ())
    previous = {*_devices(context.row["properties"]["Volumes"]), *unfinished}
    context.data[VOLUME_PLAN] = {"attach": requested, "detach": sorted(previous - requested.keys())}


async def sync_volumes(context: ResourceContext) -> bool:
    """Start the next volume detach or attach that `plan_volumes` recorded for the instance.

    Return True once all of the recorded detaches and attaches are complete.

    Raises:
        Refused: A volume does not exist or cannot be attached.
    """
    plan = context.data.get(VOLUME_PLAN)
    if plan is None:
        return True
    path = f"{SERVERS}/{context.id}/os-volume_attachments"
    attached = {entry["volumeId"] for entry in await context.get(path, "volumeAttachments")}
    for volume_id in attached.intersection(plan["detach"]):
        if (await _volume(context, volume_id))["status"] == "in-use":
            with contextlib.suppress(Conflict):  # The server is busy; the next pass retries.
                await context.request("DELETE", f"{path}/{volume_id}", version=MULTIATTACH_VERSION)
        return False
    for volume_id, device in plan["attach"].items():
        volume = await _volume(context, volume_id)
        if volume_id in attached:
            if volume["status"] in {"reserved", "attaching"}:
                return False
            continue
        is_free = volume["status"] == "available" or volume["multiattach"]
        if is_free or context.service.now_us() > context.row["updated_us"] + HANDOVER_US:
            with contextlib.suppress(Conflict):  # The server is busy; the next pass retries.
                await block_devices.attach(context.cloud, context.id, volume_id, device)
        return False
    return True


async def _volume(context: ResourceContext, volume_id: str) -> JsonObject:
    return dict(await context.get(f"{Volume.path}/{quote(volume_id, safe='')}", "volume"))


async def set_security_groups(context: ResourceContext, names: Sequence[str]) -> None:
    """Give all ports of the instance exactly these security groups (names or IDs)."""
    ports = await context.get(f"{NETWORKS}/ports?device_id={context.id}", "ports")
    if not ports:
        return
    requested = set(await security_groups.resolve_all(context.cloud, names, ports[0]["network_id"]))
    current = {group_id for port in ports for group_id in port["security_groups"]}
    for action, group_ids in (("add", requested), ("remove", current - requested)):
        for group_id in sorted(group_ids):
            body = {f"{action}SecurityGroup": {"name": group_id}}
            await context.request("POST", f"{SERVERS}/{context.id}/action", body)


async def update_port(context: ResourceContext, port_id: str, interface: Mapping[str, Any]) -> None:
    """Apply `GroupSet` and `AssociatePublicIpAddress` to a port that the instance keeps."""
    port = await resources.fetch(context.cloud, ids.INTERFACE, port_id)
    await interfaces.set_groups(context.cloud, port, interface.get("GroupSet") or ())
    is_public = str(interface.get("AssociatePublicIpAddress")).lower()
    addresses = await _floating_ips(context, port_id)
    if is_public == "true" and not addresses:
        address = await assign_automatic(context.cloud, port, requested=True)
        context.data["addresses"] = [*context.data["addresses"], address]
    elif is_public == "false":
        await _release_instance_addresses(context, addresses)


async def move_floating_ips(
    context: ResourceContext, old_ports: Sequence[str], ports: Sequence[str]
) -> None:
    """Move Elastic IPs from the `old_ports` ports to the first of `ports`.

    Public addresses that the instance allocated for those ports are released.
    """
    for port_id in old_ports:
        addresses = await _floating_ips(context, port_id)
        elastic = [address for address in addresses if address not in context.data["addresses"]]
        await _release_instance_addresses(context, addresses)
        for address in elastic if ports else ():
            port = await resources.fetch(context.cloud, ids.INTERFACE, ports[0])
            await associate(context.cloud, {"id": address}, port)


async def _floating_ips(context: ResourceContext, port_id: str) -> list[str]:
    reply = await context.request("GET", f"{NETWORKS}/floatingips?port_id={port_id}")
    return [address["id"] for address in reply["floatingips"]]


async def _release_instance_addresses(context: ResourceContext, addresses: Sequence[str]) -> None:
    for address in set(addresses).intersection(context.data["addresses"]):
        with contextlib.suppress(NotFound):
            await context.request("DELETE", f"{NETWORKS}/floatingips/{address}")
    context.data["addresses"] = sorted(set(context.data["addresses"]) - set(addresses))
