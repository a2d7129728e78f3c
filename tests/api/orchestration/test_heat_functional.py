"""The functional tests of heat-tempest-plugin, with real guests.

The results are in docs/reference/conformance-orchestration.md.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.api.orchestration.orchestration_cloud import tools
from tests.support import figures, tempest_run
from tests.support.running_cloud import RunningCloud

__all__ = ["tools"]
pytestmark = [pytest.mark.slow, pytest.mark.long]
SUITE = "heat_tempest_plugin.tests.functional"
# Uses the metadata address, which only guests can reach.
EXCLUDED_TEST = "test_deployments_metadata"
KNOWN_FAILURES = {  # Known failures, as documented.
    f"{SUITE}.test_external_ref.ExternalReferencesTest.test_update_with_external_ref"
}
ZAQAR_TESTS = "Zaqar"  # Part of the class names of the three tests.


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs guests, with its private network shared by all projects."""
    running = RunningCloud(tmp_path_factory.mktemp("heat") / "data")
    running.up(guests=True)
    running.run("openstack", "network", "set", "--share", "private")
    yield running
    running.end()


@pytest.fixture(autouse=True)
def _agents_on_path(tools: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the suite run `os-collect-config`, as a guest would."""
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{tools}")


def run_suite(
    cloud: RunningCloud, tools: Path, tmp_path: Path, regex: str
) -> tuple[dict[str, str], str]:
    """Run the matching tests, and return their results and the output."""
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
    heat["heat_config_notify_script"] = Path(__file__).with_name("zaqar_notify.py")
    return tempest_run.run(
        workspace,
        tempest_run.configuration(
            cloud,
            workspace,
            *tempest_run.SERVICES,
            service_available={"heat": True, "aodh": False, "gnocchi": False, "zaqar": True},
            heat_plugin=heat,
            heat_features_enabled={"stack_cancel": True},
        ),
        regex,
        concurrency=2,
        timeout_s=3000,
        tools=tools,
    )


def test_heat_zaqar_tests_pass(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Covers event sinks, wait conditions and software deployments through Zaqar."""
    results, output = run_suite(cloud, tools, tmp_path, f"{SUITE}.*{ZAQAR_TESTS}")
    figures.check("heat-tempest-plugin, Zaqar", results, output)


def test_heat_functional_suite_passes(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Runs all other tests that need only the services available here."""
    regex = f"{SUITE}(?!.*({EXCLUDED_TEST}|{ZAQAR_TESTS}))"
    results, output = run_suite(cloud, tools, tmp_path, regex)
    counts = Counter(results.values())
    sys.stdout.write(f"heat: {dict(counts)}\n")
    failed = {name for name, result in results.items() if result == "FAILED"}
    assert failed <= KNOWN_FAILURES, output[-20_000:]
    assert counts["ok"] > 60
