"""Block device mappings from a server-create request and from image properties."""

from __future__ import annotations

import re

import msgspec

from computed.server_schemas import BlockDeviceMapping, CreateFields
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.validation import validate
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


def image_mappings(image: Image | None) -> list[BlockDeviceMapping]:
    """Return the block device mappings in an image's properties that refer to snapshots.

    An image of a volume-backed server has no disk data and consists only of these mappings. This
    function is pure.

    Raises:
        Fault: 400 if the mappings are malformed.
    """
    encoded = "" if image is None else image.properties.get("block_device_mapping", "")
    try:
        definitions = (
            msgspec.json.decode(encoded, type=list[ImageMapping], strict=False) if encoded else []
        )
    except msgspec.MsgspecError as error:
        raise bad_request(
            f"Block Device Mapping is Invalid: in the image's mapping: {error}"
        ) from None
    mappings = [
        {
            **{
                name: value
                for name, value in msgspec.structs.asdict(definition).items()
                if value is not None
            },
            "uuid": definition.snapshot_id,
            "source_type": "snapshot",
        }
        for definition in definitions
        if definition.snapshot_id and not definition.no_device
    ]
    try:  # Apply the same rules as to a request's mappings.
        return [validate(mapping, BlockDeviceMapping, "mapping") for mapping in mappings]
    except Fault as fault:
        text = f"Block Device Mapping is Invalid: in the image's mapping: {fault.message}"
        raise bad_request(text) from None


def merged_mappings(
    call: ApiRequest, fields: CreateFields, image: Image | None = None
) -> list[BlockDeviceMapping]:
    """Return the request's and the image's block device mappings in the v2 format.

    The image's mappings come last. As in Nova, the request wins if both name the same device.

    Raises:
        Fault: 400 if a mapping is invalid.
    """
    legacy, v2 = fields.get("block_device_mapping"), fields.get("block_device_mapping_v2")
    from_image = image_mappings(image)
    if any(mapping.get("boot_index") == 0 for mapping in from_image):
        # Clients also send a mapping for the image itself. Boot from the image's own mapping
        # instead.
        v2 = [
            mapping
            for mapping in v2 or ()
            if mapping.get("source_type") != "image" or mapping.get("boot_index") != 0
        ]
    if legacy and v2:
        raise bad_request(
            "Using different block_device_mapping syntaxes is not allowed in the same request."
        )
    requested: list[BlockDeviceMapping] = []
    for entry in legacy or ():
        requested.append(
            {
                "source_type": "snapshot" if entry.get("snapshot_id") else "volume",
                "destination_type": "volume",
                "uuid": entry.get("snapshot_id") or entry.get("volume_id", ""),
                "volume_size": entry.get("volume_size"),
                "delete_on_termination": entry.get("delete_on_termination", False),
                "device_name": entry.get("device_name"),
                "boot_index": 0 if not requested and not fields.get("imageRef") else -1,
            }
        )
    for mapping in v2 or ():
        if call.microversion < (2, 42) and "tag" in mapping and call.microversion != (2, 32):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        if not mapping.get("no_device"):
            requested.append(mapping)
    requested_devices = {parse_device_name(mapping.get("device_name")) for mapping in requested} - {
        ""
    }
    return requested + [
        mapping
        for mapping in from_image
        if parse_device_name(mapping.get("device_name")) not in requested_devices
    ]


def parse_device_name(device_path: str | None) -> str:
    """Return a device name without `/dev/`, or raise Fault 400 if it is invalid."""
    name = (device_path or "").removeprefix("/dev/")
    if name and not re.fullmatch(r"[a-z]{1,8}[a-z0-9]{0,8}", name):
        raise bad_request(f"The supplied device path ({str(device_path)[:80]}) is invalid.")
    return name
