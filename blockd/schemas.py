"""Schemas shared by Block Storage API request bodies. Pure.

Like Cinder, they accept several spellings of a boolean, and numbers given as strings.
"""

from __future__ import annotations

import re
from typing import Any

from core.api.fault import bad_request
from core.api.schema import (
    Check,
    ObjectSchema,
    any_object,
    any_value,
    invalid_field,
    nullable,
    text,
)

UUID = re.compile(r"[0-9a-fA-F]{8}-?([0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}")
TRUE = frozenset({True, "1", "true", "True", "TRUE", "on", "ON", "t", "T", "yes", "YES", "y"})
FALSE = frozenset({False, "0", "false", "False", "FALSE", "off", "OFF", "f", "F", "no", "NO", "n"})
METADATA_MAX = 128

NAME = nullable(text(0, 255))
DESCRIPTION = nullable(text(0, 255))
FULL_NAME = text(1, 255, pattern=r"[\s\S]*\S[\s\S]*")
LONG_TEXT = nullable(text(0, 4096))


def uuid(value: Any, where: str) -> None:
    """Validate a UUID, with or without dashes."""
    if not isinstance(value, str) or not UUID.fullmatch(value):
        raise invalid_field(where, value, "is not a 'uuid'")


def flag(value: Any, where: str) -> None:
    """Validate a boolean, or a string or integer that is listed in `TRUE` or `FALSE`."""
    if isinstance(value, (bool, int, str)) and (value in TRUE or value in FALSE):
        return
    raise invalid_field(where, value, "is not a boolean")


def as_bool(value: Any) -> bool:
    """Convert a validated flag to a bool. A missing value is False."""
    return value in TRUE


def integer(minimum: int, maximum: int) -> Check:
    """Return a validator for an integer in a range, also accepted as a string."""

    def check(value: Any, where: str) -> None:
        parse_integer(value, where, minimum, maximum)

    return check


def parse_integer(value: Any, where: str, minimum: int, maximum: int) -> int:
    """Parse an integer or numeric string and check that it is within the range.

    Raises:
        Fault: 400 if the value is not an integer or is out of range.
    """
    if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,18}", value):
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise invalid_field(where, value, "is not an integer")
    if not minimum <= value <= maximum:
        raise invalid_field(where, value, f"is not between {minimum} and {maximum}")
    return value


def metadata(value: Any, where: str) -> None:
    """Validate a metadata object, whose keys and values are short strings."""
    any_object(value, where)
    if len(value) > METADATA_MAX:
        raise bad_request(f"'{where}' has more than {METADATA_MAX} items")
    for key, item in value.items():
        text(1, 255, pattern=r"[\s\S]*\S[\s\S]*")(key, f"{where} key")
        text(0, 255)(item, f"{where}.{key[:80]}")


def specs(value: Any, where: str) -> None:
    """Validate extra specs.

    Keys consist of letters, digits, spaces and `:_.-`. Values are strings or null.
    """
    any_object(value, where)
    for key, item in value.items():
        text(1, 255, pattern=r"[A-Za-z0-9 :_.-]+")(key, f"{where} key")
        nullable(text(0, 255))(item, f"{where}.{key[:80]}")


def stripped(value: str | None) -> str | None:
    """Strip surrounding whitespace from a string, or return None for a non-string."""
    return value.strip() if isinstance(value, str) else None


def single_key_body(name: str, inner: Check) -> ObjectSchema:
    """Return the schema of a body that has exactly one key."""
    return ObjectSchema({name: inner}, [name], more=False)


# The connector describes where a volume will be attached. Hosts may add arbitrary keys.
CONNECTOR = ObjectSchema({"host": nullable(text(0, 255)), "mountpoint": nullable(text(0, 255))})


def ignored_body(value: Any, where: str) -> None:
    """Accept any body for an action without arguments, usually null or `{}`."""
    any_value(value, where)
