"""Attributes of resource types: their specifications, validation and storage. Pure.

Dates are stored as microseconds since 1970 UTC, and other values as plain JSON.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.json_types import JsonObject
from core.sql.table import Partial
from core.timestamps import format_with_offset
from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault, invalid_value
from ringstack.services.telemetry.metrics.times import parse_timestamp
from ringstack.services.telemetry.metrics.validators import (
    Check,
    Path,
    fields,
    flag,
    identifier,
    integer,
    one_of,
    optional,
    real,
    require,
    text,
    unchecked,
)
from ringstack.services.telemetry.tables.metric import AttributeSpec, AttributeValues

ATTRIBUTES_MAX = 100
CHARS_MAX = 256
NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_-]{0,62}", re.ASCII)
RESERVED_NAMES = frozenset(
    {
        *("id", "type", "metrics", "revision", "revision_start", "revision_end", "started_at"),
        *("ended_at", "user_id", "project_id", "created_by_user_id", "created_by_project_id"),
        *("get_metric", "creator", "original_resource_id", "lifespan"),
    }
)
LIMITS: Mapping[str, Mapping[str, Check]] = {
    "string": {"min_length": integer(0, CHARS_MAX), "max_length": integer(1, CHARS_MAX)},
    "number": {"min": optional(real), "max": optional(real)},
    "uuid": {},
    "bool": {},
    "datetime": {},
}
DEFAULTS: Mapping[str, Partial[AttributeSpec]] = {
    "string": {"min_length": 0, "max_length": CHARS_MAX},
    "number": {"min": None, "max": None},
}


def check_name(name: str) -> None:
    """Raise Fault 400 for a reserved or malformed attribute name."""
    if name in RESERVED_NAMES or not NAME.fullmatch(name):
        message = f"Invalid input: Resource attribute name {name[:80]} is invalid"
        raise MetricFault(400, message)


class SpecWithFill(NamedTuple):
    """An attribute definition, and the unvalidated value for existing resources or None."""

    spec: AttributeSpec
    fill: object


def parse_spec(value: Any, path: Path = (), *, options: bool = False) -> SpecWithFill:
    """Parse an attribute definition. Only with `options` may it include a `fill` value."""
    require(dict, value, path)
    kind = one_of(LIMITS)(value.get("type"), (*path, "type"))
    validators: dict[str, Check] = {"type": text(), "required": flag, **LIMITS[kind]}
    if options:
        validators["options"] = fields({"fill": unchecked})
    parsed = fields(validators)(value, path)
    fill = parsed.pop("options", {}).get("fill")
    spec: AttributeSpec = {"type": kind, "required": True}
    spec.update(DEFAULTS.get(kind, {}))
    spec.update(parsed)
    minimum = spec.get("min_length", spec.get("min"))
    maximum = spec.get("max_length", spec.get("max"))
    if minimum is not None and maximum is not None and minimum > maximum:
        message = (
            f"Resource attribute value min (or min_length) {minimum} must be less or equal to "
            f"max (or max_length) {maximum}!"
        )
        raise MetricFault(400, f"Invalid input: {message}")
    return SpecWithFill(spec, fill)


def parse_specs(value: Any, path: Path = ()) -> dict[str, AttributeSpec]:
    """Parse all attribute definitions of a resource type."""
    require(dict, value, path, 0, ATTRIBUTES_MAX)
    specs = {name: parse_spec(item, (*path, name)).spec for name, item in value.items()}
    for name in specs:
        check_name(name)
    return specs


def validator_for(spec: AttributeSpec, now_ns: int) -> Check:
    """Return the validator for an attribute's values."""
    kind = spec["type"]
    if kind == "string":
        return text(spec["max_length"], spec["min_length"])
    if kind == "uuid":
        return identifier
    if kind == "bool":
        return flag
    if kind == "datetime":
        return instant(now_ns)
    return _between(spec["min"], spec["max"])


def _between(minimum: float | None, maximum: float | None) -> Check:
    def check(value: Any, path: Path = ()) -> float | int:
        number: float | int = real(value, path)
        if minimum is not None and number < minimum:
            raise invalid_value(f"value must be at least {minimum}", path)
        if maximum is not None and number > maximum:
            raise invalid_value(f"value must be at most {maximum}", path)
        return number

    return check


def instant(now_ns: int) -> Check:
    """Return a validator that converts a time to microseconds since 1970 UTC."""

    def check(value: Any, path: Path = ()) -> int:
        try:
            return parse_timestamp(value, now_ns) // 1000
        except ValueError as error:
            raise invalid_value(str(error), path) from None

    return check


def fill_of(name: str, spec: AttributeSpec, fill: object, now_ns: int) -> Any:
    """Return the value of a new attribute for existing resources.

    Raises:
        Fault: 400 if `fill` is invalid, or missing for a required attribute.
    """
    reason = "must not be empty if required=True"
    if fill is not None:
        try:
            return validator_for(spec, now_ns)(fill, ())
        except InputFault as fault:
            reason = fault.reason
    elif not spec["required"]:
        return None
    message = f"Option 'fill' of resource attribute {name} is invalid: {reason}"
    raise MetricFault(400, f"Invalid input: {message}")


def render_attributes(specs: Mapping[str, AttributeSpec], values: AttributeValues) -> JsonObject:
    """Return the API representation of a row's attribute values."""
    return {
        name: format_with_offset(value)
        if isinstance(value := values.get(name), int) and spec["type"] == "datetime"
        else value
        for name, spec in specs.items()
    }
