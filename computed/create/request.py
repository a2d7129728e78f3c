"""Resolution and validation of the resources in a server-create request.

Images, disks, ports and security groups are looked up with the caller's permissions.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from computed.access import is_admin
from computed.api.schemas import UUID, as_bool
from computed.api.server_schemas import MAPPING_2
from computed.create import local_disks
from computed.db import flavors
from computed.guest import image_properties
from computed.service import Service
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.errors import Conflict, NotFound, Refused
from core.image_attributes import new_image, properties_of
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.image_api import Image
from networkd.port_api import Network

GIB = 1 << 30
LETTERS = "abcdefghijklmnopqrstuvwxy"  # sdz is reserved for the config drive
PREFIXES = {"virtio": "vd", "ide": "hd"}  # Device name prefix by bus; other buses use "sd".
SOURCES = {
    ("volume", "volume"),
    ("snapshot", "volume"),
    ("image", "volume"),
    ("blank", "volume"),
    ("image", "local"),
    ("blank", "local"),
}


# Image properties that describe the image's disks. They are not copied to a server, which has its
# own disks.
OF_DISKS = frozenset({"block_device_mapping", "bdm_v2", "root_device_name"})
# Properties in which a volume records its source image; also not copied.
OF_VOLUMES = frozenset({"image_id", "image_name"})


class Nics(NamedTuple):
    """Interface rows that are not yet assigned to a server.

    `allocate` is True if a network must be auto-allocated for the project.
    """

    rows: list[Row]
    allocate: bool = False


async def flavor_of(db: Connection, call: ApiRequest, reference: Any) -> Row:
    """Return the flavor referenced by ID or URL, or raise Fault 400."""
    flavor_id = str(reference).rstrip("/").rpartition("/")[2]
    try:
        row = await flavors.get(db, flavor_id)
    except Fault:
        row = None
    if row is None or not await flavors.may_use(db, row, call.identity.project_id):
        raise bad_request(f"Flavor {flavor_id[:80]} could not be found.")
    return row


async def image_of(db: Connection, service: Service, call: ApiRequest, reference: str) -> Image:
    """Return the active image referenced by ID or URL, or raise Fault 400."""
    image_id = reference.rstrip("/").rpartition("/")[2]
    if not UUID.fullmatch(image_id):
        raise bad_request("Invalid imageRef provided.")
    try:
        image = await service.images.image(db, call, image_id)
    except NotFound:
        raise bad_request(f"Image {image_id} could not be found.") from None
    if image.status != "active":
        raise bad_request(f"Image {image_id} is not active.")
    return image


def check_hardware(properties: Mapping[str, Any], label: str) -> None:
    """Raise Fault 400 if the image properties require unsupported hardware."""
    if unknown := image_properties.unknown_hardware(properties):
        raise bad_request(f"{label} requires unsupported hardware: {unknown[:80]}.")


def check_buses(properties: Mapping[str, Any], disks: Iterable[Row]) -> None:
    """Raise Fault 400 if the disks exceed the machine type's IDE slots."""
    if image_properties.too_many_ide(properties, [row["bus"] for row in disks]):
        raise bad_request(
            "Block Device Mapping is Invalid: a server can have at most four IDE disks, and "
            "none with hw_machine_type=q35."
        )


def frozen_image(image: Image) -> Row:
    """Return the image attributes that a server stores a copy of.

    Raises:
        Fault: 400 if the image requires unsupported hardware.
    """
    check_hardware(image.properties, f"Image {image.id}")
    return {
        "name": image.name,
        "min_disk": image.min_disk,
        "min_ram": image.min_ram,
        "disk_format": image.disk_format,
        "container_format": image.container_format,
        "properties": {
            name: value for name, value in image.properties.items() if name not in OF_DISKS
        },
    }


