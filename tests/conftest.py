"""Global test setup: plugins, Hypothesis profiles and a shared PostgreSQL server.

Hypothesis runs without deadlines, and is derandomised in CI.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from authd.identity import password
from tests.support.plugins.xdist_scheduling import ByFile
from tests.support.row_checks import checked_writes
from tests.support.servers.postgres import PostgresServer

pytest_plugins = [
    "tests.support.plugins.cost_limit",
    "tests.support.plugins.duration_plugin",
    "tests.support.plugins.long_plugin",
]

settings.register_profile(
    "ci", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("dev", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("ci" if os.environ.get("CI") else "dev")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByFile:
    """Distribute the tests among xdist workers by file."""
    return ByFile(config, log)


@pytest.fixture(scope="session", autouse=True)
def _row_types_are_true() -> Iterator[None]:
    with checked_writes():
        yield


@pytest.fixture(scope="session", autouse=True)
def _private_state_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep the records of the tests' data directories out of the user's home directory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(scope="session")
def postgres() -> Iterator[PostgresServer]:
    """A PostgreSQL server, started on first use."""
    server = PostgresServer()
    yield server
    server.stop()


@pytest.fixture(scope="module", autouse=True)
def _cheap_password_hashes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Lower argon2's cost. The security tests and clouds of real processes keep the default."""
    with pytest.MonkeyPatch.context() as patch:
        if not request.node.nodeid.startswith("tests/security/"):
            patch.setattr(password, "MEMORY_KIB", password.MEMORY_KIB // 16)
        yield
