"""Faults and bad input during the provisioning of emulated machines behind real controllers."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from core.errors import Unavailable
from ringstack.baremetal_lab.emulators import free_port
from tests.support.labs.engine_cloud import until
from tests.support.labs.metal_lab import BOOT_TIMEOUT_S, NODES, MetalLab, metal_lab
from tests.support.running_cloud import kill, wait_for_exit

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MetalLab]:
    with metal_lab(tmp_path_factory.mktemp("faults")) as cloud:
        yield cloud


@contextlib.contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def kill_api(lab: MetalLab, name: str, state: str) -> None:
    """Kill the API process while a node is in `state`, and wait for its successor."""
    lab.wait_for(name, state)
    kill(pid := lab.pid("apid"))
    wait_for_exit(pid)

    def responds() -> bool:
        with contextlib.suppress(Unavailable):
            return bool(lab.node(name))
        return False

    until(responds, "the new API process")


def available_machine(lab: MetalLab, *options: str) -> str:
    """Return a node that is available without having been cleaned, which saves one boot."""
    name = lab.add_machine(*options)
    lab.patch(name, "/automated_clean", False)
    lab.make_available(name)
    return name


def import_disk(lab: MetalLab, name: str, *, random_mib: int = 0, size_mib: int) -> None:
    """Import a raw image that has a boot sector, then random data, then zeros."""
    path = lab.data.parent / f"{name}.raw"
    with path.open("wb") as disk:
        disk.write(b"\xeb\xfe".ljust(510, b"\x90") + b"\x55\xaa" + os.urandom(random_mib << 20))
        disk.truncate(size_mib << 20)
    lab.command("image", "import", str(path), "--name", name)
    path.unlink()


def test_every_transient_state_survives_a_killed_api(lab: MetalLab) -> None:
    name = lab.add_machine("--disk-gib=1")
    lab.patch(name, "/instance_info/image_source", "guest")
    steps = (
        ("manage", "verifying", None, "manageable"),
        ("inspect", "inspecting", "inspect wait", "manageable"),
        ("provide", "cleaning", "clean wait", "available"),
        ("active", "deploying", "wait call-back", "active"),
        ("deleted", "deleting", None, "available"),
        ("manage", None, None, "manageable"),
        ("adopt", "adopting", None, "active"),
    )
    for verb, job_state, wait_state, result in steps:
        drive = {"configdrive": lab.config_drive()} if verb == "active" else {}
        with paused(lab.controller_pid()):  # The job cannot end without the controller.
            lab.provision(name, verb, **drive)
            if job_state:
                kill_api(lab, name, job_state)
        if wait_state:
            kill_api(lab, name, wait_state)
        if drive:  # Once more, during the download.
            until(lambda: lab.node(name)["deploy_step"], "the agent's task", BOOT_TIMEOUT_S)
            with paused(lab.machine_pid(name)):
                kill_api(lab, name, "wait call-back")
        assert lab.wait_for(name, result)["last_error"] is None
        if drive:
            lab.ssh(name, "true")


def request_as_machine(lab: MetalLab, name: str, path: str) -> str:
    """Return the HTTP status of a request to the boot server from a paused machine's address."""
    ports = lab.call("GET", "/network/v2.0/ports")["ports"]
    port = next(port for port in ports if port["mac_address"] == lab.machines()[name]["mac"])
    neighbors = (other for other in ports if other["network_id"] == port["network_id"])
    server = next(other for other in neighbors if other["device_owner"] == "network:dhcp")
    source, target = (entry["fixed_ips"][0]["ip_address"] for entry in (port, server))
    link = re.findall(r"dev (\S+)", lab.run("ip", "route", "get", target).stdout)[0]
    lab.run("ip", "address", "add", f"{source}/32", "dev", link)
    try:
        lab.run("ip", "neighbor", "flush", "dev", link)  # The next ARP request announces `source`.
        options = ("-sS", "--noproxy", "*", "-m60", "-o/dev/null", "-w%{http_code}")
        return lab.run("curl", *options, "--interface", source, f"http://{target}/{path}").stdout
    finally:
        lab.run("ip", "address", "delete", f"{source}/32", "dev", link, check=False)


