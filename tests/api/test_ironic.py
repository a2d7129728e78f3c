"""Ironic's Tempest plugin, `openstack baremetal` and openstacksdk, with `fake-hardware` nodes.

docs/reference/conformance-baremetal.md lists the excluded tests with their reasons.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import figures, tempest_run, tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "ironic"
PACKAGES = (
    *(tempest_run.TEMPEST, "ironic-tempest-plugin==3.2.0"),
    *("python-openstackclient==10.5.0", "python-ironicclient==6.3.0"),
)
EXCLUDED = (
    r"portgroup|deploy_template|test_shards|test_console|TestNodes\.test_set_console_mode|raid"
    "|logical_disk_properties|can_bios_get|can_get_indicator_state"
)
FIGURES = {
    "admin": "ironic-tempest-plugin, admin",
    "rbac_defaults": "ironic-tempest-plugin, rbac_defaults",
}
SDK_SCRIPT = """
import openstack
metal = openstack.connect().baremetal
node = metal.create_node(driver="fake-hardware", name="sdk", resource_class="sdk")
metal.create_port(node_uuid=node.id, address="52:54:00:AA:00:02")
for verb in ("manage", "inspect", "provide"):
    metal.set_node_provision_state(node, verb, wait=True)
metal.set_node_power_state(node, "power off", wait=True)
node = metal.update_node(metal.get_node("sdk"), extra={"rack": 4})
assert metal.validate_node(node)["power"].result
allocation = metal.wait_for_allocation(metal.create_allocation(resource_class="sdk"))
assert allocation.node_id == node.id
drive = {"meta_data": {"hostname": "sdk"}}
metal.set_node_provision_state(node, "active", config_drive=drive, wait=True)
assert [row.extra for row in metal.nodes(details=True, resource_class="sdk")] == [{"rack": 4}]
assert [row.address for row in metal.ports(node="sdk", limit=1)] == ["52:54:00:aa:00:02"]
metal.set_node_provision_state(node, "deleted", wait=True)
assert not list(metal.allocations(resource_class="sdk"))
metal.delete_node(node)
"""


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with the suite's and the clients' executables."""
    return tool_install.environment(VENV, *PACKAGES)


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud without hosts."""
    running = RunningCloud(tmp_path_factory.mktemp("ironic") / "data")
    running.up()
    yield running
    running.end()


def test_sdk_provisions_a_node(cloud: RunningCloud, tools: Path) -> None:
    cloud.run(tools / "python", "-c", SDK_SCRIPT)


def test_openstack_baremetal_commands(cloud: RunningCloud, tools: Path) -> None:
    def run(command: str) -> str:
        return cloud.run(tools / "openstack", "baremetal", *command.split()).stdout

    def show(command: str) -> Any:
        return json.loads(run(f"{command} -f json"))

    assert len(show("driver list --long")) == 4
    node = show(
        "node create --name cli --driver fake-hardware --resource-class cli "
        "--driver-info ipmi_password=secret"
    )
    assert node["driver_info"] == {"ipmi_password": "******"}
    for command in (
        f"port create 52:54:00:aa:00:01 --node {node['uuid']}",
        "node set cli --property cpus=4 --description first",
        "node add trait cli CUSTOM_FAST",
        "node manage cli --wait",
        "node provide cli --wait",
        "node power off cli",
        "node boot device set cli pxe",
        "node validate cli",
        "allocation create --resource-class cli --trait CUSTOM_FAST --wait",
        "node deploy cli --wait",
        "node maintenance set cli --reason fan",
    ):
        run(command)
    (row,) = show("node list --long --maintenance")
    assert (row["provision_state"], row["maintenance_reason"]) == ("active", "fan")
    for command in ("maintenance unset", "history list", "undeploy --wait 60", "delete"):
        run(f"node {command} cli")
    assert show("allocation list") == []


@pytest.mark.parametrize("suite", ["admin", "rbac_defaults"])
def test_tempest_plugin_passes(
    cloud: RunningCloud, tools: Path, tmp_path: Path, suite: str
) -> None:
    """Set IRONIC_TESTS to a regular expression to run only a subset."""
    workspace, subset = tmp_path / "workspace", os.environ.get("IRONIC_TESTS", "")
    text = tempest_run.configuration(
        cloud,
        workspace,
        "neutron",
        auth={"create_isolated_networks": False},
        service_available={"ironic": True},
        enforce_scope={"ironic": suite == "rbac_defaults"},
        baremetal={
            "driver": "fake-hardware",
            "max_microversion": "1.89",
            "enabled_hardware_types": "fake-hardware,ipmi,redfish",
        },
    )
    regex = rf"^ironic_tempest_plugin\.tests\.api\.{suite}\.(?!.*({EXCLUDED})).*({subset})"
    results, output = tempest_run.run(
        workspace, text, regex, concurrency=3, timeout_s=1200, tools=tools
    )
    assert "FAILED" not in results.values(), output[-20_000:]
    if not subset:
        figures.check(FIGURES[suite], results, output)
