"""Tempest's `tempest.scenario`, with real guests on a two-node cloud.

The suite runs in two groups. Set TEMPEST_SCENARIO to a regular expression to run only a subset. The
results are in docs/reference/conformance-compute.md.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringstack.image_builder import image as guest_image
from tests.support import tempest_run
from tests.support.labs.two_node_lab import TwoNodeLab, until

pytestmark = [pytest.mark.slow, pytest.mark.long]
TIMEOUT_S = 3600
GROUPS = {
    "networks": r"^tempest\.scenario\.test_network",
    "servers": r"^tempest\.scenario\.(?!test_network)",
}
if "TEMPEST_SCENARIO" in os.environ:
    GROUPS = {"subset": os.environ["TEMPEST_SCENARIO"]}


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodeLab]:
    """Two machines that run guests."""
    cluster = TwoNodeLab(tmp_path_factory.mktemp("two"))
    services = "/compute/v2.1/os-services?binary=nova-compute"
    until(
        lambda: (
            [service["state"] for service in cluster.api("GET", services)["services"]]
            == ["up", "up"]
        ),
        "two hosts",
    )
    yield cluster
    cluster.end()


def configuration(machines: TwoNodeLab, workspace: Path) -> str:
    """Return a tempest.conf with all implemented features and SSH via floating IPs."""
    image = machines.id_of("/image/v2/images", "guest")
    flavors = "/compute/v2.1/flavors"
    return tempest_run.configuration(
        machines.alpha,
        workspace,
        *tempest_run.SERVICES,
        volume={"build_interval": 1, "max_microversion": "latest"},
        compute={
            "image_ref": image,
            "image_ref_alt": image,
            "flavor_ref": machines.id_of(flavors, "tiny"),
            "flavor_ref_alt": machines.id_of(flavors, "small"),
            "build_interval": 1,
            "build_timeout": 300,
            "min_compute_nodes": 2,
            "max_microversion": "2.96",
        },
        compute_feature_enabled={
            "resize": True,
            "cold_migration": True,
            "live_migration": True,
            "attach_encrypted_volume": True,
            "volume_multiattach": True,
        },
        network={
            "project_network_cidr": "10.100.0.0/16",
            "project_network_mask_bits": 28,
            "public_network_id": machines.id_of("/network/v2.0/networks", "public"),
            "floating_network_name": "public",
        },
        scenario={"img_file": guest_image.ensure_image(), "img_disk_format": "raw"},
        network_feature_enabled={"api_extensions": "all", "ipv6": True},
        validation={
            "image_ssh_user": "root",
            "image_alt_ssh_user": "root",
            "ssh_shell_prologue": "",
            "ssh_timeout": 120,
        },
    )


@pytest.mark.parametrize("group", GROUPS)
def test_tempest_scenario_suite(machines: TwoNodeLab, tmp_path: Path, group: str) -> None:
    """All applicable scenarios pass."""
    workspace = tmp_path / "workspace"
    results, output = tempest_run.run(
        workspace,
        configuration(machines, workspace),
        GROUPS[group],
        concurrency=2,
        timeout_s=TIMEOUT_S,
        inside=machines.alpha.inside,
    )
    counts = Counter(results.values())
    skipped = [line for line in output.splitlines() if "SKIPPED" in line]
    sys.stdout.write("\n".join([f"tempest.scenario: {dict(counts)}", *skipped, ""]))
    failed = sorted(name for name, result in results.items() if result == "FAILED")
    assert not failed, f"{failed}\n{output[-60_000:]}"
    assert counts["ok"], output[-5000:]
