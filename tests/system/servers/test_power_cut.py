"""A power cut under ten writing guests; all restart automatically with the cloud."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import openstack
import pytest

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from networkd.agent.dnsmasq import ROOT
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud, kill, wait_for_exit
from tests.system.cloud_files import credentials
from tests.system.guests import boot, host_is_up, private_key, run_in_guest, wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
GUESTS = 10
# Writes a counter to the volume's first sector, then to a file once that is durable.
WRITE = (
    "n=0; while n=$((n+1)); do printf '%-512d' $n | dd of=/dev/vdb bs=512 conv=fsync 2>/dev/null"
    " && echo $n >/run/next && mv /run/next /run/count; sleep 1; done"
)


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    running = RunningCloud(tmp_path / "data")
    running.up(guests=True)
    wait_until(lambda: host_is_up(running))
    yield running
    running.end()


def cut_power(cloud: RunningCloud) -> None:
    """Kill all daemons, libvirtd, guests and DHCP servers, and drop their kernel state."""
    prefix = host_namespace(Installation(cloud.data))
    pids = [int(row["pid"]) for row in cloud.processes()]
    for name in list_namespaces(prefix):
        pids += map(int, subprocess.check_output(["ip", "netns", "pids", name]).split())
    for end in (kill, wait_for_exit):
        for pid in pids:
            end(pid)
    for name in list_namespaces(prefix):
        subprocess.run(["ip", "netns", "del", name], check=True)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(ROOT / prefix)
    for marker in cloud.data.glob("devices/*/index/clean"):
        marker.write_bytes(b"the kernel before")
    for spool in list(cloud.data.rglob("spool")):
        shutil.rmtree(spool)


def test_ten_guests_recover_with_their_written_data(cloud: RunningCloud) -> None:
    """They return at the same floating IPs; `pytest -s` prints the recovery time."""
    api = openstack.connect(**credentials(cloud), load_yaml_config=False, load_envvars=False)
    api.image.update_image(api.image.find_image("guest"), os_shutdown_timeout="1")
    (host,) = api.placement.resource_providers()
    inventory_path = f"/resource_providers/{host.id}/inventories/VCPU"
    inventory = api.placement.get(inventory_path).json() | {"allocation_ratio": GUESTS}
    api.placement.put(inventory_path, json=inventory, raise_exc=True)
    key = private_key(api, cloud.data.parent)
    addresses = []
    for number in range(GUESTS):
        addresses.append(boot(api, f"guest-{number}"))
        run_in_guest(key, addresses[-1], f"({WRITE}) >/dev/null 2>&1 </dev/null & echo begun")
    counts = [int(run_in_guest(key, floating_ip, "cat /run/count")) for floating_ip in addresses]
    cut_power(cloud)
    started_s = time.monotonic()
    cloud.up(guests=True)
    for address, count in zip(addresses, counts, strict=True):
        assert int(run_in_guest(key, address, "head -c 512 /dev/vdb")) >= count
    print(f"all answer after {time.monotonic() - started_s:.0f} s")
