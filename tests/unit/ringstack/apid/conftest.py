"""Fixtures that create a control plane for each test."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.services.compute_harness import ComputeHarness


@pytest.fixture(params=["sqlite", "postgresql"])
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ComputeHarness]:
    """Provide real services with in-memory hosts and volumes, on SQLite and PostgreSQL."""
    url = ""
    if request.param == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    harness = ComputeHarness(tmp_path, url)
    yield harness
    harness.close()
