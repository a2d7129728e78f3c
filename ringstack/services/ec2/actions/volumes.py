"""The actions on volumes and snapshots.

A volume's record holds the requested `zone` and `volume_type` if block storage has no such name,
and the last `modification`.
"""

from __future__ import annotations

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import block_devices, records, resources, tags, zones
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import AMI, EBS_VOLUME, INSTANCE, SNAPSHOT
from ringstack.services.ec2.mapping.resources import COMPUTE_VERSION

ONLINE_EXTEND_VERSION = "volume 3.42"
NATIVE_DEFAULT_TYPE = "__DEFAULT__"
SNAPSHOT_STATES = {"creating": "pending", "error": "error", "error_deleting": "error"}
VOLUME_FILTERS = {
    "volume-id": "VolumeId",
    "volume-type": "VolumeType",
    "status": "State",
    "size": "Size",
    "create-time": "CreateTime",
    "snapshot-id": "SnapshotId",
    "availability-zone": "AvailabilityZone",
    "encrypted": "Encrypted",
    "multi-attach-enabled": "MultiAttachEnabled",
    "attachment.instance-id": "Attachments.InstanceId",
    "attachment.device": "Attachments.Device",
    "attachment.status": "Attachments.State",
    "attachment.delete-on-termination": "Attachments.DeleteOnTermination",
}
SNAPSHOT_FILTERS = {
    "snapshot-id": "SnapshotId",
    "volume-id": "VolumeId",
    "volume-size": "VolumeSize",
    "status": "State",
    "progress": "Progress",
    "start-time": "StartTime",
    "description": "Description",
    "owner-id": "OwnerId",
    "encrypted": "Encrypted",
    "storage-tier": "StorageTier",
}
SNAPSHOT_ATTRIBUTES = {
    "createVolumePermission": "CreateVolumePermissions",
    "productCodes": "ProductCodes",
}
MODIFICATION_FILTERS = {"volume-id": "VolumeId", "modification-state": "ModificationState"}


def _type_of(volume: JsonObject, record: JsonObject) -> str:
    native = volume["volume_type"]
    alias = record.get("volume_type", {}).get(native)
    return str(alias or ("gp2" if native == NATIVE_DEFAULT_TYPE else native))


def _state_of(volume: JsonObject, attachments: list[JsonObject]) -> str:
    """Return EC2's state, which is `available` until the first attachment is complete.

    Clients continue when the `volume_in_use` waiter passes, but block storage rejects a snapshot or
    a resize while the attachment is in progress.
    """
    status = volume["status"]
    is_attached = any(each["State"] != "attaching" for each in attachments)
    if status in {"creating", "downloading", "restoring-backup"}:
        return "creating"
    if status == "deleting" or status.startswith("error"):
        return str(status.partition("_")[0])
    return "in-use" if is_attached or status in {"in-use", "detaching"} else "available"


def _volume(volume: JsonObject, record: JsonObject, attachments: list[JsonObject]) -> JsonObject:
    return {
        "VolumeId": EBS_VOLUME.ec2_id(volume["id"]),
        "Size": volume["size"],
        "SnapshotId": SNAPSHOT.ec2_id(volume["snapshot_id"]) if volume["snapshot_id"] else "",
        "AvailabilityZone": record.get("zone") or volume["availability_zone"],
        "State": _state_of(volume, attachments),
        "CreateTime": volume["created_at"],
        "VolumeType": _type_of(volume, record),
        **(block_devices.GP3_DEFAULTS if _type_of(volume, record) == "gp3" else {}),
        "Encrypted": volume["encrypted"],
        "MultiAttachEnabled": volume["multiattach"],
        "Attachments": attachments,
        "Tags": tags.tag_list(EBS_VOLUME, volume, record),
    }


async def _attachments(cloud: Cloud, volumes: list[JsonObject]) -> dict[str, list[JsonObject]]:
    """Return the EC2 attachments of volumes by UUID, including those in progress."""
    by_uuid = {volume["id"]: volume for volume in volumes if volume["status"] != "available"}
    attachments: dict[str, list[JsonObject]] = {volume["id"]: [] for volume in volumes}
    for server in await resources.fetch_all(cloud, INSTANCE) if by_uuid else ():
        if any(each["id"] in by_uuid for each in server["os-extended-volumes:volumes_attached"]):
            for device, native in (await block_devices.attachments_of(cloud, server)).items():
                if volume := by_uuid.get(native["volumeId"]):
                    attachments[volume["id"]].append(
                        block_devices.describe_attachment(device, native, volume)
                    )
    return attachments


