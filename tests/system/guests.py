"""Real guests of a running cloud: booting, waiting and running commands."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from core.installation import Installation
from core.runtime.netns import host_namespace
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

GUEST_TIMEOUT_S = 240.0  # An emulated guest boots in seconds, or in a minute on a busy machine.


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


def host_is_up(cloud: RunningCloud) -> bool:
    """Return True if a compute service is reported as up."""
    result = cloud.run("openstack", "compute", "service", "list", "-f", "json", check=False)
    return any(row["State"] == "up" for row in json.loads(result.stdout or "[]"))


def wait_until(condition: Callable[[], bool], timeout_s: float = 60.0) -> None:
    """Poll until a condition is true, failing after `timeout_s`."""
    deadline = load_clock.now_s() + timeout_s
    while not condition():
        assert load_clock.now_s() < deadline, "the request timed out"
        time.sleep(0.1)


def taps(cloud: RunningCloud) -> list[str]:
    """Return the names of the guest tap devices on the host."""
    name = host_namespace(Installation(cloud.data))
    result = subprocess.run(
        ["ip", "-n", name, "-j", "link"], capture_output=True, text=True, check=True
    )
    return [row["ifname"] for row in json.loads(result.stdout) if row["ifname"].startswith("tap")]
