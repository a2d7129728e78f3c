"""Separation of an image's attributes from its free-form properties. Pure.

The Image API keeps both in one flat namespace, and services create images from tenant-written
server and volume metadata. That metadata must become properties only. Otherwise a tenant could set
the new image's `id`, `owner` or `visibility`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# The property and the image name by which every project's stacks select a public image.
SSM_PROPERTY, DEFAULT_IMAGE = "ssm_parameter", "guest"
ATTRIBUTES = frozenset(
    {"id", "name", "status", "visibility", "owner", "protected", "os_hidden", "tags"}
    | {"disk_format", "container_format", "size", "virtual_size", "min_disk", "min_ram"}
    | {"checksum", "os_hash_algo", "os_hash_value", "created_at", "updated_at"}
    | {"self", "file", "schema", "stores", "direct_url", "location", "locations"}
    | {"deleted", "deleted_at"}
)
RESERVED_PREFIX = "os_glance_"


def properties_of(metadata: Mapping[str, Any]) -> dict[str, str]:
    """Return the entries of `metadata` that may become free-form image properties.

    Image attributes such as `owner`, names with the reserved prefix and non-string values are
    omitted.
    """
    return {
        name: value
        for name, value in metadata.items()
        if name not in ATTRIBUTES
        and not name.startswith(RESERVED_PREFIX)
        and isinstance(value, str)
    }


def new_image(metadata: Mapping[str, Any], attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return an image-create body from trusted `attributes` and a tenant's `metadata`.

    The tenant's entries can only become properties.
    """
    return {**properties_of(metadata), **attributes}
