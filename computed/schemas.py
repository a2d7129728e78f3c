"""Shared validators for Compute API request bodies. Pure.

Like Nova, these accept several spellings of booleans, and numbers given as strings.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
import re
from typing import Any

from core.api.fault import bad_request
from core.api.schema import Check, ObjectSchema, any_object, invalid_field, nullable, text

UUID = re.compile(r"[0-9a-fA-F]{8}-?([0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}")
TRUE = frozenset(
    {True, "1", "true", "True", "TRUE", "on", "ON", "On", "yes", "YES", "Yes", "t", "y"}
)
FALSE = frozenset(
    {False, "0", "false", "False", "FALSE", "off", "OFF", "Off", "no", "NO", "No", "f", "n"}
)
INT_MAX = 0x7FFFFFFF
PRINTABLE = re.compile(r"[^\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]*")
KEY = r"[a-zA-Z0-9-_:. ]{1,255}"
TAG_CHARS = 60


def uuid(value: Any, where: str) -> None:
    """Validate a UUID, with or without dashes."""
    if not isinstance(value, str) or not UUID.fullmatch(value):
        raise invalid_field(where, value, "is not a 'uuid'")


def flag(value: Any, where: str) -> None:
    """Validate a JSON boolean, or one of the strings in `TRUE` and `FALSE`, such as "true"."""
    if isinstance(value, (bool, str)) and (value in TRUE or value in FALSE):
        return
    raise invalid_field(where, value, "is not a boolean")


def as_bool(value: Any) -> bool:
    """Convert a validated boolean to `bool`; a missing value is False."""
    return value in TRUE


def integer(minimum: int, maximum: int = INT_MAX) -> Check:
    """Return a validator for an integer in a range, which may be given as a string."""

    def check(value: Any, where: str) -> None:
        parse_integer(value, where, minimum, maximum)

    return check


def parse_integer(value: Any, where: str, minimum: int, maximum: int = INT_MAX) -> int:
    """Parse an integer or numeric string within a range, or raise Fault 400."""
    if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,18}", value):
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise invalid_field(where, value, "is not an integer")
    if not minimum <= value <= maximum:
        raise invalid_field(where, value, f"is not between {minimum} and {maximum}")
    return value


def name(value: Any, where: str) -> None:
    """Validate a name of 1 to 255 printable characters that is not blank."""
    text(1, 255)(value, where)
    if not PRINTABLE.fullmatch(value) or not value.strip():
        raise invalid_field(where, value, "contains characters that are not allowed")


def trimmed_name(value: Any, where: str) -> None:
    """Validate a name that also has no leading or trailing whitespace."""
    name(value, where)
    if value != value.strip():
        raise invalid_field(where, value, "has leading or trailing whitespace")


def description_text(value: Any, where: str) -> None:
    """Validate a description of up to 255 printable characters."""
    text(0, 255)(value, where)
    if not PRINTABLE.fullmatch(value):
        raise invalid_field(where, value, "contains characters that are not allowed")


def metadata(value: Any, where: str) -> None:
    """Validate a metadata object whose values are strings of up to 255 characters."""
    any_object(value, where)
    for key, item in value.items():
        text(1, 255, pattern=KEY)(key, f"{where} key")
        text(0, 255)(item, f"{where}.{key[:80]}")


def aggregate_metadata(value: Any, where: str) -> None:
    """Validate aggregate metadata, in which a null value removes a key."""
    any_object(value, where)
    for key, item in value.items():
        text(1, 255, pattern=KEY)(key, f"{where} key")
        nullable(text(0, 255))(item, f"{where}.{key[:80]}")


def address(version: int) -> Check:
    """Return a validator for an address of one IP version, or an empty string."""

    def check(value: Any, where: str) -> None:
        text(0, 64)(value, where)
        if value == "":
            return
        try:
            is_valid = ipaddress.ip_address(value).version == version
        except ValueError:
            is_valid = False
        if not is_valid:
            raise invalid_field(where, value, f"is not a 'ipv{version}'")

    return check


def any_address(value: Any, where: str) -> None:
    """Validate an IPv4 or IPv6 address."""
    text(1, 64)(value, where)
    try:
        ipaddress.ip_address(value)
    except ValueError:
        raise invalid_field(where, value, "is not an IP address") from None


def base64_text(maximum: int) -> Check:
    """Return a validator for a Base64 string of limited length."""

    def check(value: Any, where: str) -> None:
        text(0, maximum)(value, where)
        try:
            base64.b64decode(value, validate=True)
        except (binascii.Error, ValueError):
            raise invalid_field(where, value, "is not a 'base64'") from None

    return check


def single_key_body(key: str, inner: Check) -> ObjectSchema:
    """Return the schema of a request body that has exactly one key."""
    return ObjectSchema({key: inner}, [key], more=False)


def tag(value: Any, where: str) -> None:
    """Validate a tag of up to 60 characters that contains no slash or comma."""
    text(1, TAG_CHARS, pattern=r"[^,/]*")(value, where)


def empty(value: Any, where: str) -> None:
    """Validate the value of an action that takes no arguments.

    The value is usually null, but some clients send an object or a string.
    """
    if value is not None and not isinstance(value, (dict, str)):
        raise bad_request(f"Invalid input for field '{where}'")


def null(value: Any, where: str) -> None:
    """Validate that the value is null."""
    if value is not None:
        raise invalid_field(where, value, "is not of type 'null'")
