"""Timestamp formats of the Identity API. Pure."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def format_time(us: int) -> str:
    """Format microseconds since 1970 as `2026-01-31T12:00:00.000000Z`."""
    return (EPOCH + timedelta(microseconds=us)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def format_optional_time(us: int | None) -> str | None:
    """Format a time like `format_time`, or return None for None."""
    return None if us is None else format_time(us)


def parse_time(text: str) -> int | None:
    """Parse an ISO 8601 time to microseconds since 1970, or return None if invalid.

    A time without a zone is UTC.
    """
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return (moment - EPOCH) // timedelta(microseconds=1)
