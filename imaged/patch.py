"""Parser for the Image API's two JSON patch formats. Pure.

`application/openstack-images-v2.1-json-patch` is RFC 6902 with the operations add, remove and
replace. `…-v2.0-json-patch` uses the operation as the key (`{"replace": "/name", "value": …}`). A
pointer (RFC 6901) names one attribute. Invalid patches raise Fault 400, 403 or 415.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from core.api.fault import Fault, bad_request
from imaged.attributes import check_name, check_value

PATCH_V2_0, PATCH_V2_1 = (f"application/openstack-images-v2.{minor}-json-patch" for minor in "01")
MEDIA_TYPES = (PATCH_V2_0, PATCH_V2_1)
OPERATIONS = ("add", "remove", "replace")
CHANGE_COUNT_MAX = 1000


class Change(NamedTuple):
    """One operation on one attribute.

    With `create_only` (the v2.0 format), adding an existing attribute fails.
    """

    operation: str
    name: str
    value: Any = None
    create_only: bool = False
    location_index: str = ""  # Index within `locations`.


def parse(content_type: str, body: Any) -> list[Change]:
    """Parse and validate a patch request, or raise Fault 400, 403 or 415."""
    if content_type not in MEDIA_TYPES:
        allowed = ", ".join(MEDIA_TYPES)
        raise Fault(
            415,
            f"Image PATCH expects Content-Type one of: {allowed}",
            headers=(("Accept-Patch", allowed),),
        )
    if not isinstance(body, list):
        raise bad_request("Request body must be a JSON array of operation objects.")
    if len(body) > CHANGE_COUNT_MAX:
        raise bad_request("There are too many operations.")
    return [_parse_change(raw_change, old=content_type == PATCH_V2_0) for raw_change in body]


def _parse_change(raw: Any, *, old: bool) -> Change:
    if not isinstance(raw, dict):
        raise bad_request("Operations must be JSON objects.")
    operation, pointer = _parse_v2_0_operation(raw) if old else _parse_operation(raw)
    if not isinstance(pointer, str):
        raise bad_request("A pointer must be a string.")
    name, location_index = _parse_attribute(operation, pointer)
    if name != "locations":
        check_name(name)
    if operation == "remove":
        return Change(operation, name, location_index=location_index)
    if "value" not in raw:
        raise bad_request(f'Operation "{operation}" requires a member named "value".')
    if name != "locations":
        check_value(name, raw["value"])
    return Change(operation, name, raw["value"], old, location_index)


def _parse_operation(raw: dict[str, Any]) -> tuple[str, Any]:
    operation = raw.get("op")
    if operation not in OPERATIONS:
        raise bad_request(
            f"Invalid operation: `{str(operation)[:80]}`. It must be one of the following: "
            f"{', '.join(OPERATIONS)}."
        )
    if "path" not in raw:
        raise bad_request("Unable to find 'path' in JSON Schema change")
    return str(operation), raw["path"]


def _parse_v2_0_operation(raw: dict[str, Any]) -> tuple[str, Any]:
    operations = [name for name in OPERATIONS if name in raw]
    if len(operations) != 1:
        raise bad_request(
            'Operation objects must contain exactly one member named "add", "remove", or "replace".'
        )
    return operations[0], raw[operations[0]]


def _parse_attribute(operation: str, pointer: str) -> tuple[str, str]:
    path = parse_pointer(pointer)
    depth = 2 if path[0] == "locations" and operation != "replace" else 1
    if len(path) != depth:
        raise bad_request(f"Invalid JSON pointer for this resource: '{pointer[:80]}'")
    return path[0], path[1] if depth == 2 else ""


def parse_pointer(pointer: str) -> list[str]:
    """Return the unescaped segments of a JSON pointer. The list is never empty."""
    truncated = pointer[:80]
    if not pointer.startswith("/"):
        raise bad_request(f'Pointer `{truncated}` does not start with "/".')
    if re.search(r"/\s*/", pointer[1:]):
        raise bad_request(f'Pointer `{truncated}` contains adjacent "/".')
    if pointer.endswith("/"):
        raise bad_request(f'Pointer `{truncated}` end with "/".')
    if re.search(r"~(?![01])", pointer):
        raise bad_request(
            f'Pointer `{truncated}` contains "~" not part of a recognized escape sequence.'
        )
    return [part.replace("~1", "/").replace("~0", "~").strip() for part in pointer[1:].split("/")]
