"""Block storage tests with real clients and processes.

They cover common workflows, copy-free cloning, and crashes of the API process.
"""

from __future__ import annotations

import os
import random
import re
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest
from keystoneauth1.exceptions import ClientException
from openstack.connection import Connection
from openstack.exceptions import HttpException, SDKException

from tests.support import tool_install
from tests.support.running_cloud import RunningCloud, kill

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
SETTLED = {"available", "error", "in-use"}
MIB = 1 << 20
IMAGE_BYTES = 48 * MIB
CINDER = Path(__file__).parents[2] / ".venv" / "cinder"
CLIENT = "python-cinderclient==9.10.0"
SETTLE_S = 90.0


@pytest.fixture(scope="module")
def blocks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud for this module."""
    running = RunningCloud(tmp_path_factory.mktemp("blocks") / "data")
    running.up()
    yield running
    running.end()


def connection_of(cloud: RunningCloud) -> Connection:
    """Return an SDK connection as the administrator."""
    env = cloud.env
    return openstack.connect(
        auth_url=env["OS_AUTH_URL"],
        username=env["OS_USERNAME"],
        password=env["OS_PASSWORD"],
        project_name=env["OS_PROJECT_NAME"],
        user_domain_id="default",
        project_domain_id="default",
        region_name=env["OS_REGION_NAME"],
        block_storage_api_version="3",
        block_storage_default_microversion="3.70",
        load_yaml_config=False,
        load_envvars=False,
    )


@pytest.fixture
def sdk(blocks: RunningCloud) -> Iterator[Connection]:
    """An openstacksdk connection."""
    connection = connection_of(blocks)
    yield connection
    connection.close()


def within(seconds: float, condition: Callable[[], Any]) -> Any:
    """Poll until `condition` returns a true value or time runs out, and return it."""
    deadline = time.monotonic() + seconds
    pause = threading.Event()
    while True:
        result = condition()
        if result or time.monotonic() > deadline:
            return result
        pause.wait(0.2)


def settled(sdk: Connection, kind: str, name: str) -> str:
    """Wait until a resource leaves its transitional status, and return the status."""

    def poll() -> str | None:
        resource = getattr(sdk.block_storage, f"get_{kind}")(name)
        return resource.status if resource.status in SETTLED else None

    status = within(SETTLE_S, poll)
    assert status, f"{kind} {name} is on its way for ever"
    return str(status)


def stored_bytes(cloud: RunningCloud) -> int:
    """Return the disk space that the devices' files use."""
    return sum(
        path.stat().st_blocks * 512
        for path in (cloud.data / "devices").rglob("*")
        if path.is_file()
    )


def part(sdk: Connection, image: str, start: int, length: int) -> bytes:
    """Download a byte range of an image, as a whole volume would need a GiB of memory."""
    range_header = {"Range": f"bytes={start}-{start + length - 1}"}
    reply = sdk.image.get(f"/images/{image}/file", headers=range_header)
    assert reply.status_code == 206
    return bytes(reply.content)


def test_openstack_cli_volume_workflow(blocks: RunningCloud) -> None:
    """`openstack volume` creates, updates, extends, snapshots, clones and deletes."""

    def run(*words: str) -> str:
        return blocks.run("openstack", "--os-volume-api-version", "3.70", *words).stdout.strip()

    def status(name: str) -> bool:
        current = run("volume", "show", name, "-f", "value", "-c", "status")
        return current == "available"

    run("volume", "create", "--size", "1", "first")
    assert within(SETTLE_S, lambda: status("first"))
    run("volume", "set", "--property", "team=blue", "--size", "2", "first")
    assert within(SETTLE_S, lambda: status("first"))
    run("volume", "snapshot", "create", "--volume", "first", "moment")
    run("volume", "create", "--source", "first", "second")
    assert within(SETTLE_S, lambda: status("second"))
    listed = run("volume", "list", "-f", "value", "-c", "Name", "-c", "Size")
    assert sorted(listed.splitlines()) == ["first 2", "second 2"]
    run("volume", "snapshot", "delete", "moment")
    run("volume", "delete", "second")
    assert within(SETTLE_S, lambda: "second" not in run("volume", "list", "-f", "value"))
    assert "cinder-volume" in run("volume", "service", "list", "-f", "value")