async def create_volume(request: Ec2Request) -> JsonObject:
    """Create an empty volume, or a copy of a snapshot."""
    cloud, parameters = request.cloud, request.parameters
    block_devices.check_performance(parameters, parameters.get("VolumeType"))
    zone = parameters.get("AvailabilityZoneId") or request.required("AvailabilityZone")
    fields: JsonObject = {"availability_zone": await zones.volume_zone(cloud, zone)}
    fields |= block_devices.native_type(parameters.get("VolumeType"))
    if parameters.get("SnapshotId"):
        snapshot = await request.fetch(SNAPSHOT, "SnapshotId")
        fields |= {"snapshot_id": snapshot["id"], "size": parameters.get("Size", snapshot["size"])}
    else:
        fields["size"] = request.required("Size")
    volume = await cloud.create(EBS_VOLUME.collection, "volume", fields)
    for name, key in (("Encrypted", "encrypted"), ("MultiAttachEnabled", "multiattach")):
        if parameters.get(name) and not volume[key]:
            text = f"{name} needs a VolumeType that the operator has configured as {key}."
            raise Refused("InvalidParameterCombination", text)
    await tags.set_tags(cloud, EBS_VOLUME, volume, request.tags_for(EBS_VOLUME))
    await block_devices.record_type(cloud, volume, parameters.get("VolumeType"))
    other_zone = None if fields["availability_zone"] else zone
    return _volume(
        volume, await records.update(cloud, EBS_VOLUME, volume["id"], zone=other_zone), []
    )


async def describe_volumes(request: Ec2Request) -> JsonObject:
    """List volumes with their attachments."""
    listed = await request.fetch_listed(EBS_VOLUME, "VolumeIds")
    attachments = await _attachments(request.cloud, [volume for volume, _ in listed])
    items = [_volume(volume, record, attachments[volume["id"]]) for volume, record in listed]
    return request.describe("Volumes", items, "VolumeId", VOLUME_FILTERS)


async def attach_volume(request: Ec2Request) -> JsonObject:
    """Start attaching a volume to an instance."""
    cloud, device = request.cloud, request.required("Device")
    volume = await request.fetch(EBS_VOLUME, "VolumeId")
    server = await request.fetch(INSTANCE, "InstanceId")
    volume_id = EBS_VOLUME.ec2_id(volume["id"])
    if volume["status"] in {"reserved", "attaching", "in-use"} and not volume["multiattach"]:
        raise Refused("VolumeInUse", f"{volume_id} is already attached to an instance")
    if volume["status"] not in {"available", "in-use"}:
        raise Refused("IncorrectState", f"{volume_id} is not 'available'.")
    if device in await block_devices.attachments_of(cloud, server):
        raise Refused("InvalidParameterValue", f"Attachment point {device} is already in use")
    native = await block_devices.attach(cloud, server["id"], volume["id"], device)
    return block_devices.describe_attachment(device, native, volume) | {
        "AttachTime": cloud.service.now_us()
    }


async def detach_volume(request: Ec2Request) -> JsonObject:
    """Start detaching a volume. `InstanceId` and `Device`, if given, must match the attachment."""
    cloud, parameters = request.cloud, request.parameters
    volume = await request.fetch(EBS_VOLUME, "VolumeId")
    volume_id = EBS_VOLUME.ec2_id(volume["id"])
    attachments = (await _attachments(cloud, [volume]))[volume["id"]]
    if not attachments:
        raise Refused("IncorrectState", f"Volume '{volume_id}' is in the 'available' state.")
    if len(attachments) > 1 or parameters.get("InstanceId"):
        instance_id = INSTANCE.normalize(request.required("InstanceId"))
        attachments = [each for each in attachments if each["InstanceId"] == instance_id]
    if not attachments or parameters.get("Device") not in {None, "", attachments[0]["Device"]}:
        text = f"The volume '{volume_id}' is not attached to this instance and device."
        raise Refused("InvalidAttachment.NotFound", text)
    server = await resources.fetch(cloud, INSTANCE, attachments[0]["InstanceId"])
    if (
        not server["image"]
        and server["os-extended-volumes:volumes_attached"][0]["id"] == volume["id"]
    ):
        raise Refused("IncorrectState", f"Unable to detach root volume '{volume_id}'")
    path = f"{INSTANCE.collection}/{server['id']}/os-volume_attachments/{volume['id']}"
    await cloud.request("DELETE", path, version=COMPUTE_VERSION)
    return attachments[0] | {"State": "detaching"}


