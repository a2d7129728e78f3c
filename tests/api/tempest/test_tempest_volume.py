"""The `tempest.api.volume` tests that need no compute service.

They run against real processes. docs/reference/conformance-block.md explains the skipped tests. Any
failure or unlisted skip fails the run.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import figures, tempest_run
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.long
API = "tempest.api.volume."
# These skip themselves because they need servers, networks or several backends.
SKIPPED = {
    "setUpClass (admin.test_encrypted_volumes_extend.EncryptedVolumesExtendAttachedTest",
    "setUpClass (admin.test_multi_backend.VolumeMultiBackendTest",
    "setUpClass (admin.test_snapshot_manage.SnapshotManageAdminTest",
    "setUpClass (admin.test_volume_retype.VolumeRetypeMultiattachTest",
    "setUpClass (admin.test_volume_retype.VolumeRetypeWithMigrationTest",
    "setUpClass (admin.test_volumes_actions.VolumesActionsTest",
    "setUpClass (test_volumes_actions.VolumesActionsTest",
    "setUpClass (test_volumes_backup.VolumesBackupsTest",
    "setUpClass (test_volumes_extend.VolumesExtendAttachedTest",
    "setUpClass (test_volumes_snapshots.VolumesSnapshotTestJSON",
    "test_volumes_negative.VolumesNegativeTest.test_attach_volumes_with_nonexistent_volume_id",
}


@pytest.fixture(scope="module")
def block_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A dedicated cloud, because the tests change the default quotas."""
    running = RunningCloud(tmp_path_factory.mktemp("tempest-volume") / "data")
    running.up()
    yield running
    running.end()


def create_image(cloud: RunningCloud, name: str) -> str:
    """Create a public raw image and return its ID."""
    path = cloud.data.parent / f"{name}.raw"
    path.write_bytes(os.urandom(1 << 20))
    created = cloud.run(
        *("openstack", "image", "create", "--disk-format", "raw", "--container-format", "bare"),
        *("--public", "--file", path, name, "-f", "value", "-c", "id"),
    )
    return created.stdout.strip()


def configuration(cloud: RunningCloud, workspace: Path) -> str:
    """Return a tempest.conf without the compute and network services."""
    return tempest_run.configuration(
        cloud,
        workspace,
        *("swift", "glance", "cinder"),
        volume={
            "catalog_type": "block-storage",
            "build_timeout": 120,
            "build_interval": 1,
            "volume_size": 1,
            "storage_protocol": "nbd",
            "vendor_name": "Ringstack",
            "disk_format": "raw",
            "min_microversion": "3.0",
            "max_microversion": "latest",
            "backup_driver": "swift",
            "manage_volume_ref": "source-name,%s",
            "manage_snapshot_ref": "source-name,%s",
        },
        volume_feature_enabled={
            "backup": True,
            "snapshot": True,
            "clone": True,
            "extend_volume_with_snapshot": True,
            "multi_backend": False,
            "manage_volume": True,
            "manage_snapshot": True,
            "volume_revert": True,
        },
        compute={
            "image_ref": create_image(cloud, "one"),
            "image_ref_alt": create_image(cloud, "two"),
        },
    )


@pytest.mark.slow
def test_tempest_volume_suite(block_cloud: RunningCloud, tmp_path: Path) -> None:
    """All tests pass. Only those that need other services are skipped."""
    workspace = tmp_path / "workspace"
    results, output = tempest_run.run(
        workspace,
        configuration(block_cloud, workspace),
        r"^tempest\.api\.volume",
        concurrency=4,
        timeout_s=1200,
    )
    figures.check("tempest.api.volume", results, output)
    failed = {name for name, result in results.items() if result == "FAILED"}
    assert failed == set(), output[-20_000:]
    skipped = {name.replace(API, "") for name, result in results.items() if result == "SKIPPED"}
    assert skipped == SKIPPED
