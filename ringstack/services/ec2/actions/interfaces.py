"""The actions on network interfaces."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Sequence
from typing import Any

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.actions.vpcs import select_listed
from ringstack.services.ec2.mapping import (
    addresses,
    ids,
    interfaces,
    records,
    security_groups,
    tags,
    vpcs,
    zones,
)
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import INSTANCE, INTERFACE, SECURITY_GROUP
from ringstack.services.ec2.protocol.listing import FilterSource

ATTACHMENT = ids.Kind("attachment", "eni-attach", "InvalidAttachmentID")
ATTRIBUTES = {
    "attachment": "Attachment",
    "description": "Description",
    "groupSet": "Groups",
    "sourceDestCheck": "SourceDestCheck",
}
FILTERS: dict[str, FilterSource] = {
    "addresses.private-ip-address": "PrivateIpAddresses.PrivateIpAddress",
    "association.allocation-id": "Association.AllocationId",
    "association.association-id": "Association.AssociationId",
    "association.public-ip": "Association.PublicIp",
    "attachment.attachment-id": "Attachment.AttachmentId",
    "attachment.delete-on-termination": "Attachment.DeleteOnTermination",
    "attachment.device-index": "Attachment.DeviceIndex",
    "attachment.instance-id": "Attachment.InstanceId",
    "attachment.instance-owner-id": "Attachment.InstanceOwnerId",
    "attachment.status": "Attachment.Status",
    "availability-zone": "AvailabilityZone",
    "description": "Description",
    "group-id": "Groups.GroupId",
    "group-name": "Groups.GroupName",
    "interface-type": "InterfaceType",
    "mac-address": "MacAddress",
    "network-interface-id": "NetworkInterfaceId",
    "owner-id": "OwnerId",
    "private-dns-name": "PrivateDnsName",
    "private-ip-address": "PrivateIpAddresses.PrivateIpAddress",
    "requester-id": "RequesterId",
    "requester-managed": "RequesterManaged",
    "source-dest-check": "SourceDestCheck",
    "status": "Status",
    "subnet-id": "SubnetId",
    "vpc-id": "VpcId",
    "tag-key": "TagSet.Key",
    "tag-value": "TagSet.Value",
}
# The members that an instance's description of its interfaces lacks.
STANDALONE_MEMBERS = {
    *("AvailabilityZone", "RequesterManaged", "TagSet"),
    *("InstanceId", "InstanceOwnerId", "AllocationId", "AssociationId"),
}


async def _ports(cloud: Cloud) -> list[JsonObject]:
    """Return the project's ports, without those of routers and DHCP servers."""
    ports = await vpcs.find(cloud, "ports", project_id=cloud.project_id)
    return [port for port in ports if not port["device_owner"].startswith("network:")]


async def _device_indexes(cloud: Cloud, server_id: str) -> dict[str, int]:
    """Return the device index of each port of a server, which by default is its position."""
    path = f"{INSTANCE.collection}/{server_id}/os-interface"
    indexes: dict[str, int] = {}
    for position, each in enumerate(await cloud.get(path, "interfaceAttachments")):
        record = await records.get(cloud, INTERFACE, each["port_id"])
        indexes[each["port_id"]] = record.get("device_indexes", {}).get(server_id, position)
    return indexes


def _association(request: Ec2Request, address: JsonObject, record: JsonObject) -> JsonObject:
    view = {"PublicIp": address["floating_ip_address"], "PublicDnsName": "", "IpOwnerId": "amazon"}
    if addresses.is_automatic(address, record):
        return view
    return view | {
        "IpOwnerId": request.account_number,
        "AllocationId": ids.ADDRESS.ec2_id(address["id"]),
        "AssociationId": addresses.association_id(address, address["port_id"]),
    }


