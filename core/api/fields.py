"""Field types that the request bodies of several APIs share. Pure."""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Sized
from typing import Annotated

from core.api.validation import between, check, coerce, length, matches

TRUE = frozenset({"1", "true", "t", "yes", "y", "on"})
FALSE = frozenset({"0", "false", "f", "no", "n", "off"})
UUID = re.compile(r"[0-9a-fA-F]{8}-?(?:[0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}")
NOT_BLANK = r"\s*\S[\s\S]*"


def parse_boolean(text: str) -> bool | None:
    """Return the value of a boolean in any of OpenStack's spellings, or None for other text."""
    word = text.strip().lower()
    return True if word in TRUE else False if word in FALSE else None


def _to_boolean(value: object) -> object:
    parsed = parse_boolean(str(value)) if isinstance(value, str | int) else None
    return value if parsed is None else parsed


def _to_integer(value: object) -> object:
    is_numeric = isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,18}", value)
    return int(str(value)) if is_numeric else value


def _check_uuid(value: str) -> None:
    if not UUID.fullmatch(value):
        raise ValueError("is not a 'uuid'")


def _check_ip_address(value: str) -> None:
    try:
        ipaddress.ip_address(value)
    except ValueError:
        raise ValueError("is not an IP address") from None


def _check_base64(value: str) -> None:
    try:
        base64.b64decode(value, validate=True)
    except ValueError:
        raise ValueError("is not a 'base64'") from None


def _check_unique(items: list[object]) -> None:
    if len({repr(item) for item in items}) != len(items):
        raise ValueError("has non-unique elements")


def _check_not_empty(value: Sized) -> None:
    if not value:
        raise ValueError("does not have enough properties")


UNIQUE = check(_check_unique)  # For a list.
NOT_EMPTY = check(_check_not_empty)  # For a TypedDict, to which `length` does not apply.
BASE64 = check(_check_base64)

Flag = Annotated[bool, coerce(_to_boolean)]  # Also accepts `1`, `"True"`, `"off"` and so on.
Integer = Annotated[int, coerce(_to_integer)]  # Also accepts a string of digits.
QuotaLimit = Annotated[Integer, between(-1, 2**31 - 1)]  # -1 means unlimited.
Uuid = Annotated[str, check(_check_uuid)]  # With or without dashes.
IpAddress = Annotated[str, length(1, 64), check(_check_ip_address)]
Identifier = Annotated[str, length(1, 64), matches(r"[a-zA-Z0-9-]+")]
ShortText = Annotated[str, length(0, 255)]
Name = Annotated[str, length(1, 255), matches(NOT_BLANK)]
ShortName = Annotated[str, length(1, 64), matches(NOT_BLANK)]
Url = Annotated[str, length(0, 225), matches(r"[a-zA-Z0-9+.-]+:[\s\S]+")]
