"""Parsing of query string parameters, compatible with Gnocchi. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from core.api.call import ApiRequest
from meterd.metrics.fault import MetricFault, invalid_argument
from meterd.metrics.times import parse_timespan, parse_timestamp

TRUE_VALUES = frozenset({"t", "true", "on", "y", "yes", "1"})
FALSE_VALUES = frozenset({"f", "false", "off", "n", "no", "0"})
CALENDAR = frozenset("YHQMW")  # Years, half-years, quarters, months and weeks.


def flag(call: ApiRequest, name: str, *, default: bool = False) -> bool:
    """Parse a boolean parameter, or raise Fault 400."""
    raw = call.query.get(name)
    word = "" if raw is None else raw.strip().lower()
    if raw is None or word in TRUE_VALUES | FALSE_VALUES:
        return default if raw is None else word in TRUE_VALUES
    raise MetricFault(400, f"Unable to parse `{name}': Unrecognized value '{raw[:80]}'")


def get_all(call: ApiRequest, name: str) -> list[str]:
    """Return all values of a repeatable parameter."""
    return [value for field, value in call.query.fields if field == name]


def _parse_param(call: ApiRequest, name: str, parse: Callable[[str], Any], reason: str = "") -> Any:
    raw = call.query.get(name)
    if raw is None:
        return None
    try:
        return parse(raw)
    except ValueError as error:
        raise invalid_argument(name, reason or str(error)) from None


def instant(call: ApiRequest, name: str, now_ns: int) -> int | None:
    """Parse a timestamp parameter in nanoseconds (None if absent), or raise Fault 400."""
    timestamp_ns: int | None = _parse_param(
        call, name, lambda raw: parse_timestamp(raw, now_ns), "Must be a datetime or a timestamp"
    )
    return timestamp_ns


def granularity(call: ApiRequest) -> int | None:
    """Parse `granularity` in nanoseconds (None if absent), or raise Fault 400."""
    step_ns: int | None = _parse_param(call, "granularity", parse_timespan)
    return step_ns


def resampling(call: ApiRequest) -> int | str | None:
    """Parse the `resample` query parameter, or return None if it is absent.

    The result is a step in nanoseconds, or the letter of a calendar period, such as "M" for month.

    Raises:
        Fault: 400 if the value is invalid or `granularity` is missing.
    """
    raw = call.query.get("resample")
    if not raw:
        return None
    if not call.query.get("granularity"):
        raise MetricFault(400, "A granularity must be specified to resample")
    if raw in CALENDAR:
        return raw
    try:
        return parse_timespan(raw)
    except ValueError as error:
        raise MetricFault(400, str(error)) from None
