"""A machine on a bridged physical network, as in the guide's section on real hardware."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from pathlib import Path

import pytest

from ringstack.baremetal_lab import emulators
from ringstack.baremetal_lab.machines import Lab, Machine, Model
from ringstack.cli.api_client import OpenStack
from ringstack.cli.baremetal import lab_resources
from tests.support import tool_install
from tests.support.labs.metal_lab import metal_lab

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Rack(Lab):
    """Machines outside the cloud's namespaces, whose network cards do not contain iPXE."""

    def _domain_xml(self, machine: Machine, accelerator: str, bridge: str) -> str:
        xml = super()._domain_xml(machine, accelerator, bridge)
        return xml.replace("</interface>", "<rom enabled='no'/></interface>")


# The lab's daemons outlive the objects that start them, by design.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_uefi_firmware_loads_ipxe_by_tftp_through_a_mapped_bridge(tmp_path: Path) -> None:
    bridge, rack = f"metal{os.getpid()}", Rack(tmp_path / "rack")
    with contextlib.ExitStack() as stack:
        tool_install.run("ip", "link", "add", bridge, "up", "type", "bridge")
        stack.callback(tool_install.run, "ip", "link", "delete", bridge)
        cloud = stack.enter_context(metal_lab(tmp_path))
        cloud.down()
        cloud.configure({"network.bridges": {"metal": bridge}})
        cloud.up(guests=True)
        cloud.command("baremetal", "ramdisk")
        flat = ("--provider-network-type=flat", "--provider-physical-network=metal")
        cloud.openstack("network", "create", "provisioning", *flat)
        subnet = ("--network=provisioning", "--subnet-range=198.51.100.0/24")
        cloud.openstack("subnet", "create", "provisioning", *subnet)
        emulators.install(print)
        stack.callback(rack.delete)
        rack.add(Model("redfish", "uefi", "virtio", 1, 768))
        rack.start(bridge)
        (machine,) = rack.machines()
        # A failure shows this log, which is the only evidence of the firmware's attempts.
        (cloud.data / "lab").mkdir()
        stack.callback(shutil.rmtree, cloud.data / "lab")
        (cloud.data / "lab" / f"{machine.name}.log").symlink_to(rack.console_log(machine))

        async def enroll() -> None:
            api = OpenStack(cloud.installation)
            await api.log_in()
            await lab_resources.enroll(api, machine, "")  # The default network applies.

        asyncio.run(enroll())
        for verb in "manage", "inspect":
            cloud.provision(machine.name, verb)
            cloud.wait_for(machine.name, "manageable")
        assert "NBP filename is snponly.efi" in rack.console_log(machine).read_text("latin-1")