async def _views(request: Ec2Request, ports: Sequence[JsonObject]) -> list[JsonObject]:
    """Describe ports. `ports` must include all ports of each server that has one of them."""
    cloud, views = request.cloud, []
    recorded: dict[str, JsonObject] = {}
    for kind in (INTERFACE, SECURITY_GROUP, ids.ADDRESS, ids.SUBNET):
        recorded |= await records.by_uuid(cloud, kind)
    group_names = {
        group["id"]: security_groups.name_of(group, recorded.get(group["id"], {}))
        for group in await vpcs.find(cloud, "security_groups")
    }
    associations = {
        (each["port_id"], each["fixed_ip_address"]): _association(
            request, each, recorded.get(each["id"], {})
        )
        for each in await vpcs.find(cloud, "floatingips")
        if each["port_id"]
    }
    first_zone = next(iter(await zones.zone_names(cloud)), None)
    indexes: dict[str, int] = {}
    for server_id, count in Counter(map(vpcs.server_of, ports)).items():
        if server_id and count > 1:
            with contextlib.suppress(NotFound):  # The server was deleted after the ports were read.
                indexes |= await _device_indexes(cloud, server_id)
    for port in ports:
        record, fixed_ips = recorded.get(port["id"], {}), vpcs.ipv4_addresses(port)
        names = {each["ip_address"]: each["fqdn"].rstrip(".") for each in port["dns_assignment"]}
        private = [
            {
                "PrivateIpAddress": address,
                "PrivateDnsName": names[address],
                "Association": associations.get((port["id"], address)),
            }
            for address in (each["ip_address"] for each in fixed_ips)
        ]
        subnet_id = next((each["subnet_id"] for each in fixed_ips), "")
        server_id = vpcs.server_of(port)
        attachment = server_id and {
            "AttachmentId": ATTACHMENT.ec2_id(port["id"]),
            "AttachTime": port["created_at"],
            "DeleteOnTermination": record.get("delete_on_termination", True),
            "DeviceIndex": indexes.get(port["id"], 0),
            "NetworkCardIndex": 0,
            "InstanceId": INSTANCE.ec2_id(server_id),
            "InstanceOwnerId": request.account_number,
            "Status": "attached",
        }
        views.append(
            {
                "NetworkInterfaceId": INTERFACE.ec2_id(port["id"]),
                "InterfaceType": "interface",
                "OwnerId": request.account_number,
                "VpcId": ids.VPC.ec2_id(port["network_id"]),
                "SubnetId": ids.SUBNET.ec2_id(subnet_id) if subnet_id else None,
                "AvailabilityZone": recorded.get(subnet_id, {}).get("zone", first_zone),
                "Description": port["description"],
                "MacAddress": port["mac_address"],
                "Status": "in-use" if port["device_id"] else "available",
                "RequesterManaged": bool(port["device_id"]) and not server_id,
                "SourceDestCheck": interfaces.has_source_dest_check(port),
                "Attachment": attachment,
                **dict.fromkeys(("PrivateIpAddress", "PrivateDnsName", "Association")),
                **(private[0] if private else {}),
                "PrivateIpAddresses": [each | {"Primary": each is private[0]} for each in private],
                "Ipv6Addresses": [{"Ipv6Address": each} for each in names if ":" in each],
                "Groups": [
                    {"GroupId": SECURITY_GROUP.ec2_id(each), "GroupName": group_names.get(each)}
                    for each in port["security_groups"]
                ],
                "TagSet": tags.tag_list(INTERFACE, port, record),
            }
        )
    return views


def _for_instance(value: Any) -> Any:
    if isinstance(value, dict):
        return {k: _for_instance(v) for k, v in value.items() if k not in STANDALONE_MEMBERS}
    return [_for_instance(item) for item in value] if isinstance(value, list) else value


async def interfaces_by_server(request: Ec2Request) -> dict[str, list[JsonObject]]:
    """Return each server's `NetworkInterfaces` member, ordered by device index."""
    ports = [port for port in await _ports(request.cloud) if vpcs.server_of(port)]
    pairs = zip(ports, await _views(request, ports), strict=True)
    by_server: dict[str, list[JsonObject]] = {}
    for port, view in sorted(pairs, key=lambda pair: pair[1]["Attachment"]["DeviceIndex"]):
        by_server.setdefault(port["device_id"], []).append(_for_instance(view))
    return by_server


async def create_network_interface(request: Ec2Request) -> JsonObject:
    """Create a network interface with one private address."""
    values = request.parameters
    listed = {each.get("PrivateIpAddress") for each in values.get("PrivateIpAddresses", ())}
    private_ips = (listed | {values.get("PrivateIpAddress")}) - {None}
    if len(private_ips) > 1:
        raise Refused("UnsupportedOperation", "Secondary private IP addresses are not supported.")
    port = await interfaces.create(
        request.cloud,
        await request.fetch(ids.SUBNET, "SubnetId"),
        groups=values.get("Groups", ()),
        address=next(iter(private_ips), None),
        description=values.get("Description"),
        tags=request.tags_for(INTERFACE),
    )
    await records.update(request.cloud, INTERFACE, port["id"], delete_on_termination=False)
    return {"NetworkInterface": (await _views(request, [port]))[0]}


async def describe_network_interfaces(request: Ec2Request) -> JsonObject:
    """List the network interfaces."""
    ports = await _ports(request.cloud)
    listed = select_listed(request, INTERFACE, "NetworkInterfaceIds", ports)
    listed_ids = {INTERFACE.ec2_id(port["id"]) for port in listed}
    # The `tag:` filters read `Tags`, which this type calls `TagSet`.
    views = [
        view | {"Tags": view["TagSet"]}
        for view in await _views(request, ports)
        if view["NetworkInterfaceId"] in listed_ids
    ]
    result = request.describe("NetworkInterfaces", views, "NetworkInterfaceId", FILTERS)
    for view in views:
        del view["Tags"]
    return result


