"""Resolution and validation of the resources in a server-create request.

Images, disks, ports and security groups are looked up with the caller's permissions.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Unpack

from computed.create import local_disks
from computed.create.block_device_mappings import image_mappings, merged_mappings, parse_device_name
from computed.db import flavors
from computed.errors import forbidden, invalid, invalid_mapping
from computed.guest import image_properties
from computed.server_request import BlockDevice, ServerRequest
from computed.service import Service
from computed.tables.flavor import FlavorRow
from computed.tables.server import DiskRow, ServerRow
from computed.tables.server_json import EmbeddedFlavor, EmbeddedImage
from core.api.context import RequestContext
from core.api.fields import UUID
from core.errors import NotFound, Refused
from core.image_attributes import new_image, properties_of
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged.image_api import Image

GIB = 1 << 30
DEVICE_LETTERS = "abcdefghijklmnopqrstuvwxy"  # sdz is reserved for the config drive
DEVICE_PREFIXES = {"virtio": "vd", "ide": "hd"}  # Device name prefix by bus; other buses use "sd".
# Image properties that describe the image's disks. They are not copied to a server, which has its
# own disks.
DISK_MAPPING_PROPERTIES = frozenset({"block_device_mapping", "bdm_v2", "root_device_name"})
# Properties in which a volume records its source image; also not copied.
VOLUME_SOURCE_PROPERTIES = frozenset({"image_id", "image_name"})


async def get_flavor(db: Connection, context: RequestContext, reference: str) -> FlavorRow:
    """Return the flavor referenced by ID or URL, or raise Refused."""
    flavor_id = reference.rstrip("/").rpartition("/")[2]
    row = await rows.by_id(db, flavors.TABLE, flavor_id)
    if row is None or not await flavors.may_use(db, row, context.identity.project_id):
        raise invalid(f"Flavor {flavor_id[:80]} could not be found.")
    return row


async def get_image(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Image:
    """Return the active image referenced by ID or URL, or raise Refused."""
    image_id = reference.rstrip("/").rpartition("/")[2]
    if not UUID.fullmatch(image_id):
        raise invalid("Invalid imageRef provided.")
    try:
        image = await service.images.image(db, context, image_id)
    except NotFound:
        raise invalid(f"Image {image_id} could not be found.") from None
    if image.status != "active":
        raise invalid(f"Image {image_id} is not active.")
    return image


def check_hardware(properties: Mapping[str, str], label: str) -> None:
    """Raise Refused if the image properties require unsupported hardware."""
    if unknown := image_properties.unsupported_hardware(properties):
        raise invalid(f"{label} requires unsupported hardware: {unknown[:80]}.")


def check_buses(properties: Mapping[str, str], disks: Iterable[DiskRow]) -> None:
    """Raise Refused if the disks exceed the machine type's IDE slots."""
    if image_properties.too_many_ide(properties, [row["bus"] for row in disks]):
        raise invalid_mapping(
            "a server can have at most four IDE disks, and none with hw_machine_type=q35."
        )


def embedded_image(image: Image) -> EmbeddedImage:
    """Return the image attributes that a server stores a copy of.

    Raises:
        Refused: The image requires unsupported hardware.
    """
    check_hardware(image.properties, f"Image {image.id}")
    return {
        "name": image.name,
        "min_disk": image.min_disk,
        "min_ram": image.min_ram,
        "disk_format": image.disk_format,
        "container_format": image.container_format,
        "properties": {
            name: value
            for name, value in image.properties.items()
            if name not in DISK_MAPPING_PROPERTIES
        },
    }


async def boot_image_metadata(
    db: Connection,
    service: Service,
    context: RequestContext,
    request: ServerRequest,
    image: Image | None,
) -> EmbeddedImage:
    """Return the image attributes to store for a new server.

    If the server boots from a volume or snapshot, return the properties of the image from which
    that was created. If the volume or snapshot does not exist, return an empty dict;
    `build_disk_rows` then rejects the request.

    Raises:
        Refused: The image is unusable or requires unsupported hardware.
    """
    if image is not None:
        return embedded_image(image)
    roots = (device for device in request.block_devices if device.boot_index == 0)
    root = next(roots, BlockDevice("blank"))
    source, uuid = root.source, root.source_id
    if source == "blank" or not UUID.fullmatch(uuid):
        return {}
    if source == "image":
        return embedded_image(await get_image(db, service, context, uuid))
    find = service.volumes.snapshot if source == "snapshot" else service.volumes.volume
    try:
        boot_source = await find(db, context, uuid)
    except Refused:
        return {}
    properties = properties_of(boot_source.image_properties)
    check_hardware(properties, f"The image in {source} {uuid}")
    return {
        "properties": {
            name: properties[name]
            for name in properties.keys() - DISK_MAPPING_PROPERTIES - VOLUME_SOURCE_PROPERTIES
        }
    }


