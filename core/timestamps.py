"""Conversion between microseconds since 1970 UTC and the APIs' ISO 8601 timestamps. Pure.

Each API keeps the style of its upstream service. All styles are in UTC:

    format_seconds        2026-01-31T12:00:00Z
    format_microseconds   2026-01-31T12:00:00.000000Z
    format_naive          2026-01-31T12:00:00.000000
    format_naive_short    2026-01-31T12:00:00, with a fraction unless it is zero
    format_with_offset    2026-01-31T12:00:00+00:00, with a fraction unless it is zero
    format_with_space     2026-01-31 12:00:00
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import overload

SECOND_US = 1_000_000
MICROSECOND = timedelta(microseconds=1)
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
TIME_US_MIN = (datetime.min.replace(tzinfo=UTC) - EPOCH) // MICROSECOND
TIME_US_MAX = (datetime.max.replace(tzinfo=UTC) - EPOCH) // MICROSECOND


@dataclass(frozen=True)
class TimeFormat:
    """A timestamp style. `timespec` and `separator` are arguments of `datetime.isoformat`."""

    timespec: str
    zone: str = ""
    separator: str = "T"

    @overload
    def __call__(self, time_us: int) -> str: ...
    @overload
    def __call__(self, time_us: None) -> None: ...
    def __call__(self, time_us: int | None) -> str | None:
        """Format microseconds since 1970 UTC, or return None for None."""
        if time_us is None:
            return None
        text = (EPOCH + time_us * MICROSECOND).isoformat(self.separator, self.timespec)
        return text.removesuffix("+00:00") + self.zone


format_seconds = TimeFormat("seconds", "Z")
format_microseconds = TimeFormat("microseconds", "Z")
format_naive = TimeFormat("microseconds")
format_naive_short = TimeFormat("auto")
format_with_offset = TimeFormat("auto", "+00:00")
format_with_space = TimeFormat("seconds", separator=" ")


def parse_time(text: object) -> int | None:
    """Parse an ISO 8601 date or time into microseconds since 1970, or return None if invalid.

    A time without a zone is UTC. If the zone offset moves a time outside the years 1 to 9999, the
    result is clamped to that range, so that every result can be formatted.
    """
    try:
        moment = datetime.fromisoformat(text if isinstance(text, str) else "")
    except ValueError:
        return None
    time_us = (moment.replace(tzinfo=moment.tzinfo or UTC) - EPOCH) // MICROSECOND
    return max(TIME_US_MIN, min(time_us, TIME_US_MAX))


def parse_query_time(text: str) -> int | None:
    """Parse a time like `parse_time`, also if URL decoding turned its offset's `+` into a space."""
    return parse_time(text.replace(" ", "+") if "T" in text else text)
