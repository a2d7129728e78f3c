"""A short run of Tempest across six services. The suite `openstack-api` runs all of Tempest."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.api.compute_hosts import create_resource, memory_hosts
from tests.support import tempest_run, tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow
SAMPLE = (
    "identity.v3.test_tokens",
    "object_storage.test_container_acl",
    "object_storage.test_object_temp_url",
    "image.v2.test_images.BasicOperationsImagesTest",
    "volume.test_volumes_get.VolumesGetTest",
    "network.test_security_groups.SecGroupTest",
    "compute.servers.test_server_metadata",
    "compute.servers.test_server_addresses",
)
TEST_COUNT = 36


def test_sample_of_tempest_passes(cloud: RunningCloud, tmp_path: Path) -> None:
    python = tool_install.environment(tempest_run.VENV, tempest_run.TEMPEST) / "python"
    (tmp_path / "logs").mkdir()
    (tmp_path / "image").write_bytes(b"disk" * 1024)
    image = create_resource(
        cloud, "image", "create", "--public", "--file", tmp_path / "image", "tempest"
    )
    flavor = create_resource(cloud, "flavor", "create", "--ram", "128", "--disk", "1", "tempest")
    configuration = tempest_run.configuration(
        cloud,
        tmp_path,
        *tempest_run.SERVICES,
        compute={"image_ref": image, "flavor_ref": flavor},
        image={"container_formats": "bare", "disk_formats": "raw"},
    )
    (tmp_path / "tempest.conf").write_text(configuration)
    # Unlike `tempest run`, unittest imports only the selected modules.
    names = [f"tempest.api.{name}" for name in SAMPLE]
    with memory_hosts(cloud, 1):
        result = cloud.run(
            "env", f"TEMPEST_CONFIG_DIR={tmp_path}", python, "-m", "unittest", "-v", *names
        )
    assert re.search(rf"\nRan {TEST_COUNT} tests in \S+\n\nOK\n", result.stderr), result.stderr
