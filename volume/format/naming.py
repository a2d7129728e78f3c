"""Validation of volume IDs, sizes and byte ranges. Pure.

IDs become container and object names, never paths. Every implementation of the contract validates
its input with these functions.
"""

from __future__ import annotations

import re

from core.errors import Refused
from volume.contract import SIZE_MAX

ID = re.compile(r"[A-Za-z0-9_-]{1,64}\Z")


def check_id(text: str) -> None:
    """Raise Refused("BadId") unless `text` is a valid volume or snapshot ID."""
    if not ID.match(text):
        raise Refused("BadId", "an id must be 1 to 64 characters from A-Z a-z 0-9 _ -")


def check_size(size: int) -> None:
    """Raise Refused("BadSize") unless `size` is between 0 and SIZE_MAX bytes."""
    if not 0 <= size <= SIZE_MAX:
        raise Refused("BadSize", f"the volume size must be between 0 and {SIZE_MAX} bytes")


def check_range(size: int, offset: int, length: int) -> None:
    """Raise Refused("OutOfRange") unless the range lies within `size` bytes."""
    if offset < 0 or length < 0 or offset + length > size:
        raise Refused(
            "OutOfRange", f"byte range {offset}+{length} is outside the volume of {size} bytes"
        )
