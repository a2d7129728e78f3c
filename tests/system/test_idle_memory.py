"""The memory of a new cloud, on a machine where no other cloud shares its libraries."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud

PSS_BYTES_MAX = 350_000_000


@pytest.mark.long
def test_new_cloud_uses_at_most_350_mb(tmp_path: Path) -> None:
    cloud = RunningCloud(tmp_path / "data")
    cloud.up()
    try:
        until(lambda: all(row["ready"] for row in cloud.processes()), "starting")
        pss_bytes = {row["name"]: row["pss_bytes"] for row in cloud.processes()}
        assert sum(pss_bytes.values()) <= PSS_BYTES_MAX, pss_bytes
    finally:
        cloud.end()
