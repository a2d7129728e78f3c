"""The services of the import and replication tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.api.migration.stores import Minio
from tests.support.running_cloud import RunningCloud


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    with Minio(tmp_path_factory.mktemp("minio") / "server") as server:
        yield server


@pytest.fixture(scope="module")
def second_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud with HTTPS that may replicate to the loopback network."""
    running = RunningCloud(tmp_path_factory.mktemp("second") / "data")
    running.configure({"tls": True, "replication_allow": ["127.0.0.0/8"]})
    running.up("--profile", "storage")
    yield running
    running.end()
