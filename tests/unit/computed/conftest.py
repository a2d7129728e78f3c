"""Fixtures that provide a compute service on each test database."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.services.compute_harness import ComputeHarness


@pytest.fixture(params=["sqlite", "postgresql"])
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ComputeHarness]:
    """Yield a service with two hosts, on SQLite and on PostgreSQL."""
    url = ""
    if request.param == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    harness = ComputeHarness(tmp_path, url)
    yield harness
    harness.close()


@pytest.fixture
def sqlite_harness(tmp_path: Path) -> Iterator[ComputeHarness]:
    """Yield a service on SQLite only, for database-independent tests."""
    harness = ComputeHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ComputeHarness]:
    """Yield one service per module, for tests that leave no state behind."""
    harness = ComputeHarness(tmp_path_factory.mktemp("compute"))
    yield harness
    harness.close()
