"""Fixture that provides a Block Storage service on each test database."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import DEFAULT_BACKENDS
from tests.support.services.block_harness import BlockStorageHarness


@pytest.fixture(params=DEFAULT_BACKENDS)
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[BlockStorageHarness]:
    """Yield a service with empty tables, on SQLite and on PostgreSQL."""
    url = ""
    if request.param == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    harness = BlockStorageHarness(tmp_path, url)
    yield harness
    harness.close()
