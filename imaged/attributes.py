"""Image attributes: names, valid values, and read-only or reserved attributes. Pure.

The rules follow the Image API's schema. Any other attribute is a custom property: a string with a
name of at most 255 characters. An invalid value raises Fault 400, and a read-only or reserved
attribute raises Fault 403.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Literal, TypedDict, get_args

from core.api.fault import bad_request, forbidden
from core.api.fields import ShortText
from core.api.validation import between, length, matches, validate

DiskFormat = Literal[
    "ami", "ari", "aki", "vhd", "vhdx", "vmdk", "raw", "qcow2", "vdi", "iso", "ploop", "luks"
]
ContainerFormat = Literal["ami", "ari", "aki", "bare", "ovf", "ova", "docker", "compressed"]
Visibility = Literal["community", "public", "private", "shared"]
DISK_FORMATS, CONTAINER_FORMATS = get_args(DiskFormat), get_args(ContainerFormat)
VISIBILITIES = get_args(Visibility)
NUMBER_MAX = 2**31 - 1
TAG_COUNT_MAX = 128
PROPERTY_COUNT_MAX = 128
PROPERTY_CHARS_MAX = 65_535
# Total over an image's properties, since a listing holds up to 1,000 images.
PROPERTIES_CHARS_MAX = 2 * PROPERTY_CHARS_MAX
NAME_CHARS_MAX = 255

UUID = r"[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}"

PropertyValue = Annotated[str, length(0, PROPERTY_CHARS_MAX)]


class ImageAttributes(TypedDict, total=False):
    """The base attributes that a client may set."""

    id: Annotated[str, matches(UUID)]
    name: ShortText | None
    visibility: Visibility
    protected: bool
    os_hidden: bool
    owner: ShortText | None
    container_format: ContainerFormat | None
    disk_format: DiskFormat | None
    min_ram: Annotated[int, between(0, NUMBER_MAX)]
    min_disk: Annotated[int, between(0, NUMBER_MAX)]
    tags: list[ShortText]


WRITABLE = frozenset(ImageAttributes.__annotations__)
COMPUTED = frozenset(
    {"status", "created_at", "updated_at"}
    | {"size", "virtual_size", "checksum", "os_hash_algo", "os_hash_value"}
)
# Every image has these attributes, so a patch can replace but not remove them.
BASE = WRITABLE - {"tags"} | COMPUTED
READ_ONLY = COMPUTED | {"id", "direct_url", "self", "file", "schema", "stores"}
RESERVED = frozenset({"location", "deleted", "deleted_at"})
RESERVED_PREFIX = "os_glance_"


def check_name(name: str, *, creating: bool = False) -> None:
    """Raise Fault 403 for a read-only or reserved name, or 400 for an invalid one."""
    if name in READ_ONLY and not (creating and name == "id"):
        raise forbidden(f"Attribute '{name}' is read-only.")
    if name in RESERVED or name.startswith(RESERVED_PREFIX):
        raise forbidden(f"Attribute '{name}' is reserved.")
    if not name or len(name) > NAME_CHARS_MAX or "\0" in name:
        raise bad_request("Custom property should not be greater than 255 characters.")


def check_value(name: str, value: Any) -> None:
    """Raise Fault 400 if the value is invalid for the attribute."""
    if name in WRITABLE:
        validate({name: value}, ImageAttributes)
    else:
        validate(value, PropertyValue, name)


def split_attributes(body: Mapping[str, Any]) -> tuple[ImageAttributes, dict[str, str]]:
    """Validate a create request and split it into base attributes and properties."""
    for name, value in body.items():
        check_name(name, creating=True)
        check_value(name, value)
    base = validate({name: body[name] for name in WRITABLE & body.keys()}, ImageAttributes)
    properties = {name: value for name, value in body.items() if name not in WRITABLE}
    if "tags" in base:
        base["tags"] = unique_tags(base["tags"])
    return base, properties


def unique_tags(tags: list[str]) -> list[str]:
    """Return the tags deduplicated and sorted."""
    return sorted(set(tags))
