"""Tempest's `tempest.api.compute`, with real processes and two in-memory hosts.

Set TEMPEST_COMPUTE to a regular expression to run only a subset.
The results are in docs/reference/conformance-compute.md.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.api.compute_hosts import create_resource, memory_hosts
from tests.support import figures, tempest_run
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.long
KNOWN_FAILURES = {  # See docs/reference/conformance-compute.md for the reasons.
    "admin.test_assisted_volume_snapshots.VolumesAssistedSnapshotsTest.test_volume_assisted_snapshot_create_delete",
    "servers.test_server_actions.ServerActionsV293TestJSON.test_rebuild_volume_backed_server",
}


@pytest.fixture(scope="module")
def compute_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A dedicated cloud, because the tests change the default quotas."""
    running = RunningCloud(tmp_path_factory.mktemp("tempest-compute") / "data")
    running.up("--without", "compute")
    with memory_hosts(running, 2):
        yield running
    running.end()


def create_image(cloud: RunningCloud, name: str) -> str:
    """Create a public raw image and return its ID."""
    path = cloud.data.parent / f"{name}.raw"
    path.write_bytes(os.urandom(1 << 20))
    options = ("--disk-format", "raw", "--container-format", "bare", "--public", "--file")
    return create_resource(cloud, "image", "create", *options, path, name)


def create_external_network(cloud: RunningCloud) -> str:
    """Create an external network and a default subnet pool, and return the network ID."""
    options = ("--external", "--default", "--provider-network-type", "flat")
    network_id = create_resource(
        cloud, "network", "create", *options, "--provider-physical-network", "public", "out"
    )
    subnet_options = ("--network", network_id, "--subnet-range", "172.24.6.0/24", "--no-dhcp")
    create_resource(cloud, "subnet", "create", *subnet_options, "out")
    pool = (
        "--pool-prefix",
        "10.200.0.0/16",
        "--default-prefix-length",
        "26",
        "--default",
        "--share",
    )
    create_resource(cloud, "subnet", "pool", "create", *pool, "pool")
    return network_id


def configuration(cloud: RunningCloud, workspace: Path) -> str:
    """Return a tempest.conf with dynamic credentials and networks, and no guest login."""
    flavors = [
        create_resource(cloud, "flavor", "create", "--ram", ram, "--disk", "1", f"m{ram}")
        for ram in ("128", "192")
    ]
    return tempest_run.configuration(
        cloud,
        workspace,
        *tempest_run.SERVICES,
        volume={"build_interval": 1, "max_microversion": "latest"},
        compute={
            "image_ref": create_image(cloud, "one"),
            "image_ref_alt": create_image(cloud, "two"),
            "flavor_ref": flavors[0],
            "flavor_ref_alt": flavors[1],
            "build_interval": 1,
            "build_timeout": 300,
            "min_compute_nodes": 2,
            "min_microversion": "2.1",
            "max_microversion": "2.96",
        },
        compute_feature_enabled={
            "resize": True,
            "cold_migration": True,
            "live_migration": True,
            "live_migrate_back_and_forth": True,
            "volume_backed_live_migration": True,
            "personality": True,
        },
        network={
            "project_network_cidr": "10.100.0.0/16",
            "project_network_mask_bits": 28,
            "public_network_id": create_external_network(cloud),
            "floating_network_name": "out",
        },
        network_feature_enabled={"api_extensions": "all", "ipv6": False},
        validation={"run_validation": False},
    )


@pytest.mark.slow
def test_tempest_compute_suite(compute_cloud: RunningCloud, tmp_path: Path) -> None:
    """All selected tests pass, except the documented failures."""
    workspace = tmp_path / "workspace"
    subset = os.environ.get("TEMPEST_COMPUTE")
    results, output = tempest_run.run(
        workspace,
        configuration(compute_cloud, workspace),
        subset or r"^tempest\.api\.compute",
        concurrency=4,
        timeout_s=3600,
    )
    failed = {
        name.removeprefix("tempest.api.compute.")
        for name, result in results.items()
        if result == "FAILED"
    }
    assert failed <= KNOWN_FAILURES, f"{sorted(failed - KNOWN_FAILURES)}\n{output[-20_000:]}"
    if not subset:
        figures.check("tempest.api.compute", results, output)
