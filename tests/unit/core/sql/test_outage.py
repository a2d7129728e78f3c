"""Tests that a control plane outage does not count against host heartbeats."""

from __future__ import annotations

from core.sql.outage import OutageTracker

SECOND_US = 1_000_000
START_S = 1_000_000


def time_us(seconds: int) -> int:
    return (START_S + seconds) * SECOND_US


def age_s(tracker: OutageTracker, heartbeat_s: int, now_s: int) -> float:
    return tracker.heartbeat_age_us(time_us(heartbeat_s), time_us(now_s)) / SECOND_US


def test_regular_probes_do_not_excuse_a_silent_host() -> None:
    tracker = OutageTracker()
    for second in range(0, 31, 2):
        tracker.record_probe(time_us(second))
    assert age_s(tracker, 1, 30) == 29


def test_a_gap_between_probes_counts_before_and_after_the_next_probe() -> None:
    tracker = OutageTracker()
    tracker.record_probe(time_us(0))
    assert age_s(tracker, -3, 40) == 0
    for second in range(40, 61, 2):
        tracker.record_probe(time_us(second))
    assert age_s(tracker, -3, 60) == 20
    assert age_s(tracker, 58, 60) == 2


def test_a_host_that_was_down_before_the_outage_stays_down() -> None:
    tracker = OutageTracker()
    tracker.record(time_us(0), time_us(40))
    assert age_s(tracker, -20, 41) == 61


def test_consecutive_errors_form_one_outage() -> None:
    tracker = OutageTracker()
    for second in range(0, 61, 2):
        tracker.record(time_us(second), time_us(second))
    assert age_s(tracker, -3, 62) == 2
    tracker.record(time_us(200), time_us(201))
    assert age_s(tracker, -3, 202) == 205
