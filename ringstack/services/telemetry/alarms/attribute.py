"""Validation of JSON attributes with Aodh's leniency and error format. Pure.

Numbers and booleans may be sent as strings, and null counts as absent.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from core.api.fault import Fault, bad_request
from core.api.fields import parse_boolean
from core.api.validation import InvalidField, T, coerce, validate
from ringstack.services.telemetry.alarms.fault import invalid


def parse_attributes(
    body_type: type[T], body: object, name: str = "body", /, **defaults: object
) -> T:
    """Validate an object and fill in `defaults`. Each nested object needs its own call.

    Raises:
        Fault: 400 for an unknown, missing or invalid attribute.
    """
    if not isinstance(body, dict):
        raise invalid(name, body, "It should be an object.")
    unknown = sorted(str(key)[:80] for key in body.keys() - body_type.__annotations__.keys())
    if unknown:
        raise bad_request(f"Unknown attribute: {', '.join(unknown[:10])}")
    with_defaults = defaults | {key: value for key, value in body.items() if value is not None}
    # The declared order makes responses and history independent of the order in the request.
    values = {key: with_defaults[key] for key in body_type.__annotations__ if key in with_defaults}
    try:
        return validate(values, body_type)
    except InvalidField as fault:
        raise _translate(fault, values) from None


def parse_value(value_type: Any, name: str, value: object) -> Any:
    """Validate the value of one attribute or query parameter, or raise Fault 400."""
    try:
        return validate(value, value_type, name)
    except InvalidField as fault:
        raise _translate(fault, {name: value}) from None


def _translate(fault: InvalidField, values: Mapping[str, object]) -> Fault:
    """Reword a fault in Aodh's format, which names the outermost attribute of an invalid value."""
    if fault.kind == "missing":
        return invalid(str(fault.path[-1]), None, "Mandatory field missing.")
    if fault.kind == "invalid" and fault.path:
        name = str(fault.path[0])
        return invalid(name, values.get(name), f"Value {fault.reason}")
    return fault


def one_of(*choices: str) -> msgspec.Meta:
    """Limit a string to `choices`. Unlike `Literal`, the error lists the choices, as in Aodh."""

    def require_choice(value: object) -> object:
        if value not in choices:
            raise ValueError(f"should be one of: {', '.join(choices)}")
        return value

    return coerce(require_choice)


def _to_boolean(value: object) -> bool:
    parsed = parse_boolean(str(value))
    if parsed is None:
        raise ValueError("not an unambiguous boolean.")
    return parsed


def _to_number(value: Any) -> float:
    with contextlib.suppress(ValueError, TypeError, OverflowError):
        if not isinstance(value, bool) and math.isfinite(float(value)):
            return float(value)
    raise ValueError("is not a number")


def _to_whole_number(value: object) -> float:
    number = _to_number(value)
    return int(number) if number.is_integer() else number


Boolean = Annotated[bool, coerce(_to_boolean)]
Number = Annotated[float, coerce(_to_number)]
WholeNumber = Annotated[int, coerce(_to_whole_number)]  # Also accepts `60.0` and `"60"`.
