"""Parsing of query string parameters, compatible with Gnocchi. Pure."""

from __future__ import annotations

from collections.abc import Callable

from core.api.call import ApiRequest
from core.api.fields import parse_boolean
from core.api.validation import T
from ringstack.services.telemetry.metrics.fault import MetricFault, invalid_argument
from ringstack.services.telemetry.metrics.times import parse_timespan, parse_timestamp

CALENDAR = frozenset("YHQMW")  # Years, half-years, quarters, months and weeks.


def flag(call: ApiRequest, name: str, *, default: bool = False) -> bool:
    """Parse a boolean parameter, or raise Fault 400."""
    raw = call.query.get(name)
    if raw is None:
        return default
    if (value := parse_boolean(raw)) is None:
        raise MetricFault(400, f"Unable to parse `{name}': Unrecognized value '{raw[:80]}'")
    return value


def _parse(call: ApiRequest, name: str, parse: Callable[[str], T], reason: str = "") -> T | None:
    raw = call.query.get(name)
    if raw is None:
        return None
    try:
        return parse(raw)
    except ValueError as error:
        raise invalid_argument(name, reason or str(error)) from None


def instant(call: ApiRequest, name: str, now_ns: int) -> int | None:
    """Parse a timestamp parameter in nanoseconds (None if absent), or raise Fault 400."""
    reason = "Must be a datetime or a timestamp"
    return _parse(call, name, lambda raw: parse_timestamp(raw, now_ns), reason)


def granularity(call: ApiRequest) -> int | None:
    """Parse `granularity` in nanoseconds (None if absent), or raise Fault 400."""
    return _parse(call, "granularity", parse_timespan)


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
    return raw if raw in CALENDAR else step(raw)


def step(raw: str) -> int:
    """Parse a timespan in nanoseconds, or raise Fault 400 with a plain message."""
    try:
        return parse_timespan(raw)
    except ValueError as error:
        raise MetricFault(400, str(error)) from None
