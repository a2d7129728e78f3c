"""Fixtures for the browser tests of daily tasks.

All modules share one cloud, so each test uses its own resource names and deletes its servers.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.dashboard.cloud_resources import CloudResources
from tests.support.running_cloud import RunningCloud


@pytest.fixture(scope="session")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud with default settings, which can run guests."""
    running = RunningCloud(tmp_path_factory.mktemp("tasks") / "data")
    running.up(guests=True)
    yield running
    running.end()


@pytest.fixture
def resources(cloud: RunningCloud) -> CloudResources:
    """An API client of the administrator, which checks the effect of a task."""
    return CloudResources(cloud)
