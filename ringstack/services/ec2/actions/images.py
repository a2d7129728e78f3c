"""The actions on images. Public images have the owner alias `amazon`."""

from __future__ import annotations

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import block_devices, instances, records, resources, tags
from ringstack.services.ec2.mapping.ids import AMI, INSTANCE, SNAPSHOT

STATES = {"active": "available", "killed": "failed", "deactivated": "disabled"}
FILTERS = {
    "image-id": "ImageId",
    "name": "Name",
    "description": "Description",
    "state": "State",
    "owner-id": "OwnerId",
    "owner-alias": "ImageOwnerAlias",
    "is-public": "Public",
    "creation-date": "CreationDate",
    "architecture": "Architecture",
    "image-type": "ImageType",
    "platform": "Platform",
    "product-code": "ProductCodes.ProductCodeId",
    "hypervisor": "Hypervisor",
    "virtualization-type": "VirtualizationType",
    "root-device-type": "RootDeviceType",
    "root-device-name": "RootDeviceName",
    "block-device-mapping.device-name": "BlockDeviceMappings.DeviceName",
    "block-device-mapping.snapshot-id": "BlockDeviceMappings.Ebs.SnapshotId",
    "block-device-mapping.volume-size": "BlockDeviceMappings.Ebs.VolumeSize",
    "block-device-mapping.volume-type": "BlockDeviceMappings.Ebs.VolumeType",
}


def _mappings(image: JsonObject) -> list[JsonObject]:
    """Return an image's `BlockDeviceMappings`, with the root device first."""
    root = {"boot_index": 0, "volume_size": block_devices.image_size_gib(image)}
    disks = block_devices.image_disks(image) or [root | {"name": block_devices.ROOT_DEVICE}]
    return [
        {
            "DeviceName": disk["name"],
            "Ebs": {
                "SnapshotId": disk.get("snapshot_id") and SNAPSHOT.ec2_id(disk["snapshot_id"]),
                "VolumeSize": disk["volume_size"],
                "VolumeType": "gp2",
                "DeleteOnTermination": bool(disk.get("delete_on_termination", True)),
            },
        }
        for disk in sorted(disks, key=lambda disk: disk.get("boot_index") != 0)
    ]


def _image(image: JsonObject, record: JsonObject, owner: str | None) -> JsonObject:
    mappings, is_windows = _mappings(image), image.get("os_type") == "windows"
    return {
        "ImageId": AMI.ec2_id(image["id"]),
        "Name": image["name"],
        "Description": image.get("description"),
        "State": STATES.get(image["status"], "pending"),
        "OwnerId": owner,
        "ImageOwnerAlias": "amazon" if image["visibility"] == "public" else None,
        "ImageLocation": f"{owner}/{image['name']}",
        "Public": image["visibility"] in {"public", "community"},
        "CreationDate": image["created_at"].replace("Z", ".000Z"),
        "Architecture": image.get("architecture", "x86_64").replace("aarch64", "arm64"),
        "ImageType": "machine",
        "Platform": "windows" if is_windows else None,
        "PlatformDetails": "Windows" if is_windows else "Linux/UNIX",
        "Hypervisor": "xen",  # As for all of EC2's images.
        "VirtualizationType": "hvm",
        "RootDeviceType": "ebs",
        "RootDeviceName": mappings[0]["DeviceName"],
        "BlockDeviceMappings": mappings,
        "DeregistrationProtection": "enabled" if image["protected"] else "disabled",
        "Tags": tags.tag_list(AMI, image, record),
    }


async def describe_images(request: Ec2Request) -> JsonObject:
    """List the images that the project can use."""
    parameters, listed = request.parameters, await request.fetch_listed(AMI, "ImageIds")
    projects = {image["owner"] for image, _ in listed if image["owner"]}
    accounts = {project: await request.service.account_number_of(project) for project in projects}
    items = [
        _image(image, record, accounts.get(image["owner"]) or None) for image, record in listed
    ]
    if owners := parameters.get("Owners"):
        owners = {request.account_number if owner == "self" else owner for owner in owners}
        items = [item for item in items if owners & {item["OwnerId"], item["ImageOwnerAlias"]}]
    if users := parameters.get("ExecutableUsers"):
        items = [item for item in items if ("all" if item["Public"] else "self") in users]
    if not parameters.get("IncludeDisabled"):
        items = [item for item in items if item["State"] != "disabled"]
    return request.describe("Images", items, "ImageId", FILTERS)


async def create_image(request: Ec2Request) -> JsonObject:
    """Start creating an image of an instance, which keeps running."""
    cloud, name = request.cloud, request.required("Name")
    server = await request.fetch(INSTANCE, "InstanceId")
    for image in await cloud.list(f"{AMI.collection}?owner={cloud.project_id}", "images"):
        if image["name"] == name:
            text = f"AMI name {name} is already in use by AMI {AMI.ec2_id(image['id'])}"
            raise Refused("InvalidAMIName.Duplicate", text)
    description = request.parameters.get("Description")
    arguments = {"name": name, "metadata": {"description": description} if description else {}}
    reply = await instances.act(cloud, server, "createImage", arguments)
    image = await resources.fetch(cloud, AMI, reply["image_id"])
    await tags.set_tags(cloud, AMI, image, request.tags_for(AMI, SNAPSHOT))
    for disk in block_devices.image_disks(image):
        snapshot = await resources.fetch(cloud, SNAPSHOT, disk["snapshot_id"])
        await tags.set_tags(cloud, SNAPSHOT, snapshot, request.tags_for(SNAPSHOT, AMI))
    return {"ImageId": AMI.ec2_id(image["id"])}


async def deregister_image(request: Ec2Request) -> JsonObject:
    """Delete an image. Its snapshots remain."""
    image = await request.fetch(AMI, "ImageId")
    await request.cloud.request("DELETE", f"{AMI.collection}/{image['id']}")
    await records.delete(request.cloud, image["id"])
    return {"Return": True}


async def describe_image_attribute(request: Ec2Request) -> JsonObject:
    """Return one attribute of an image."""
    item = _image(await request.fetch(AMI, "ImageId"), {}, None)
    attributes: dict[str, JsonObject] = {
        "description": {"Description": {"Value": item["Description"]}},
        "launchPermission": {"LaunchPermissions": [{"Group": "all"}] if item["Public"] else []},
        "blockDeviceMapping": {"BlockDeviceMappings": item["BlockDeviceMappings"]},
        "productCodes": {"ProductCodes": []},  # Ansible's `ec2_ami` needs the empty list.
    }
    return {"ImageId": item["ImageId"], **attributes.get(request.parameters["Attribute"], {})}


ACTIONS = {
    # No image is deprecated, so `IncludeDeprecated` changes nothing.
    "DescribeImages": Action(
        describe_images,
        f"ImageIds Owners ExecutableUsers=self|all IncludeDeprecated IncludeDisabled {LISTING}",
    ),
    "CreateImage": Action(create_image, "InstanceId Name Description NoReboot TagSpecifications"),
    "DeregisterImage": Action(deregister_image, "ImageId DeleteAssociatedSnapshots=false"),
    "DescribeImageAttribute": Action(
        describe_image_attribute,
        "ImageId Attribute=description|launchPermission|blockDeviceMapping|productCodes|kernel"
        "|ramdisk|sriovNetSupport|tpmSupport|uefiData|imdsSupport",
    ),
}
