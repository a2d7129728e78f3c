"""Body types of the requests that create and change servers. Pure."""

from __future__ import annotations

import ipaddress
from functools import partial
from typing import Annotated, Any, Literal, Required, TypedDict, cast

from computed.errors import invalid
from computed.fault import not_implemented
from computed.schemas import (
    TAG_COUNT_MAX,
    Description,
    IntegerOrMinusOne,
    MetadataItems,
    NonEmptyText,
    NonNegativeInteger,
    PositiveInteger,
    PrintableName,
    Tag,
    TrimmedName,
)
from computed.server_request import BlockDevice, NetworkRequest, ServerRequest
from computed.tables.server_json import SchedulerHints
from core.api.fault import Fault, bad_request
from core.api.fields import BASE64, UNIQUE, Flag, IpAddress, ShortText, Uuid
from core.api.microversion import Version
from core.api.validation import (
    InvalidField,
    T,
    check,
    closed,
    coerce,
    length,
    matches,
    since,
    until,
    validate,
)
from core.json_types import JsonObject

USER_DATA_CHARS = 65535
DNS_LABEL = r"[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?"
# Hints internal to the scheduler are not accepted from users (CVE-2026-46448).
HINTS_RESERVED = ("_", "source_node", "requested_destination", "shelved_image")
UNSUPPORTED_HINTS = frozenset(
    {"query", "target_cell", "different_cell", "build_near_host_ip", "cidr"}
)


def _check_access_address(version: int, value: str) -> None:
    try:
        is_valid = not value or ipaddress.ip_address(value).version == version
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"is not a 'ipv{version}'")


ShortHostname = Annotated[str, matches(DNS_LABEL)]  # Required before microversion 2.94.
Hostname = Annotated[NonEmptyText, matches(rf"{DNS_LABEL}(\.{DNS_LABEL})*")]
DiskConfig = Literal["AUTO", "MANUAL"]
ImageReference = Annotated[str, length(0, 512)]
UserData = Annotated[str, length(0, USER_DATA_CHARS), BASE64]
ConfigDrive = Annotated[Flag, coerce(lambda value: False if value in (None, "") else value)]


class _CommonMapping(TypedDict, total=False):
    virtual_name: NonEmptyText
    volume_id: Uuid
    snapshot_id: Uuid
    device_name: NonEmptyText | None
    delete_on_termination: Flag
    no_device: Any
    connection_info: NonEmptyText


class LegacyMapping(_CommonMapping, total=False):
    """An entry of `block_device_mapping`."""

    volume_size: PositiveInteger | None


@closed
class BlockDeviceMapping(_CommonMapping, total=False):
    """An entry of `block_device_mapping_v2`."""

    source_type: Literal["volume", "image", "snapshot", "blank"]
    destination_type: Literal["local", "volume"]
    uuid: Annotated[NonEmptyText, matches(r"[a-zA-Z0-9._-]*")]
    image_id: Uuid
    guest_format: ShortText
    boot_index: IntegerOrMinusOne | None
    volume_size: NonNegativeInteger | None
    device_type: ShortText
    disk_bus: ShortText
    tag: Tag
    volume_type: Annotated[ShortText | None, since((2, 67))]


@closed
class RequestedNetwork(TypedDict, total=False):
    """A network or an existing port for one interface."""

    uuid: Uuid | None
    port: Uuid | None
    fixed_ip: IpAddress
    tag: Tag
    delete_on_termination: bool  # Only for internal callers.


RequestedNetworks = list[RequestedNetwork] | Literal["auto", "none"]


@closed
class InjectedFile(TypedDict, total=False):
    """An entry of `personality`."""

    path: Required[str]
    contents: Annotated[str, length(0, 1 << 20), BASE64]


@closed
class SecurityGroupReference(TypedDict, total=False):
    """A security group of a new server."""

    name: NonEmptyText


@closed
class RequestedHints(TypedDict, total=False):
    """The scheduler hints that clients may set."""

    group: Uuid
    same_host: Uuid | list[Uuid]
    different_host: Uuid | list[Uuid]


_Settings = TypedDict(
    "_Settings",
    {
        "OS-DCF:diskConfig": DiskConfig,
        "accessIPv4": Annotated[str, length(0, 64), check(partial(_check_access_address, 4))],
        "accessIPv6": Annotated[str, length(0, 64), check(partial(_check_access_address, 6))],
        "description": Annotated[Description | None, since((2, 19))],
        "hostname": Annotated[Hostname, since((2, 90))],
    },
    total=False,
)
_BodyHints = TypedDict(
    "_BodyHints",
    {"os:scheduler_hints": JsonObject, "OS-SCH-HNT:scheduler_hints": JsonObject},
    total=False,
)
_ServerHints = TypedDict(
    "_ServerHints",
    {"os:scheduler_hints": JsonObject | None, "OS-SCH-HNT:scheduler_hints": JsonObject | None},
    total=False,
)


