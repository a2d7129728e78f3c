"""Parsing of timestamps and timespans in Gnocchi's formats. Pure.

A timestamp is a number of seconds since 1970, an ISO 8601 string (UTC by default, up to nanosecond
precision), or an offset from now ("-5 minutes"). A timespan is a number of seconds, or a string of
units and clock notation ("5 minutes", "1d12h", "30 days, 0:05:00").
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal, InvalidOperation
from typing import Any

SECOND_NS = 1_000_000_000
# The year 2150. Adding any allowed timespan still fits in 63 bits.
NS_MAX = 5_680_281_600 * SECOND_NS
TEXT_CHARS_MAX = 100
ISO = re.compile(
    r"(\d{4})(?:-(\d\d)(?:-(\d\d)(?:[T ](\d\d)(?::?(\d\d)(?::?(\d\d)(?:\.(\d{1,9})\d*)?)?)?)?)?)?"
    r"(?:Z|([+-])(\d\d):?(\d\d)?)?",
    re.ASCII,
)
UNIT_S = {
    **dict.fromkeys(("w", "wk", "wks", "week", "weeks"), 604_800),
    **dict.fromkeys(("d", "dy", "dys", "day", "days"), 86_400),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
}
PART = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]+)\s*,?\s*", re.ASCII)
CLOCK = re.compile(r"(?:(\d+):)?(\d+):(\d\d(?:\.\d+)?)", re.ASCII)


def _number_ns(value: Any) -> int | None:
    """Convert seconds (a number or numeric string) to nanoseconds, or return None."""
    if isinstance(value, bool) or not isinstance(value, (int, float, str)):
        return None
    if isinstance(value, str) and len(value) > TEXT_CHARS_MAX:
        return None
    try:
        seconds = Decimal(str(value).strip())
    except InvalidOperation:
        return None
    if not seconds.is_finite() or seconds.adjusted() > 12:
        raise ValueError("Unable to convert timestamps")
    return int(seconds * SECOND_NS)


def _iso_ns(text: str) -> int | None:
    match = ISO.fullmatch(text.strip())
    if match is None:
        return None
    year, month, day, hour, minute, second, fraction, sign, zone_h, zone_min = match.groups()
    try:
        date = int(year), int(month or 1), int(day or 1)
        moment = datetime(*date, int(hour or 0), int(minute or 0), int(second or 0), tzinfo=UTC)
    except ValueError:
        raise ValueError("Unable to convert timestamps") from None
    offset_s = int(zone_h or 0) * 3600 + int(zone_min or 0) * 60
    seconds = int(moment.timestamp()) - (-offset_s if sign == "-" else offset_s)
    return seconds * SECOND_NS + int((fraction or "").ljust(9, "0"))


def parse_timestamp(value: Any, now_ns: int) -> int:
    """Parse a timestamp into nanoseconds since 1970 UTC.

    Raises:
        ValueError: The value is malformed, before 1970 or after `NS_MAX`.
    """
    timestamp_ns = _number_ns(value)
    if timestamp_ns is None and isinstance(value, str):
        timestamp_ns = now_ns if value.strip() == "now" else _iso_ns(value)
        if timestamp_ns is None:
            timestamp_ns = now_ns + _parse_signed_timespan(value)
    if timestamp_ns is None:
        raise ValueError("Unable to convert timestamps")
    if timestamp_ns < 0:
        raise ValueError("Timestamp must be after Epoch")
    if timestamp_ns > NS_MAX:
        raise ValueError("Unable to convert timestamps")
    return timestamp_ns


def parse_timestamps(values: Sequence[Any], now_ns: int) -> list[int]:
    """Parse a list of timestamps into nanoseconds since 1970 UTC.

    Raises:
        ValueError: A value is invalid or uses a different notation than the first value.
    """
    timestamps = []
    for value in values:
        if _notation(value) != _notation(values[0]):
            raise ValueError("Unable to convert timestamps")
        timestamps.append(parse_timestamp(value, now_ns))
    return timestamps


def _notation(value: Any) -> str:
    """Classify the notation of a timestamp as "number", "date" or "words"."""
    if not isinstance(value, str):
        return "number"
    if value[4:5] == "-":
        return "date"
    return "number" if value.replace(".", "", 1).isdigit() else "words"


def _parse_signed_timespan(value: Any) -> int:
    duration_ns = _number_ns(value)
    if duration_ns is not None:
        return duration_ns
    if not isinstance(value, str) or len(value) > TEXT_CHARS_MAX:
        raise ValueError("Unable to parse timespan")
    text = value.strip().lower()
    sign = -1 if text.startswith("-") else 1
    text = text.lstrip("+-").strip()
    seconds, at = Decimal(0), 0
    while part := PART.match(text, at):
        if part[2] not in UNIT_S:
            raise ValueError("Unable to parse timespan")
        seconds += Decimal(part[1]) * UNIT_S[part[2]]
        at = part.end()
    clock = CLOCK.fullmatch(text, at)
    if clock is not None:
        seconds += int(clock[1] or 0) * 3600 + int(clock[2]) * 60 + Decimal(clock[3])
    elif at < len(text) or not text:
        raise ValueError("Unable to parse timespan")
    return sign * int(seconds * SECOND_NS)


def parse_timespan(value: Any) -> int:
    """Parse a positive timespan into nanoseconds.

    Raises:
        ValueError: The value is malformed, not positive or too long.
    """
    duration_ns = _parse_signed_timespan(value)
    if duration_ns <= 0:
        raise ValueError("Timespan must be positive")
    if duration_ns > NS_MAX // 2:
        raise ValueError("Timespan is too long")
    return duration_ns


def format_timespan(span: int) -> str:
    """Format a timespan in nanoseconds as a string such as `30 days, 0:05:00`."""
    return str(timedelta(microseconds=span / 1000))


def seconds_of(span: int) -> float:
    """Convert nanoseconds to seconds."""
    return span / SECOND_NS
