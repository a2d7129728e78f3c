"""Schemas of the requests that create and change servers, by microversion. Pure."""

from __future__ import annotations

from typing import Any

from computed.fault import not_implemented
from computed.schemas import (
    address,
    any_address,
    base64_text,
    description_text,
    flag,
    integer,
    metadata,
    name,
    tag,
    trimmed_name,
    uuid,
)
from core.api.fault import bad_request
from core.api.microversion import Version
from core.api.schema import (
    Check,
    ObjectSchema,
    any_object,
    any_value,
    array,
    choice,
    invalid_field,
    nullable,
    text,
)

USER_DATA_CHARS = 65535
HOSTNAME = text(1, 63, pattern=r"[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?")
DNS_LABEL = r"[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?"
FULL_HOSTNAME = text(1, 255, pattern=rf"{DNS_LABEL}(\.{DNS_LABEL})*")
DISK_CONFIG = choice("AUTO", "MANUAL")
LEGACY_MAPPING = ObjectSchema(
    {
        "virtual_name": text(1, 255),
        "volume_id": uuid,
        "snapshot_id": uuid,
        "volume_size": nullable(integer(1)),
        "device_name": nullable(text(1, 255)),
        "delete_on_termination": flag,
        "no_device": any_value,
        "connection_info": text(1, 255),
    }
)
MAPPING_V2 = ObjectSchema(
    {
        "source_type": choice("volume", "image", "snapshot", "blank"),
        "destination_type": choice("local", "volume"),
        "uuid": text(1, 255, pattern=r"[a-zA-Z0-9._-]*"),
        "image_id": uuid,
        "guest_format": text(0, 255),
        "boot_index": nullable(integer(-1)),
        "volume_size": nullable(integer(0)),
        "device_name": nullable(text(1, 255)),
        "device_type": text(0, 255),
        "disk_bus": text(0, 255),
        "delete_on_termination": flag,
        "no_device": any_value,
        "tag": tag,
        "volume_type": nullable(text(0, 255)),
        "connection_info": text(1, 255),
        "volume_id": uuid,
        "snapshot_id": uuid,
        "virtual_name": text(1, 255),
    },
    more=False,
)
NETWORK = ObjectSchema(
    {"uuid": nullable(uuid), "port": nullable(uuid), "fixed_ip": any_address, "tag": tag},
    more=False,
)
FILE = ObjectSchema({"path": text(), "contents": base64_text(1 << 20)}, ["path"], more=False)
SUPPORTED_HINTS = {"group": uuid, "different_host": any_value, "same_host": any_value}
HINTS = ObjectSchema(SUPPORTED_HINTS, more=False)
# Hints internal to the scheduler are not accepted from users (CVE-2026-46448).
HINTS_RESERVED = ("_", "source_node", "requested_destination", "shelved_image")
UNSUPPORTED_HINTS = frozenset(
    {"query", "target_cell", "different_cell", "build_near_host_ip", "cidr"}
)


def parse_hints(value: dict[str, Any], where: str) -> dict[str, Any]:
    """Validate scheduler hints and return those that the scheduler supports.

    As in Nova, unknown hints are assumed to be meant for other clouds' filters. They are not
    stored.

    Raises:
        Fault: 400 for an invalid or reserved hint, or 501 for an unimplemented one.
    """
    for key in value:
        if key in UNSUPPORTED_HINTS:
            raise not_implemented(f"The scheduler hint {key}")
    value = {
        key: hint
        for key, hint in value.items()
        if key in SUPPORTED_HINTS or key.startswith(HINTS_RESERVED)
    }
    HINTS(value, where)
    for key in ("same_host", "different_host"):
        server_ids = value.get(key, [])
        array(uuid)(server_ids if isinstance(server_ids, list) else [server_ids], f"{where}.{key}")
    return value


def networks(value: Any, where: str) -> None:
    """Validate a list of networks, or the string `auto` or `none`.

    The strings require microversion 2.37, which `validate_fields` checks.
    """
    if isinstance(value, str) and value in {"auto", "none"}:
        return
    array(NETWORK)(value, where)


def config_drive(value: Any, where: str) -> None:
    """Validate a boolean, or an empty value that means no config drive."""
    if value is None or value == "":
        return
    flag(value, where)


def security_group(value: Any, where: str) -> None:
    """Validate a reference to a security group by name."""
    ObjectSchema({"name": text(1, 255)}, more=False)(value, where)


