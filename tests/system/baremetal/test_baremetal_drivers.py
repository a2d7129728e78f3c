"""The behaviour that all drivers share, against sushy-emulator, virtualbmc and fake-hardware."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.labs.engine_cloud import until
from tests.support.labs.metal_lab import NODES, MetalLab, metal_lab

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MetalLab]:
    with metal_lab(tmp_path_factory.mktemp("drivers")) as running_lab:
        yield running_lab


@pytest.mark.parametrize("driver", ["fake-hardware", "redfish", "ipmi"])
def test_power_and_boot_device(lab: MetalLab, driver: str) -> None:
    if driver == "fake-hardware":
        name = lab.call("POST", NODES, {"driver": driver})["uuid"]
    else:
        name = lab.add_machine(f"--driver={driver}")
    lab.provision(name, "manage")
    lab.wait_for(name, "manageable")
    path = f"{NODES}/{name}/management/boot_device"
    for device in "pxe", "disk":
        lab.call("PUT", path, {"boot_device": device, "persistent": True})
        assert lab.call("GET", path)["boot_device"] == device
    for target in "power on", "power on", "rebooting", "power off", "power off":
        lab.call("PUT", f"{NODES}/{name}/states/power", {"target": target})
        until(lambda: not lab.node(name)["target_power_state"], f"{target} to end", 120)
        node, expected = lab.node(name), "power on" if target == "rebooting" else target
        assert (node["power_state"], node["last_error"]) == (expected, None)
