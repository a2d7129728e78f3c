"""Conversion between microseconds since 1970 UTC and the API's ISO 8601 times. Pure."""

from __future__ import annotations

from datetime import UTC, datetime

from core.api.fault import bad_request

SECOND_US = 1_000_000


def format_time(time_us: int) -> str:
    """Format a timestamp like `2026-11-22T17:13:06Z`."""
    moment = datetime.fromtimestamp(time_us // SECOND_US, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_time(text: str) -> int:
    """Parse an ISO 8601 time, UTC by default, into microseconds; or raise Fault 400."""
    try:
        moment = datetime.fromisoformat(text.strip().replace(" ", "+"))
        if moment.tzinfo is None:
            moment = moment.replace(tzinfo=UTC)
        return int(moment.timestamp() * SECOND_US)
    except (ValueError, OverflowError):
        raise bad_request(f"Invalid time: '{text[:80]}'.") from None
