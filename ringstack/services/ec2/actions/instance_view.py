"""EC2's description of instances, and its filters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import Ec2Request
from ringstack.services.ec2.actions.interfaces import interfaces_by_server
from ringstack.services.ec2.mapping import (
    block_devices,
    instance_settings,
    instances,
    records,
    resources,
    tags,
)
from ringstack.services.ec2.mapping.ids import AMI, EBS_VOLUME, INSTANCE

FILTERS = {
    "instance-id": "InstanceId",
    "instance-type": "InstanceType",
    "instance-state-name": "State.Name",
    "instance-state-code": "State.Code",
    "image-id": "ImageId",
    "key-name": "KeyName",
    "client-token": "ClientToken",
    "reservation-id": "reservation",
    "launch-index": "AmiLaunchIndex",
    "launch-time": "LaunchTime",
    "architecture": "Architecture",
    "platform": "Platform",
    "hypervisor": "Hypervisor",
    "instance-lifecycle": "InstanceLifecycle",
    "monitoring-state": "Monitoring.State",
    "ebs-optimized": "EbsOptimized",
    "state-reason-code": "StateReason.Code",
    "availability-zone": "Placement.AvailabilityZone",
    "tenancy": "Placement.Tenancy",
    "vpc-id": "VpcId",
    "subnet-id": "SubnetId",
    "ip-address": "PublicIpAddress",
    "private-ip-address": "PrivateIpAddress",
    "dns-name": "PublicDnsName",
    "private-dns-name": "PrivateDnsName",
    "source-dest-check": "SourceDestCheck",
    "root-device-name": "RootDeviceName",
    "root-device-type": "RootDeviceType",
    "virtualization-type": "VirtualizationType",
    "iam-instance-profile.arn": "IamInstanceProfile.Arn",
    "metadata-options.http-tokens": "MetadataOptions.HttpTokens",
    **dict.fromkeys(
        ("group-id", "instance.group-id", "network-interface.group-id"),
        "NetworkInterfaces.Groups.GroupId",
    ),
    **dict.fromkeys(
        ("group-name", "instance.group-name", "network-interface.group-name"),
        "NetworkInterfaces.Groups.GroupName",
    ),
    "network-interface.network-interface-id": "NetworkInterfaces.NetworkInterfaceId",
    "network-interface.association.public-ip": "NetworkInterfaces.Association.PublicIp",
    "network-interface.private-ip-address": "NetworkInterfaces.PrivateIpAddress",
    "network-interface.subnet-id": "NetworkInterfaces.SubnetId",
    "network-interface.vpc-id": "NetworkInterfaces.VpcId",
    "network-interface.mac-address": "NetworkInterfaces.MacAddress",
    "network-interface.addresses.private-ip-address": (
        "NetworkInterfaces.PrivateIpAddresses.PrivateIpAddress"
    ),
    "block-device-mapping.device-name": "BlockDeviceMappings.DeviceName",
    "block-device-mapping.volume-id": "BlockDeviceMappings.Ebs.VolumeId",
    "block-device-mapping.delete-on-termination": "BlockDeviceMappings.Ebs.DeleteOnTermination",
    "block-device-mapping.status": "BlockDeviceMappings.Ebs.Status",
}


def _network_members(ordered: list[JsonObject]) -> JsonObject:
    primary = ordered[0] if ordered else {}
    association = primary.get("Association") or {}
    return {
        **{
            name: primary.get(name)
            for name in ("VpcId", "SubnetId", "PrivateIpAddress", "SourceDestCheck")
        },
        "PrivateDnsName": primary.get("PrivateDnsName") or "",
        "PublicDnsName": association.get("PublicDnsName") or "",
        "PublicIpAddress": association.get("PublicIp"),
        "SecurityGroups": primary.get("Groups", []),
        "NetworkInterfaces": ordered,
    }


def _disk_members(
    server: JsonObject,
    record: JsonObject,
    attachments: dict[str, JsonObject],
    volumes: dict[str, JsonObject],
) -> JsonObject:
    mappings, image = [], (server["image"] and server["image"]["id"]) or record.get("image")
    for device, native in attachments.items():
        if volume := volumes.get(native["volumeId"]):
            attachment = block_devices.describe_attachment(device, native, volume)
            ebs = {
                name: attachment[name] for name in ("VolumeId", "AttachTime", "DeleteOnTermination")
            }
            mappings.append({"DeviceName": device, "Ebs": ebs | {"Status": attachment["State"]}})
            image = image or volume.get("volume_image_metadata", {}).get("image_id")
    has_root_volume = mappings and not server["image"]
    return {
        "ImageId": image and AMI.ec2_id(image),
        "RootDeviceType": "ebs",
        "RootDeviceName": mappings[0]["DeviceName"]
        if has_root_volume
        else block_devices.ROOT_DEVICE,
        "BlockDeviceMappings": mappings,
    }


def _instance(server: JsonObject, record: JsonObject) -> JsonObject:
    zone, fault = instances.zone_of(server, record), server.get("fault")
    return {
        "reservation": record.get("reservation") or "r" + INSTANCE.ec2_id(server["id"])[1:],
        "InstanceId": INSTANCE.ec2_id(server["id"]),
        "InstanceType": instances.type_of(server, record),
        "State": instances.state_member(instances.state_of(server)),
        "StateReason": fault and {"Code": "Server.InternalError", "Message": fault["message"]},
        "StateTransitionReason": "",
        "KeyName": server["key_name"],
        "LaunchTime": server["created"],
        "AmiLaunchIndex": record.get("launch_index", 0),
        "ClientToken": record.get("client_token", ""),
        "Placement": {"AvailabilityZone": zone, "GroupName": "", "Tenancy": "default"},
        "CpuOptions": {"CoreCount": server["flavor"]["vcpus"], "ThreadsPerCore": 1},
        "Monitoring": {"State": "disabled"},
        "Architecture": "x86_64",
        "Hypervisor": "xen",  # As for all of EC2's instances.
        "VirtualizationType": "hvm",
        "EbsOptimized": False,
        "ProductCodes": [],
        "Tags": tags.tag_list(INSTANCE, server, record),
    }


async def describe(request: Ec2Request, servers: Sequence[JsonObject]) -> list[JsonObject]:
    """Return EC2's `Instance` for each server, with the extra key `reservation`."""
    cloud = request.cloud
    by_uuid = await records.by_uuid(cloud, INSTANCE)
    interfaces = await interfaces_by_server(request)
    has_volumes = any(server["os-extended-volumes:volumes_attached"] for server in servers)
    volumes = {
        each["id"]: each
        for each in (await resources.fetch_all(cloud, EBS_VOLUME) if has_volumes else ())
    }
    items = []
    for server in servers:
        record = by_uuid.get(server["id"], {})
        attachments = await block_devices.attachments_of(cloud, server)
        item = _instance(server, record) | _disk_members(server, record, attachments, volumes)
        item |= instance_settings.members_of(record)
        items.append(item | _network_members(interfaces.get(server["id"], [])))
    return items


def reservations(request: Ec2Request, items: Sequence[JsonObject]) -> list[JsonObject]:
    """Group the results of `describe` into EC2's `Reservations`."""
    grouped = defaultdict(list)
    for item in sorted(items, key=lambda item: item["AmiLaunchIndex"]):
        grouped[item.pop("reservation")].append(item)
    return [
        {
            "ReservationId": name,
            "OwnerId": request.account_number,
            "Groups": [],
            "Instances": members,
        }
        for name, members in grouped.items()
    ]