@pytest.mark.long
def test_cinderclient_workflow(blocks: RunningCloud) -> None:
    """The cinder client also covers volume types, QoS, groups and transfers."""
    program = tool_install.environment(CINDER, CLIENT) / "cinder"

    def run(*words: str) -> str:
        api = ("--os-volume-api-version", "3.70")
        return blocks.run(str(program), *api, *words).stdout

    def create(*words: str) -> str:
        output = run(*words)  # Either a property table, or a row that starts with the ID.
        match = re.search(r"\| id +\| (\S{36}) ", output) or re.search(r"\| (\S{36}) ", output)
        assert match, output
        return match[1]

    def ends(command: str, name: str, status: str = "available") -> None:
        assert within(SETTLE_S, lambda: f" {status} " in run(command, name)), run(command, name)

    kind = create("type-create", "fast", "--description", "limited")
    run("type-key", kind, "set", "ringstack:retention_s=60")
    assert "ringstack:retention_s" in run("extra-specs-list")
    limits = create("qos-create", "slow", "consumer=front-end", "total_iops_sec=500")
    run("qos-associate", limits, kind)
    assert "fast" in run("qos-get-association", limits)
    volume = create(
        "create", "--name", "cc", "--volume-type", "fast", "--metadata", "a=b", "--", "1"
    )
    ends("show", volume)
    run("extend", volume, "2")
    ends("show", volume)
    run("metadata", volume, "set", "c=d")
    assert "| c " in run("metadata-show", volume)
    pin = create("snapshot-create", volume, "--name", "moment")
    ends("snapshot-show", pin)
    clone = create("create", "--snapshot-id", pin, "--name", "clone", "2")
    ends("show", clone)
    run("revert-to-snapshot", pin)
    ends("show", volume)
    backup = create("backup-create", volume, "--name", "kept")
    ends("backup-show", backup)
    run("backup-restore", backup, "--volume", clone)
    ends("show", clone)
    offer = run("transfer-create", clone)
    values = {
        line.split()[1]: line.split()[3] for line in offer.splitlines() if line.count("|") == 3
    }
    run("transfer-accept", values["id"], values["auth_key"])
    group = create("group-create", "default_cgsnapshot_type", "fast", "--name", "pair")
    ends("group-show", group)
    run("group-update", group, "--add-volumes", volume)
    ends("group-show", group)
    cut = create("group-snapshot-create", group, "--name", "cut")
    ends("group-snapshot-show", cut)
    run("group-snapshot-delete", cut)
    assert within(SETTLE_S, lambda: cut not in run("group-snapshot-list"))
    run("group-update", group, "--remove-volumes", volume)
    ends("group-show", group)
    run("group-delete", group)
    run("backup-delete", backup)
    run("snapshot-delete", pin)
    assert within(SETTLE_S, lambda: pin not in run("snapshot-list"))
    run("delete", volume, clone)
    assert within(SETTLE_S, lambda: not {volume, clone} & set(run("list").split()))
    for words in ("absolute-limits",), ("get-pools",), ("service-list",), ("quota-defaults", "x"):
        assert run(*words).count("|") > 3


@pytest.mark.long
def test_image_and_volume_conversions_copy_no_data(
    blocks: RunningCloud, sdk: Connection, tmp_path: Path
) -> None:
    """A chain of image, volume, snapshot, volume and image preserves every byte.

    The object store barely grows.
    """
    path = tmp_path / "image.raw"
    data = os.urandom(IMAGE_BYTES)
    path.write_bytes(data)
    image = sdk.create_image(
        "large", filename=str(path), disk_format="raw", container_format="bare", wait=True
    )
    within(5, lambda: sdk.image.get_image(image.id).checksum)
    before = stored_bytes(blocks)
    volume = sdk.block_storage.create_volume(size=1, image_id=image.id, name="boot")
    assert settled(sdk, "volume", volume.id) == "available"
    pin = sdk.block_storage.create_snapshot(volume_id=volume.id, name="pin")
    assert settled(sdk, "snapshot", pin.id) == "available"
    clone = sdk.block_storage.create_volume(size=1, snapshot_id=pin.id)
    assert settled(sdk, "volume", clone.id) == "available"
    image_id = sdk.block_storage.upload_volume_to_image(
        clone.id, "again", disk_format="raw", container_format="bare"
    )["image_id"]
    assert within(SETTLE_S, lambda: sdk.image.get_image(image_id).status == "active")
    assert stored_bytes(blocks) - before < IMAGE_BYTES // 8
    assert part(sdk, image_id, 0, IMAGE_BYTES) == data
    zeros = bytes(IMAGE_BYTES)
    for start in range(IMAGE_BYTES, 1 << 30, IMAGE_BYTES):
        length = min(IMAGE_BYTES, (1 << 30) - start)
        assert part(sdk, image_id, start, length) == zeros[:length]