async def boot_image_metadata(
    db: Connection, service: Service, call: ApiRequest, fields: Row, image: Image | None
) -> Row:
    """Return the image attributes to store for a new server.

    For a volume-backed server they come from the image in the boot volume, since the guest is the
    same on either kind of disk.

    A missing volume or snapshot yields an empty dict, and `disks_of` rejects it.

    Raises:
        Fault: 400 if the image is unusable or requires unsupported hardware.
    """
    if image is not None:
        return frozen_image(image)
    roots = (
        mapping for mapping in mappings_of(call, fields) if str(mapping.get("boot_index")) == "0"
    )
    root = next(roots, Row())
    source, uuid = root.get("source_type") or "volume", str(root.get("uuid") or "")
    if source == "blank" or not UUID.fullmatch(uuid):
        return {}
    if source == "image":
        return frozen_image(await image_of(db, service, call, uuid))
    find = service.volumes.snapshot if source == "snapshot" else service.volumes.volume
    try:
        boot_source = await find(db, call, uuid)
    except Refused:
        return {}
    properties = properties_of(boot_source.image_properties)
    check_hardware(properties, f"The image in {source} {uuid}")
    return {
        "properties": {name: properties[name] for name in properties.keys() - OF_DISKS - OF_VOLUMES}
    }


async def disk_image_of(
    db: Connection, service: Service, call: ApiRequest, reference: str
) -> Image:
    """Return an image that can be used to rebuild or rescue an existing server.

    Raises:
        Fault: 400 if the image is unavailable, has no disk or needs unsupported hardware.
    """
    image = await image_of(db, service, call, reference)
    if not image.size and mappings_in(image):
        raise bad_request(f"Image {image.id} only references volume snapshots and has no disk.")
    check_hardware(image.properties, f"Image {image.id}")
    return image


def check_size(image: Image, flavor: Row, *, local: bool) -> None:
    """Raise Fault 400 if an image is too large for a flavor.

    The disk size is checked only if `local` is set, meaning that the flavor provides the root disk.
    """
    if image.min_ram > flavor["ram_mb"]:
        raise bad_request("Flavor's memory is too small for requested image.")
    disk_gb = flavor["disk_gb"]
    if not local or not disk_gb:
        return
    size = max(image.virtual_size, image.size)
    if size > disk_gb * GIB:
        raise bad_request(
            f"Flavor's disk is too small for requested image. Flavor disk is {disk_gb * GIB} "
            f"bytes, image is {size} bytes."
        )
    if image.min_disk > disk_gb:
        raise bad_request(
            "Flavor's disk is smaller than the minimum size specified in image metadata. "
            f"Flavor disk is {disk_gb * GIB} bytes, minimum size is {image.min_disk * GIB} "
            "bytes."
        )


