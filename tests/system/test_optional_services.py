"""Tests that disable and enable services of a real cloud."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError

import pytest

from core.installation import Installation
from ringstack.apid.services import OPTIONAL, SERVICES
from ringstack.cli.cloud.apply_settings import apply_settings, resolve
from ringstack.machine.ports import free_port
from tests.support.running_cloud import BIN, RunningCloud
from tests.system.admin_client import Admin

ALL_OFF = [word for name in OPTIONAL for word in ("--without", name)]
ALL_ON = [word for name in OPTIONAL for word in ("--with", name)]
# The CLI shares modules with the operator API, so only its definition counts.
PACKAGES = [entry.package for entry in SERVICES if entry.optional and entry.name != "operate"]
MODULES = [*PACKAGES, "ringstack.apid.operate.app"]
OPTIONAL_IMPORT = re.compile(rf"import '((?:{'|'.join(MODULES)})\b[\w.]*)'")


@pytest.fixture
def running(tmp_path: Path) -> Iterator[RunningCloud]:
    cloud = RunningCloud(tmp_path / "data")
    yield cloud
    cloud.end()


def run_command(cloud: RunningCloud, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [BIN / "ringstack", *arguments, "--data", cloud.data]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


def test_disabled_services_are_not_imported(
    running: RunningCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interpreter logs every import, including one inside a function."""
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    options = ("--detach", "--devices", "1", "--object-port", "0", "--api-port", "0", *ALL_OFF)
    for arguments in (("up", *options), ("status",), ("env",), ("doctor",), ("check", "cloud")):
        result = run_command(running, *arguments)
        assert result.returncode == 0, result.stdout
        assert OPTIONAL_IMPORT.findall(result.stderr) == [], arguments
    assert "nothing was compared" in result.stdout
    assert {row["name"] for row in running.processes()}.isdisjoint(
        {"blockd", "meterd", "compute", "network"}
    )
    assert "import 'authd.service'" in (running.data / "logs" / "apid.log").read_text()
    for name in ("apid", "supervisor"):
        assert OPTIONAL_IMPORT.findall((running.data / "logs" / f"{name}.log").read_text()) == []


def test_disabled_services_keep_their_data_and_catalog_ids(running: RunningCloud) -> None:
    running.up("--devices", "1")
    admin = Admin(running)
    catalog = admin.catalog
    network = admin.call("/network/v2.0/networks", {"network": {"name": "kept"}})["network"]
    doomed = admin.call("/identity/v3/projects", {"project": {"name": "doomed"}})["project"]["id"]
    alarm = {"name": "orphan", "type": "event", "event_rule": {}, "project_id": doomed}
    admin.call("/alarming/v2/alarms", alarm)
    disabled_by_operator = f"/identity/v3/services/{catalog.pop('volumev3')}"
    admin.call(disabled_by_operator, {"service": {"enabled": False}}, "PATCH")
    assert "stop the cloud first" in run_command(running, "up", *ALL_OFF).stderr
    running.down()

    running.up(*ALL_OFF)
    admin = Admin(running)
    assert set(admin.catalog) == {"identity", "object-store"}
    assert "AWS_ENDPOINT_URL_CLOUDFORMATION" not in running.env
    with pytest.raises(HTTPError, match="404") as error:
        admin.call("/network/v2.0/networks")
    error.value.close()
    admin.call(f"/identity/v3/projects/{doomed}", method="DELETE")
    running.down()

    running.up(*ALL_ON)
    admin = Admin(running)
    assert admin.catalog == catalog
    alarms = admin.call("/alarming/v2/alarms?q.field=all_projects&q.op=eq&q.value=true")
    assert not any(alarm["enabled"] for alarm in alarms)
    assert admin.call(f"/network/v2.0/networks/{network['id']}")["network"]["name"] == "kept"


@pytest.mark.long
def test_a_joining_node_inherits_disabled_services(running: RunningCloud, tmp_path: Path) -> None:
    addresses = [f"127.0.0.1:{free_port('127.0.0.1')}" for _ in range(2)]
    running.up("--devices", "3", "--cluster-listen", addresses[0], "--without", "telemetry")
    token = json.loads(running.command("node", "token", "--json"))["token"]
    other = RunningCloud(tmp_path / "other")
    other.command(
        *("node", "join", addresses[0], "--token", token, "--name", "other", "--no-start"),
        *("--cluster-listen", addresses[1], "--object-port", "0", "--api-port", "0"),
        *("--without", "orchestration"),
    )
    assert Installation(other.data).config().without == ("orchestration", "telemetry")
    assert "on the primary node" in run_command(other, "up", "--without", "compute-api").stderr
    assert "valid and applied" in other.command("config", "check")
    other.command("config", "set", "without", "compute-api,orchestration,telemetry")
    assert "--force-services" in run_command(other, "up").stderr
    apply_settings(resolve(Installation(other.data), {}), force_services=True)
    assert "compute-api" in Installation(other.data).config().without
