"""Timestamp formats of the Networking API: ISO 8601 in UTC, to the second. Pure."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def format_time(us: int) -> str:
    """Format microseconds since 1970 as `2026-01-31T12:00:00Z`."""
    return (EPOCH + timedelta(microseconds=us)).strftime("%Y-%m-%dT%H:%M:%SZ")


def format_agent_time(us: int) -> str:
    """Format microseconds since 1970 as `2026-01-31 12:00:00`, the format for agents."""
    return (EPOCH + timedelta(microseconds=us)).strftime("%Y-%m-%d %H:%M:%S")
