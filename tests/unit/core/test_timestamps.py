"""Tests of the timestamp styles and the ISO 8601 parser that the APIs share."""

from __future__ import annotations

import pytest

from core import timestamps
from core.timestamps import TimeFormat, format_microseconds, parse_query_time, parse_time

NOON_US = 1_769_860_800_000_000  # 2026-01-31 12:00 UTC.
HOUR_US = 3_600_000_000


@pytest.mark.parametrize(
    ("style", "whole_second", "fractional"),
    [
        (timestamps.format_seconds, "T12:00:00Z", "T12:00:00Z"),
        (timestamps.format_microseconds, "T12:00:00.000000Z", "T12:00:00.999999Z"),
        (timestamps.format_naive, "T12:00:00.000000", "T12:00:00.999999"),
        (timestamps.format_naive_short, "T12:00:00", "T12:00:00.999999"),
        (timestamps.format_with_offset, "T12:00:00+00:00", "T12:00:00.999999+00:00"),
        (timestamps.format_with_space, " 12:00:00", " 12:00:00"),
    ],
)
def test_styles(style: TimeFormat, whole_second: str, fractional: str) -> None:
    assert style(NOON_US) == f"2026-01-31{whole_second}"
    assert style(NOON_US + 999_999) == f"2026-01-31{fractional}"
    assert style(None) is None
    assert parse_time(style(NOON_US)) == NOON_US


@pytest.mark.parametrize("text", ["", "yesterday", "2026-13-01", "2026-01-31T25:00", 5, None])
def test_invalid_times_parse_to_none(text: object) -> None:
    assert parse_time(text) is None


def test_offsets_are_applied() -> None:
    assert parse_time("2026-01-31T12:00:00+01:00") == NOON_US - HOUR_US
    assert parse_query_time("2026-01-31T12:00:00 01:00") == NOON_US - HOUR_US
    assert parse_query_time("2026-01-31 12:00:00") == NOON_US


def test_every_parsed_time_can_be_formatted() -> None:
    latest, earliest = parse_time("9999-12-31T23:00-10:00"), parse_time("0001-01-01T00:00+10:00")
    assert format_microseconds(latest) == "9999-12-31T23:59:59.999999Z"
    assert format_microseconds(earliest) == "0001-01-01T00:00:00.000000Z"
