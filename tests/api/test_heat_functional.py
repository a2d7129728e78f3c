"""The functional tests of heat-tempest-plugin, with real guests.

The results are in docs/reference/conformance-orchestration.md.
"""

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
# Uses the metadata address, which only guests can reach.
EXCLUDED_TEST = "test_deployments_metadata"
KNOWN_FAILURES = {  # Known failures, as documented.
    f"{SUITE}.test_external_ref.ExternalReferencesTest.test_update_with_external_ref"
}


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs guests, with its private network shared by all projects."""
    running = RunningCloud(tmp_path_factory.mktemp("heat") / "data")
    running.up(guests=True)
    running.run("openstack", "network", "set", "--share", "private")
    yield running
    running.end()


def test_heat_functional_suite_passes(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Runs all tests that need only the services available here."""
    workspace, env = tmp_path / "workspace", cloud.env
    names = ("private", "private-subnet", "public", "private")
    fields = ("fixed_network_name", "fixed_subnet_name", "floating_network_name", "network_for_ssh")
    heat: dict[str, object] = dict(zip(fields, names, strict=True))
    heat |= dict.fromkeys(("instance_type", "minimal_instance_type"), "tiny")
    heat |= dict.fromkeys(("image_ref", "minimal_image_ref"), "guest")
    secrets = json.loads((cloud.data / "secrets.json").read_text())
    heat |= {"username": "demo", "password": secrets["demo_key"], "project_name": "demo"}
    for name, variable in (
        ("username", "USERNAME"),
        ("password", "PASSWORD"),
        ("project_name", "PROJECT_NAME"),
    ):
        heat[f"admin_{name}"] = env[f"OS_{variable}"]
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
        f"{SUITE}(?!.*{EXCLUDED_TEST})",
        concurrency=2,
        timeout_s=3000,
        tools=tools,
    )
    counts = Counter(results.values())
    sys.stdout.write(f"heat: {dict(counts)}\n")
    failed = {name for name, result in results.items() if result == "FAILED"}
    assert failed <= KNOWN_FAILURES, output[-20_000:]
    assert counts["ok"] > 60
