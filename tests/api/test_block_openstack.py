"""Block storage tests with real clients and processes.

They cover common workflows, copy-free cloning, and crashes of the API process.
"""

from __future__ import annotations

import os
import random
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from keystoneauth1.exceptions import ClientException
from openstack.connection import Connection
from openstack.exceptions import HttpException, SDKException

from tests.api.sdk_clients import connect_as_admin
from tests.support import load_clock, tool_install
from tests.support.running_cloud import RunningCloud, kill

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
STABLE_STATUSES = {"available", "error", "in-use"}
MIB = 1 << 20
IMAGE_BYTES = 48 * MIB
CINDER_VENV = Path(__file__).parents[2] / ".venv" / "cinder"
CLIENT = "python-cinderclient==9.10.0"
TIMEOUT_S = 90.0


@pytest.fixture(scope="module")
def blocks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud for this module."""
    running = RunningCloud(tmp_path_factory.mktemp("blocks") / "data")
    running.up()
    yield running
    running.end()


@pytest.fixture
def sdk(blocks: RunningCloud) -> Iterator[Connection]:
    """An openstacksdk connection."""
    connection = connect_as_admin(blocks)
    yield connection
    connection.close()


def wait_until(seconds: float, condition: Callable[[], Any]) -> Any:
    """Poll until `condition` returns a true value or time runs out, and return it."""
    deadline = load_clock.now_s() + seconds
    pause = threading.Event()
    while True:
        result = condition()
        if result or load_clock.now_s() > deadline:
            return result
        pause.wait(0.2)


def wait_for_stable_status(sdk: Connection, kind: str, name: str) -> str:
    """Wait until a resource leaves its transitional status, and return the status."""

    def poll() -> str | None:
        resource = getattr(sdk.block_storage, f"get_{kind}")(name)
        return resource.status if resource.status in STABLE_STATUSES else None

    status = wait_until(TIMEOUT_S, poll)
    assert status, f"{kind} {name} is on its way for ever"
    return str(status)


def stored_bytes(cloud: RunningCloud) -> int:
    """Return the disk space that the devices' files use."""
    return sum(
        path.stat().st_blocks * 512
        for path in (cloud.data / "devices").rglob("*")
        if path.is_file()
    )


def download_range(sdk: Connection, image: str, start: int, length: int) -> bytes:
    """Download a byte range of an image, as a whole volume would need a GiB of memory."""
    range_header = {"Range": f"bytes={start}-{start + length - 1}"}
    reply = sdk.image.get(f"/images/{image}/file", headers=range_header)
    assert reply.status_code == 206
    return bytes(reply.content)


@pytest.mark.long
def test_openstack_cli_volume_workflow(blocks: RunningCloud) -> None:
    """`openstack volume` creates, updates, extends, snapshots, clones and deletes."""

    def run(*words: str) -> str:
        return blocks.run("openstack", "--os-volume-api-version", "3.70", *words).stdout.strip()

    def is_available(name: str) -> bool:
        current = run("volume", "show", name, "-f", "value", "-c", "status")
        return current == "available"

    run("volume", "create", "--size", "1", "first")
    assert wait_until(TIMEOUT_S, lambda: is_available("first"))
    run("volume", "set", "--property", "team=blue", "--size", "2", "first")
    assert wait_until(TIMEOUT_S, lambda: is_available("first"))
    run("volume", "snapshot", "create", "--volume", "first", "moment")
    run("volume", "create", "--source", "first", "second")
    assert wait_until(TIMEOUT_S, lambda: is_available("second"))
    listed = run("volume", "list", "-f", "value", "-c", "Name", "-c", "Size")
    assert sorted(listed.splitlines()) == ["first 2", "second 2"]
    run("volume", "snapshot", "delete", "moment")
    run("volume", "delete", "second")
    assert wait_until(TIMEOUT_S, lambda: "second" not in run("volume", "list", "-f", "value"))
    assert "cinder-volume" in run("volume", "service", "list", "-f", "value")