def current_token(lab: MetalLab, name: str) -> str:
    """Return the token on the kernel command line in the memory of a machine."""
    pattern = re.compile(rb"http://[0-9.]+/([0-9a-f]{48})\b")
    process = Path("/proc", str(lab.machine_pid(name)))
    ranges = re.findall(r"^(\w+)-(\w+) rw", (process / "maps").read_text(), re.MULTILINE)
    start, end = next(
        (int(low, 16), int(high, 16))
        for low, high in ranges
        if int(high, 16) - int(low, 16) == lab.machines()[name]["memory_mib"] << 20
    )
    with (process / "mem").open("rb", buffering=0) as memory:
        memory.seek(start)
        match = pattern.search(memory.read(end - start))
    assert match
    return match[1].decode()


def test_power_cut_while_writing_fails_the_node_and_revokes_its_token(lab: MetalLab) -> None:
    name = available_machine(lab)
    import_disk(lab, "large", random_mib=200, size_mib=256)
    lab.patch(name, "/instance_info/image_source", "large")
    lab.provision(name, "active")
    disk = Path(lab.machines()[name]["disk"])
    until(lambda: disk.stat().st_blocks > 20_000, "the first 10 MB", BOOT_TIMEOUT_S)
    with paused(pid := lab.machine_pid(name)):
        token = current_token(lab, name)
        assert request_as_machine(lab, name, f"{token}/kernel") == "200"
        kill(pid)
    lab.expire_wait(name)
    assert "Timeout reached" in lab.wait_for(name, "deploy failed")["last_error"]

    lab.patch(name, "/instance_info/image_source", "guest")
    lab.provision(name, "active", configdrive=lab.config_drive())
    lab.wait_for(name, "wait call-back")
    with paused(lab.machine_pid(name)):
        assert request_as_machine(lab, name, f"{token}/kernel") == "403"
        assert request_as_machine(lab, name, f"{token}/image") == "403"
    lab.wait_for(name, "active")
    lab.ssh(name, "true")


@pytest.mark.parametrize(
    ("driver", "key", "reason"),
    [
        ("redfish", "password", "rejected the user name or password"),
        ("redfish", "address", "Redfish connection failed"),
        ("ipmi", "password", "IPMI call failed"),
        ("ipmi", "port", "IPMI call failed"),
    ],
)
def test_bad_controller_fails_verification(
    lab: MetalLab, driver: str, key: str, reason: str
) -> None:
    name = lab.add_machine(f"--driver={driver}")
    values = {
        "password": "wrong-password",
        "address": f"http://127.0.0.1:{free_port(socket.SOCK_STREAM)}",
        "port": free_port(socket.SOCK_DGRAM),
    }
    lab.patch(name, f"/driver_info/{driver}_{key}", values[key])
    lab.provision(name, "manage")
    node = lab.wait_for(name, "enroll")
    assert reason in node["last_error"]
    assert "wrong-password" not in f"{node}{lab.call('GET', f'{NODES}/{name}/history')}"
    for path in *lab.data.glob("cloud.db*"), *lab.data.glob("logs/*.log"):
        assert b"wrong-password" not in path.read_bytes(), path


def test_image_larger_than_the_disk_fails_the_deployment(lab: MetalLab) -> None:
    name = available_machine(lab, "--disk-gib=1")
    import_disk(lab, "oversized", size_mib=1025)
    lab.patch(name, "/instance_info/image_source", "oversized")
    lab.provision(name, "active")
    assert "larger than" in lab.wait_for(name, "deploy failed")["last_error"]
    until(lambda: lab.machines()[name]["power"] == "off", "the power-off")
    assert Path(lab.machines()[name]["disk"]).stat().st_blocks == 0


def test_machine_that_never_calls_back_fails_at_the_deadline(lab: MetalLab) -> None:
    name = lab.add_machine()
    port = lab.call("GET", f"{NODES}/{name}/ports")["ports"][0]
    change = {"op": "replace", "path": "/address", "value": "52:54:01:00:00:01"}
    lab.call("PATCH", f"/baremetal/v1/ports/{port['uuid']}", [change])
    lab.provision(name, "manage")
    lab.wait_for(name, "manageable")
    lab.provision(name, "inspect")
    lab.wait_for(name, "inspect wait")
    lab.expire_wait(name)
    assert "waiting for callback" in lab.wait_for(name, "inspect failed")["last_error"]
    until(lambda: lab.machines()[name]["power"] == "off", "the power-off")
