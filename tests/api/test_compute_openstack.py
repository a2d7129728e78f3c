"""Server workflows through the OpenStack CLI and SDK, on in-memory hosts."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.compute_hosts import create_resource, memory_hosts
from tests.support.running_cloud import RunningCloud

SDK_SCRIPT = """
import json, openstack
cloud = openstack.connect()
image = cloud.image.find_image("disk")
network = cloud.network.find_network("own")
flavor = cloud.compute.find_flavor("small")
server = cloud.create_server("sdk", image=image, flavor=flavor, network=network.id, wait=True, \
auto_ip=False)
volume = cloud.create_volume(1, name="more", wait=True)
cloud.attach_volume(server, volume, wait=True)
held = [one.volume_id for one in cloud.compute.volume_attachments(server)]
cloud.detach_volume(server, volume, wait=True)
cloud.delete_volume(volume.id, wait=True)
limits = cloud.compute.get_limits().absolute
cloud.delete_server(server.id, wait=True)
print(json.dumps({"status": server.status, "held": len(held), "cores": limits.total_cores_used}))
"""

VOLUME_BACKED_SCRIPT = """
import json, openstack
cloud = openstack.connect()
image = cloud.image.find_image("disk")
flavor = cloud.compute.find_flavor("small")
network = cloud.network.find_network("own")
def boot(name, image, **more):
    made = cloud.create_server(
        name, image=image, flavor=flavor, network=network.id, auto_ip=False, **more
    )
    return cloud.compute.wait_for_server(made, interval=0.2)
first = boot("first", image, boot_from_volume=True, volume_size=1, terminate_volume=True)
saved = cloud.create_image_snapshot("saved", first, wait=True)
second = boot("second", saved.id, terminate_volume=True)
cloud.compute.default_microversion = "2.93"
cloud.compute.rebuild_server(first, image.id)
again = cloud.compute.wait_for_server(first, interval=0.2, wait=60)
held = [len(list(cloud.compute.volume_attachments(one))) for one in (first, second)]
for one in (first, second):
    cloud.delete_server(one.id)
for one in (first, second):
    cloud.compute.wait_for_delete(one, interval=0.2)
print(json.dumps({"size": saved.size, "status": [second.status, again.status], "held": held}))
"""


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud with two in-memory hosts, an image, a network and two flavors."""
    running = RunningCloud(tmp_path_factory.mktemp("compute") / "data")
    running.up("--without", "compute")
    with memory_hosts(running, 2):
        path = running.data.parent / "disk.raw"
        path.write_bytes(os.urandom(1 << 20))
        options = ("--disk-format", "raw", "--container-format", "bare", "--file", path)
        create_resource(running, "image", "create", *options, "disk")
        create_resource(running, "network", "create", "own")
        create_resource(
            running, "subnet", "create", "--network", "own", "--subnet-range", "10.9.0.0/24", "own"
        )
        create_resource(running, "flavor", "create", "--ram", "256", "--disk", "1", "small")
        create_resource(running, "flavor", "create", "--ram", "512", "--disk", "2", "large")
        yield running
    running.end()


def openstack_json(cloud: RunningCloud, *arguments: str) -> Any:
    return json.loads(cloud.run("openstack", *arguments, "-f", "json").stdout)


@pytest.mark.slow
@pytest.mark.long
def test_openstack_cli_server_workflow(cloud: RunningCloud) -> None:
    """Covers create, show, power, resize, snapshot, attach, console, groups and hosts."""
    run = cloud.run
    key = run("openstack", "keypair", "create", "mine").stdout
    assert "PRIVATE KEY" in key
    boot = ("server", "create", "--image", "disk", "--flavor", "small", "--network", "own")
    server = openstack_json(cloud, *boot, "--key-name", "mine", "--wait", "one")
    assert server["status"] == "ACTIVE"
    assert server["addresses"]["own"][0].startswith("10.9.0.")
    assert "line 1" in run("openstack", "console", "log", "show", "one").stdout
    for verb, status in (
        ("stop", "SHUTOFF"),
        ("start", "ACTIVE"),
        ("pause", "PAUSED"),
        ("unpause", "ACTIVE"),
    ):
        run("openstack", "server", verb, "one")
        wait_for_status(cloud, "one", status)
    run("openstack", "server", "resize", "--flavor", "large", "--wait", "one")
    run("openstack", "server", "resize", "confirm", "one")
    assert openstack_json(cloud, "server", "show", "one")["flavor"]["original_name"] == "large"
    run("openstack", "server", "image", "create", "--name", "kept", "--wait", "one")
    assert openstack_json(cloud, "image", "show", "kept")["status"] == "active"
    create_resource(cloud, "volume", "create", "--size", "1", "extra")
    run("openstack", "server", "add", "volume", "one", "extra")
    run("openstack", "server", "set", "--property", "a=b", "--tag", "t", "one")
    assert [row["Name"] for row in openstack_json(cloud, "server", "list", "--tags", "t")] == [
        "one"
    ]
    actions = [row["Action"] for row in openstack_json(cloud, "server", "event", "list", "one")]
    assert {"create", "stop", "resize", "attach_volume"} <= set(actions)
    run("openstack", "server", "group", "create", "--policy", "anti-affinity", "apart")
    run("openstack", "aggregate", "create", "--zone", "east", "racks")
    host = openstack_json(cloud, "hypervisor", "list")[0]["Hypervisor Hostname"]
    run("openstack", "aggregate", "add", "host", "racks", host)
    assert "east" in run("openstack", "availability", "zone", "list", "--compute").stdout
    assert openstack_json(cloud, "quota", "show", "--compute")
    assert openstack_json(cloud, "usage", "show")
    run("openstack", "server", "delete", "--wait", "one")
    assert openstack_json(cloud, "server", "list") == []


def wait_for_status(cloud: RunningCloud, name: str, status: str) -> None:
    for _ in range(60):
        if openstack_json(cloud, "server", "show", name)["status"] == status:
            return
    raise AssertionError(f"{name} is not {status}")


@pytest.mark.slow
@pytest.mark.long
def test_openstacksdk_boots_attaches_and_removes(cloud: RunningCloud) -> None:
    """The SDK waits for each operation, so none may remain unfinished."""
    process = cloud.run(sys.executable, "-c", SDK_SCRIPT)
    result = json.loads(process.stdout.splitlines()[-1])
    assert (result["status"], result["held"]) == ("ACTIVE", 1)


@pytest.mark.slow
@pytest.mark.long
def test_volume_backed_server_snapshot_clone_and_rebuild(cloud: RunningCloud) -> None:
    """The image has no data and refers to a snapshot, which the second server boots from."""
    process = cloud.run(sys.executable, "-c", VOLUME_BACKED_SCRIPT)
    result = json.loads(process.stdout.splitlines()[-1])
    assert result == {"size": 0, "status": ["ACTIVE", "ACTIVE"], "held": [1, 1]}
