"""Fixture that gives each IAM test an identity service. `make databases` runs it on PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import DEFAULT_BACKENDS
from tests.support.services.iam_harness import IamHarness
from tests.unit.authd.conftest import database_url


@pytest.fixture(params=DEFAULT_BACKENDS)
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[IamHarness]:
    running = IamHarness(tmp_path, database_url(request))
    yield running
    running.close()
