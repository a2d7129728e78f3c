"""When the disks will be full."""

from __future__ import annotations

from pathlib import Path

import pytest

from apid.operate.health_checks import check_capacity
from apid.operate.space import Point, described, full_in_s
from apid.operate.space_log import FILE, KEPT, history, note
from core.duration import duration
from core.installation import Installation

HOUR_US, DAY_S, GB = 3_600_000_000, 86_400, 10**9


def growing(hours: int, an_hour: int, free: int = 500 * GB) -> list[Point]:
    return [Point(hour * HOUR_US, 100 * GB + hour * an_hour, free) for hour in range(hours)]


def test_the_pace_is_that_of_the_last_month() -> None:
    """Whatever was stored at once long ago."""
    before = [Point(point.wall_us - 2000 * HOUR_US, 0, 0) for point in growing(100, 0)]
    left_s = full_in_s(before + growing(24 * 20, GB))
    assert left_s == pytest.approx(500 * 3600)
    assert [one.note for one in check_capacity(left_s)] == [True]
    assert list(check_capacity(40 * DAY_S)) == list(check_capacity(None)) == []


def test_nobody_guesses_without_grounds() -> None:
    """From less than a day, or where nothing grows."""
    for points in ([], growing(1, GB), growing(20, GB), growing(100, 0), growing(100, -GB)):
        assert full_in_s(points) is None


def test_few_points_are_told_the_newest_among_them() -> None:
    points = growing(1000, 1)
    told = described(points)["history"]
    assert len(told) <= 60
    assert told[-1] == list(points[-1])


def test_the_log_is_kept_short_and_bears_damage(tmp_path: Path) -> None:
    """A torn line costs one hour."""
    installation = Installation(tmp_path)
    (tmp_path / FILE).write_text("[1,2,3]\n[1,2\n{}\n" * KEPT)
    note(installation, Point(4, 5, 6))
    assert history(installation)[-1] == Point(4, 5, 6)
    assert set(history(installation)) == {Point(1, 2, 3), Point(4, 5, 6)}
    assert len((tmp_path / FILE).read_bytes().splitlines()) == KEPT


def test_times_are_said_as_people_do() -> None:
    told = [duration(one) for one in (75, 7500, 3 * DAY_S, 100 * DAY_S)]
    assert told == ["1 min 15 s", "2 h 5 min", "3 days", "3 months"]
