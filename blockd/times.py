"""Timestamps of the Block Storage API: ISO 8601 in UTC, with microseconds. Pure.

The format has no time zone suffix.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def format_time(us: int) -> str:
    """Format microseconds since the Unix epoch as `2026-01-31T12:00:00.000000`."""
    return (EPOCH + timedelta(microseconds=us)).strftime("%Y-%m-%dT%H:%M:%S.%f")


def format_optional_time(us: int | None) -> str | None:
    """Format a timestamp like `format_time`, or return None for None."""
    return None if us is None else format_time(us)


def parse_time(text: str) -> int | None:
    """Parse an ISO 8601 time into microseconds since the Unix epoch.

    A time without a zone is UTC. Return None if the string is invalid.
    """
    try:
        moment = datetime.fromisoformat(text.replace(" ", "+") if "T" in text else text)
    except ValueError:
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return (moment - EPOCH) // timedelta(microseconds=1)