def _image(value: Any, where: str) -> None:
    if not isinstance(value, str) or len(value) > 512:
        raise invalid_field(where, value, "is not a reference to an image")


def _flavor(value: Any, where: str) -> None:
    if isinstance(value, bool) or not isinstance(value, (str, int)) or value == "":
        raise invalid_field(where, value, "is not a reference to a flavor")


COMMON_FIELDS: dict[str, Check] = {
    "name": trimmed_name,
    "metadata": metadata,
    "OS-DCF:diskConfig": DISK_CONFIG,
    "accessIPv4": address(4),
    "accessIPv6": address(6),
    "adminPass": text(0, 255),
    "personality": array(FILE),
    "user_data": base64_text(USER_DATA_CHARS),
    "description": nullable(description_text),
    "key_name": name,
    "trusted_image_certificates": nullable(array(text(1, 255), minimum=1, maximum=50)),
    "hostname": HOSTNAME,
}
CREATE_FIELDS: dict[str, Check] = {
    **COMMON_FIELDS,
    "imageRef": _image,
    "flavorRef": _flavor,
    "networks": networks,
    "availability_zone": text(1, 255),
    "block_device_mapping": array(LEGACY_MAPPING),
    "block_device_mapping_v2": array(MAPPING_V2),
    "config_drive": config_drive,
    "min_count": integer(1),
    "max_count": integer(1),
    "return_reservation_id": flag,
    "security_groups": array(security_group),
    "tags": array(tag, maximum=50, unique=True),
    "host": text(1, 255),
    "hypervisor_hostname": text(1, 255),
    "os:scheduler_hints": any_object,
    "OS-SCH-HNT:scheduler_hints": any_object,
}
# Microversion range in which each attribute exists: (first, exclusive end).
VERSIONS: dict[str, tuple[Version, Version]] = {
    "description": ((2, 19), (9, 0)),
    "tags": ((2, 52), (9, 0)),
    "trusted_image_certificates": ((2, 63), (9, 0)),
    "host": ((2, 74), (9, 0)),
    "hypervisor_hostname": ((2, 74), (9, 0)),
    "hostname": ((2, 90), (9, 0)),
    "personality": ((2, 1), (2, 57)),
}
REBUILD_FIELDS: dict[str, Check] = {
    **COMMON_FIELDS,
    "imageRef": _image,
    "preserve_ephemeral": flag,
    "key_name": nullable(name),
    "user_data": nullable(base64_text(USER_DATA_CHARS)),
}
REBUILD_VERSIONS = {
    **VERSIONS,
    "key_name": ((2, 54), (9, 0)),
    "user_data": ((2, 57), (9, 0)),
}
UPDATE_FIELDS: dict[str, Check] = {
    key: COMMON_FIELDS[key]
    for key in ("name", "OS-DCF:diskConfig", "accessIPv4", "accessIPv6", "description", "hostname")
}
INTERNAL_UPDATE_FIELDS: dict[str, Check] = {
    **UPDATE_FIELDS,
    "user_data": nullable(base64_text(USER_DATA_CHARS)),
}


def validate_fields(
    fields: dict[str, Any],
    validators: dict[str, Check],
    version: Version,
    *,
    versions: dict[str, tuple[Version, Version]] = VERSIONS,
    required: tuple[str, ...] = (),
) -> None:
    """Validate server attributes for a microversion, or raise Fault 400."""
    active_validators = {
        key: check
        for key, check in validators.items()
        if key not in versions or versions[key][0] <= version < versions[key][1]
    }
    if version >= (2, 63) and fields.get("trusted_image_certificates"):
        raise not_implemented("Certificate-based image validation")
    if version >= (2, 94) and "hostname" in active_validators:
        active_validators["hostname"] = FULL_HOSTNAME
    if version < (2, 37) and isinstance(fields.get("networks"), str):
        raise bad_request("Invalid input for field 'networks': it is not of type 'array'")
    if version >= (2, 37) and "networks" in validators and "networks" not in fields:
        raise bad_request("'networks' is a required property")
    ObjectSchema(active_validators, required, more=False)(fields, "server")


CREATE = ObjectSchema(
    {
        "server": any_object,
        "os:scheduler_hints": any_object,
        "OS-SCH-HNT:scheduler_hints": any_object,
    },
    ["server"],
    more=False,
)