async def get_disk_image(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Image:
    """Return an image that can be used to rebuild or rescue an existing server.

    Raises:
        Refused: The image is unavailable, has no disk or needs unsupported hardware.
    """
    image = await get_image(db, service, context, reference)
    if not image.size and image_mappings(image):
        raise invalid(f"Image {image.id} only references volume snapshots and has no disk.")
    check_hardware(image.properties, f"Image {image.id}")
    return image


def check_size(image: Image, flavor: EmbeddedFlavor, *, local: bool) -> None:
    """Raise Refused if an image is too large for a flavor.

    The disk size is checked only if `local` is set, meaning that the flavor provides the root disk.
    """
    if image.min_ram > flavor["ram_mb"]:
        raise invalid("Flavor's memory is too small for requested image.")
    disk_gb = flavor["disk_gb"]
    if not local or not disk_gb:
        return
    size = max(image.virtual_size, image.size)
    if size > disk_gb * GIB:
        raise invalid(
            f"Flavor's disk is too small for requested image. Flavor disk is {disk_gb * GIB} "
            f"bytes, image is {size} bytes."
        )
    if image.min_disk > disk_gb:
        raise invalid(
            "Flavor's disk is smaller than the minimum size specified in image metadata. "
            f"Flavor disk is {disk_gb * GIB} bytes, minimum size is {image.min_disk * GIB} "
            "bytes."
        )


def disk_row(
    service: Service, source: str, source_id: str, /, **columns: Unpack[Partial[DiskRow]]
) -> DiskRow:
    """Return a new disk row in which `columns` override the defaults."""
    return {
        "id": service.new_id(),
        "server_id": "",
        "volume_id": None,
        "attachment_id": None,
        "source": source,
        "source_id": source_id,
        "size_gb": 0,
        "device": "",
        "boot_index": -1,
        "tag": None,
        "bus": "virtio",
        "kind": "disk",
        "volume_type": None,
        "delete_with_server": False,
        "hidden": False,
        "plugged": False,
        "connection": None,
        "filesystem": None,
        "serial_chars": None,
        "position": 0,
        "created_us": service.now_us(),
        **columns,
    }


def root_disk_row(service: Service, image: Image, disk_gb: int, max_size_gb: int = 0) -> DiskRow:
    """Return the row of a server's flavor-provided root disk, which is cloned from `image`.

    The disk has the flavor's disk size, `disk_gb`. If that is 0, the disk has the larger of
    the image's size and the image's `min_disk`. No quota covers such disks, so an image may not
    demand an arbitrarily large `min_disk`.

    Raises:
        Refused: `min_disk` exceeds all of the flavor's disk size, the image's size and
            `max_size_gb`.
    """
    image_gb = -(-max(image.virtual_size, image.size, 1) // GIB)
    if image.min_disk > max(disk_gb, image_gb, max_size_gb):
        raise invalid(
            "Flavor's disk is smaller than the minimum size specified in image metadata, "
            f"{image.min_disk} GiB."
        )
    size_gb = disk_gb or max(image_gb, image.min_disk)
    return disk_row(
        service,
        "image",
        image.id,
        size_gb=size_gb,
        bus=image_properties.disk_bus(image.properties),
        boot_index=0,
        delete_with_server=True,
        hidden=True,
    )


def flavor_disks(service: Service, flavor: EmbeddedFlavor, bus: str) -> list[DiskRow]:
    """Return new disk rows for the ephemeral and swap disks that a flavor defines.

    Each row's `source_id` is `ephemeral` or `swap`. A disk of size 0 is omitted.
    """
    sizes = {"ephemeral": flavor["ephemeral_gb"], "swap": -(-flavor["swap_mb"] // 1024)}
    formats = {
        "ephemeral": local_disks.filesystem(""),
        "swap": local_disks.filesystem(local_disks.SWAP, flavor["swap_mb"]),
    }
    return [
        disk_row(service, "blank", name, size_gb=size, filesystem=formats[name], bus=bus)
        | {"delete_with_server": True, "hidden": True}
        for name, size in sizes.items()
        if size
    ]


def default_blank_disks(
    requested: list[tuple[DiskRow, str]], flavor_rows: list[DiskRow]
) -> list[DiskRow]:
    """Return the flavor's ephemeral and swap disks that the request does not override.

    This function is pure.

    Raises:
        Refused: The request exceeds the flavor's sizes or has several swap disks.
    """
    remaining = {row["source_id"]: row for row in flavor_rows}
    for kind in {kind for _, kind in requested}:
        size_mb = sum(_usable_mb(row) for row, other in requested if other == kind)
        if kind not in remaining or size_mb > _usable_mb(remaining.pop(kind)):
            raise invalid(
                f"{kind.capitalize()} disks requested are larger than the instance type allows."
            )
    if sum(kind == "swap" for _, kind in requested) > 1:
        raise invalid_mapping("More than one swap drive requested.")
    return list(remaining.values())


def _usable_mb(disk: DiskRow) -> int:
    size_mb = disk["filesystem"]["size_mb"] if disk["filesystem"] else 0
    return size_mb or disk["size_gb"] * 1024


async def build_disk_rows(
    db: Connection,
    service: Service,
    context: RequestContext,
    request: ServerRequest,
    *,
    image: Image | None,
    boot_image: EmbeddedImage,
    flavor: EmbeddedFlavor,
) -> list[DiskRow]:
    """Return all disk rows of a new server, with the boot disk first.

    `boot_image` is the result of `boot_image_metadata`.

    Raises:
        Refused: A mapping is invalid, or there are too many disks (Forbidden).
    """
    properties = boot_image.get("properties", {})
    bus = image_properties.disk_bus(properties)
    mappings = merged_mappings(request.block_devices, image)
    disks = []
    for device in mappings:
        row = _requested_disk_row(service, device, image, flavor, properties)
        if not device.local:
            await _resolve_source(db, service, context, request, row)
        disks.append(row)
    blank = [
        (row, "swap" if mapping.guest_format == "swap" else "ephemeral")
        for mapping, row in zip(mappings, disks, strict=True)
        if row["hidden"] and row["source"] == "blank"
    ]
    boot_indexes = sorted(row["boot_index"] for row in disks if row["boot_index"] >= 0)
    if image is not None and 0 not in boot_indexes:
        disks.insert(0, root_disk_row(service, image, flavor["disk_gb"]))
        boot_indexes = sorted([0, *boot_indexes])
    if not disks:
        raise invalid("Invalid imageRef provided.")
    if not boot_indexes:
        raise invalid_mapping(
            "Boot sequence for the instance and image/block device mapping combination is not "
            "valid."
        )
    if boot_indexes != list(range(len(boot_indexes))):
        raise invalid_mapping("Boot sequence is not valid.")
    disks += default_blank_disks(blank, flavor_disks(service, flavor, bus))
    check_buses(properties, disks)
    disks.sort(key=local_disks.device_order)
    local_disks.assign_labels(disks, properties)
    return assign_device_names(disks)


def assign_device_names(disks: list[DiskRow]) -> list[DiskRow]:
    """Assign a position and a device name to each disk.

    Each disk gets the next free name on its bus. As in Nova's libvirt driver, names in the request
    are only checked for duplicates and then replaced. The guest may use different names.

    Raises:
        Refused: Two names are equal, or there are too many disks (Forbidden).
    """
    requested_names = [row["device"] for row in disks if row["device"]]
    if len(set(requested_names)) != len(requested_names):
        raise invalid_mapping("two devices have the same name.")
    used_names = set[str]()
    for position, row in enumerate(disks):
        row |= {"position": position, "device": next_device_name(used_names, row["bus"])}
        used_names.add(row["device"])
    return disks


def next_device_name(used_names: set[str], bus: str = "virtio") -> str:
    """Return the first free device name on a bus, or raise Forbidden if none is left."""
    if len(used_names) < len(DEVICE_LETTERS):
        prefix = DEVICE_PREFIXES.get(bus, "sd")
        return next(
            name for letter in DEVICE_LETTERS if (name := prefix + letter) not in used_names
        )
    raise forbidden(
        "The maximum allowed number of disk devices to attach to a single instance has been "
        "exceeded.",
    )


def _requested_disk_row(
    service: Service,
    device: BlockDevice,
    image: Image | None,
    flavor: EmbeddedFlavor,
    properties: Mapping[str, str],
) -> DiskRow:
    """Return the disk for a block device. `properties` are those of the boot image."""
    has_own_size = device.source in {"volume", "snapshot"}
    if device.local and has_own_size:
        raise invalid_mapping("this combination of source and destination is not supported.")
    if device.source != "blank" and not UUID.fullmatch(device.source_id):
        raise invalid_mapping("failed to get volume or image.")
    columns: Partial[DiskRow] = {
        "boot_index": device.boot_index,
        "delete_with_server": device.delete_on_termination,
        "device": parse_device_name(device.device_name),
        "tag": device.tag,
        "volume_type": device.volume_type,
        "size_gb": device.size,
        "kind": device.device_type,
        "bus": _bus_of(device, properties),
    }
    if not device.local:
        if not (has_own_size or device.size):
            raise invalid_mapping(
                "Images with destination_type 'volume' need to have a non-zero size specified"
            )
        return disk_row(service, device.source, device.source_id, **columns)
    if device.volume_type:  # A local disk is created with the service's permissions.
        raise invalid_mapping("a local disk cannot have a volume type.")
    if device.source == "image":
        if image is None or image.id != device.source_id or device.boot_index != 0:
            raise invalid_mapping("Mapping image to local is not supported.")
        return root_disk_row(service, image, flavor["disk_gb"]) | {"tag": device.tag}
    columns |= _blank_disk_columns(device.guest_format, device.size, flavor)
    columns |= {"delete_with_server": True, "hidden": True, "size_gb": max(1, columns["size_gb"])}
    return disk_row(service, "blank", "", **columns)


def _bus_of(device: BlockDevice, properties: Mapping[str, str]) -> str:
    """Return the requested bus if it supports the device type, otherwise the image's default."""
    if device.device_type == "cdrom" and not device.local:
        supported = device.bus in image_properties.CDROM_BUSES
        return device.bus if supported else image_properties.cdrom_bus(properties)
    if device.device_type != "disk":
        raise invalid_mapping(
            f"device_type {device.device_type[:80]} is not supported. Use disk, or cdrom for a "
            "volume."
        )
    supported = device.bus in image_properties.HARDWARE["hw_disk_bus"]
    return device.bus if supported else image_properties.disk_bus(properties)


def _blank_disk_columns(guest_format: str, size: int, flavor: EmbeddedFlavor) -> Partial[DiskRow]:
    """Return the size and file system columns of a blank local disk.

    `size` is in MiB for swap and in GiB otherwise. A size of 0 selects the flavor's size.
    """
    if guest_format != local_disks.SWAP:
        size_gb = size or flavor["ephemeral_gb"]
        return {"size_gb": size_gb, "filesystem": local_disks.filesystem(guest_format)}
    size_mb = size or flavor["swap_mb"]
    swap = local_disks.filesystem(guest_format, size_mb)
    return {"size_gb": -(-size_mb // 1024), "filesystem": swap}


async def _resolve_source(
    db: Connection, service: Service, context: RequestContext, request: ServerRequest, row: DiskRow
) -> None:
    """Check that the caller may use the source of a volume, and complete the disk row from it."""
    source, source_id = row["source"], row["source_id"]
    if source == "image":
        await get_image(db, service, context, source_id)
    if source in {"image", "blank"}:
        return
    try:
        if source == "snapshot":
            snapshot = await service.volumes.snapshot(db, context, source_id)
            row["size_gb"] = max(row["size_gb"], snapshot.size_gb)
            return
        volume = await service.volumes.volume(db, context, source_id)
    except Refused:
        raise invalid_mapping(f"failed to get {source} {source_id}.") from None
    shared = volume.multiattach and volume.status == "in-use" and request.allow_multiattach
    if volume.status != "available" and not shared:
        raise invalid_mapping(f"volume {source_id} is {volume.status}, it must be available.")
    if row["boot_index"] == 0 and not (volume.bootable or request.image_id):
        raise invalid(f"Block Device {source_id} is not bootable.")
    row |= {"size_gb": volume.size_gb, "volume_id": source_id}


def canonical_address(address: str | None) -> str | None:
    """Return an IP address in its shortest form. This function is pure."""
    return str(ipaddress.ip_address(address)) if address else None


def hostname_of(name: str, server_id: str) -> str:
    """Derive a valid hostname from a server's name. This function is pure."""
    clean = re.sub(r"[^a-z0-9-]+", "-", name.lower().replace("_", "-").replace(" ", "-"))
    return clean.strip("-.")[:63].strip("-") or f"server-{server_id}"


ALPHABET = "abcdefghjkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789"
PASSWORD_CHARS = 12


def generate_password(service: Service) -> str:
    """Return a random password."""
    random_bytes = service.env.random_bytes(PASSWORD_CHARS)
    return "".join(ALPHABET[byte % len(ALPHABET)] for byte in random_bytes)


async def create_queued_image(
    db: Connection,
    service: Service,
    context: RequestContext,
    server: ServerRow,
    name: str,
    metadata: dict[str, str],
    *,
    kind: str = "snapshot",
) -> str:
    """Create a queued image, owned by the caller, to receive a server's disk.

    Returns:
        The ID of the image.

    Raises:
        Refused: The image service rejects the request.
    """
    properties = {
        key: value
        for key, value in server["image"].get("properties", {}).items()
        if not key.startswith("cinder_")
    }
    root_gb = server["flavor"]["disk_gb"] if server["image_id"] else 0
    all_properties = {
        **properties,
        "instance_uuid": server["id"],
        "user_id": server["user_id"],
        "image_type": kind,
        "base_image_ref": server["image_id"],
        **metadata,
    }
    attributes = {
        "name": name,
        "disk_format": "raw",
        "container_format": "bare",
        "visibility": "private",
        "min_disk": max(root_gb, server["image"].get("min_disk", 0)),
        "min_ram": server["image"].get("min_ram", 0),
    }
    image = await service.images.create(db, context, new_image(all_properties, attributes), root_gb)
    return image.id