def _modification(volume: JsonObject, modification: JsonObject) -> JsonObject:
    is_done = volume["size"] >= modification["TargetSize"]
    state = "modifying" if volume["status"] == "extending" else "completed" if is_done else "failed"
    return modification | {
        "VolumeId": EBS_VOLUME.ec2_id(volume["id"]),
        "ModificationState": state,
        "Progress": 100 if state == "completed" else 0,
    }


async def modify_volume(request: Ec2Request) -> JsonObject:
    """Extend a volume, or change its type."""
    cloud, volume = request.cloud, await request.fetch(EBS_VOLUME, "VolumeId")
    path = f"{EBS_VOLUME.collection}/{volume['id']}/action"
    old_type = _type_of(volume, await records.get(cloud, EBS_VOLUME, volume["id"]))
    size = request.parameters.get("Size", volume["size"])
    new_type = request.parameters.get("VolumeType") or old_type
    block_devices.check_performance(request.parameters, new_type)
    if size < volume["size"]:
        raise Refused("InvalidParameterValue", "New size cannot be smaller than existing size")
    if new_type != old_type:
        if block_devices.native_type(new_type) or block_devices.native_type(old_type):
            native = block_devices.native_type(new_type).get("volume_type", NATIVE_DEFAULT_TYPE)
            await cloud.request("POST", path, {"os-retype": {"new_type": native}})
        await block_devices.record_type(
            cloud, await request.fetch(EBS_VOLUME, "VolumeId"), new_type
        )
    if size > volume["size"]:
        await cloud.request(
            "POST", path, {"os-extend": {"new_size": size}}, version=ONLINE_EXTEND_VERSION
        )
    modification = {"OriginalSize": volume["size"], "OriginalVolumeType": old_type}
    modification |= {
        "TargetSize": size,
        "TargetVolumeType": new_type,
        "StartTime": cloud.service.now_us(),
    }
    await records.update(cloud, EBS_VOLUME, volume["id"], modification=modification)
    volume = await request.fetch(EBS_VOLUME, "VolumeId")
    return {"VolumeModification": _modification(volume, modification)}


async def describe_volumes_modifications(request: Ec2Request) -> JsonObject:
    """List the last modification of each volume."""
    items = []
    for volume, record in await request.fetch_listed(EBS_VOLUME, "VolumeIds"):
        if "modification" in record:
            items.append(_modification(volume, record["modification"]))
        elif request.parameters.get("VolumeIds"):
            text = f"Modification for volume '{EBS_VOLUME.ec2_id(volume['id'])}' does not exist."
            raise Refused("InvalidVolumeModification.NotFound", text)
    return request.describe("VolumesModifications", items, "VolumeId", MODIFICATION_FILTERS)


async def delete_volume(request: Ec2Request) -> None:
    """Start deleting a volume that is not attached and has no snapshots."""
    cloud, volume = request.cloud, await request.fetch(EBS_VOLUME, "VolumeId")
    volume_id = EBS_VOLUME.ec2_id(volume["id"])
    if volume["status"] in {"reserved", "attaching", "in-use", "detaching"}:
        raise Refused("VolumeInUse", f"Volume {volume_id} is currently attached")
    snapshots = await cloud.list(f"{SNAPSHOT.collection}?volume_id={volume['id']}", "snapshots")
    if any(snapshot["status"] != "deleting" for snapshot in snapshots):
        raise Refused("VolumeInUse", f"Volume {volume_id} has snapshots. Delete them first.")
    if volume["status"] != "deleting":
        # `cascade` covers only the snapshots that EC2 already reports as deleted.
        await cloud.request("DELETE", f"{EBS_VOLUME.collection}/{volume['id']}?cascade=true")


def _snapshot(
    request: Ec2Request, snapshot: JsonObject, record: JsonObject, *, encrypted: bool
) -> JsonObject:
    state = SNAPSHOT_STATES.get(snapshot["status"], "completed")
    return {
        "SnapshotId": SNAPSHOT.ec2_id(snapshot["id"]),
        "VolumeId": EBS_VOLUME.ec2_id(snapshot["volume_id"]),
        "VolumeSize": snapshot["size"],
        "State": state,
        "Progress": "100%" if state == "completed" else "0%",
        "StartTime": snapshot["created_at"],
        "Description": snapshot["description"] or "",
        "OwnerId": request.account_number,
        "Encrypted": encrypted,
        "Tags": tags.tag_list(SNAPSHOT, snapshot, record),
    }