@pytest.mark.long
def test_cinderclient_workflow(blocks: RunningCloud) -> None:
    """The cinder client also covers volume types, QoS, groups and transfers."""
    program = tool_install.environment(CINDER_VENV, CLIENT) / "cinder"

    def run(*words: str) -> str:
        api = ("--os-volume-api-version", "3.70")
        return blocks.run(str(program), *api, *words).stdout

    def create(*words: str) -> str:
        output = run(*words)  # Either a property table, or a row that starts with the ID.
        match = re.search(r"\| id +\| (\S{36}) ", output) or re.search(r"\| (\S{36}) ", output)
        assert match, output
        return match[1]

    def wait_for_status(command: str, name: str, status: str = "available") -> None:
        assert wait_until(TIMEOUT_S, lambda: f" {status} " in run(command, name)), run(
            command, name
        )

    volume_type = create("type-create", "fast", "--description", "limited")
    run("type-key", volume_type, "set", "ringstack:retention_s=60")
    assert "ringstack:retention_s" in run("extra-specs-list")
    qos = create("qos-create", "slow", "consumer=front-end", "total_iops_sec=500")
    run("qos-associate", qos, volume_type)
    assert "fast" in run("qos-get-association", qos)
    volume = create(
        "create", "--name", "cc", "--volume-type", "fast", "--metadata", "a=b", "--", "1"
    )
    wait_for_status("show", volume)
    run("extend", volume, "2")
    wait_for_status("show", volume)
    run("metadata", volume, "set", "c=d")
    assert "| c " in run("metadata-show", volume)
    snapshot = create("snapshot-create", volume, "--name", "moment")
    wait_for_status("snapshot-show", snapshot)
    clone = create("create", "--snapshot-id", snapshot, "--name", "clone", "2")
    wait_for_status("show", clone)
    run("revert-to-snapshot", snapshot)
    wait_for_status("show", volume)
    backup = create("backup-create", volume, "--name", "kept")
    wait_for_status("backup-show", backup)
    run("backup-restore", backup, "--volume", clone)
    wait_for_status("show", clone)
    transfer = run("transfer-create", clone)
    values = {
        line.split()[1]: line.split()[3] for line in transfer.splitlines() if line.count("|") == 3
    }
    run("transfer-accept", values["id"], values["auth_key"])
    group = create("group-create", "default_cgsnapshot_type", "fast", "--name", "pair")
    wait_for_status("group-show", group)
    run("group-update", group, "--add-volumes", volume)
    wait_for_status("group-show", group)
    group_snapshot = create("group-snapshot-create", group, "--name", "cut")
    wait_for_status("group-snapshot-show", group_snapshot)
    run("group-snapshot-delete", group_snapshot)
    assert wait_until(TIMEOUT_S, lambda: group_snapshot not in run("group-snapshot-list"))
    run("group-update", group, "--remove-volumes", volume)
    wait_for_status("group-show", group)
    run("group-delete", group)
    run("backup-delete", backup)
    run("snapshot-delete", snapshot)
    assert wait_until(TIMEOUT_S, lambda: snapshot not in run("snapshot-list"))
    run("delete", volume, clone)
    assert wait_until(TIMEOUT_S, lambda: not {volume, clone} & set(run("list").split()))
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
    wait_until(5, lambda: sdk.image.get_image(image.id).checksum)
    before = stored_bytes(blocks)
    volume = sdk.block_storage.create_volume(size=1, image_id=image.id, name="boot")
    assert wait_for_stable_status(sdk, "volume", volume.id) == "available"
    snapshot = sdk.block_storage.create_snapshot(volume_id=volume.id, name="pin")
    assert wait_for_stable_status(sdk, "snapshot", snapshot.id) == "available"
    clone = sdk.block_storage.create_volume(size=1, snapshot_id=snapshot.id)
    assert wait_for_stable_status(sdk, "volume", clone.id) == "available"
    image_id = sdk.block_storage.upload_volume_to_image(
        clone.id, "again", disk_format="raw", container_format="bare"
    )["image_id"]
    assert wait_until(TIMEOUT_S, lambda: sdk.image.get_image(image_id).status == "active")
    assert stored_bytes(blocks) - before < IMAGE_BYTES // 8
    assert download_range(sdk, image_id, 0, IMAGE_BYTES) == data
    zeros = bytes(IMAGE_BYTES)
    for start in range(IMAGE_BYTES, 1 << 30, IMAGE_BYTES):
        length = min(IMAGE_BYTES, (1 << 30) - start)
        assert download_range(sdk, image_id, start, length) == zeros[:length]


