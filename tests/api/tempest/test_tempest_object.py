"""Tempest's `tempest.api.object_storage`, against real processes.

See docs/reference/conformance-swift.md for the known failures.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import figures, tempest_run
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
API = "tempest.api.object_storage."
KNOWN_FAILURES = {  # Features that /info does not advertise.
    "test_container_sync_middleware.ContainerSyncMiddlewareTest.test_container_synchronization",
    "test_crossdomain.CrossdomainTest.test_get_crossdomain_policy",
}


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A dedicated cloud for this test."""
    running = RunningCloud(tmp_path_factory.mktemp("tempest-object") / "data")
    running.up()
    yield running
    running.end()


def test_tempest_object_storage_suite(cloud: RunningCloud, tmp_path: Path) -> None:
    """All tests pass, except the documented failures."""
    workspace = tmp_path / "workspace"
    results, output = tempest_run.run(
        workspace,
        tempest_run.configuration(cloud, workspace, "swift"),
        r"^tempest\.api\.object_storage",
        concurrency=3,
        timeout_s=1200,
    )
    failed = {name.removeprefix(API) for name, result in results.items() if result == "FAILED"}
    assert failed == KNOWN_FAILURES, f"{sorted(failed ^ KNOWN_FAILURES)}\n{output[-30_000:]}"
    figures.check("tempest.api.object_storage", results, output)
