"""Attributes of JSON objects as Aodh takes them: numbers and flags may also come as text, null is as if nothing were there. Pure."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from core.api.fault import bad_request
from meterd.alarms.fault import invalid

Read = Callable[[str, Any], Any]  # name and value; returns what is kept, or raises Fault 400
REQUIRED = object()
TRUE = frozenset({"true", "t", "yes", "y", "on", "1"})
FALSE = frozenset({"false", "f", "no", "n", "off", "0"})


class Attribute(NamedTuple):
    """How a value is read, and what it is when none is given."""

    read: Read
    default: Any = REQUIRED


def parse_attributes(
    attributes: Mapping[str, Attribute], given: Any, where: str = ""
) -> dict[str, Any]:
    """All attributes of an object, defaults where nothing is given. Raises Fault 400."""
    if not isinstance(given, dict):
        raise invalid(where or "body", given, "It should be an object.")
    unknown = sorted(str(name)[:80] for name in given.keys() - attributes.keys())
    if unknown:
        raise bad_request(f"Unknown attribute: {', '.join(unknown[:10])}")
    found = {}
    for name, (read, default) in attributes.items():
        value = given.get(name)
        if value is not None:
            found[name] = read(name, value)
        elif default is REQUIRED:
            raise invalid(name, None, "Mandatory field missing.")
        else:
            found[name] = default
    return found


def text(most: int, least: int = 0) -> Read:
    """Text of so many characters."""

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str) or "\0" in value:
            raise invalid(name, value, "It should be text.")
        if not least <= len(value) <= most:
            raise invalid(name, value, f"It should have {least} to {most} characters.")
        return value

    return read


def flag(name: str, value: Any) -> bool:
    """True or false."""
    if isinstance(value, bool):
        return value
    word = str(value).lower()
    if word not in TRUE | FALSE:
        raise invalid(name, value, "Value not an unambiguous boolean.")
    return word in TRUE


def number(name: str, value: Any) -> float:
    """A finite number."""
    with contextlib.suppress(ValueError, TypeError, OverflowError):
        found = float(value)
        if not isinstance(value, bool) and math.isfinite(found):
            return found
    raise invalid(name, value, "It should be a number.")


def integer(least: int, most: int) -> Read:
    """A whole number."""

    def read(name: str, value: Any) -> int:
        found = number(name, value)
        if found != int(found) or not least <= found <= most:
            raise invalid(name, value, f"It should be a whole number from {least} to {most}.")
        return int(found)

    return read


def choice(*values: str) -> Read:
    """One of some words."""

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str) or value not in values:
            raise invalid(name, value, f"Value should be one of: {', '.join(values)}")
        return value

    return read


def several(read_one: Read, most: int) -> Read:
    """A list."""

    def read(name: str, value: Any) -> list[Any]:
        if not isinstance(value, list):
            raise invalid(name, value, "It should be a list.")
        if len(value) > most:
            raise invalid(name, f"{len(value)} items", f"{name} count exceeds maximum value {most}")
        return [read_one(name, one) for one in value]

    return read
