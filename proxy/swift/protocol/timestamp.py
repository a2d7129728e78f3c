"""Swift time formats: `X-Timestamp`, HTTP dates and ISO dates in listings. Pure.

All inputs are microseconds since 1970 UTC. As in Swift, `Last-Modified` is rounded *up* to the
second, so that `If-Modified-Since` never treats an object as older than it is.
"""

from __future__ import annotations

import functools
from datetime import UTC, datetime
from email.utils import formatdate, parsedate_to_datetime

SECOND_US = 1_000_000
LAST_S = 253_402_300_799  # Last second of the year 9999. HTTP dates have four-digit years.


def ceil_s(time_us: int) -> int:
    """Convert microseconds to seconds, rounding up."""
    return -(-time_us // SECOND_US)


def x_timestamp(time_us: int) -> str:
    """Format a time as seconds with five decimals, such as `1389453423.35964`."""
    second, rest = divmod(time_us, SECOND_US)
    return f"{second:010d}.{rest // 10:05d}"


@functools.lru_cache(maxsize=1024)
def _http_date(second: int) -> str:
    return formatdate(second, usegmt=True)


def http_date(time_us: int) -> str:
    """Format a time as an RFC 9110 date for `Last-Modified`.

    The time is rounded up to the second and capped at the end of the year 9999.
    """
    return _http_date(min(-(-time_us // SECOND_US), LAST_S))


@functools.lru_cache(maxsize=4096)
def iso_second(second: int) -> str:
    """Return an ISO time without its six microsecond digits: `2014-01-15T16:41:49.`."""
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S.")


def iso(time_us: int) -> str:
    """Format a time for listings, such as `2014-01-15T16:41:49.390270`."""
    second, rest = divmod(time_us, SECOND_US)
    return f"{iso_second(second)}{rest:06d}"


def parse_http_date(text: str) -> int | None:
    """Parse an HTTP date into seconds since 1970, or return None if it is invalid.

    All three RFC 9110 forms are accepted.
    """
    try:
        parsed = parsedate_to_datetime(text)
    except (ValueError, TypeError, IndexError, OverflowError):
        return None
    if parsed.tzinfo is None:
        parsed = parsed.replace(tzinfo=UTC)
    try:
        return int(parsed.timestamp())
    except (ValueError, OverflowError):
        return None
