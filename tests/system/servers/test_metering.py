"""Reported measurements of a real guest match the host kernel's counters."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest

from core.installation import Installation
from core.runtime.netns import host_namespace
from tests.support.running_cloud import RunningCloud
from tests.system.cloud_files import credentials
from tests.system.guests import boot, host_is_up, private_key, run_in_guest, taps, wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
BURN_CPU = "timeout 60 sh -c 'while :; do :; done'; echo burnt"
SEND_BYTES = "head -c 100000000 /dev/zero"


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    """Provide a cloud that runs guests and measures them every 10 seconds."""
    running = RunningCloud(tmp_path / "data")
    policy = running.data / "policy"
    policy.mkdir(parents=True)
    (policy / "metering.yaml").write_text("servers: {interval: 10 s}\n")
    running.up(guests=True)
    wait_until(lambda: host_is_up(running))
    yield running
    running.end()


def reported_value(api: Any, meter: str) -> float:
    """Return the only guest's meter value, from a measurement taken after this call."""

    def newest(query: str) -> float:
        path = api.auth["auth_url"].partition("/identity")[0] + "/prometheus/api/v1/query"
        results = api.session.get(path, params={"query": query}).json()["data"]["result"]
        return float(results[0]["value"][1]) if results else 0.0

    called_s = newest("vector(time())")
    wait_until(lambda: newest(f"timestamp(ceilometer_{meter})") > called_s)
    return newest(f"ceilometer_{meter}")


def counted_cpu_ns(server_id: str) -> int:
    """Return the CPU time of QEMU's vCPU threads, according to the kernel."""
    (pid,) = subprocess.check_output(["pgrep", "-f", f"qemu-system.*-uuid {server_id}"]).split()
    threads = Path("/proc", pid.decode()).glob("task/*")
    vcpu_threads = [thread for thread in threads if "CPU" in (thread / "comm").read_text()]
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in vcpu_threads)


def counted_bytes(cloud: RunningCloud) -> int:
    """Return the bytes that the guest has sent, according to its tap's counters."""
    (tap,) = taps(cloud)
    command = [
        "ip",
        "-n",
        host_namespace(Installation(cloud.data)),
        "-s",
        "-j",
        "link",
        "show",
        tap,
    ]
    return int(json.loads(subprocess.check_output(command))[0]["stats64"]["rx"]["bytes"])


def test_measurements_match_kernel_counters(cloud: RunningCloud) -> None:
    """CPU time matches within 2% and bytes within 1%; `pytest -s` prints the figures."""
    api = openstack.connect(**credentials(cloud), load_yaml_config=False, load_envvars=False)
    api.image.update_image(api.image.find_image("guest"), os_shutdown_timeout="1")
    key = private_key(api, cloud.data.parent)
    address = boot(api, "busy")
    server_id = api.compute.find_server("busy").id
    run_in_guest(key, address, "echo up")
    for meter, command, counted, tolerance in (
        ("cpu", BURN_CPU, lambda: counted_cpu_ns(server_id), 0.02),
        ("network_outgoing_bytes", SEND_BYTES, lambda: counted_bytes(cloud), 0.01),
    ):
        reported, kernel_value = -reported_value(api, meter), -counted()
        run_in_guest(key, address, command)
        reported, kernel_value = reported + reported_value(api, meter), kernel_value + counted()
        print(f"{meter}: {reported:.0f} told, {kernel_value} counted")
        assert kernel_value > 10**8
        assert reported == pytest.approx(kernel_value, rel=tolerance)
