"""Validators for the request bodies of the metric API. Pure.

Each validator returns the normalised value or raises an error that includes the path of the value.
The messages match those that Gnocchi's clients and tests expect ("extra keys not allowed",
"required key not provided"). "Request validation" in docs/internals/services.md explains why this
API does not use `core.api.validation`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sized
from functools import cache
from typing import Any, NotRequired, TypeVar, get_args, get_origin, get_type_hints
from uuid import UUID

import msgspec

from core.api.body import VALUES_MAX, has_too_many_values
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.decoding import DECODE_ERRORS
from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault, invalid_value
from ringstack.services.telemetry.metrics.times import parse_timespan

T = TypeVar("T")
Path = tuple[Any, ...]
Check = Callable[[Any, Path], Any]

JSON_TYPE = "application/json"
TYPE_NAMES: Mapping[type, str] = {dict: "a dictionary", list: "a list", str: "str"}


def body_of(call: ApiRequest, kind: str = JSON_TYPE) -> Any:
    """Decode the JSON body of a request.

    Raises:
        Fault: 415 if the media type is not `kind`, or 400 if the body is not valid JSON.
    """
    media_type = (call.request.header("content-type") or "").partition(";")[0].strip().lower()
    if media_type != kind:
        raise Fault(415, f"Unsupported Media Type: {kind} is expected.")
    if has_too_many_values(call.raw):
        raise Fault(413, f"A request body may have at most {VALUES_MAX} values.")
    try:
        return msgspec.json.decode(call.raw)
    except DECODE_ERRORS as error:
        reason = "Expected object or value" if not call.raw.strip() else str(error)
        description = {"cause": "Unable to decode body", "reason": reason, "detail": []}
        raise MetricFault(400, description) from None


def require(
    kind: type[Sized], value: object, path: Path, min_length: int = 0, max_length: float = math.inf
) -> None:
    """Raise Fault 400 unless a value is a `dict`, `list` or `str` with a length in the range."""
    if not isinstance(value, kind):
        raise invalid_value(f"expected {TYPE_NAMES[kind]}", path)
    if len(value) < min_length:
        raise invalid_value(f"length of value must be at least {min_length}", path)
    if len(value) > max_length:
        raise invalid_value(f"length of value must be at most {max_length}", path)


def fields(attributes: Mapping[str, Check], required: Collection[str] = ()) -> Check:
    """Return a validator for an object with a fixed set of attributes."""

    def check(value: Any, path: Path = ()) -> dict[str, Any]:
        require(dict, value, path)
        for name in value:
            if name not in attributes:
                raise InputFault("extra keys not allowed", (*path, name))
        for name in required:
            if name not in value:
                raise InputFault("required key not provided", (*path, name))
        return {name: attributes[name](item, (*path, name)) for name, item in value.items()}

    return check


def typed_fields(body_type: type[T], **overrides: Check) -> Callable[[Any, Path], T]:
    """Return the validator for a TypedDict whose fields are `Annotated[result type, validator]`.

    `overrides` replaces the validators of some fields.
    """
    cache_key: type = body_type  # mypy does not accept `type[T]` as hashable.
    validators, required = _declared_fields(cache_key)
    return fields(validators | overrides, required)


@cache
def _declared_fields(body_type: type) -> tuple[dict[str, Check], list[str]]:
    hints = get_type_hints(body_type, include_extras=True)
    required = [name for name, hint in hints.items() if get_origin(hint) is not NotRequired]
    validators = {
        name: get_args(hint if name in required else get_args(hint)[0])[-1]
        for name, hint in hints.items()
    }
    return validators, required


def unchecked(value: Any, path: Path = ()) -> Any:
    """Accept any value, for a field that the handler parses later."""
    del path
    return value


def mapping(key: Check, inner: Check, max_items: int) -> Callable[[Any, Path], dict[Any, Any]]:
    """Return a validator for an object with client-chosen keys.

    Two keys that normalise to the same value are rejected, because one of the entries would be
    lost.
    """

    def check(value: Any, path: Path = ()) -> dict[Any, Any]:
        require(dict, value, path, 0, max_items)
        validated: dict[Any, Any] = {}
        for name, item in value.items():
            normalised_key = key(name, (*path, name))
            if normalised_key in validated:
                raise invalid_value(f"duplicate key {normalised_key}", (*path, name))
            validated[normalised_key] = inner(item, (*path, name))
        return validated

    return check


def list_of(inner: Check, *, min_items: int = 0, max_items: int = 1000) -> Check:
    """Return a validator for a list of `min_items` to `max_items` items."""

    def check(value: Any, path: Path = ()) -> list[Any]:
        require(list, value, path, min_items, max_items)
        return [inner(item, (*path, number)) for number, item in enumerate(value)]

    return check


def text(max_length: int = 255, min_length: int = 0) -> Callable[[Any, Path], str]:
    """Return a validator for a string of `min_length` to `max_length` characters."""

    def check(value: Any, path: Path = ()) -> str:
        require(str, value, path, min_length, max_length)
        if "\0" in value or any("\ud800" <= char <= "\udfff" for char in value):
            raise invalid_value("value contains an invalid character", path)
        return str(value)

    return check


def optional(inner: Check) -> Check:
    """Wrap a validator so that it also accepts null."""
    return lambda value, path: None if value is None else inner(value, path)


def one_of(choices: Collection[str]) -> Callable[[Any, Path], str]:
    """Return a validator for a string in `choices`."""

    def check(value: Any, path: Path = ()) -> str:
        if not isinstance(value, str) or value not in choices:
            raise invalid_value("not a valid value", path)
        return value

    return check


def flag(value: Any, path: Path = ()) -> bool:
    """Validate a boolean."""
    if not isinstance(value, bool):
        raise invalid_value("expected bool", path)
    return value


def real(value: Any, path: Path = ()) -> float | int:
    """Validate a finite number with a magnitude below 2**63."""
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if not is_number or not math.isfinite(value) or abs(value) >= 1 << 63:
        raise invalid_value("expected Real", path)
    number: float | int = value
    return number


def integer(minimum: int, maximum: int = (1 << 31) - 1) -> Check:
    """Return a validator for an integer or integer string from `minimum` to `maximum`."""

    def check(value: Any, path: Path = ()) -> int:
        try:
            number = int(value) if not isinstance(value, str) or len(value) < 20 else None
        except (TypeError, ValueError, OverflowError):
            number = None
        if number is None:
            raise invalid_value("expected int", path)
        if not minimum <= number <= maximum:
            bound = f"at least {minimum}" if number < minimum else f"at most {maximum}"
            raise invalid_value(f"value must be {bound}", path)
        return number

    return check


def span(value: Any, path: Path = ()) -> int:
    """Validate a timespan and return it in nanoseconds."""
    try:
        return parse_timespan(value)
    except ValueError as error:
        raise invalid_value(str(error), path) from None


def identifier(value: Any, path: Path = ()) -> str:
    """Validate a UUID and return its canonical form."""
    canonical = uuid_text(value)
    if canonical is None:
        raise invalid_value("badly formed hexadecimal UUID string", path)
    return canonical


def uuid_text(value: Any) -> str | None:
    """Return the canonical form of a UUID, or None if the value is not a UUID."""
    try:
        return str(UUID(value)) if isinstance(value, str) and len(value) <= 50 else None
    except ValueError:
        return None
