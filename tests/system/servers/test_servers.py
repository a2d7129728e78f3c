"""Servers with real guests: the demo, and cleanup after processes are killed."""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest
from keystoneauth1.exceptions import ClientException
from openstack.exceptions import SDKException

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from ringstack.cli.api_client import OpenStack
from ringstack.cli.demo.server import ServerDemo, run_server_demo
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud, kill
from tests.system.cloud_files import credentials
from tests.system.guests import GUEST_TIMEOUT_S, host_is_up, taps, wait_until

pytestmark = pytest.mark.slow
PNG = b"\x89PNG"
RECOVERY_TIMEOUT_S = 30.0
VICTIMS = ("compute", "network", "apid", "blockd")
LONG_SUITE_VICTIMS = {"compute", "network", "blockd"}  # These are tested only in the long suite.


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """Provide a cloud that runs guests, with its default seeded resources."""
    tool_install.require_root("run guests")
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    running = RunningCloud(tmp_path_factory.mktemp("guests") / "data")
    output = running.up(guests=True)
    assert "image guest" in output, output
    wait_until(lambda: host_is_up(running))
    yield running
    running.end()


def openstack_json(cloud: RunningCloud, *arguments: str) -> object:
    """Run an `openstack` command and return its decoded JSON output."""
    return json.loads(cloud.run("openstack", *arguments, "-f", "json").stdout or "null")


def guest_logs(cloud: RunningCloud) -> list[str]:
    """Return the log file names of the guests that libvirt has."""
    return [path.name for path in (cloud.data / "compute" / "m").glob("*.log")]


def test_server_demo_runs_and_cleans_up(cloud: RunningCloud, tmp_path: Path) -> None:
    """The demo covers boot, SSH by floating IP, a volume, a snapshot and a screenshot."""
    picture = tmp_path / "screen.png"
    asyncio.run(run_server_demo(Installation(cloud.data), picture))
    assert picture.read_bytes().startswith(PNG)
    assert openstack_json(cloud, "server", "list") == []
    assert openstack_json(cloud, "volume", "list", "--all-projects") == []
    wait_until(lambda: taps(cloud) == [] and guest_logs(cloud) == [])


