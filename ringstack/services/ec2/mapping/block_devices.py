"""Block device mappings, volume types and device names.

Nova replaces a requested device name with the next free virtio name, but EC2 clients look for the
name that they requested. The attachment's device tag therefore holds that name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, records
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.resources import COMPUTE_VERSION

ROOT_DEVICE = "/dev/vda"
ROOT_DEVICES = frozenset({"/dev/sda1", "/dev/xvda", ROOT_DEVICE, "/dev/sda", "xvda", "vda", "sda1"})
DEVICE_NAME = re.compile(r"(/dev/)?[a-z]{1,8}[a-z0-9]{0,8}")
TAG_PREFIX = "ec2="
# AWS volume types that map to the default volume type.
DEFAULT_VOLUME_TYPES = frozenset({"gp2", "gp3", "io1", "io2", "sc1", "st1", "standard"})
# AWS's defaults for gp3. Clients such as Ansible send them, which equals omitting them.
GP3_DEFAULTS = {"Iops": 3000, "Throughput": 125}


def native_type(volume_type: str | None) -> dict[str, str]:
    """Return the `volume_type` field for an EC2 volume type, which is empty for the default."""
    is_default = not volume_type or volume_type in DEFAULT_VOLUME_TYPES
    return {} if is_default else {"volume_type": str(volume_type)}


def check_performance(values: Mapping[str, Any], volume_type: str | None) -> None:
    """Raise Refused if `Iops` or `Throughput` is not the volume type's default.

    0 counts as omitted, because Terraform sends it with a change of the type.
    """
    for name, default in GP3_DEFAULTS.items():
        if values.get(name) and (volume_type, values[name]) != ("gp3", default):
            text = f"The parameter {name} supports only {default}, with the volume type gp3."
            raise Refused("UnsupportedOperation", text)


def device_tag(device: str | None) -> dict[str, str]:
    """Return the `tag` field that holds a device name. Raises Refused if the name is invalid."""
    if device and not DEVICE_NAME.fullmatch(device):
        raise Refused("InvalidParameterValue", f"Invalid device name {device[:80]}")
    return {"tag": TAG_PREFIX + device.replace("/", ":")} if device else {}


def _device_of(tag: str | None, native_name: str) -> str:
    is_name = tag and tag.startswith(TAG_PREFIX)
    return str(tag).removeprefix(TAG_PREFIX).replace(":", "/") if is_name else native_name


async def attachments_of(cloud: Cloud, server: JsonObject) -> dict[str, JsonObject]:
    """Return a server's volume attachments by requested device name. A root volume is first."""
    if not server["os-extended-volumes:volumes_attached"]:
        return {}
    path = f"{ids.INSTANCE.collection}/{server['id']}/os-volume_attachments"
    try:
        attachments = await cloud.get(path, "volumeAttachments", version=COMPUTE_VERSION)
    except NotFound:  # The server has been deleted since it was listed.
        return {}
    return {_device_of(each["tag"], each["device"]): each for each in attachments}


async def attach(cloud: Cloud, server_id: str, volume_id: str, device: str | None) -> JsonObject:
    """Start attaching a volume under a device name, and return Nova's attachment."""
    path = f"{ids.INSTANCE.collection}/{server_id}/os-volume_attachments"
    fields = {"volumeId": volume_id, **device_tag(device)}
    return dict(await cloud.create(path, "volumeAttachment", fields, version=COMPUTE_VERSION))


def image_disks(image: JsonObject) -> list[JsonObject]:
    """Return the Nova mappings in an image of a volume-backed server, with requested names."""
    try:
        disks = msgspec.json.decode(
            image.get("block_device_mapping") or "[]", type=list[JsonObject]
        )
    except DECODE_ERRORS:  # The owner can store any text. Nova rejects it at launch.
        return []
    return [
        disk | {"name": _device_of(str(disk.get("tag")), str(disk.get("device_name")))}
        for disk in disks
        if ids.UUID.fullmatch(str(disk.get("snapshot_id")))
        and isinstance(disk.get("volume_size"), int)
    ]


