"""Tests that the simulated hosts of `bench.metering` report the real meters."""

from __future__ import annotations

from bench.metering import statistics_of
from computed.agent.readings import CpuSample, device_readings, server_readings
from ringstack.services.telemetry.collection.meters import SERVER_METERS, names_of

# These come from the flavor, not from the host.
FLAVOR_METERS = {"disk.root.size", "disk.ephemeral.size"}


def test_a_simulated_guest_has_all_meters() -> None:
    stats = statistics_of("tap1")
    readings = [server_readings("s", stats, CpuSample(0, 0), 1), *device_readings("s", stats)]
    assert {name for reading in readings for name in reading.values} == set(
        names_of(SERVER_METERS)
    ) - FLAVOR_METERS
