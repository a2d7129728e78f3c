"""The functional tests of heat-tempest-plugin, with real guests. What it says is in docs/reference/conformance-orchestration.md."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.api.test_orchestration import tools
from tests.support import tempest_run
from tests.support.running_cloud import RunningCloud

__all__ = ["tools"]
pytestmark = [pytest.mark.slow, pytest.mark.long]
SUITE = "heat_tempest_plugin.tests.functional"
FROM_OUTSIDE = "test_deployments_metadata"  # asks at the metadata address, which guests alone reach
OTHERWISE = {  # as the page says
    f"{SUITE}.test_external_ref.ExternalReferencesTest.test_update_with_external_ref"
}


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """One that runs guests; everybody has its inner network."""
    running = RunningCloud(tmp_path_factory.mktemp("heat") / "data")
    running.up(guests=True)
    running.run("openstack", "network", "set", "--share", "private")
    yield running
    running.end()


def test_heats_functional_tests(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """All that need no service that is missing here."""
    workspace, env = tmp_path / "workspace", cloud.env
    names = ("private", "private-subnet", "public", "private")
    fields = ("fixed_network_name", "fixed_subnet_name", "floating_network_name", "network_for_ssh")
    heat: dict[str, object] = dict(zip(fields, names, strict=True))
    heat |= dict.fromkeys(("instance_type", "minimal_instance_type"), "tiny")
    heat |= dict.fromkeys(("image_ref", "minimal_image_ref"), "guest")
    secrets = json.loads((cloud.data / "secrets.json").read_text())
    heat |= {"username": "demo", "password": secrets["demo_key"], "project_name": "demo"}
    for name, told in (
        ("username", "USERNAME"),
        ("password", "PASSWORD"),
        ("project_name", "PROJECT_NAME"),
    ):
        heat[f"admin_{name}"] = env[f"OS_{told}"]
    heat |= dict.fromkeys(("user_domain_name", "project_domain_name"), "Default")
    heat |= {"auth_url": env["OS_AUTH_URL"], "region": env["OS_REGION_NAME"]}
    heat |= {"build_interval": 1, "build_timeout": 600, "convergence_engine_enabled": True}
    results, output = tempest_run.run(
        workspace,
        tempest_run.configuration(
            cloud,
            workspace,
            *tempest_run.SERVICES,
            service_available={"heat": True, "aodh": False, "gnocchi": False, "zaqar": False},
            heat_plugin=heat,
            heat_features_enabled={"stack_cancel": True},
        ),
        f"{SUITE}(?!.*{FROM_OUTSIDE})",
        concurrency=2,
        timeout_s=3000,
        tools=tools,
    )
    counts = Counter(results.values())
    sys.stdout.write(f"heat: {dict(counts)}\n")
    failed = {name for name, result in results.items() if result == "FAILED"}
    assert failed <= OTHERWISE, output[-20_000:]
    assert counts["ok"] > 60
