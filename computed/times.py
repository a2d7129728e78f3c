"""Timestamps in the Compute API's format: ISO 8601 in UTC. Pure.

Most use whole seconds and a trailing Z.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
SECOND_US = 1_000_000


def format_time(us: int) -> str:
    """Format microseconds since the Unix epoch as `2026-01-31T12:00:00Z`."""
    return (EPOCH + timedelta(seconds=us // SECOND_US)).isoformat()[:19] + "Z"


def format_precise_time(us: int | None) -> str | None:
    """Format microseconds as `2026-01-31T12:00:00.000000`, or return None for None."""
    if us is None:
        return None
    return (EPOCH + timedelta(microseconds=us)).isoformat(timespec="microseconds")[:26]


def end_of(us: int) -> int:
    """Return the inclusive upper bound for a client's timestamp, in microseconds.

    If `us` is a whole second, return the last microsecond of that second, because the API displays
    times without fractions. Return any other value unchanged.
    """
    return us if us % SECOND_US else us + SECOND_US - 1


def parse_time(text: str) -> int | None:
    """Parse an ISO 8601 time into microseconds since the Unix epoch.

    A time without a zone is UTC. Return None if the text is invalid.
    """
    try:
        moment = datetime.fromisoformat(text.replace(" ", "+") if "T" in text else text)
    except ValueError:
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return (moment - EPOCH) // timedelta(microseconds=1)