class GuestFields(_Settings, total=False):
    """The attributes that both a create and a rebuild request accept."""

    metadata: MetadataItems
    adminPass: ShortText  # noqa: N815
    personality: Annotated[list[InjectedFile], until((2, 57))]
    trusted_image_certificates: Annotated[
        Annotated[list[NonEmptyText], length(1, 50)] | None, since((2, 63))
    ]


@closed
class CreateFields(GuestFields, _ServerHints, total=False):
    """The attributes of a new server; see `parse_create_fields`."""

    name: Required[TrimmedName]
    flavorRef: Required[Annotated[str, length(1)] | int]  # noqa: N815
    imageRef: ImageReference  # noqa: N815
    user_data: UserData
    key_name: PrintableName
    networks: RequestedNetworks
    availability_zone: NonEmptyText
    block_device_mapping: list[LegacyMapping]
    block_device_mapping_v2: list[BlockDeviceMapping]
    config_drive: ConfigDrive
    min_count: PositiveInteger
    max_count: PositiveInteger
    return_reservation_id: Flag
    security_groups: list[SecurityGroupReference]
    tags: Annotated[list[Tag], length(0, TAG_COUNT_MAX), UNIQUE, since((2, 52))]
    host: Annotated[NonEmptyText, since((2, 74))]
    hypervisor_hostname: Annotated[NonEmptyText, since((2, 74))]


@closed
class RebuildFields(GuestFields, total=False):
    """The arguments of the `rebuild` action."""

    imageRef: Required[ImageReference]  # noqa: N815
    name: TrimmedName
    preserve_ephemeral: Flag
    key_name: Annotated[PrintableName | None, since((2, 54))]
    user_data: Annotated[UserData | None, since((2, 57))]


@closed
class UpdateFields(_Settings, total=False):
    """The attributes that an update can change."""

    name: TrimmedName
    user_data: UserData | None  # For internal callers only.


@closed
class CreateServerBody(_BodyHints):
    """The body of a create request. The handler validates `server` after authorization."""

    server: JsonObject


@closed
class UpdateServerBody(TypedDict):
    """The body of an update request; `server` holds `UpdateFields`."""

    server: JsonObject


def parse_fields(value: JsonObject, fields_type: type[T], version: Version) -> T:
    """Validate server attributes for a microversion.

    Raises:
        Fault: 400 for an invalid attribute, or 501 for trusted image certificates.
    """
    if version >= (2, 63) and value.get("trusted_image_certificates"):
        raise not_implemented("Certificate-based image validation")
    fields = validate(value, fields_type, "server", version)
    if version < (2, 94) and "hostname" in value:
        validate(value["hostname"], ShortHostname, "server.hostname")
    return fields


def parse_create_fields(value: JsonObject, version: Version) -> CreateFields:
    """Validate the attributes of a new server, raising the errors of `parse_fields`."""
    fields = parse_fields(value, CreateFields, version)
    if version < (2, 37) and isinstance(fields.get("networks"), str):
        raise InvalidField(("networks",), "it is not of type 'array'")
    if version >= (2, 37) and "networks" not in fields:
        raise bad_request("'networks' is a required property")
    return fields


def parse_hints(body: CreateServerBody, fields: CreateFields) -> SchedulerHints:
    """Validate a create request's scheduler hints and return those that the scheduler supports.

    As in Nova, unknown hints are assumed to be meant for other clouds' filters. They are not
    stored.

    Raises:
        Fault: 400 for an invalid or reserved hint, or 501 for an unimplemented one.
    """
    hints = (
        body.get("os:scheduler_hints")
        or body.get("OS-SCH-HNT:scheduler_hints")
        or fields.get("os:scheduler_hints")
        or fields.get("OS-SCH-HNT:scheduler_hints")
        or {}
    )
    for key in hints:
        if key in UNSUPPORTED_HINTS:
            raise not_implemented(f"The scheduler hint {key}")
    known = {
        key: hint
        for key, hint in hints.items()
        if key in RequestedHints.__annotations__ or key.startswith(HINTS_RESERVED)
    }
    return cast("SchedulerHints", validate(known, RequestedHints, "os:scheduler_hints"))


def block_device_of(mapping: BlockDeviceMapping) -> BlockDevice:
    """Convert a validated mapping in the v2 format."""
    source, boot_index = mapping.get("source_type", "volume"), mapping.get("boot_index")
    default_destination = "local" if source in {"image", "blank"} else "volume"
    return BlockDevice(
        source,
        mapping.get("uuid", ""),
        local=mapping.get("destination_type", default_destination) == "local",
        boot_index=-1 if boot_index is None else boot_index,
        size=mapping.get("volume_size") or 0,
        delete_on_termination=mapping.get("delete_on_termination", False),
        device_name=mapping.get("device_name"),
        device_type=mapping.get("device_type") or "disk",
        bus=mapping.get("disk_bus", ""),
        guest_format=mapping.get("guest_format", ""),
        volume_type=mapping.get("volume_type"),
        tag=mapping.get("tag"),
    )


