"""The two forms of a resource's ID: a UUID, and an EC2 ID with the UUID's first digits. Pure."""

from __future__ import annotations

import re

DIGITS = 17
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
EC2_ID = re.compile(r"([a-z-]+)-([0-9a-f]{17}|[0-9a-f]{8})")


def digits_of(text: str) -> str | None:
    """Return the digits that a UUID and its EC2 ID share, or None if `text` is neither."""
    if UUID.fullmatch(text):
        return text.replace("-", "")[:DIGITS]
    match = EC2_ID.fullmatch(text)
    return match[2] if match else None
