"""Parsing of JSON attributes with Aodh's leniency. Pure.

Numbers and booleans may be sent as strings, and null counts as absent.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from core.api.fault import bad_request
from meterd.alarms.fault import invalid

# Takes the name and value; returns the parsed value or raises Fault 400.
Parser = Callable[[str, Any], Any]
REQUIRED = object()
TRUE = frozenset({"true", "t", "yes", "y", "on", "1"})
FALSE = frozenset({"false", "f", "no", "n", "off", "0"})


class Attribute(NamedTuple):
    """Parser and default value of an attribute."""

    read: Parser
    default: Any = REQUIRED


def parse_attributes(
    attributes: Mapping[str, Attribute], body: Any, parent_name: str = ""
) -> dict[str, Any]:
    """Parse an object's attributes and fill in defaults, or raise Fault 400."""
    if not isinstance(body, dict):
        raise invalid(parent_name or "body", body, "It should be an object.")
    unknown = sorted(str(name)[:80] for name in body.keys() - attributes.keys())
    if unknown:
        raise bad_request(f"Unknown attribute: {', '.join(unknown[:10])}")
    parsed = {}
    for name, (read, default) in attributes.items():
        value = body.get(name)
        if value is not None:
            parsed[name] = read(name, value)
        elif default is REQUIRED:
            raise invalid(name, None, "Mandatory field missing.")
        else:
            parsed[name] = default
    return parsed


def string(max_length: int, min_length: int = 0) -> Parser:
    """Return a parser for a string of `min_length` to `max_length` characters."""

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str) or "\0" in value:
            raise invalid(name, value, "It should be a string.")
        if not min_length <= len(value) <= max_length:
            raise invalid(name, value, f"It should have {min_length} to {max_length} characters.")
        return value

    return read


def boolean(name: str, value: Any) -> bool:
    """Parse a boolean, or raise Fault 400."""
    if isinstance(value, bool):
        return value
    word = str(value).lower()
    if word not in TRUE | FALSE:
        raise invalid(name, value, "Value not an unambiguous boolean.")
    return word in TRUE


def number(name: str, value: Any) -> float:
    """Parse a finite number, or raise Fault 400."""
    with contextlib.suppress(ValueError, TypeError, OverflowError):
        parsed = float(value)
        if not isinstance(value, bool) and math.isfinite(parsed):
            return parsed
    raise invalid(name, value, "It should be a number.")


def integer(minimum: int, maximum: int) -> Parser:
    """Return a parser for an integer from `minimum` to `maximum`."""

    def read(name: str, value: Any) -> int:
        parsed = number(name, value)
        if parsed != int(parsed) or not minimum <= parsed <= maximum:
            raise invalid(name, value, f"It should be a whole number from {minimum} to {maximum}.")
        return int(parsed)

    return read


def choice(*values: str) -> Parser:
    """Return a parser that accepts only the given strings."""

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str) or value not in values:
            raise invalid(name, value, f"Value should be one of: {', '.join(values)}")
        return value

    return read


def list_of(parse_item: Parser, max_items: int) -> Parser:
    """Return a parser for a list of at most `max_items` items."""

    def read(name: str, value: Any) -> list[Any]:
        if not isinstance(value, list):
            raise invalid(name, value, "It should be a list.")
        if len(value) > max_items:
            raise invalid(
                name, f"{len(value)} items", f"{name} count exceeds maximum value {max_items}"
            )
        return [parse_item(name, item) for item in value]

    return read
