"""Fixture that gives each test an image service, on SQLite and on PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import DEFAULT_BACKENDS
from tests.support.services.image_harness import ImageHarness


@pytest.fixture(params=DEFAULT_BACKENDS)
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ImageHarness]:
    """An image service with empty tables, run on SQLite and on PostgreSQL."""
    url = ""
    if request.param == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    harness = ImageHarness(tmp_path, url)
    yield harness
    harness.close()
