"""Parsing of Prometheus query parameters, such as times and durations. Pure."""

from __future__ import annotations

import datetime as dt
import math
import re
from collections.abc import Mapping
from typing import NamedTuple

from ringstack.services.telemetry.promql.errors import BAD_DATA, QueryError

LOOKBACK_MS = 300_000
TIME_MS_MAX = 1 << 53
# Prometheus's own client sends these timestamps for an unbounded start and end.
UNBOUNDED_MS = {
    "-292273086-05-16T16:47:06Z": -TIME_MS_MAX,
    "292277025-08-18T07:12:54.999999999Z": TIME_MS_MAX,
}
DURATION = re.compile(
    r"(?:(\d+)y)?(?:(\d+)w)?(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?(?:(\d+)ms)?"
)
UNITS_MS = (365 * 86_400_000, 7 * 86_400_000, 86_400_000, 3_600_000, 60_000, 1000, 1)


class Span(NamedTuple):
    """The evaluation times of a query. `step_ms` is 0 for an instant query."""

    start_ms: int
    end_ms: int
    step_ms: int


def _invalid_parameter(name: str, reason: str) -> QueryError:
    return QueryError(f'invalid parameter "{name}": {reason}', BAD_DATA)


def time_ms(name: str, text: str, *, is_bound: bool = False) -> int:
    """Parse a timestamp into milliseconds since 1970 UTC.

    The text is a number of seconds, optionally fractional, or RFC 3339. If `is_bound` is true, an
    out-of-range time is clamped instead of rejected.

    Raises:
        QueryError: The timestamp is invalid.
    """
    if is_bound and text in UNBOUNDED_MS:
        return UNBOUNDED_MS[text]
    try:
        seconds = float(text)
    except ValueError:
        try:
            parsed = dt.datetime.fromisoformat(text)
        except ValueError:
            reason = f'cannot parse "{text[:80]}" to a valid timestamp'
            raise _invalid_parameter(name, reason) from None
        if parsed.tzinfo is None:
            raise _invalid_parameter(name, f'"{text[:80]}" has no time zone') from None
        seconds = parsed.timestamp()
    if not math.isfinite(seconds) or (abs(seconds * 1000) > TIME_MS_MAX and not is_bound):
        raise _invalid_parameter(name, f'"{text[:80]}" is not a valid timestamp')
    return round(max(-TIME_MS_MAX, min(seconds * 1000, TIME_MS_MAX)))


def duration_ms(name: str, text: str) -> int:
    """Parse fractional seconds or a duration such as `1h30m` into milliseconds.

    Raises:
        QueryError: The duration is malformed, too long or not positive.
    """
    try:
        milliseconds = float(text) * 1000
    except ValueError:
        match = DURATION.fullmatch(text[:80])
        if match is None or not text:
            reason = f'cannot parse "{text[:80]}" to a valid duration'
            raise _invalid_parameter(name, reason) from None
        milliseconds = sum(
            int(count or 0) * unit for count, unit in zip(match.groups(), UNITS_MS, strict=True)
        )
    if not 1 <= milliseconds <= TIME_MS_MAX:
        message = (
            "zero or negative query resolution step widths are not accepted. Try a positive integer"
        )
        raise _invalid_parameter(name, message)
    return round(milliseconds)


def instant_span(params: Mapping[str, str], now_ms: int) -> Span:
    """Return the span of an instant query, whose `time` defaults to now."""
    at = time_ms("time", params["time"]) if params.get("time") else now_ms
    return Span(at, at, 0)


def span(params: Mapping[str, str]) -> Span:
    """Return the span of a range query.

    Raises:
        QueryError: `start`, `end` or `step` is missing or invalid.
    """
    for name in ("start", "end", "step"):
        if not params.get(name):
            raise _invalid_parameter(name, "a value is required")
    start, end = (time_ms(name, params[name]) for name in ("start", "end"))
    if end < start:
        raise _invalid_parameter("end", "end timestamp must not be before start time")
    return Span(start, end, duration_ms("step", params["step"]))


def times(params: Mapping[str, str]) -> dict[str, int]:
    """Return `start_ms` and `end_ms` of a series lookup, each only if specified.

    Raises:
        QueryError: A timestamp is invalid.
    """
    return {
        f"{name}_ms": time_ms(name, params[name], is_bound=True)
        for name in ("start", "end")
        if params.get(name)
    }


def lookback_ms(params: Mapping[str, str]) -> int:
    """Return the request's `lookback_delta` in milliseconds, or the default.

    At each evaluation time, an instant selector ignores samples older than this period.
    """
    text = params.get("lookback_delta")
    return duration_ms("lookback_delta", text) if text else LOOKBACK_MS
