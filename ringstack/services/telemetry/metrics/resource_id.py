"""Resource IDs: a UUID, or a short string hashed to a UUID with its creator. Pure."""

from __future__ import annotations

from typing import Any
from uuid import UUID, uuid5

from ringstack.services.telemetry.metrics.fault import invalid_value
from ringstack.services.telemetry.metrics.validators import Check, Path, uuid_text

# The same UUID namespace as Gnocchi's.
NAMESPACE = UUID("0a7a15ff-aa13-4ac2-897c-9bdf30ce175b")
CHARS_MAX = 289


def resource_id(value: str, creator: str) -> str:
    """Return the UUID for a resource ID string, or raise ValueError."""
    if "/" in value or "\0" in value:
        raise ValueError("'/' is not supported in resource id")
    parsed_uuid = uuid_text(value)
    if parsed_uuid is not None:
        return parsed_uuid
    if len(value) > CHARS_MAX:
        raise ValueError(f"transformable resource id >{CHARS_MAX} max allowed characters")
    try:
        return str(uuid5(NAMESPACE, f"{value}\0{creator}"))
    except UnicodeEncodeError:
        raise ValueError("resource id is not a valid Unicode string") from None


def id_validator(creator: str) -> Check:
    """Return a validator that converts a client's resource ID to a UUID.

    An ID that is not a UUID is hashed together with `creator`, the caller's `user:project` string.
    """

    def check(value: Any, path: Path = ()) -> str:
        if not isinstance(value, str):
            raise invalid_value("expected str", path)
        try:
            return resource_id(value, creator)
        except ValueError as error:
            raise invalid_value(str(error), path) from None

    return check
