"""Networking service fixtures: per test, per database backend and per module."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.services.network_harness import NetworkHarness


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[NetworkHarness]:
    """Provide a networking service with empty tables."""
    harness = NetworkHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture(params=["sqlite", "postgresql"])
def backend_harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NetworkHarness]:
    """Provide an empty service on SQLite and on PostgreSQL in turn."""
    url = ""
    if request.param == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    harness = NetworkHarness(tmp_path, url)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NetworkHarness]:
    """Provide a module-wide service for rejected requests, which leave no state."""
    harness = NetworkHarness(tmp_path_factory.mktemp("strict"))
    yield harness
    harness.close()
