"""The forecast of when the disks will be full."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.duration import duration
from core.installation import Installation
from ringstack.apid.operate.health_checks import check_capacity
from ringstack.apid.operate.space import Point, full_in_s, render_usage
from ringstack.apid.operate.space_log import FILE, SAMPLES_MAX, append_sample, history

HOUR_US, DAY_S, GB = 3_600_000_000, 86_400, 10**9


def usage_points(hours: int, bytes_per_hour: int, free: int = 500 * GB) -> list[Point]:
    return [Point(hour * HOUR_US, 100 * GB + hour * bytes_per_hour, free) for hour in range(hours)]


def test_growth_rate_uses_only_the_last_month() -> None:
    """A large increase long ago does not affect the forecast."""
    before = [Point(point.wall_us - 2000 * HOUR_US, 0, 0) for point in usage_points(100, 0)]
    left_s = full_in_s(before + usage_points(24 * 20, GB))
    assert left_s == pytest.approx(500 * 3600)
    assert [finding.note for finding in check_capacity(left_s)] == [True]
    assert list(check_capacity(40 * DAY_S)) == list(check_capacity(None)) == []


def test_no_forecast_without_enough_data() -> None:
    """There is none with less than a day of history, or without growth."""
    for points in (
        [],
        usage_points(1, GB),
        usage_points(20, GB),
        usage_points(100, 0),
        usage_points(100, -GB),
    ):
        assert full_in_s(points) is None


def test_history_is_downsampled_and_keeps_the_newest_point() -> None:
    points = usage_points(1000, 1)
    sampled = render_usage(points)["history"]
    assert len(sampled) <= 60
    assert sampled[-1] == list(points[-1])


def test_history_file_is_bounded_and_tolerates_damage(tmp_path: Path) -> None:
    """A torn line loses only one hourly point."""
    installation = Installation(tmp_path)
    (tmp_path / FILE).write_text("[1,2,3]\n[1,2\n{}\n" * SAMPLES_MAX)
    append_sample(installation, Point(4, 5, 6))
    assert history(installation)[-1] == Point(4, 5, 6)
    assert set(history(installation)) == {Point(1, 2, 3), Point(4, 5, 6)}
    assert len((tmp_path / FILE).read_bytes().splitlines()) == SAMPLES_MAX


def test_durations_are_human_readable() -> None:
    formatted = [duration(seconds) for seconds in (75, 7500, 3 * DAY_S, 100 * DAY_S)]
    assert formatted == ["1 min 15 s", "2 h 5 min", "3 days", "3 months"]
