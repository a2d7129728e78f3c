"""What bodies may hold: each check gives back the value as it is worked with, or refuses it and says where it is. Pure.

The words are those that Gnocchi's clients and tests know ("extra keys not allowed", "required key not provided").
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Any
from uuid import UUID

import msgspec

from core.api.call import ApiRequest
from core.api.fault import Fault
from meterd.metrics.fault import InputFault, MetricFault, wrong_value
from meterd.metrics.times import span_ns

Path = tuple[Any, ...]
Check = Callable[[Any, Path], Any]

JSON_TYPE = "application/json"
DEPTH_MAX = 40


def body_of(call: ApiRequest, kind: str = JSON_TYPE) -> Any:
    """A request's JSON. Raises 415 for another type, 400 for what is none."""
    given = (call.request.header("content-type") or "").partition(";")[0].strip().lower()
    if given != kind:
        raise Fault(415, f"Unsupported Media Type: {kind} is expected.")
    try:
        return msgspec.json.decode(call.raw)
    except (msgspec.DecodeError, RecursionError) as error:
        reason = "Expected object or value" if not call.raw.strip() else str(error)
        told = {"cause": "Unable to decode body", "reason": reason, "detail": []}
        raise MetricFault(400, told) from None


def fields(
    attributes: Mapping[str, Check], required: Collection[str] = (), *, least: int = 0
) -> Check:
    """An object with known attributes."""

    def check(value: Any, path: Path = ()) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise wrong_value("expected a dictionary", path)
        for name in value:
            if name not in attributes:
                raise InputFault("extra keys not allowed", (*path, name))
        for name in required:
            if name not in value:
                raise InputFault("required key not provided", (*path, name))
        if len(value) < least:
            raise wrong_value(f"length of value must be at least {least}", path)
        return {name: attributes[name](item, (*path, name)) for name, item in value.items()}

    return check


def mapping(key: Check, inner: Check, most: int) -> Check:
    """An object with names that the client chose. One that is there twice, in two ways of writing it, is refused: half of it would be lost."""

    def check(value: Any, path: Path = ()) -> dict[Any, Any]:
        if not isinstance(value, dict):
            raise wrong_value("expected a dictionary", path)
        if len(value) > most:
            raise wrong_value(f"length of value must be at most {most}", path)
        found: dict[Any, Any] = {}
        for name, item in value.items():
            known = key(name, (*path, name))
            if known in found:
                raise wrong_value(f"{known} is there twice", (*path, name))
            found[known] = inner(item, (*path, name))
        return found

    return check


def listed(inner: Check, *, least: int = 0, most: int = 1000) -> Check:
    """A list."""

    def check(value: Any, path: Path = ()) -> list[Any]:
        if not isinstance(value, list):
            raise wrong_value("expected a list", path)
        if len(value) < least:
            raise wrong_value(f"length of value must be at least {least}", path)
        if len(value) > most:
            raise wrong_value(f"length of value must be at most {most}", path)
        return [inner(item, (*path, number)) for number, item in enumerate(value)]

    return check


def text(most: int = 255, least: int = 0) -> Check:
    """A string of so many characters."""

    def check(value: Any, path: Path = ()) -> str:
        if not isinstance(value, str):
            raise wrong_value("expected str", path)
        if len(value) < least:
            raise wrong_value(f"length of value must be at least {least}", path)
        if len(value) > most:
            raise wrong_value(f"length of value must be at most {most}", path)
        if "\0" in value or any("\ud800" <= sign <= "\udfff" for sign in value):
            raise wrong_value("a character is not allowed", path)
        return value

    return check


def optional(inner: Check) -> Check:
    """The same, or null."""

    def check(value: Any, path: Path = ()) -> Any:
        return None if value is None else inner(value, path)

    return check


def flag(value: Any, path: Path = ()) -> bool:
    """True or false."""
    if not isinstance(value, bool):
        raise wrong_value("expected bool", path)
    return value


def real(value: Any, path: Path = ()) -> float | int:
    """A number that has a size."""
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if not is_number or not math.isfinite(value) or abs(value) >= 1 << 63:
        raise wrong_value("expected Real", path)
    found: float | int = value
    return found


def integer(least: int, most: int = (1 << 31) - 1) -> Check:
    """A whole number, or the text of one."""

    def check(value: Any, path: Path = ()) -> int:
        try:
            found = int(value) if not isinstance(value, str) or len(value) < 20 else None
        except (TypeError, ValueError, OverflowError):
            found = None
        if found is None:
            raise wrong_value("expected int", path)
        if not least <= found <= most:
            edge = f"at least {least}" if found < least else f"at most {most}"
            raise wrong_value(f"value must be {edge}", path)
        return found

    return check


def span(value: Any, path: Path = ()) -> int:
    """Nanoseconds of a span."""
    try:
        return span_ns(value)
    except ValueError as error:
        raise wrong_value(str(error), path) from None


def identifier(value: Any, path: Path = ()) -> str:
    """A UUID in its usual form."""
    found = uuid_text(value)
    if found is None:
        raise wrong_value("badly formed hexadecimal UUID string", path)
    return found


def uuid_text(value: Any) -> str | None:
    """The usual form of a UUID, or None."""
    try:
        return str(UUID(value)) if isinstance(value, str) and len(value) <= 50 else None
    except ValueError:
        return None