def test_restored_backup_matches_source_image(
    blocks: RunningCloud, sdk: Connection, tmp_path: Path
) -> None:
    path = tmp_path / "small.raw"
    path.write_bytes(os.urandom(5 * MIB))
    image = sdk.create_image(
        "small", filename=str(path), disk_format="raw", container_format="bare", wait=True
    )
    volume = sdk.block_storage.create_volume(size=1, image_id=image.id)
    assert settled(sdk, "volume", volume.id) == "available"
    backup = sdk.block_storage.create_backup(volume_id=volume.id, name="kept")
    assert settled(sdk, "backup", backup.id) == "available"
    # Two chunks and the manifest.
    assert sdk.block_storage.get_backup(backup.id).object_count == 3
    sdk.block_storage.restore_backup(backup.id, name="back")
    restored = within(SETTLE_S, lambda: sdk.block_storage.find_volume("back"))
    assert settled(sdk, "volume", restored.id) == "available"
    image_id = sdk.block_storage.upload_volume_to_image(
        restored.id, "restored", disk_format="raw", container_format="bare"
    )["image_id"]
    assert within(SETTLE_S, lambda: sdk.image.get_image(image_id).status == "active")
    assert part(sdk, image_id, 0, 5 * MIB) == path.read_bytes()


def work_for_a_while(
    sdk: Connection, seed: int, stop: threading.Event, volume_ids: list[str]
) -> None:
    """Randomly create, snapshot, extend and delete volumes until `stop`, ignoring errors."""
    rng = random.Random(seed)
    while not stop.is_set():
        try:
            choice = rng.randrange(5)
            if choice < 2 or not volume_ids:
                volume_ids.append(sdk.block_storage.create_volume(size=1, name=f"w{seed}").id)
            elif choice == 2:
                sdk.block_storage.create_snapshot(volume_id=rng.choice(volume_ids))
            elif choice == 3:
                sdk.block_storage.extend_volume(rng.choice(volume_ids), 2)
            else:
                sdk.block_storage.delete_volume(
                    volume_ids.pop(rng.randrange(len(volume_ids))), cascade=True
                )
        except (SDKException, HttpException, ClientException):
            stop.wait(0.05)


@pytest.mark.long
def test_no_volume_stays_transitional_after_api_crashes(blocks: RunningCloud) -> None:
    """The API process gets SIGKILL five times under load.

    Every volume and snapshot must end up available, in error or deleted.
    """
    admin = connection_of(blocks)
    admin.block_storage.update_quota_set(
        admin.current_project_id, volumes=1000, snapshots=1000, gigabytes=10_000
    )
    stop, volume_ids = threading.Event(), [list[str]() for _ in range(3)]
    connections = [connection_of(blocks) for _ in volume_ids]
    workers = [
        threading.Thread(target=work_for_a_while, args=(connection, seed, stop, names))
        for seed, (connection, names) in enumerate(zip(connections, volume_ids, strict=True))
    ]
    for worker in workers:
        worker.start()
    pause = threading.Event()
    for _ in range(5):
        pause.wait(2.5)
        kill(blocks.pid("apid"))
        assert within(30, lambda: blocks.pid("apid") > 0)
    pause.wait(1)
    stop.set()
    for worker in workers:
        worker.join()

    def on_their_way() -> list[str] | None:
        try:
            rows = [*admin.block_storage.volumes(), *admin.block_storage.snapshots()]
        except (SDKException, ClientException):
            return ["unknown"]
        return [f"{row.id} {row.status}" for row in rows if row.status not in SETTLED]

    assert within(SETTLE_S, lambda: not on_their_way()), on_their_way()
    rows = list(admin.block_storage.volumes())
    assert rows
    assert {row.status for row in rows} == {"available"}
    for connection in (admin, *connections):
        connection.close()