async def describe_network_interface_attribute(request: Ec2Request) -> JsonObject:
    """Return one attribute of a network interface."""
    request.parameters["NetworkInterfaceIds"] = [request.required("NetworkInterfaceId")]
    (view,) = (await describe_network_interfaces(request))["NetworkInterfaces"]
    member = ATTRIBUTES[request.required("Attribute")]
    value = {"Value": view[member]} if isinstance(view[member], str | bool) else view[member]
    return {"NetworkInterfaceId": view["NetworkInterfaceId"], member: value}


async def modify_network_interface_attribute(request: Ec2Request) -> None:
    """Change the description or the security groups of a network interface."""
    cloud, values = request.cloud, request.parameters
    port = await request.fetch(INTERFACE, "NetworkInterfaceId")
    if "Description" in values:
        await interfaces.update(cloud, port, description=values["Description"].get("Value", ""))
    if values.get("Groups"):
        await interfaces.set_groups(cloud, port, values["Groups"])
    if values.get("SourceDestCheck"):
        await interfaces.set_source_dest_check(cloud, port, values["SourceDestCheck"]["Value"])


async def delete_network_interface(request: Ec2Request) -> None:
    """Delete a detached network interface."""
    await interfaces.delete(request.cloud, await request.fetch(INTERFACE, "NetworkInterfaceId"))


async def attach_network_interface(request: Ec2Request) -> JsonObject:
    """Attach a network interface to an instance."""
    cloud, index = request.cloud, request.required("DeviceIndex")
    port = await request.fetch(INTERFACE, "NetworkInterfaceId")
    server_id = (await request.fetch(INSTANCE, "InstanceId"))["id"]
    if port["device_id"]:
        text = f"Interface: [{INTERFACE.ec2_id(port['id'])}] in use."
        raise Refused("InvalidNetworkInterface.InUse", text)
    if index < 0 or index in (await _device_indexes(cloud, server_id)).values():
        text = f"The device index {index} of {INSTANCE.ec2_id(server_id)} is not available."
        raise Refused("InvalidParameterValue", text)
    body = {"interfaceAttachment": {"port_id": port["id"]}}
    await cloud.request("POST", f"{INSTANCE.collection}/{server_id}/os-interface", body)
    await records.update(
        cloud, INTERFACE, port["id"], delete_on_termination=False, device_indexes={server_id: index}
    )
    return {"AttachmentId": ATTACHMENT.ec2_id(port["id"]), "NetworkCardIndex": 0}


async def detach_network_interface(request: Ec2Request) -> None:
    """Detach a secondary network interface. Detaching always has the effect of `Force`."""
    cloud = request.cloud
    request.parameters["AttachmentIds"] = [request.required("AttachmentId")]
    attached = [port for port in await _ports(cloud) if vpcs.server_of(port)]
    (port,) = select_listed(request, ATTACHMENT, "AttachmentIds", attached)
    if (await _device_indexes(cloud, port["device_id"])).get(port["id"]) == 0:
        text = "The network interface at device index 0 cannot be detached."
        raise Refused("OperationNotPermitted", text)
    path = f"{INSTANCE.collection}/{port['device_id']}/os-interface/{port['id']}"
    await cloud.request("DELETE", f"{path}?keep_port=true")


ACTIONS = {
    "CreateNetworkInterface": Action(
        create_network_interface,
        "SubnetId Description Groups PrivateIpAddress PrivateIpAddresses TagSpecifications "
        "InterfaceType=interface",
    ),
    "DescribeNetworkInterfaces": Action(
        describe_network_interfaces, f"NetworkInterfaceIds {LISTING}"
    ),
    "DescribeNetworkInterfaceAttribute": Action(
        describe_network_interface_attribute, f"NetworkInterfaceId Attribute={'|'.join(ATTRIBUTES)}"
    ),
    "ModifyNetworkInterfaceAttribute": Action(
        modify_network_interface_attribute, "NetworkInterfaceId Description Groups SourceDestCheck"
    ),
    "DeleteNetworkInterface": Action(delete_network_interface, "NetworkInterfaceId"),
    "AttachNetworkInterface": Action(
        attach_network_interface, "NetworkInterfaceId InstanceId DeviceIndex NetworkCardIndex=0"
    ),
    "DetachNetworkInterface": Action(detach_network_interface, "AttachmentId Force"),
}