@pytest.mark.long
def test_guest_keeps_its_disks_when_the_block_daemon_is_killed(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """The root disk and a hot-plugged volume accept writes at once, and return the same data."""
    files = "/mnt/data /data"

    async def work() -> None:
        installation = Installation(cloud.data)
        api = OpenStack(installation)
        await api.log_in()
        demo = ServerDemo(installation, api, tmp_path)
        try:
            await demo.run(tmp_path / "screen.png")
            kill(cloud.pid("blockd"))
            await demo._ssh(f"head -c 2000000 /dev/urandom | tee {files} > /dev/null && sync")
            written = await demo._ssh(f"md5sum {files}")
            kill(cloud.pid("blockd"))
            read = await demo._ssh(f"echo 3 > /proc/sys/vm/drop_caches && md5sum {files}")
            assert read == written
            assert "I/O error" not in await demo._ssh("dmesg")
        finally:
            await demo.remove()

    asyncio.run(work())


@pytest.mark.long
def test_hung_guest_is_reported_and_its_host_keeps_working(cloud: RunningCloud) -> None:
    def create(name: str) -> str:
        options = ("--image", "guest", "--flavor", "tiny", "--network", "private", "--wait")
        server = openstack_json(cloud, "server", "create", *options, name)
        assert isinstance(server, dict)
        return str(server["id"])

    def is_reported() -> bool:
        result = cloud.run("ringstack", "doctor", "--data", str(cloud.data), check=False)
        return result.returncode == 1 and f"server {hung}: its QEMU" in result.stdout

    hung = create("hung")
    pid = subprocess.check_output(["pgrep", "-f", f"qemu-system.*-uuid {hung}"])
    os.kill(int(pid), signal.SIGSTOP)
    wait_until(is_reported, GUEST_TIMEOUT_S)
    other = create("other")
    cloud.run("openstack", "server", "reboot", "--hard", "--wait", hung)
    assert host_is_up(cloud)
    assert not is_reported()
    cloud.run("openstack", "server", "delete", "--wait", hung, other)
    wait_until(lambda: taps(cloud) == [] and guest_logs(cloud) == [])


@pytest.mark.parametrize(
    "victim",
    [
        pytest.param(daemon, marks=[pytest.mark.long] if daemon in LONG_SUITE_VICTIMS else [])
        for daemon in VICTIMS
    ],
)
def test_kill_during_create_and_delete_leaks_nothing(cloud: RunningCloud, victim: str) -> None:
    """The server ends in ACTIVE or ERROR, and deleting it releases all its resources."""
    created = openstack_json(
        cloud,
        *("server", "create", "--image", "guest", "--flavor", "tiny", "--network", "private"),
        f"kill-{victim}",
    )
    assert isinstance(created, dict)
    kill(cloud.pid(victim))

    def status() -> str:
        result = cloud.run(
            *("openstack", "server", "show", created["id"], "-f", "value", "-c", "status"),
            check=False,
        )
        return result.stdout.strip()

    wait_until(lambda: status() in {"ACTIVE", "ERROR"}, RECOVERY_TIMEOUT_S)
    wait_until(lambda: host_is_up(cloud))
    cloud.run("openstack", "server", "delete", created["id"])
    kill(cloud.pid(victim))
    wait_until(lambda: status() == "", RECOVERY_TIMEOUT_S)
    wait_until(lambda: taps(cloud) == [] and guest_logs(cloud) == [], RECOVERY_TIMEOUT_S)
    assert openstack_json(cloud, "volume", "list", "--all-projects") == []
    ports = openstack_json(cloud, "port", "list", "--device-owner", "compute:nova")
    assert ports == []
    exports = json.loads(cloud.command("volume", "exports", "--json"))
    assert exports == []


@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning")
@pytest.mark.long
def test_disk_changing_actions_succeed_without_retries(cloud: RunningCloud) -> None:
    """libvirt accepts every guest through attach, extend, rescue, rebuild, resize and shelve."""
    api = openstack.connect(**credentials(cloud), load_yaml_config=False, load_envvars=False)
    image = api.image.find_image("guest", ignore_missing=False)
    # A booting guest ignores the power button, so shorten the shutdown timeout.
    api.image.update_image(image, os_shutdown_timeout="1")
    tiny = api.compute.find_flavor("tiny", ignore_missing=False)
    large = api.compute.create_flavor(name="large", ram=208, vcpus=1, disk=2, ephemeral=1)
    network = api.network.find_network("private", ignore_missing=False)
    server = api.create_server(
        "disks", image=image, flavor=tiny, network=network.id, wait=True, auto_ip=False
    )
    path = f"/servers/{server.id}"

    def act(action: str, body: Any = None, status: str = "ACTIVE") -> None:
        reply = api.compute.post(f"{path}/action", json={action: body}, microversion="2.79")
        assert reply.status_code < 300, reply.text
        wait_until(lambda: idle_status(api, server.id) in {status, "ERROR"}, GUEST_TIMEOUT_S)
        current = api.compute.get(path).json()["server"]
        assert current["status"] == status, (action, current.get("fault"))

    def prompt() -> bool:
        return "login:" in (api.compute.get_server_console_output(server)["output"] or "")

    wait_until(prompt, GUEST_TIMEOUT_S)  # Only a fully booted guest releases a disk.
    volume = api.create_volume(1, wait=True)
    api.compute.create_volume_attachment(server, volume_id=volume.id)
    wait_until(lambda: volume_status(api, volume.id) == "in-use", GUEST_TIMEOUT_S)
    extend = {"os-extend": {"new_size": 2}}
    api.block_storage.post(f"/volumes/{volume.id}/action", json=extend, microversion="3.42")
    wait_until(lambda: "extend_volume" in completed_actions(api, server.id), GUEST_TIMEOUT_S)
    api.compute.delete_volume_attachment(server, volume.id)
    wait_until(lambda: volume_status(api, volume.id) == "available", GUEST_TIMEOUT_S)
    api.compute.create_volume_attachment(server, volume_id=volume.id)
    wait_until(lambda: volume_status(api, volume.id) == "in-use", GUEST_TIMEOUT_S)
    act("rescue", {}, "RESCUE")
    act("unrescue")
    act("rebuild", {"imageRef": image.id})
    act("resize", {"flavorRef": large.id}, "VERIFY_RESIZE")
    act("revertResize")
    act("shelve", None, "SHELVED_OFFLOADED")
    act("unshelve")
    log = (cloud.data / "logs" / "compute.log").read_text()
    retries = [line for line in log.splitlines() if server.id in line and "attempt" in line]
    api.delete_server(server.id, wait=True)
    api.delete_volume(volume.id, wait=True)
    # The network agent creates the tap, so a start that comes too early is retried.
    assert [line for line in retries if "specified dev doesn't exist" not in line] == []


def completed_actions(api: Any, server_id: str) -> set[str]:
    """Return the names of a server's actions that completed successfully."""
    path = f"/servers/{server_id}/os-instance-actions"
    actions = api.compute.get(path).json()["instanceActions"]
    details = [api.compute.get(f"{path}/{action['request_id']}").json() for action in actions]
    return {
        detail["instanceAction"]["action"]
        for detail in details
        if all(event["result"] == "Success" for event in detail["instanceAction"]["events"])
    }


def idle_status(api: Any, server_id: str) -> str:
    """Return an idle server's status, or an empty string if it is busy or the API is down."""
    try:
        server = api.compute.get(f"/servers/{server_id}").json().get("server", {})
    except (SDKException, ClientException):
        return ""
    return "" if server.get("OS-EXT-STS:task_state") else str(server.get("status", ""))


@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning")
@pytest.mark.long
def test_kill_during_resize_and_attach_recovers(cloud: RunningCloud) -> None:
    """Each daemon is killed in turn; actions finish within 30 s and duplicate nothing."""
    api = openstack.connect(**credentials(cloud), load_yaml_config=False, load_envvars=False)
    flavors = [
        api.compute.create_flavor(name=f"kill-{ram}", ram=ram, vcpus=1, disk=1)
        for ram in (192, 208)
    ]
    image = api.image.find_image("guest", ignore_missing=False)
    # A booting guest ignores the power button, so shorten the shutdown timeout.
    api.image.update_image(image, os_shutdown_timeout="1")
    network = api.network.find_network("private", ignore_missing=False)
    server = api.create_server(
        "changing", image=image, flavor=flavors[0], network=network.id, wait=True, auto_ip=False
    )
    volumes = [api.create_volume(1, wait=True) for _ in VICTIMS]
    rng = random.Random(7)

    def used() -> tuple[int, int, int, int]:
        """Return the numbers of taps, guests, volume exports and claimed vCPUs."""
        exports = json.loads(cloud.command("volume", "exports", "--json"))
        statistics = api.compute.get("/os-hypervisors/statistics", microversion="2.80").json()
        claimed = statistics["hypervisor_statistics"]["vcpus_used"]
        return len(taps(cloud)), len(guest_logs(cloud)), len(exports), claimed

    for number, victim in enumerate(VICTIMS):
        api.compute.resize_server(server, flavors[(number + 1) % 2])
        time.sleep(rng.uniform(0, 1))
        kill(cloud.pid(victim))
        wait_until(lambda: idle_status(api, server.id) == "VERIFY_RESIZE", RECOVERY_TIMEOUT_S)
        api.compute.confirm_server_resize(server)
        wait_until(lambda: idle_status(api, server.id) == "ACTIVE", RECOVERY_TIMEOUT_S)
        volume_id = volumes[number].id
        api.compute.create_volume_attachment(server, volume_id=volume_id)
        time.sleep(rng.uniform(0, 0.3))
        kill(cloud.pid(victim))
        wait_until(lambda name=volume_id: volume_status(api, name) == "in-use", RECOVERY_TIMEOUT_S)  # type: ignore[misc]
        wait_until(lambda count=number + 2: used() == (1, 1, count, 1), RECOVERY_TIMEOUT_S)  # type: ignore[misc]
    api.delete_server(server.id, wait=True)
    for volume in volumes:
        api.delete_volume(volume.id, wait=True)
    wait_until(lambda: used() == (0, 0, 0, 0), RECOVERY_TIMEOUT_S)


def volume_status(api: Any, volume_id: str) -> str:
    """Return a volume's status, or an empty string if the API is unavailable."""
    try:
        return str(api.block_storage.get(f"/volumes/{volume_id}").json()["volume"]["status"])
    except (SDKException, ClientException, KeyError):
        return ""


def test_stopping_the_cloud_leaves_no_guest_and_no_network(
    tmp_path: Path, cloud: RunningCloud
) -> None:
    """`down` removes guests, libvirtd and all namespaces, and `up` restores the networks."""
    del tmp_path
    prefix = host_namespace(Installation(cloud.data))
    assert list_namespaces(prefix) != []
    cloud.down()
    assert list_namespaces(prefix) == []
    assert not list((cloud.data / "compute").glob("*.pid"))
    cloud.up(guests=True)
    wait_until(lambda: len(list_namespaces(prefix)) > 1)


@pytest.mark.long
def test_stopping_the_cloud_ends_guests_although_libvirtd_has_exited(cloud: RunningCloud) -> None:
    options = ("--image", "guest", "--flavor", "tiny", "--network", "private", "--wait")
    wait_until(lambda: host_is_up(cloud))
    server = openstack_json(cloud, "server", "create", *options, "orphan")
    assert isinstance(server, dict)
    search = ["pgrep", "-f", f"qemu-system.*-uuid {server['id']}"]
    subprocess.run(search, check=True)
    os.kill(cloud.pid("compute"), signal.SIGSTOP)  # The agent would restart libvirtd.
    kill(int((cloud.data / "compute" / "libvirtd.pid").read_text()))
    cloud.down()
    assert subprocess.run(search, check=False).returncode == 1
