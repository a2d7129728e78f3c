"""Tests that the simulated hosts of `bench.metering` report the real meters."""

from __future__ import annotations

from bench.metering import statistics_of
from computed.agent.readings import Busy, of_parts, of_server
from meterd.collection.meters import SERVER_METERS, names_of

# These come from the flavor, not from the host.
OF_FLAVORS = {"disk.root.size", "disk.ephemeral.size"}


def test_a_simulated_guest_has_all_meters() -> None:
    stats = statistics_of("tap1")
    readings = [of_server("s", stats, Busy(0, 0), 1), *of_parts("s", stats)]
    assert {name for reading in readings for name in reading.values} == set(
        names_of(SERVER_METERS)
    ) - OF_FLAVORS