async def create_snapshot(request: Ec2Request) -> JsonObject:
    """Start a crash-consistent snapshot of a volume, which may be attached."""
    cloud, volume = request.cloud, await request.fetch(EBS_VOLUME, "VolumeId")
    if volume["status"] not in {"available", "in-use"}:
        text = f"Volume {EBS_VOLUME.ec2_id(volume['id'])} is {volume['status']}."
        raise Refused("IncorrectState", text)
    fields = {"volume_id": volume["id"], "description": request.parameters.get("Description")}
    snapshot = await cloud.create(SNAPSHOT.collection, "snapshot", fields | {"force": True})
    await tags.set_tags(cloud, SNAPSHOT, snapshot, request.tags_for(SNAPSHOT))
    record = await records.get(cloud, SNAPSHOT, snapshot["id"])
    return _snapshot(request, snapshot, record, encrypted=volume["encrypted"])


async def describe_snapshots(request: Ec2Request) -> JsonObject:
    """List the project's snapshots. Snapshots cannot be shared."""
    volumes = await resources.fetch_all(request.cloud, EBS_VOLUME)
    encrypted = {volume["id"] for volume in volumes if volume["encrypted"]}
    is_selected = all(
        {"self", request.account_number}.intersection(request.parameters.get(name) or ["self"])
        for name in ("OwnerIds", "RestorableByUserIds")
    )
    items = []
    for snapshot, record in await request.fetch_listed(SNAPSHOT, "SnapshotIds"):
        if snapshot["status"] == "deleting":  # EC2 deletes a snapshot at once.
            if request.parameters.get("SnapshotIds"):
                raise SNAPSHOT.not_found(snapshot["id"])
        elif is_selected:
            item = _snapshot(
                request, snapshot, record, encrypted=snapshot["volume_id"] in encrypted
            )
            items.append(item | {"StorageTier": "standard"})
    return request.describe("Snapshots", items, "SnapshotId", SNAPSHOT_FILTERS)


async def describe_snapshot_attribute(request: Ec2Request) -> JsonObject:
    """Return one attribute of a snapshot. Both attributes are always empty."""
    snapshot = await request.fetch(SNAPSHOT, "SnapshotId")
    member = SNAPSHOT_ATTRIBUTES[request.required("Attribute")]
    return {"SnapshotId": SNAPSHOT.ec2_id(snapshot["id"]), member: []}


async def delete_snapshot(request: Ec2Request) -> None:
    """Start deleting a snapshot that no image uses."""
    cloud, snapshot = request.cloud, await request.fetch(SNAPSHOT, "SnapshotId")
    if snapshot["status"] == "deleting":
        raise SNAPSHOT.not_found(snapshot["id"])
    for image in await cloud.list(f"{AMI.collection}?owner={cloud.project_id}", "images"):
        if any(disk["snapshot_id"] == snapshot["id"] for disk in block_devices.image_disks(image)):
            text = f"The snapshot is currently in use by {AMI.ec2_id(image['id'])}"
            raise Refused("InvalidSnapshot.InUse", text)
    await cloud.request("DELETE", f"{SNAPSHOT.collection}/{snapshot['id']}")


ACTIONS = {
    "CreateVolume": Action(
        create_volume,
        """AvailabilityZone AvailabilityZoneId Size SnapshotId VolumeType Encrypted
        MultiAttachEnabled TagSpecifications Iops Throughput""",
    ),
    "DescribeVolumes": Action(describe_volumes, f"VolumeIds {LISTING}"),
    "AttachVolume": Action(attach_volume, "VolumeId InstanceId Device"),
    "DetachVolume": Action(detach_volume, "VolumeId InstanceId Device Force=false"),
    "ModifyVolume": Action(modify_volume, "VolumeId Size VolumeType Iops Throughput"),
    "DescribeVolumesModifications": Action(describe_volumes_modifications, f"VolumeIds {LISTING}"),
    "DeleteVolume": Action(delete_volume, "VolumeId"),
    "CreateSnapshot": Action(create_snapshot, "VolumeId Description TagSpecifications"),
    "DescribeSnapshots": Action(
        describe_snapshots, f"SnapshotIds OwnerIds RestorableByUserIds {LISTING}"
    ),
    "DescribeSnapshotAttribute": Action(
        describe_snapshot_attribute, f"SnapshotId Attribute={'|'.join(SNAPSHOT_ATTRIBUTES)}"
    ),
    "DeleteSnapshot": Action(delete_snapshot, "SnapshotId"),
}
