"""Tests that only one process at a time runs a periodic task."""

from __future__ import annotations

from ringstack.services.telemetry import periodic_lease
from tests.support.services.telemetry_harness import TelemetryHarness


def test_lease_is_granted_once_per_interval(harness: TelemetryHarness) -> None:
    def take(every_s: int) -> bool:
        return bool(harness.run(periodic_lease.try_acquire(harness.meterd, "x", every_s)))

    assert [take(3600), take(3600)] == [True, False]
    assert take(1)  # A shorter interval takes effect immediately.
    harness.env.advance(4000)
    assert take(3600)
