"""Block device mappings from a server-create request and from image properties."""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from computed.errors import invalid, invalid_mapping
from computed.server_request import BlockDevice
from computed.server_schemas import BlockDeviceMapping, block_device_of
from core.api.validation import validate
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from imaged.image_api import Image


class ImageMapping(msgspec.Struct, frozen=True):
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


def image_mappings(image: Image | None) -> list[BlockDevice]:
    """Return the block device mappings in an image's properties that refer to snapshots.

    An image of a volume-backed server has no disk data and consists only of these mappings. This
    function is pure.

    Raises:
        Refused: The mappings are malformed.
    """
    encoded = "" if image is None else image.properties.get("block_device_mapping", "")
    if not encoded:
        return []
    devices = []
    try:
        for definition in msgspec.json.decode(encoded, type=list[ImageMapping], strict=False):
            if definition.snapshot_id and not definition.no_device:
                fields = msgspec.structs.asdict(definition)
                mapping = {name: value for name, value in fields.items() if value is not None}
                mapping |= {"uuid": definition.snapshot_id, "source_type": "snapshot"}
                # Apply the same rules as to a request's mappings.
                devices.append(block_device_of(validate(mapping, BlockDeviceMapping, "mapping")))
    except (*DECODE_ERRORS, Refused) as error:
        raise invalid_mapping(f"in the image's mapping: {error}") from None
    return devices


def merged_mappings(requested: Sequence[BlockDevice], image: Image | None) -> list[BlockDevice]:
    """Return the requested block devices, followed by those of the image.

    As in Nova, the request wins if both name the same device.

    Raises:
        Refused: A mapping is invalid.
    """
    from_image = image_mappings(image)
    if any(device.boot_index == 0 for device in from_image):
        # Clients also send a mapping for the image itself. Boot from the image's own mapping.
        requested = [
            device for device in requested if device.source != "image" or device.boot_index
        ]
    names = {parse_device_name(device.device_name) for device in requested} - {""}
    added = [device for device in from_image if parse_device_name(device.device_name) not in names]
    return [*requested, *added]


def parse_device_name(device_path: str | None) -> str:
    """Return a device name without `/dev/`, or raise Refused if it is invalid."""
    name = (device_path or "").removeprefix("/dev/")
    if name and not re.fullmatch(r"[a-z]{1,8}[a-z0-9]{0,8}", name):
        raise invalid(f"The supplied device path ({str(device_path)[:80]}) is invalid.")
    return name