def _block_devices_of(fields: CreateFields) -> list[BlockDevice]:
    legacy, v2 = fields.get("block_device_mapping", []), fields.get("block_device_mapping_v2", [])
    if legacy and v2:
        raise bad_request(
            "Using different block_device_mapping syntaxes is not allowed in the same request."
        )
    return [block_device_of(mapping) for mapping in v2 if not mapping.get("no_device")] + [
        BlockDevice(
            "snapshot" if entry.get("snapshot_id") else "volume",
            entry.get("snapshot_id") or entry.get("volume_id", ""),
            boot_index=-1 if index or fields.get("imageRef") else 0,
            size=entry.get("volume_size") or 0,
            delete_on_termination=entry.get("delete_on_termination", False),
            device_name=entry.get("device_name"),
        )
        for index, entry in enumerate(legacy)
    ]


def _networks_of(fields: CreateFields, version: Version) -> list[NetworkRequest] | None:
    networks = fields.get("networks")
    if isinstance(networks, str):
        return [] if networks == "none" else None
    if not networks:
        return [] if version >= (2, 37) else None
    return [
        NetworkRequest(
            nic.get("uuid") or "",
            nic.get("port") or "",
            nic.get("fixed_ip", ""),
            nic.get("tag"),
            nic.get("delete_on_termination", False),
        )
        for nic in networks
    ]


def files_of(fields: GuestFields) -> dict[str, str]:
    """Return the Base64 contents of the injected files by path."""
    return {file["path"]: file.get("contents", "") for file in fields.get("personality", ())}


def server_request_of(
    fields: CreateFields, hints: SchedulerHints, version: Version
) -> ServerRequest:
    """Convert the validated attributes of a new server, or raise Fault 400."""
    devices, networks = _block_devices_of(fields), _networks_of(fields, version)
    has_tags = any(disk.tag for disk in devices) or any(nic.tag for nic in networks or ())
    if has_tags and version < (2, 42) and version != (2, 32):
        raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
    return ServerRequest(
        fields["name"],
        str(fields["flavorRef"]),
        fields.get("imageRef", ""),
        devices,
        networks,
        [group.get("name", "default") for group in fields.get("security_groups", ())],
        key_name=fields.get("key_name"),
        user_data=fields.get("user_data"),
        metadata=fields.get("metadata", {}),
        tags=fields.get("tags", ()),
        min_count=fields.get("min_count", 1),
        max_count=fields.get("max_count"),
        availability_zone=fields.get("availability_zone", ""),
        host=fields.get("host") or fields.get("hypervisor_hostname", ""),
        hints=hints,
        hostname=fields.get("hostname", ""),
        description=fields.get("description"),
        name_as_description=version < (2, 19),
        config_drive=fields.get("config_drive", False),
        files=files_of(fields),
        admin_password=fields.get("adminPass", ""),
        access_ipv4=fields.get("accessIPv4"),
        access_ipv6=fields.get("accessIPv6"),
        disk_config=fields.get("OS-DCF:diskConfig", "MANUAL"),
        allow_multiattach=version >= (2, 60),
    )


def check_argument(value: object, field_type: Any, name: str) -> None:
    """Raise Refused if an argument from another service does not match a request field's type."""
    try:
        validate(value, field_type, name)
    except Fault as fault:
        raise invalid(fault.message) from None


def check_server_request(request: ServerRequest) -> None:
    """Raise Refused if the Compute API would reject a value. Errors use Nova's field names."""
    devices = [
        _without_unset(
            uuid=device.source_id,
            boot_index=device.boot_index,
            volume_size=device.size,
            device_name=device.device_name,
            device_type=device.device_type,
            disk_bus=device.bus,
            guest_format=device.guest_format,
            volume_type=device.volume_type,
            tag=device.tag,
        )
        for device in request.block_devices
    ]
    networks = [
        _without_unset(uuid=nic.network_id, port=nic.port_id, fixed_ip=nic.fixed_ip, tag=nic.tag)
        for nic in request.networks or ()
    ]
    fields = _without_unset(
        name=request.name,
        flavorRef=request.flavor_id,
        imageRef=request.image_id,
        block_device_mapping_v2=devices,
        networks=networks,
        security_groups=[{"name": name} for name in request.security_groups],
        key_name=request.key_name,
        user_data=request.user_data,
        metadata=dict(request.metadata),
        tags=list(request.tags),
        availability_zone=request.availability_zone,
        host=request.host,
        hostname=request.hostname,
        description=request.description,
        adminPass=request.admin_password,
        accessIPv4=request.access_ipv4,
        accessIPv6=request.access_ipv6,
    )
    check_argument(fields, CreateFields, "server")
    files = [{"path": path, "contents": contents} for path, contents in request.files.items()]
    check_argument(files, list[InjectedFile], "server.personality")
    check_argument(request.hints or {}, RequestedHints, "os:scheduler_hints")


def _without_unset(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value not in (None, "")}
