"""Telemetry fixtures: one shared harness, and a new one per Metric API test.

The Metric API tests run on every database.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import USUAL
from tests.support.gnocchi_harness import GnocchiSite
from tests.support.telemetry_harness import MeterSite
from tests.support.watched_metrics import WatchedMetrics


@pytest.fixture(scope="session")
def shared_meters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeterSite]:
    harness = MeterSite(tmp_path_factory.mktemp("meters"))
    yield harness
    harness.close()


@pytest.fixture
def site(shared_meters: MeterSite) -> Iterator[MeterSite]:
    for host in shared_meters.agents:  # The previous test may have advanced the clock.
        shared_meters.report(host)
    yield shared_meters
    shared_meters.clear()


@pytest.fixture
def metrics(site: MeterSite) -> Iterator[WatchedMetrics]:
    """Metric statistics that the test controls."""
    watched = WatchedMetrics(site)
    yield watched
    watched.close()


@pytest.fixture(params=USUAL)
def metric(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[GnocchiSite]:
    is_server = request.param == "postgresql"
    url = request.getfixturevalue("postgres").new_database() if is_server else ""
    harness = GnocchiSite(tmp_path, url)
    yield harness
    harness.close()
