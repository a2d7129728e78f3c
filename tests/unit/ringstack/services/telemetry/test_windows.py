"""Tests for the time windows in which alarms are evaluated."""

from __future__ import annotations

import datetime as dt

import pytest

from ringstack.services.telemetry.alarms.time_constraints import any_open, schedule
from tests.support.plugins.cost_limit import CostLimit


def is_open(now: str, start: str, duration: int = 3600, timezone: str = "") -> bool:
    """Return whether a window is open at the given UTC time."""
    now_us = int(dt.datetime.fromisoformat(f"{now}+00:00").timestamp()) * 1_000_000
    return any_open([{"start": start, "duration": duration, "timezone": timezone}], now_us)


@pytest.mark.parametrize(
    ("now", "start", "expected"),
    [
        ("2026-12-21T11:00:00", "0 11 * * *", True),
        ("2026-12-21T12:00:00", "0 11 * * *", True),
        ("2026-12-21T12:00:01", "0 11 * * *", False),
        ("2026-12-21T10:59:59", "0 11 * * *", False),
        ("2026-12-22T00:20:00", "30 23 * * *", True),
        ("2026-12-21T11:10:00", "0 11 * * mon-fri", True),
        ("2026-12-20T11:10:00", "0 11 * * mon-fri", False),
        ("2026-12-20T11:10:00", "0 11 * * 7", True),
        ("2026-12-21T11:10:00", "0 11 1 * 1", True),
        ("2026-12-21T11:10:00", "0 */11 21 dec *", True),
        ("2026-12-21T11:10:00", "0 11 31 2 *", False),
    ],
)
def test_window_opens_according_to_cron_expression(now: str, start: str, *, expected: bool) -> None:
    assert is_open(now, start) is expected


def test_zero_length_window_is_open_for_one_minute() -> None:
    assert is_open("2026-12-21T11:00:59", "0 11 * * *", 0)
    assert not is_open("2026-12-21T11:01:00", "0 11 * * *", 0)


def test_window_uses_its_time_zone() -> None:
    """Ljubljana is one hour ahead of UTC in winter, and two in summer."""
    assert is_open("2026-12-21T22:30:00", "0 23 * * *", timezone="Europe/Ljubljana")
    assert is_open("2026-06-21T21:30:00", "0 23 * * *", timezone="Europe/Ljubljana")
    assert not is_open("2026-06-21T22:30:00", "0 23 * * *", timezone="Europe/Ljubljana")


def test_multi_day_window_stays_open() -> None:
    assert is_open("2026-12-24T00:00:00", "0 11 21 * *", 3 * 86_400)


@pytest.mark.parametrize(
    "text",
    ["11:00am", "* * * *", "60 * * * *", "* * 0 * *", "5-1 * * * *", "*/0 * * * *", "² * * * *"],
)
def test_invalid_cron_expression_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        schedule(text)


def test_window_can_start_on_the_last_day_of_a_month() -> None:
    assert is_open("2026-02-28T11:10:00", "0 11 L * *")
    assert not is_open("2026-03-28T11:10:00", "0 11 L * *")


def test_expression_that_never_matches_is_cheap(cost: CostLimit) -> None:
    """The first day of a month is never its fifth Monday."""
    with cost.at_most(calls=500_000, cpu_s=1):
        for _ in range(200):
            assert not is_open("2026-12-21T11:10:00", "* * */31 * 1#5", 365 * 86_400)
