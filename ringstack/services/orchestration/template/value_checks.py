"""Checks for the contents of free-form lists and maps in templates. Pure.

Unlike a property schema, a check never converts a value. Every check accepts UNKNOWN, because the
value is checked again once it is known.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.resolver import UNKNOWN


def as_integer(value: Any, location: str) -> int:
    """Convert a known number or numeric string to an integer, or raise TemplateFault."""
    if isinstance(value, int | float | str):
        try:
            return int(value)
        except (ValueError, OverflowError):
            pass
    raise TemplateFault("expected an integer", location)


def check_integer(value: Any, location: str) -> None:
    """Raise TemplateFault unless `value` is empty or can be converted to an integer."""
    if value and value is not UNKNOWN:
        as_integer(value, location)


def check_scalar(value: Any, location: str) -> None:
    """Raise TemplateFault if `value` is a list or a map."""
    if isinstance(value, list | dict):
        raise TemplateFault("expected a single value, not a list or a map", location)


def check_map_key(value: Any, location: str) -> None:
    """Raise TemplateFault unless `value` can be the key of a map in JSON."""
    check_scalar(value, location)
    if value is None or isinstance(value, bool):
        raise TemplateFault("a map key must be a string or a number", location)


def check_scalar_list(value: Any, location: str) -> None:
    """Raise TemplateFault unless `value` is a list without nested lists and maps."""
    if value is UNKNOWN:
        return
    if not isinstance(value, list):
        raise TemplateFault("expected a list", location)
    for item in value:
        check_scalar(item, location)


def check_required(entry: Any, keys: Collection[str], location: str) -> None:
    """Raise TemplateFault if the map `entry` lacks one of `keys`."""
    for key in keys if entry is not UNKNOWN else ():
        if key not in entry:
            raise TemplateFault(f"{key} is missing", location)