async def nova_mappings(
    cloud: Cloud,
    image: JsonObject,
    flavor: JsonObject,
    mappings: Sequence[Mapping[str, Any]],
    volumes: Sequence[Mapping[str, Any]] = (),
) -> list[JsonObject]:
    """Return Nova's `block_device_mapping_v2`, which is empty for only a local root disk.

    Args:
        cloud: The project.
        image: The image to boot.
        flavor: The flavor, whose disk size is the default size of a root volume.
        mappings: EC2's `BlockDeviceMappings`. An entry for the root device makes it a volume.
        volumes: Existing volumes, with a UUID as `VolumeId`, and `Device`.
    """
    local = {"source_type": "image", "destination_type": "local", "uuid": image["id"]}
    root: JsonObject = local | {"boot_index": 0, "delete_on_termination": True}
    inherited = {
        ROOT_DEVICE if disk.get("boot_index") == 0 else disk["name"]: disk
        for disk in image_disks(image)
    }
    others = []
    for entry in mappings:
        name, ebs = entry.get("DeviceName"), entry.get("Ebs") or {}
        is_root = name in ROOT_DEVICES
        replaced = inherited.get(ROOT_DEVICE if is_root else str(name), {})
        is_deleted = ebs.get("DeleteOnTermination")
        if is_deleted is None:
            is_deleted = replaced.get("delete_on_termination", True)
        keep = str(is_deleted).lower() == "false"
        disk: JsonObject = {"destination_type": "volume", "delete_on_termination": not keep}
        disk |= {"boot_index": 0 if is_root else -1, "device_name": name}
        disk |= native_type(ebs.get("VolumeType")) | device_tag(name)
        if ebs.get("VolumeSize"):
            disk["volume_size"] = int(ebs["VolumeSize"])
        # Nova replaces a mapping of the image only if the native device names are equal.
        disk["device_name"] = replaced.get("device_name", name)
        if snapshot := ebs.get("SnapshotId") or replaced.get("snapshot_id"):
            snapshot = await ids.resolve_reference(cloud, ids.SNAPSHOT, snapshot)
            disk |= {"source_type": "snapshot", "uuid": snapshot}
        elif is_root:
            disk.setdefault("volume_size", max(flavor["disk"], image_size_gib(image)))
            disk |= {"source_type": "image", "uuid": image["id"]}
        else:
            disk["source_type"] = "blank"
        if not is_root:
            others.append(disk)
        elif ebs:
            root = disk
    for entry in volumes:
        disk = {"source_type": "volume", "destination_type": "volume", "uuid": entry["VolumeId"]}
        disk |= {"boot_index": -1, "delete_on_termination": False}
        others.append(disk | {"device_name": entry.get("Device")} | device_tag(entry.get("Device")))
    return [root, *others] if others or root["destination_type"] == "volume" else []


def image_size_gib(image: JsonObject) -> int:
    """Return the size of the smallest disk that can hold an image."""
    size_bytes = image.get("virtual_size") or image.get("size") or 0
    return int(max(1, image["min_disk"], -(-size_bytes >> 30)))


def describe_attachment(device: str, attachment: JsonObject, volume: JsonObject) -> JsonObject:
    """Return EC2's `VolumeAttachment` for an entry of `attachments_of` and its volume."""
    times = {each["server_id"]: each["attached_at"] for each in volume["attachments"]}
    state = "attached" if attachment["serverId"] in times else "attaching"
    return {
        "VolumeId": ids.EBS_VOLUME.ec2_id(volume["id"]),
        "InstanceId": ids.INSTANCE.ec2_id(attachment["serverId"]),
        "Device": device,
        "State": "detaching" if volume["status"] == "detaching" else state,
        "AttachTime": times.get(attachment["serverId"]) or volume["updated_at"],
        "DeleteOnTermination": attachment["delete_on_termination"],
    }


async def record_type(cloud: Cloud, volume: JsonObject, volume_type: str | None) -> None:
    """Remember an AWS volume type as the name of the volume's current native type."""
    alias = {volume["volume_type"]: volume_type} if volume_type in DEFAULT_VOLUME_TYPES else None
    await records.update(cloud, ids.EBS_VOLUME, volume["id"], volume_type=alias)
