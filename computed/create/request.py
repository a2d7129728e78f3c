"""What a request for servers means: images, disks, ports and groups looked up as the caller sees them, and checked."""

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
PREFIXES = {"virtio": "vd", "ide": "hd"}  # of device names, by bus; "sd" on any other
SOURCES = {
    ("volume", "volume"),
    ("snapshot", "volume"),
    ("image", "volume"),
    ("blank", "volume"),
    ("image", "local"),
    ("blank", "local"),
}


# properties of an image that name its disks, and are none of a server's that has disks of its own
OF_DISKS = frozenset({"block_device_mapping", "bdm_v2", "root_device_name"})
# and what a volume notes of its image
OF_VOLUMES = frozenset({"image_id", "image_name"})


class Nics(NamedTuple):
    """Interfaces as rows without server; `allocate`: a network of the project's own is to be made."""

    rows: list[Row]
    allocate: bool = False


async def flavor_of(db: Connection, call: ApiRequest, reference: Any) -> Row:
    """The flavor that a request names by id or link. Raises Fault 400."""
    flavor_id = str(reference).rstrip("/").rpartition("/")[2]
    try:
        row = await flavors.get(db, flavor_id)
    except Fault:
        row = None
    if row is None or not await flavors.may_use(db, row, call.identity.project_id):
        raise bad_request(f"Flavor {flavor_id[:80]} could not be found.")
    return row


async def image_of(db: Connection, service: Service, call: ApiRequest, reference: str) -> Image:
    """The image that a request names by id or link. Raises Fault 400."""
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


def check_hardware(properties: Mapping[str, Any], whose: str) -> None:
    """Raises Fault 400 for what no machine has."""
    if unknown := image_properties.unknown_hardware(properties):
        raise bad_request(f"{whose} asks for hardware that is not built: {unknown[:80]}.")


def check_buses(properties: Mapping[str, Any], disks: Iterable[Row]) -> None:
    """Raises Fault 400 for disks that a machine has no room for."""
    if image_properties.too_many_ide(properties, [row["bus"] for row in disks]):
        raise bad_request(
            "Block Device Mapping is Invalid: a machine has at most four IDE disks, and none with hw_machine_type=q35."
        )


def frozen_image(image: Image) -> Row:
    """What a server keeps of its image. Raises Fault 400 for hardware that no machine has."""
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
    db: Connection, service: Service, call: ApiRequest, given: Row, image: Image | None
) -> Row:
    """What a server keeps of its image; of one that boots from a volume, of the image that is in there. Raises Fault 400.

    The guest in it is the same, whatever its disk is called. What cannot be found `disks_of` refuses.
    """
    if image is not None:
        return frozen_image(image)
    roots = (one for one in mappings_of(call, given) if str(one.get("boot_index")) == "0")
    root = next(roots, Row())
    source, uuid = root.get("source_type") or "volume", str(root.get("uuid") or "")
    if source == "blank" or not UUID.fullmatch(uuid):
        return {}
    if source == "image":
        return frozen_image(await image_of(db, service, call, uuid))
    find = service.volumes.snapshot if source == "snapshot" else service.volumes.volume
    try:
        held = await find(db, call, uuid)
    except Refused:
        return {}
    known = properties_of(held.image_properties)
    check_hardware(known, f"The image in {source} {uuid}")
    return {"properties": {name: known[name] for name in known.keys() - OF_DISKS - OF_VOLUMES}}


async def disk_image_of(
    db: Connection, service: Service, call: ApiRequest, reference: str
) -> Image:
    """An image for a server that is there, with a disk in it and for hardware that is built. Raises Fault 400."""
    image = await image_of(db, service, call, reference)
    if not image.size and mappings_in(image):
        raise bad_request(f"Image {image.id} names snapshots of volumes, and has no disk.")
    check_hardware(image.properties, f"Image {image.id}")
    return image