def disk_row(service: Service, source: str, source_id: str, **columns: Any) -> Row:
    """Return a new disk row in which `columns` override the defaults."""
    return {
        "id": service.new_id(),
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


def root_of(service: Service, image: Image, flavor: Row, room_gb: int = 0) -> Row:
    """Return a local root disk that clones an image.

    Its size comes from the flavor, or from the image if the flavor specifies none.

    The image's `min_disk` cannot enlarge the disk beyond `room_gb`, because no quota covers local
    disks.

    Raises:
        Fault: 400 if `min_disk` exceeds the allowed size.
    """
    least_gb = -(-max(image.virtual_size, image.size, 1) // GIB)
    if image.min_disk > max(flavor["disk_gb"], least_gb, room_gb):
        raise bad_request(
            "Flavor's disk is smaller than the minimum size specified in image metadata, "
            f"{image.min_disk} GiB."
        )
    size_gb = flavor["disk_gb"] or max(least_gb, image.min_disk)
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


def flavor_disks(service: Service, flavor: Row, bus: str) -> list[Row]:
    """Return the flavor's ephemeral and swap disks, distinguished by `source_id`."""
    usual: Row = {"bus": bus, "delete_with_server": True, "hidden": True}
    sizes = {"ephemeral": flavor["ephemeral_gb"], "swap": -(-flavor["swap_mb"] // 1024)}
    formats = {
        "ephemeral": local_disks.filesystem(""),
        "swap": local_disks.filesystem(local_disks.SWAP, flavor["swap_mb"]),
    }
    return [
        disk_row(service, "blank", name, size_gb=size, filesystem=formats[name], **usual)
        for name, size in sizes.items()
        if size
    ]


def default_blank_disks(requested: list[tuple[Row, str]], promised: list[Row]) -> list[Row]:
    """Return the flavor's blank disks that the request does not lay out itself.

    This function is pure.

    Raises:
        Fault: 400 if the request exceeds the flavor's sizes or has several swap disks.
    """
    left = {row["source_id"]: row for row in promised}
    for kind in {kind for _, kind in requested}:
        size_mb = sum(_usable_mb(row) for row, other in requested if other == kind)
        if kind not in left or size_mb > _usable_mb(left.pop(kind)):
            raise bad_request(
                f"{kind.capitalize()} disks requested are larger than the instance type allows."
            )
    if sum(kind == "swap" for _, kind in requested) > 1:
        raise bad_request("Block Device Mapping is Invalid: More than one swap drive requested.")
    return list(left.values())


def _usable_mb(disk: Row) -> int:
    return int(disk["filesystem"]["size_mb"] or disk["size_gb"] * 1024)


class Defined(msgspec.Struct, frozen=True):
    """The relevant fields of a block device mapping in an image's properties.

    The values are untrusted.
    """

    snapshot_id: str | None = None
    boot_index: int | None = None
    volume_size: int | None = None
    delete_on_termination: bool = False
    device_name: str | None = None
    device_type: str | None = None
    disk_bus: str | None = None
    volume_type: str | None = None
    tag: str | None = None
    no_device: bool | None = None


def mappings_in(image: Image | None) -> list[Row]:
    """Return the block device mappings in an image's properties.

    An image of a volume-backed server contains nothing else. This function is pure.

    Raises:
        Fault: 400 if the mappings are malformed.
    """
    encoded = "" if image is None else image.properties.get("block_device_mapping", "")
    try:
        definitions = (
            msgspec.json.decode(encoded, type=list[Defined], strict=False) if encoded else []
        )
    except msgspec.MsgspecError as error:
        raise bad_request(
            f"Block Device Mapping is Invalid: in the image's mapping: {error}"
        ) from None
    mappings = [
        {
            **msgspec.structs.asdict(definition),
            "uuid": definition.snapshot_id,
            "source_type": "snapshot",
        }
        for definition in definitions
        if definition.snapshot_id and not definition.no_device
    ]
    for mapping in mappings:  # Apply the same schema as to a request's mappings.
        try:
            MAPPING_2({name: value for name, value in mapping.items() if value is not None}, "it")
        except Fault as fault:
            text = f"Block Device Mapping is Invalid: in the image's mapping: {fault.message}"
            raise bad_request(text) from None
    return mappings


def mappings_of(call: ApiRequest, fields: Row, image: Image | None = None) -> list[Row]:
    """Return the request's and the image's block device mappings in the v2 format.

    The image's mappings come last. As in Nova, the request wins if both name the same device.

    Raises:
        Fault: 400 if a mapping is invalid.
    """
    old, new = fields.get("block_device_mapping"), fields.get("block_device_mapping_v2")
    defined = mappings_in(image)
    if any(mapping.get("boot_index") == 0 for mapping in defined):
        # Clients also send a mapping for the image itself. Boot from the image's own mapping
        # instead.
        new = [
            mapping
            for mapping in new or ()
            if mapping.get("source_type") != "image" or mapping.get("boot_index") != 0
        ]
    if old and new:
        raise bad_request(
            "Using different block_device_mapping syntaxes is not allowed in the same request."
        )
    requested: list[Row] = []
    for entry in old or ():
        source = "snapshot" if entry.get("snapshot_id") else "volume"
        requested.append(
            {
                "source_type": source,
                "destination_type": "volume",
                "uuid": entry.get("snapshot_id") or entry.get("volume_id"),
                "volume_size": entry.get("volume_size"),
                "delete_on_termination": entry.get("delete_on_termination", False),
                "device_name": entry.get("device_name"),
                "boot_index": 0 if not requested and not fields.get("imageRef") else -1,
            }
        )
    for entry in new or ():
        if call.microversion < (2, 42) and "tag" in entry and call.microversion != (2, 32):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        if call.microversion < (2, 67) and "volume_type" in entry:
            raise bad_request(
                "Additional properties are not allowed ('volume_type' was unexpected)"
            )
        if not entry.get("no_device"):
            requested.append(entry)
    named_ones = {device_of(mapping.get("device_name")) for mapping in requested} - {""}
    return requested + [
        mapping for mapping in defined if device_of(mapping.get("device_name")) not in named_ones
    ]


async def disks_of(
    db: Connection,
    service: Service,
    call: ApiRequest,
    fields: Row,
    *,
    image: Image | None,
    origin: Row,
    flavor: Row,
) -> list[Row]:
    """Return all disk rows of a new server, with the boot disk first.

    `origin` is the result of `boot_image_metadata`.

    Raises:
        Fault: 400 for invalid mappings, or 403 for too many disks.
    """
    properties = origin.get("properties", {})
    bus = image_properties.disk_bus(properties)
    mappings = mappings_of(call, fields, image)
    disks = [
        await _mapped(db, service, call, mapping, image=image, flavor=flavor, properties=properties)
        for mapping in mappings
    ]
    blank = [
        (row, "swap" if mapping.get("guest_format") == "swap" else "ephemeral")
        for mapping, row in zip(mappings, disks, strict=True)
        if row["hidden"] and row["source"] == "blank"
    ]
    boots = sorted(row["boot_index"] for row in disks if row["boot_index"] >= 0)
    if image is not None and 0 not in boots:
        disks.insert(0, root_of(service, image, flavor))
        boots = sorted([0, *boots])
    if not boots:
        raise bad_request(
            (
                "Block Device Mapping is Invalid: Boot sequence for the instance and "
                "image/block device mapping combination is not valid."
            )
            if disks
            else "Invalid imageRef provided."
        )
    if boots != list(range(len(boots))):
        raise bad_request("Block Device Mapping is Invalid: Boot sequence is not valid.")
    disks += default_blank_disks(blank, flavor_disks(service, flavor, bus))
    check_buses(properties, disks)
    disks.sort(key=local_disks.device_order)
    local_disks.assign_labels(disks, properties)
    return assign_device_names(disks)


def assign_device_names(disks: list[Row]) -> list[Row]:
    """Assign a position and a device name to each disk.

    As in Nova's libvirt driver, a requested name only distinguishes disks within the request. The
    assigned name matches the disk's bus, and the guest names its disks itself.

    Raises:
        Fault: 400 for duplicate names, or 403 for too many disks.
    """
    requested_names = [row["device"] for row in disks if row["device"]]
    if len(set(requested_names)) != len(requested_names):
        raise bad_request("Block Device Mapping is Invalid: two devices have the same name.")
    used_names = set[str]()
    for position, row in enumerate(disks):
        row |= {"position": position, "device": free_device(used_names, row["bus"])}
        used_names.add(row["device"])
    return disks


def free_device(used_names: set[str], bus: str = "virtio") -> str:
    """Return the first free device name on a bus, or raise Fault 403 if none is left."""
    if len(used_names) < len(LETTERS):
        prefix = PREFIXES.get(bus, "sd")
        return next(name for letter in LETTERS if (name := prefix + letter) not in used_names)
    raise Fault(
        403,
        "The maximum allowed number of disk devices to attach to a single instance has been "
        "exceeded.",
    )


def device_of(device_path: Any) -> str:
    """Return a device name without `/dev/`, or raise Fault 400 if it is invalid."""
    name = str(device_path or "").removeprefix("/dev/")
    if name and not re.fullmatch(r"[a-z]{1,8}[a-z0-9]{0,8}", name):
        raise bad_request(f"The supplied device path ({str(device_path)[:80]}) is invalid.")
    return name


async def _mapped(
    db: Connection,
    service: Service,
    call: ApiRequest,
    mapping: Row,
    *,
    image: Image | None,
    flavor: Row,
    properties: Mapping[str, Any],
) -> Row:
    """Return the disk for a block device mapping. `properties` are those of the boot image."""
    source = mapping.get("source_type") or "volume"
    target = mapping.get("destination_type") or (
        "local" if source in {"image", "blank"} else "volume"
    )
    if (source, target) not in SOURCES:
        raise bad_request(
            "Block Device Mapping is Invalid: this combination of source and destination is "
            "not supported."
        )
    uuid = mapping.get("uuid") or ""
    if source != "blank" and not UUID.fullmatch(str(uuid)):
        raise bad_request("Block Device Mapping is Invalid: failed to get volume or image.")
    index = mapping.get("boot_index")
    size = int(mapping.get("volume_size") or 0)
    columns: Row = {
        "boot_index": -1 if index is None or int(index) < 0 else int(index),
        "delete_with_server": as_bool(mapping.get("delete_on_termination", False)),
        "device": device_of(mapping.get("device_name")),
        "tag": mapping.get("tag"),
        "volume_type": mapping.get("volume_type"),
        "size_gb": size,
    }
    columns |= _kind_and_bus(mapping, properties, local=target == "local")
    if target == "local":
        if columns["volume_type"]:  # A local disk is created with the service's permissions.
            raise bad_request("Block Device Mapping is Invalid: a local disk has no volume type.")
        if source == "blank":
            columns |= _blank_local(mapping.get("guest_format") or "", size, flavor)
        return _local(service, source, str(uuid), columns, image=image, flavor=flavor)
    if source in {"image", "blank"} and not size:
        raise bad_request(
            "Block Device Mapping is Invalid: Images with destination_type 'volume' need to "
            "have a non-zero size specified"
        )
    if source == "volume":
        return await _volume(db, service, call, str(uuid), columns, imaged=image is not None)
    if source == "snapshot":
        try:
            snapshot = await service.volumes.snapshot(db, call, str(uuid))
        except Refused:
            raise bad_request(
                f"Block Device Mapping is Invalid: failed to get snapshot {uuid}."
            ) from None
        columns["size_gb"] = max(size, snapshot.size_gb)
    if source == "image":
        await image_of(db, service, call, str(uuid))
    return disk_row(service, source, str(uuid), **columns)


def _kind_and_bus(mapping: Row, properties: Mapping[str, Any], *, local: bool) -> Row:
    kind, bus = mapping.get("device_type") or "disk", mapping.get("disk_bus")
    if kind == "cdrom" and not local:
        supported = bus in image_properties.CDROM_BUSES
        return {"kind": kind, "bus": bus if supported else image_properties.cdrom_bus(properties)}
    if kind != "disk":
        raise bad_request(
            f"Block Device Mapping is Invalid: device_type {kind[:80]} is not supported. Use "
            "disk, or cdrom for a volume."
        )
    return {
        "bus": bus
        if bus in image_properties.HARDWARE["hw_disk_bus"]
        else image_properties.disk_bus(properties)
    }


def _blank_local(guest_format: str, size: int, flavor: Row) -> Row:
    """Return size and format of a local disk. `size` is MiB for swap, else GiB; 0: the flavor's."""
    if guest_format != local_disks.SWAP:
        size_gb = size or flavor["ephemeral_gb"]
        return {"size_gb": size_gb, "filesystem": local_disks.filesystem(guest_format)}
    size_mb = size or flavor["swap_mb"]
    swap = local_disks.filesystem(guest_format, size_mb)
    return {"size_gb": -(-size_mb // 1024), "filesystem": swap}


def _local(
    service: Service, source: str, uuid: str, columns: Row, *, image: Image | None, flavor: Row
) -> Row:
    if source == "image":
        if image is None or image.id != uuid or columns["boot_index"] != 0:
            raise bad_request(
                "Block Device Mapping is Invalid: Mapping image to local is not supported."
            )
        return root_of(service, image, flavor) | {"tag": columns["tag"]}
    columns |= {"delete_with_server": True, "hidden": True, "size_gb": max(1, columns["size_gb"])}
    return disk_row(service, "blank", "", **columns)


async def _volume(
    db: Connection,
    service: Service,
    call: ApiRequest,
    volume_id: str,
    columns: Row,
    *,
    imaged: bool,
) -> Row:
    """Return the disk row for one of the caller's volumes.

    If `imaged` is set, the request names an image, so the volume need not be bootable.
    """
    try:
        volume = await service.volumes.volume(db, call, volume_id)
    except Refused:
        raise bad_request(
            f"Block Device Mapping is Invalid: failed to get volume {volume_id}."
        ) from None
    shared = volume.multiattach and volume.status == "in-use" and call.microversion >= (2, 60)
    if volume.status != "available" and not shared:
        raise bad_request(
            f"Block Device Mapping is Invalid: volume {volume_id} is {volume.status}, it must "
            "be available."
        )
    if columns["boot_index"] == 0 and not (volume.bootable or imaged):
        raise bad_request(f"Block Device {volume_id} is not bootable.")
    columns["size_gb"] = volume.size_gb
    return disk_row(service, "volume", volume_id, volume_id=volume_id, **columns)


def nic_row(service: Service, network_id: str, **columns: Any) -> Row:
    """Return a new interface row in which `columns` override the defaults."""
    return {
        "id": service.new_id(),
        "port_id": None,
        "network_id": network_id,
        "network_name": "",
        "mac": "",
        "mtu": 0,
        "asked": {},
        "addresses": [],
        "tag": None,
        "made": True,
        "plugged": False,
        "position": 0,
        "created_us": service.now_us(),
        **columns,
    }


async def nics_of(
    db: Connection,
    service: Service,
    call: ApiRequest,
    fields: Row,
    group_names: list[str],
    *,
    project_id: str,
) -> Nics:
    """Return the requested interfaces for a server in the given project.

    Raises:
        Fault: 400 for invalid input, 403 for a forbidden network, or 409 for an ambiguous network
            or a port in use.
    """
    requested = fields.get("networks")
    if requested == "none":
        return Nics([])
    if isinstance(requested, str) and requested != "auto":
        raise bad_request("Invalid input for field 'networks'")
    if not isinstance(requested, list) or not requested:
        if requested == [] and call.microversion >= (2, 37):
            return Nics([])
        candidates = await service.networks.networks(db, call)
        if len(candidates) > 1:
            raise conflict(
                "Multiple possible networks found, use a Network ID to be more specific."
            )
        rows_ = [
            nic_row(service, network.id, network_name=network.name, mtu=network.mtu)
            for network in candidates
        ]
        if not rows_ and requested == "auto":
            return Nics([], allocate=True)
    else:
        rows_ = await _requested_nics(db, service, call, requested, project_id)
    group_ids: list[str] = []
    new_port_rows = [row for row in rows_ if row["made"]]
    if new_port_rows and group_names != ["default"]:
        try:
            group_ids = await service.networks.group_ids(db, call, group_names)
        except (NotFound, Conflict) as error:
            raise bad_request(error.message) from None
    for position, row in enumerate(rows_):
        row["position"] = position
        if row["made"]:
            maker = "" if is_admin(call) else call.identity.user_id
            row["asked"] = {**row["asked"], "group_ids": group_ids, "user_id": maker}
    return Nics(rows_)


async def _requested_nics(
    db: Connection, service: Service, call: ApiRequest, requested: list[Row], project_id: str
) -> list[Row]:
    networks = await _networks(
        db, service, call, [str(entry["uuid"]) for entry in requested if entry.get("uuid")]
    )
    nic_rows: list[Row] = []
    for entry in requested:
        if (
            entry.get("tag") is not None
            and call.microversion < (2, 42)
            and call.microversion != (2, 32)
        ):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        port_id = entry.get("port")
        if port_id:
            tag = entry.get("tag")
            nic_rows.append(await port_row(db, service, call, str(port_id), project_id, tag=tag))
            continue
        if not entry.get("uuid"):
            raise bad_request("Bad network format: missing 'uuid'")
        network = networks[str(entry["uuid"])]
        port_request = {"address": entry["fixed_ip"]} if entry.get("fixed_ip") else {}
        network_columns = {"network_name": network.name, "mtu": network.mtu}
        nic_rows.append(
            nic_row(
                service, network.id, **network_columns, asked=port_request, tag=entry.get("tag")
            )
        )
    ports = [row["port_id"] for row in nic_rows if row["port_id"]]
    if len(set(ports)) != len(ports):
        raise bad_request("A port is specified more than once.")
    return nic_rows


async def _networks(
    db: Connection, service: Service, call: ApiRequest, ids: list[str]
) -> dict[str, Network]:
    for network_id in ids:
        if not UUID.fullmatch(network_id):
            raise bad_request(
                f"Bad networks format: network uuid is not in proper format ({network_id[:80]})"
            )
    if not ids:
        return {}
    visible_networks = await service.networks.networks(db, call, ids)
    by_id = {network.id: network for network in visible_networks}
    for network_id in ids:
        if network_id not in by_id:
            raise bad_request(f"Network {network_id} could not be found.")
        if by_id[network_id].external and not call.is_allowed("network:attach_external_network"):
            raise Fault(
                403, f"It is not allowed to create an interface on external network {network_id}"
            )
        if not by_id[network_id].subnet_ids:
            raise bad_request(
                f"Network {network_id} requires a subnet in order to boot instances on."
            )
    return by_id


async def port_row(
    db: Connection,
    service: Service,
    call: ApiRequest,
    port_id: str,
    project_id: str,
    *,
    tag: str | None = None,
) -> Row:
    """Return the interface row for an existing port of the server's project.

    Visibility is not enough, because a network's owner sees all its ports and an administrator sees
    every project's ports.

    Raises:
        Fault: 400 if the port is missing or unusable, or 409 if it is in use.
    """
    try:
        port = await service.networks.port(db, call, port_id)
    except NotFound:
        raise bad_request(f"Port id {port_id[:80]} could not be found.") from None
    if port.project_id != project_id:
        raise bad_request(f"Port {port_id} not usable for instance.")
    if port.device_id and not service.env.mutant_enabled("port-not-asked"):
        raise conflict(f"Port {port_id} is still in use.")
    if not port.addresses:
        raise bad_request(f"Port {port_id} requires a FixedIP in order to be used.")
    network = await service.networks.network(db, port.network_id)
    columns = {
        "network_name": network.name,
        "mtu": network.mtu,
        "port_id": port.id,
        "mac": port.mac,
    }
    return nic_row(service, port.network_id, **columns, made=False, tag=tag)


async def default_network(service: Service, call: ApiRequest) -> str:
    """Return the ID of the project's auto-allocated network, creating it if needed.

    Raises:
        Fault: 400 if the network cannot be allocated.
    """
    path = f"/network/v2.0/auto-allocated-topology/{call.identity.project_id}"
    status, body = await service.apps.ask(call, "GET", path)
    if status != 200:
        raise bad_request(
            f"Unable to automatically allocate a network for project {call.identity.project_id}"
        )
    return str(body["auto_allocated_topology"]["id"])


def canonical(address: str | None) -> str | None:
    """Return an IP address in its shortest form. This function is pure."""
    return str(ipaddress.ip_address(address)) if address else None


def hostname_of(name: str, server_id: str) -> str:
    """Derive a valid hostname from a server's name. This function is pure."""
    clean = re.sub(r"[^a-z0-9-]+", "-", name.lower().replace("_", "-").replace(" ", "-"))
    return clean.strip("-.")[:63].strip("-") or f"server-{server_id}"


def plain(value: Any) -> Any:
    """Return a deep copy through JSON, so that rows never share an object."""
    return msgspec.json.decode(msgspec.json.encode(value))


ALPHABET = "abcdefghjkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789"
PASSWORD_CHARS = 12


def password(service: Service) -> str:
    """Return a random password."""
    drawn = service.env.random_bytes(PASSWORD_CHARS)
    return "".join(ALPHABET[byte % len(ALPHABET)] for byte in drawn)


async def queued_image(
    db: Connection,
    service: Service,
    call: ApiRequest,
    server: Row,
    name: str,
    metadata: dict[str, str],
    *,
    kind: str = "snapshot",
) -> str:
    """Create a queued image, owned by the caller, to receive a server's disk.

    Returns:
        The ID of the image.

    Raises:
        Fault: 400 or 403 if the image service rejects the request.
    """
    properties = {
        key: value
        for key, value in server["image"].get("properties", {}).items()
        if not key.startswith("cinder_")
    }
    own_gb = server["flavor"]["disk_gb"] if server["image_id"] else 0
    notes = {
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
        "min_disk": max(own_gb, server["image"].get("min_disk", 0)),
        "min_ram": server["image"].get("min_ram", 0),
    }
    try:
        image = await service.images.create(db, call, new_image(notes, attributes), own_gb)
    except Fault:
        raise
    except Refused as error:
        raise bad_request(error.message) from None
    return image.id
