"""Telemetry fixtures: one shared harness, and a new one per Metric API test.

The Metric API tests run on every database.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import DEFAULT_BACKENDS
from tests.support.services.gnocchi_harness import GnocchiHarness
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics


@pytest.fixture(scope="session")
def shared_meters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TelemetryHarness]:
    harness = TelemetryHarness(tmp_path_factory.mktemp("meters"))
    yield harness
    harness.close()


@pytest.fixture
def harness(shared_meters: TelemetryHarness) -> Iterator[TelemetryHarness]:
    for host in shared_meters.agents:  # The previous test may have advanced the clock.
        shared_meters.report(host)
    yield shared_meters
    shared_meters.clear()


@pytest.fixture
def metrics(harness: TelemetryHarness) -> Iterator[WatchedMetrics]:
    """Metric statistics that the test controls."""
    watched = WatchedMetrics(harness)
    yield watched
    watched.close()


@pytest.fixture(params=DEFAULT_BACKENDS)
def metric(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[GnocchiHarness]:
    is_server = request.param == "postgresql"
    url = request.getfixturevalue("postgres").new_database() if is_server else ""
    harness = GnocchiHarness(tmp_path, url)
    yield harness
    harness.close()
