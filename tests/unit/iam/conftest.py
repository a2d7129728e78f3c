"""Fixture that gives each IAM test an identity service. `make databases` runs it on PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import USUAL
from tests.support.iam_harness import IamSite
from tests.unit.authd.conftest import address


@pytest.fixture(params=USUAL)
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[IamSite]:
    running = IamSite(tmp_path, address(request))
    yield running
    running.close()