@pytest.mark.long
def test_restored_backup_matches_source_image(
    blocks: RunningCloud, sdk: Connection, tmp_path: Path
) -> None:
    path = tmp_path / "small.raw"
    path.write_bytes(os.urandom(5 * MIB))
    image = sdk.create_image(
        "small", filename=str(path), disk_format="raw", container_format="bare", wait=True
    )
    volume = sdk.block_storage.create_volume(size=1, image_id=image.id)
    assert wait_for_stable_status(sdk, "volume", volume.id) == "available"
    backup = sdk.block_storage.create_backup(volume_id=volume.id, name="kept")
    assert wait_for_stable_status(sdk, "backup", backup.id) == "available"
    # Two chunks and the manifest.
    assert sdk.block_storage.get_backup(backup.id).object_count == 3
    sdk.block_storage.restore_backup(backup.id, name="back")
    restored = wait_until(TIMEOUT_S, lambda: sdk.block_storage.find_volume("back"))
    assert wait_for_stable_status(sdk, "volume", restored.id) == "available"
    image_id = sdk.block_storage.upload_volume_to_image(
        restored.id, "restored", disk_format="raw", container_format="bare"
    )["image_id"]
    assert wait_until(TIMEOUT_S, lambda: sdk.image.get_image(image_id).status == "active")
    assert download_range(sdk, image_id, 0, 5 * MIB) == path.read_bytes()


def run_random_operations(
    sdk: Connection, seed: int, stop: threading.Event, volume_ids: list[str], accepted: list[int]
) -> None:
    """Randomly create, snapshot, extend and delete volumes until `stop`, ignoring errors.

    Each operation that succeeds adds an entry to `accepted`.
    """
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
        else:
            accepted.append(choice)


@pytest.mark.long
def test_no_volume_stays_transitional_after_api_crashes(blocks: RunningCloud) -> None:
    """The API process gets SIGKILL five times under load.

    Every volume and snapshot must end up available, in error or deleted.
    """
    admin = connect_as_admin(blocks)
    admin.block_storage.update_quota_set(
        admin.current_project_id, volumes=1000, snapshots=1000, gigabytes=10_000
    )
    stop, volume_ids = threading.Event(), [list[str]() for _ in range(3)]
    connections = [connect_as_admin(blocks) for _ in volume_ids]
    accepted: list[int] = []
    workers = [
        threading.Thread(target=run_random_operations, args=(client, seed, stop, names, accepted))
        for seed, (client, names) in enumerate(zip(connections, volume_ids, strict=True))
    ]
    for worker in workers:
        worker.start()
    try:
        for _ in range(5):
            accepted.clear()
            assert wait_until(TIMEOUT_S, lambda: len(accepted) >= 30)
            kill(blocks.pid("apid"))
    finally:
        stop.set()
        for worker in workers:
            worker.join()

    def in_transition() -> list[str] | None:
        try:
            rows = [*admin.block_storage.volumes(), *admin.block_storage.snapshots()]
        except (SDKException, ClientException):
            return ["unknown"]
        return [f"{row.id} {row.status}" for row in rows if row.status not in STABLE_STATUSES]

    assert wait_until(TIMEOUT_S, lambda: not in_transition()), in_transition()
    rows = list(admin.block_storage.volumes())
    assert rows
    assert {row.status for row in rows} == {"available"}
    for connection in (admin, *connections):
        connection.close()