def check_size(image: Image, flavor: Row, *, local: bool) -> None:
    """Raises Fault 400 for an image that is too large for a flavor; `local`: the flavor makes the disk."""
    if image.min_ram > flavor["ram_mb"]:
        raise bad_request("Flavor's memory is too small for requested image.")
    disk_gb = flavor["disk_gb"]
    if not local or not disk_gb:
        return
    size = max(image.virtual_size, image.size)
    if size > disk_gb * GIB:
        raise bad_request(
            f"Flavor's disk is too small for requested image. Flavor disk is {disk_gb * GIB} bytes,"
            f" image is {size} bytes."
        )
    if image.min_disk > disk_gb:
        raise bad_request(
            f"Flavor's disk is smaller than the minimum size specified in image metadata. Flavor disk is"
            f" {disk_gb * GIB} bytes, minimum size is {image.min_disk * GIB} bytes."
        )


def disk_row(service: Service, source: str, source_id: str, **columns: Any) -> Row:
    """A disk; `columns` say what is not as usual."""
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
    """The server's own disk, a clone of its image: as large as the flavor says, or as what is in the image.

    What an image says of itself (`min_disk`) makes none larger than `room_gb`, for no quota knows of these disks. Raises Fault 400.
    """
    least_gb = -(-max(image.virtual_size, image.size, 1) // GIB)
    if image.min_disk > max(flavor["disk_gb"], least_gb, room_gb):
        raise bad_request(
            f"Flavor's disk is smaller than the minimum size specified in image metadata, {image.min_disk} GiB."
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
    """Blank disks that a flavor promises beside the root: ephemeral, and swap. Their `source_id` says which they are."""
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


def default_blank_disks(asked: list[tuple[Row, str]], promised: list[Row]) -> list[Row]:
    """Those blank disks of a flavor that a request does not divide by itself. Raises Fault 400 when it asks for more. Pure."""
    left = {row["source_id"]: row for row in promised}
    for kind in {kind for _, kind in asked}:
        size_mb = sum(_usable_mb(row) for row, other in asked if other == kind)
        if kind not in left or size_mb > _usable_mb(left.pop(kind)):
            raise bad_request(
                f"{kind.capitalize()} disks requested are larger than the instance type allows."
            )
    if sum(kind == "swap" for _, kind in asked) > 1:
        raise bad_request("Block Device Mapping is Invalid: More than one swap drive requested.")
    return list(left.values())


def _usable_mb(disk: Row) -> int:
    return int(disk["filesystem"]["size_mb"] or disk["size_gb"] * 1024)


class Defined(msgspec.Struct, frozen=True):
    """A block device mapping among an image's properties, as far as it counts. Anybody may have written it."""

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
    """Block device mappings that an image brings along: one of a server whose disks are volumes has nothing else.

    Raises Fault 400 for what is none. Pure.
    """
    told = "" if image is None else image.properties.get("block_device_mapping", "")
    try:
        found = msgspec.json.decode(told, type=list[Defined], strict=False) if told else []
    except msgspec.MsgspecError as error:
        raise bad_request(f"Block Device Mapping is Invalid: that of the image: {error}") from None
    mappings = [
        {**msgspec.structs.asdict(one), "uuid": one.snapshot_id, "source_type": "snapshot"}
        for one in found
        if one.snapshot_id and not one.no_device
    ]
    for one in mappings:  # the same holds as for those of a request
        try:
            MAPPING_2({name: value for name, value in one.items() if value is not None}, "it")
        except Fault as fault:
            text = f"Block Device Mapping is Invalid: that of the image: {fault.message}"
            raise bad_request(text) from None
    return mappings


def mappings_of(call: ApiRequest, given: Row, image: Image | None = None) -> list[Row]:
    """Block device mappings in their second form, whichever was sent. Raises Fault 400.

    Those of the image come last, and a device that the request names itself is the request's (as Nova merges them).
    """
    old, new = given.get("block_device_mapping"), given.get("block_device_mapping_v2")
    defined = mappings_in(image)
    if any(one.get("boot_index") == 0 for one in defined):
        # clients send the image itself as well; what it names is booted from instead
        new = [
            one
            for one in new or ()
            if one.get("source_type") != "image" or one.get("boot_index") != 0
        ]
    if old and new:
        raise bad_request(
            "Using different block_device_mapping syntaxes is not allowed in the same request."
        )
    found: list[Row] = []
    for one in old or ():
        source = "snapshot" if one.get("snapshot_id") else "volume"
        found.append(
            {
                "source_type": source,
                "destination_type": "volume",
                "uuid": one.get("snapshot_id") or one.get("volume_id"),
                "volume_size": one.get("volume_size"),
                "delete_on_termination": one.get("delete_on_termination", False),
                "device_name": one.get("device_name"),
                "boot_index": 0 if not found and not given.get("imageRef") else -1,
            }
        )
    for one in new or ():
        if call.microversion < (2, 42) and "tag" in one and call.microversion != (2, 32):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        if call.microversion < (2, 67) and "volume_type" in one:
            raise bad_request(
                "Additional properties are not allowed ('volume_type' was unexpected)"
            )
        if not one.get("no_device"):
            found.append(one)
    named_ones = {device_of(one.get("device_name")) for one in found} - {""}
    return found + [one for one in defined if device_of(one.get("device_name")) not in named_ones]


async def disks_of(
    db: Connection,
    service: Service,
    call: ApiRequest,
    given: Row,
    *,
    image: Image | None,
    origin: Row,
    flavor: Row,
) -> list[Row]:
    """All disks of a server, the one to boot from first; `origin` as in `boot_image_metadata`. Raises Fault 400, 403."""
    properties = origin.get("properties", {})
    bus = image_properties.disk_bus(properties)
    mappings = mappings_of(call, given, image)
    found = [
        await _mapped(db, service, call, mapping, image=image, flavor=flavor, properties=properties)
        for mapping in mappings
    ]
    blank = [
        (row, "swap" if mapping.get("guest_format") == "swap" else "ephemeral")
        for mapping, row in zip(mappings, found, strict=True)
        if row["hidden"] and row["source"] == "blank"
    ]
    boots = sorted(row["boot_index"] for row in found if row["boot_index"] >= 0)
    if image is not None and 0 not in boots:
        found.insert(0, root_of(service, image, flavor))
        boots = sorted([0, *boots])
    if not boots:
        raise bad_request(
            "Block Device Mapping is Invalid: Boot sequence for the instance and image/block device mapping"
            " combination is not valid."
            if found
            else "Invalid imageRef provided."
        )
    if boots != list(range(len(boots))):
        raise bad_request("Block Device Mapping is Invalid: Boot sequence is not valid.")
    found += default_blank_disks(blank, flavor_disks(service, flavor, bus))
    check_buses(properties, found)
    found.sort(key=local_disks.device_order)
    local_disks.assign_labels(found, properties)
    return assign_device_names(found)


def assign_device_names(found: list[Row]) -> list[Row]:
    """Disks with their positions and device names. Raises Fault 400, 403 for too many or equal names.

    A name that was asked for tells disks of a request apart and is not followed, as with Nova's driver of libvirt: a machine takes those
    that fit the disk's bus, and its guest names disks by itself.
    """
    asked = [row["device"] for row in found if row["device"]]
    if len(set(asked)) != len(asked):
        raise bad_request("Block Device Mapping is Invalid: two devices have the same name.")
    taken = set[str]()
    for position, row in enumerate(found):
        row |= {"position": position, "device": free_device(taken, row["bus"])}
        taken.add(row["device"])
    return found


def free_device(taken: set[str], bus: str = "virtio") -> str:
    """The first device name that is free on a bus. Raises Fault 403."""
    if len(taken) < len(LETTERS):
        prefix = PREFIXES.get(bus, "sd")
        return next(name for letter in LETTERS if (name := prefix + letter) not in taken)
    raise Fault(
        403,
        "The maximum allowed number of disk devices to attach to a single instance has been exceeded.",
    )


def device_of(given: Any) -> str:
    """A device name without its directory. Raises Fault 400."""
    name = str(given or "").removeprefix("/dev/")
    if name and not re.fullmatch(r"[a-z]{1,8}[a-z0-9]{0,8}", name):
        raise bad_request(f"The supplied device path ({str(given)[:80]}) is invalid.")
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
            "Block Device Mapping is Invalid: the combination of source and destination is not."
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
        if columns["volume_type"]:  # it would be made with the service's rights
            raise bad_request("Block Device Mapping is Invalid: a local disk has no volume type.")
        if source == "blank":
            columns |= _blank_local(mapping.get("guest_format") or "", size, flavor)
        return _local(service, source, str(uuid), columns, image=image, flavor=flavor)
    if source in {"image", "blank"} and not size:
        raise bad_request(
            "Block Device Mapping is Invalid: Images with destination_type 'volume' need to have a non-zero size specified"
        )
    if source == "volume":
        return await _volume(db, service, call, str(uuid), columns, imaged=image is not None)
    if source == "snapshot":
        try:
            held = await service.volumes.snapshot(db, call, str(uuid))
        except Refused:
            raise bad_request(
                f"Block Device Mapping is Invalid: failed to get snapshot {uuid}."
            ) from None
        columns["size_gb"] = max(size, held.size_gb)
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
            f"Block Device Mapping is Invalid: device_type {kind[:80]} is not supported."
            " Use disk, or cdrom for a volume."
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
    """A volume of the caller's. `imaged`: the request names an image, so the volume may be blank."""
    try:
        volume = await service.volumes.volume(db, call, volume_id)
    except Refused:
        raise bad_request(
            f"Block Device Mapping is Invalid: failed to get volume {volume_id}."
        ) from None
    shared = volume.multiattach and volume.status == "in-use" and call.microversion >= (2, 60)
    if volume.status != "available" and not shared:
        raise bad_request(
            f"Block Device Mapping is Invalid: volume {volume_id} is {volume.status}, it must be available."
        )
    if columns["boot_index"] == 0 and not (volume.bootable or imaged):
        raise bad_request(f"Block Device {volume_id} is not bootable.")
    columns["size_gb"] = volume.size_gb
    return disk_row(service, "volume", volume_id, volume_id=volume_id, **columns)


def nic_row(service: Service, network_id: str, **columns: Any) -> Row:
    """An interface; `columns` say what is not as usual."""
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
    given: Row,
    group_names: list[str],
    *,
    project_id: str,
) -> Nics:
    """The interfaces of a server of a project. Raises Fault 400, 403, 409."""
    wanted = given.get("networks")
    if wanted == "none":
        return Nics([])
    if isinstance(wanted, str) and wanted != "auto":
        raise bad_request("Invalid input for field 'networks'")
    if not isinstance(wanted, list) or not wanted:
        if wanted == [] and call.microversion >= (2, 37):
            return Nics([])
        found = await service.networks.networks(db, call)
        if len(found) > 1:
            raise conflict(
                "Multiple possible networks found, use a Network ID to be more specific."
            )
        rows_ = [nic_row(service, one.id, network_name=one.name, mtu=one.mtu) for one in found]
        if not rows_ and wanted == "auto":
            return Nics([], allocate=True)
    else:
        rows_ = await _named_nics(db, service, call, wanted, project_id)
    group_ids: list[str] = []
    made = [row for row in rows_ if row["made"]]
    if made and group_names != ["default"]:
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


async def _named_nics(
    db: Connection, service: Service, call: ApiRequest, wanted: list[Row], project_id: str
) -> list[Row]:
    networks = await _networks(
        db, service, call, [str(one["uuid"]) for one in wanted if one.get("uuid")]
    )
    found: list[Row] = []
    for one in wanted:
        if (
            one.get("tag") is not None
            and call.microversion < (2, 42)
            and call.microversion != (2, 32)
        ):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        port_id = one.get("port")
        if port_id:
            tag = one.get("tag")
            found.append(await port_row(db, service, call, str(port_id), project_id, tag=tag))
            continue
        if not one.get("uuid"):
            raise bad_request("Bad network format: missing 'uuid'")
        network = networks[str(one["uuid"])]
        asked = {"address": one["fixed_ip"]} if one.get("fixed_ip") else {}
        known = {"network_name": network.name, "mtu": network.mtu}
        found.append(nic_row(service, network.id, **known, asked=asked, tag=one.get("tag")))
    ports = [row["port_id"] for row in found if row["port_id"]]
    if len(set(ports)) != len(ports):
        raise bad_request("A port is named twice.")
    return found


async def _networks(
    db: Connection, service: Service, call: ApiRequest, ids: list[str]
) -> dict[str, Network]:
    for one in ids:
        if not UUID.fullmatch(one):
            raise bad_request(
                f"Bad networks format: network uuid is not in proper format ({one[:80]})"
            )
    if not ids:
        return {}
    found = await service.networks.networks(db, call, ids)
    held = {one.id: one for one in found}
    for one in ids:
        if one not in held:
            raise bad_request(f"Network {one} could not be found.")
        if held[one].external and not call.may("network:attach_external_network"):
            raise Fault(403, f"It is not allowed to create an interface on external network {one}")
        if not held[one].subnet_ids:
            raise bad_request(f"Network {one} requires a subnet in order to boot instances on.")
    return held


async def port_row(
    db: Connection,
    service: Service,
    call: ApiRequest,
    port_id: str,
    project_id: str,
    *,
    tag: str | None = None,
) -> Row:
    """The interface that a port makes for a server of its project. Raises Fault 400, 409.

    A caller sees more ports than that: the owner of a network sees all of it, an administrator everybody's.
    """
    try:
        port = await service.networks.port(db, call, port_id)
    except NotFound:
        raise bad_request(f"Port id {port_id[:80]} could not be found.") from None
    if port.project_id != project_id:
        raise bad_request(f"Port {port_id} not usable for instance.")
    if port.device_id and not service.env.quirk("port-not-asked"):
        raise conflict(f"Port {port_id} is still in use.")
    if not port.addresses:
        raise bad_request(f"Port {port_id} requires a FixedIP in order to be used.")
    network = await service.networks.network(db, port.network_id)
    known = {"network_name": network.name, "mtu": network.mtu, "port_id": port.id, "mac": port.mac}
    return nic_row(service, port.network_id, **known, made=False, tag=tag)


async def default_network(service: Service, call: ApiRequest) -> str:
    """A network of the project's own, made if need be (`auto`). Raises Fault 400."""
    path = f"/network/v2.0/auto-allocated-topology/{call.identity.project_id}"
    status, body = await service.apps.ask(call, "GET", path)
    if status != 200:
        raise bad_request(
            f"Unable to automatically allocate a network for project {call.identity.project_id}"
        )
    return str(body["auto_allocated_topology"]["id"])


def canonical(address: str | None) -> str | None:
    """An address in its shortest form. Pure."""
    return str(ipaddress.ip_address(address)) if address else None


def hostname_of(name: str, server_id: str) -> str:
    """A server's name as a name of a host. Pure."""
    clean = re.sub(r"[^a-z0-9-]+", "-", name.lower().replace("_", "-").replace(" ", "-"))
    return clean.strip("-.")[:63].strip("-") or f"server-{server_id}"


def plain(value: Any) -> Any:
    """A JSON copy, so that no two rows share an object."""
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
    """Id of a new image of the caller's that a server's disk will fill. Raises Fault 400, 403."""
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
