"""Aodh's live test suite and client, run against the Alarming API."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.api.telemetry.aodh_tools import tools
from tests.support import figures, tempest_run
from tests.support.services.served_harness import ServedHarness
from tests.support.services.telemetry_harness import TelemetryHarness

__all__ = ["tools"]

pytestmark = [pytest.mark.slow, pytest.mark.long]
SUITE = "telemetry_tempest_plugin.aodh"


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedHarness]:
    """The API, served on a dedicated port."""
    (tmp_path / "site").mkdir()
    harness = ServedHarness(TelemetryHarness(tmp_path / "site"), alarming="/alarming")
    yield harness
    harness.close()


def test_aodh_live_suite_passes(served: ServedHarness, tools: Path, tmp_path: Path) -> None:
    workspace = tmp_path / "workspace"
    available = {"aodh": True, "gnocchi": True, "ceilometer": False, "sg_core": False}
    text = tempest_run.configuration(served, workspace, service_available=available)
    run = partial(tempest_run.run, workspace, text, SUITE, concurrency=1, timeout_s=900)
    results, output = served.wait(partial(run, tools=tools))
    figures.check("telemetry-tempest-plugin, Aodh", results, output)


def test_aodhclient_functional_tests_pass(
    served: ServedHarness, tools: Path, tmp_path: Path
) -> None:
    """The client's tests run the `aodh` command with every alarm type."""
    config, auth = tmp_path / "clouds.yaml", dict[str, str]()
    for name in ("auth_url", "username", "password", "project_name"):
        auth[name] = served.env[f"OS_{name.upper()}"]
    auth |= dict.fromkeys(("user_domain_id", "project_domain_id"), "default")
    config.write_text(json.dumps({"clouds": {"devstack-admin": {"auth": auth}}}))
    env = {
        "PATH": os.environ["PATH"],
        "OS_CLIENT_CONFIG_FILE": str(config),
        "AODH_ENDPOINT": f"{served.url}/alarming",
        "GNOCCHI_ENDPOINT": f"{served.url}/metric",
        "PROMETHEUS_ENDPOINT": f"{served.url}/prometheus",
        "AODH_CLIENT_EXEC_DIR": str(tools),
    }
    names = ("test_alarm", "test_alarm_history", "test_capabilities")
    modules = [f"aodhclient.tests.functional.{name}" for name in names]
    command = [tools / "python", "-m", "unittest", "-v", *modules]
    run = partial(subprocess.run, command, env=env, capture_output=True, text=True, timeout=900)
    result = served.wait(partial(run, check=False))
    assert result.returncode == 0, result.stderr[-20_000:]


def test_threshold_alarm_scenario_with_real_metrics(served: ServedHarness, tools: Path) -> None:
    """Runs the Aodh and Gnocchi scenario from OpenStack's telemetry suite."""
    token = served.harness.token("admin")
    env = {
        "PATH": os.environ["PATH"],
        "ADMIN_TOKEN": token,
        "AODH_SERVICE_URL": f"{served.url}/alarming",
        "GNOCCHI_SERVICE_URL": f"{served.url}/metric",
    }
    suites = "lib/python*/site-packages/telemetry_tempest_plugin/scenario"
    (scenario,) = tools.parent.glob(f"{suites}/*/aodh-gnocchi-threshold-alarm.yaml")
    command = [tools / "gabbi-run", served.url, "--", scenario]
    run = partial(subprocess.run, command, env=env, capture_output=True, text=True, timeout=300)
    result = served.wait(partial(run, check=False))
    assert result.returncode == 0, result.stdout[-5000:] + result.stderr[-5000:]
