"""Strict validators for JSON request bodies. Pure.

They implement a subset of JSON Schema with its semantics: `"true"` and `1` are not booleans, and
`True` is not an integer. Lengths count characters. A failure raises Fault 400 and names the
attribute.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from core.api.fault import bad_request

Check = Callable[[Any, str], None]
Attributes = Mapping[str, Check]

INTEGER_MAX = 2**63 - 1
ID_PATTERN = r"[a-zA-Z0-9-]+"


@dataclass(frozen=True, slots=True)
class ObjectSchema:
    """A validator for an object's known and required attributes.

    `more` allows additional attributes.
    """

    attributes: Attributes
    required: Sequence[str] = ()
    more: bool = True
    min_properties: int = 0  # Minimum number of attributes.

    def __call__(self, value: Any, where: str) -> None:
        """Raise Fault 400 if the value does not match the schema."""
        if not isinstance(value, dict):
            raise invalid_field(where, value, "is not of type 'object'")
        for name in self.required:
            if name not in value:
                raise bad_request(f"'{name}' is a required property of '{where}'")
        if len(value) < self.min_properties:
            raise bad_request(f"'{where}' does not have enough properties")
        for name, item in value.items():
            check = self.attributes.get(name)
            if check is not None:
                check(item, f"{where}.{name}" if where else name)
            elif not self.more:
                raise bad_request(
                    f"Additional properties are not allowed ('{name}' was unexpected)"
                )


def invalid_field(where: str, value: Any, reason: str) -> Exception:
    """Return a 400 fault for an invalid value, truncating long values in the message."""
    value_text = repr(value)
    if len(value_text) > 80:
        value_text = value_text[:77] + "..."
    return bad_request(f"Invalid input for field '{where}': {value_text} {reason}")


def text(minimum: int = 0, maximum: int | None = None, *, pattern: str | None = None) -> Check:
    """Return a validator for a string of limited length that fully matches `pattern`."""
    compiled = re.compile(pattern) if pattern else None

    def check(value: Any, where: str) -> None:
        if not isinstance(value, str):
            raise invalid_field(where, value, "is not of type 'string'")
        if len(value) < minimum:
            raise invalid_field(where, value, "is too short")
        if maximum is not None and len(value) > maximum:
            raise invalid_field(where, value, "is too long")
        if compiled is not None and not compiled.fullmatch(value):
            raise invalid_field(where, value, "does not match the required pattern")
        if "\0" in value:
            raise invalid_field(where, value, "contains a NUL character")

    return check


def boolean(value: Any, where: str) -> None:
    """Validate a JSON boolean, rejecting strings and numbers."""
    if not isinstance(value, bool):
        raise invalid_field(where, value, "is not of type 'boolean'")


def integer(minimum: int = -INTEGER_MAX, maximum: int = INTEGER_MAX) -> Check:
    """Return a validator for an integer within an inclusive range."""

    def check(value: Any, where: str) -> None:
        if isinstance(value, bool) or not isinstance(value, int):
            raise invalid_field(where, value, "is not of type 'integer'")
        if not minimum <= value <= maximum:
            raise invalid_field(where, value, f"is not between {minimum} and {maximum}")

    return check


def choice(*values: str) -> Check:
    """Return a validator for a string that must be one of `values`."""

    def check(value: Any, where: str) -> None:
        if not isinstance(value, str) or value not in values:
            raise invalid_field(where, value, f"is not one of {list(values)}")

    return check


def nullable(inner: Check) -> Check:
    """Return a validator that accepts null or a value that passes `inner`."""

    def check(value: Any, where: str) -> None:
        if value is not None:
            inner(value, where)

    return check


def array(inner: Check, *, minimum: int = 0, maximum: int = 10_000, unique: bool = False) -> Check:
    """Return a validator for a list whose items all pass `inner`."""

    def check(value: Any, where: str) -> None:
        if not isinstance(value, list):
            raise invalid_field(where, value, "is not of type 'array'")
        if not minimum <= len(value) <= maximum:
            raise invalid_field(where, value, f"does not have {minimum} to {maximum} items")
        for number, item in enumerate(value):
            inner(item, f"{where}[{number}]")
        if unique and len({repr(item) for item in value}) != len(value):
            raise invalid_field(where, value, "has non-unique elements")

    return check


def any_value(value: Any, where: str) -> None:
    """Accept any JSON value."""
    del value, where


def any_object(value: Any, where: str) -> None:
    """Validate that the value is a JSON object."""
    if not isinstance(value, dict):
        raise invalid_field(where, value, "is not of type 'object'")


NAME = text(1, 255, pattern=r"[\s\S]*\S[\s\S]*")
SHORT_NAME = text(1, 64, pattern=r"[\s\S]*\S[\s\S]*")
ID = text(1, 64, pattern=ID_PATTERN)
DESCRIPTION = text()
URL = text(0, 225, pattern=r"[a-zA-Z0-9+.-]+:[\s\S]+")
