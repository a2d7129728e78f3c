"""A power cut under ten writing guests; all restart automatically with the cloud."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest

from cli.cloud import compute_prerequisites
from cli.guest import image as guest_image
from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from networkd.agent.dnsmasq import ROOT
from tests.support import load_clock, tool_install
from tests.support.running_cloud import RunningCloud, kill, wait_for_exit
from tests.system.test_servers import GUEST_TIMEOUT_S, host_is_up, wait_until
from tests.system.test_volume_device import credentials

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


def run_in_guest(key: Path, address: str, command: str) -> str:
    """Run a command in a guest, retrying until it produces output; return the output."""
    options = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "ConnectTimeout=10")
    ssh = ["ssh", "-q", "-i", str(key), *(f"-o{option}" for option in options), f"root@{address}"]
    deadline = load_clock.now_s() + GUEST_TIMEOUT_S
    while not (output := subprocess.run([*ssh, command], capture_output=True, check=False).stdout):
        assert load_clock.now_s() < deadline, f"{address} does not answer"
        time.sleep(1)
    return output.decode()


def private_key(api: Any, directory: Path) -> Path:
    """Create the key pair that `boot` uses, and return its private key file."""
    key = directory / "key"
    key.touch(mode=0o600)
    key.write_text(api.compute.create_keypair(name="key").private_key)
    return key


def boot(api: Any, name: str) -> str:
    """Create a server with a volume, and return its floating IP."""
    server = api.create_server(
        name,
        image="guest",
        flavor="tiny",
        network="private",
        key_name="key",
        auto_ip=False,
        volumes=[api.create_volume(1, wait=True).id],
        wait=True,
    )
    (port,) = api.network.ports(device_id=server.id)
    public = api.network.find_network("public")
    floating_ip = api.network.create_ip(floating_network_id=public.id, port_id=port.id)
    return str(floating_ip.floating_ip_address)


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
