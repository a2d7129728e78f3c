"""Fixtures with one identity service per test module, on SQLite and PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import ALL
from tests.support.servers.postgres import PostgresServer
from tests.support.services.identity_harness import IdentityHarness


def database_url(request: pytest.FixtureRequest) -> str:
    """Return a parametrised fixture's database URL, which is empty for SQLite."""
    if request.param == "sqlite":
        return ""
    server: PostgresServer = request.getfixturevalue("postgres")
    return server.new_database()


@pytest.fixture(scope="module", params=ALL)
def harness(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[IdentityHarness]:
    """Provide a service shared by a module's tests, which must use distinct names."""
    directory: Path = tmp_path_factory.mktemp("identity")
    harness = IdentityHarness(directory, database_url(request))
    yield harness
    harness.close()


@pytest.fixture(params=ALL)
def private_harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[IdentityHarness]:
    """Provide a private service for a test that moves the clock or breaks state."""
    harness = IdentityHarness(tmp_path, database_url(request))
    yield harness
    harness.close()
