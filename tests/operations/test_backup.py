"""Backup and restore of real clouds, on SQLite and PostgreSQL."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import re
import shutil
import sqlite3
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from alembic import command

from authd.migrations import SCHEMA
from core.backup_status import read_status
from core.installation import Installation
from core.sql.database import Database
from core.sql.migration import config_of
from ringstack.database_snapshot import import_snapshot
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.noded.backup.contents import state_digest
from ringstack.noded.backup.snapshot import snapshot_postgresql
from tests.old_data import contents
from tests.support import tool_install
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.system.guests import wait_until
from tests.system.nodes import free_ports, join, nodes

pytestmark = [pytest.mark.slow, pytest.mark.long]

TIMEOUT_S = 300.0
BODY = random.Random(1).randbytes(1 << 20)
ENCRYPTION = {
    "plain": {},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "invoices"},
}
TEMPLATE = """
heat_template_version: 2018-08-31
resources:
  network: {type: OS::Neutron::Net}
  volume: {type: OS::Cinder::Volume, properties: {size: 1}}
"""
LISTINGS = (
    *("user", "project", "role assignment", "endpoint", "ec2 credentials", "container", "image"),
    *("volume", "volume type", "volume snapshot", "network", "subnet", "router", "port"),
    *("security group", "security group rule", "flavor", "server", "stack"),
)


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path / "data")
    yield running
    running.command("down", check=False)
    shutil.rmtree(running.data / "devices", ignore_errors=True)


def openstack(cloud: RunningCloud, words: str) -> str:
    return cloud.run("openstack", *words.split()).stdout


def listings(cloud: RunningCloud) -> dict[str, list[str]]:
    return {
        kind: sorted(openstack(cloud, f"{kind} list -f value").splitlines()) for kind in LISTINGS
    }


def create_volume(cloud: RunningCloud, name: str, options: str = "") -> str:
    volume_id = openstack(cloud, f"volume create --size 1 {options} {name} -f value -c id").strip()
    contents.admin_client(cloud.env).until(f"/volume/v3/volumes/{volume_id}", "volume", "available")
    return volume_id


def use_volume(cloud: RunningCloud, name: str, operation: str) -> None:
    """Write a pattern to a volume, or verify the pattern with `operation` "read"."""
    uri = cloud.run("ringstack", "volume", "export", name, "--data", cloud.data).stdout.strip()
    cloud.run("qemu-io", "-f", "raw", "-c", f"{operation} -P 0x5a 0 1M", uri)
    cloud.run("ringstack", "volume", "detach", name, "--data", cloud.data)


def save_key(cloud: RunningCloud) -> str:
    path = cloud.data.parent / "recovery.key"
    path.write_text(cloud.command("backup", "key"))
    return str(path)


def wait_for_scheduled_backup(cloud: RunningCloud) -> None:
    installation = Installation(cloud.data)
    wait_until(
        lambda: read_status(installation).state_digest == state_digest(installation), TIMEOUT_S
    )


def delete_all_but_devices(cloud: RunningCloud) -> None:
    for path in set(cloud.data.iterdir()) - {cloud.data / "devices"}:
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def error_of(cloud: RunningCloud, *arguments: str) -> str:
    words = [BIN / "ringstack", *arguments, "--data", cloud.data]
    result = subprocess.run(words, capture_output=True, text=True, check=False)
    assert result.returncode == 1, result.stdout + result.stderr
    return result.stdout + result.stderr


def status_of(url: str, token: str, method: str = "GET") -> int:
    request = urllib.request.Request(url, headers={"X-Auth-Token": token}, method=method)
    try:
        with urllib.request.urlopen(request) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def rows_of(url: str, path: Path) -> dict[str, list[str]]:
    """Return the rows and sequences of a PostgreSQL database."""
    asyncio.run(snapshot_postgresql(url, path))
    with contextlib.closing(sqlite3.connect(path)) as db:
        tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master")]
        return {name: sorted(map(repr, db.execute(f"SELECT * FROM {name}"))) for name in tables}


def test_postgresql_cloud_is_restored_from_its_devices_and_the_recovery_key(
    cloud: RunningCloud, postgres: PostgresServer, tmp_path: Path
) -> None:
    """All listings are equal, the old S3 keys work, and encrypted data reads back."""
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()

    started = cloud.up("--database", postgres.new_database(), guests=True)
    assert "backup key" in started
    openstack(cloud, "server create --image guest --flavor tiny --network private --wait web")
    keys = json.loads(openstack(cloud, "ec2 credentials create -f json"))
    user_keys = {"AWS_ACCESS_KEY_ID": keys["access"], "AWS_SECRET_ACCESS_KEY": keys["secret"]}
    clients = [contents.s3(cloud.env), contents.s3(cloud.env | user_keys)]
    cloud.command("encryption-key", "create", "invoices")
    clients[0].create_bucket(Bucket="files")
    for name, options in ENCRYPTION.items():
        clients[1].put_object(Bucket="files", Key=name, Body=BODY, **options)
    openstack(
        cloud,
        "volume type create --encryption-provider luks --encryption-cipher aes-xts-plain64 "
        "--encryption-key-size 256 --encryption-control-location back-end sealed",
    )
    create_volume(cloud, "secret", "--type sealed")
    use_volume(cloud, "secret", "write")
    (tmp_path / "stack.yaml").write_text(TEMPLATE)
    openstack(cloud, "stack create --wait -t stack.yaml shop")
    before = listings(cloud)
    key_file = save_key(cloud)
    wait_for_scheduled_backup(cloud)
    assert "intact" in cloud.command("backup", "verify", "--key-file", key_file)
    assert "is running" in error_of(cloud, "backup", "restore", "--key-file", key_file)
    logs = b"".join(path.read_bytes() for path in (cloud.data / "logs").rglob("*.*"))
    assert b"AGE-SECRET-KEY" not in logs + started.encode()
    cloud.down()
    delete_all_but_devices(cloud)

    assert "is not empty" in error_of(cloud, "backup", "restore", "--key-file", key_file)
    assert [path.name for path in cloud.data.iterdir()] == ["devices"]
    cloud.command(
        "backup", "restore", "--key-file", key_file, "--database", postgres.new_database()
    )
    assert "volumes, snapshots and images agree" in cloud.command("up", "--detach")

    def guest_has_booted() -> bool:
        log = cloud.run("openstack", "console", "log", "show", "web", check=False).stdout
        return "s: ready" in log

    wait_until(guest_has_booted, TIMEOUT_S)
    assert listings(cloud) == before
    for client in clients:
        for name in ENCRYPTION:
            assert client.get_object(Bucket="files", Key=name)["Body"].read() == BODY
    use_volume(cloud, "secret", "read")
    assert "all agree" in cloud.command("check", "cloud")
    # These commands insert rows with serial numbers.
    openstack(cloud, "user create --password a-new-password carol")
    openstack(cloud, "user delete carol")
    assert "clean" in cloud.command("fsck")


def test_restore_loses_nothing_that_is_newer_than_the_archive(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """The ring, a volume and a rotated key are newer. The devices were not closed cleanly."""
    cloud.up("--devices", "3")
    key_file = save_key(cloud)
    create_volume(cloud, "deleted")
    token = openstack(cloud, "token issue -f value -c id").strip()
    wait_for_scheduled_backup(cloud)
    cloud.command("backup", "create", "--output", str(tmp_path / "old.age"))
    assert "copy outside the cloud is" in cloud.command("doctor", check=False)
    for path in ("", "/archives"):
        for method in ("GET", "DELETE"):
            url = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/.backups{path}"
            assert status_of(url, token, method) in {403, 404}
    openstack(cloud, f"token revoke {token}")
    openstack(cloud, "volume delete deleted")
    newer_volume = create_volume(cloud, "newer")
    use_volume(cloud, "newer", "write")
    (tmp_path / "image").write_bytes(BODY)
    openstack(cloud, "image create --file image newer")
    cloud.command("ring", "add", "--path", str(cloud.data / "devices" / "d3"))
    cloud.command("ring", "apply")
    epoch = json.loads(cloud.command("ring", "status", "--json"))["epoch"]
    cloud.command("encryption-key", "rotate")
    s3 = contents.s3(cloud.env)
    s3.create_bucket(Bucket="files")
    s3.put_object(Bucket="files", Key="newer", Body=BODY, ServerSideEncryption="AES256")
    wait_for_scheduled_backup(cloud)
    assert "lacks a newer key" in cloud.command("doctor", check=False)
    for _ in range(2):
        cloud.command("sweep")
    archives = json.loads(cloud.command("backup", "list", "--json"))
    assert len(archives) >= 2
    cloud.kill_everything()
    delete_all_but_devices(cloud)

    assert json.loads(cloud.command("backup", "list", "--json")) == archives
    assert "intact" in cloud.command("backup", "verify", "--key-file", key_file)
    cloud.command("backup", "restore", str(tmp_path / "old.age"), "--key-file", key_file)
    started = cloud.command("up", "--detach")
    assert f"orphaned-volume-data: the ring stores volume {newer_volume}" in started
    assert "volume-without-data: volume deleted" in started
    assert json.loads(cloud.command("ring", "status", "--json"))["epoch"] == epoch
    assert s3.get_object(Bucket="files", Key="newer")["Body"].read() == BODY
    assert status_of(f"{cloud.env['OS_AUTH_URL']}/auth/projects", token) == 401
    assert "was restored" in cloud.command("doctor", check=False)
    assert newer_volume in cloud.command("check", "cloud", "--repair", check=False)
    assert "was restored" not in cloud.command("doctor", check=False)
    manage = cloud.command("backup", "adopt-volume", newer_volume)
    cloud.run(*manage.replace("NAME", "newer").split())
    use_volume(cloud, "newer", "read")
    (image_id,) = re.findall(r"stores volume (image-\S+)", started)
    cloud.command("backup", "export-image", image_id, "--output", str(tmp_path / "exported"))
    assert (tmp_path / "exported").read_bytes() == BODY


def test_primary_node_is_restored_with_an_archive_from_another_node(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """The other node joined after the backup, and must be stopped during the restore."""
    cloud.up("--devices", "2", "--name", "alpha", "--cluster-listen", f"127.0.0.1:{free_ports()}")
    key_file, archive = save_key(cloud), str(tmp_path / "cloud.age")
    wait_for_scheduled_backup(cloud)
    beta = join(cloud, tmp_path / "beta", "beta", "--zone", "2")
    try:
        beta.command("backup", "download", "--output", archive)
        wait_until(lambda: b"beta" in (cloud.data / "devices/d0/roster.json").read_bytes())
        cloud.down()
        delete_all_but_devices(cloud)
        restore = ("backup", "restore", archive, "--key-file", key_file)
        assert "these nodes are running: beta" in error_of(cloud, *restore)
        beta.down()
        cloud.command(*restore)
        cloud.command("up", "--detach")
        beta.command("up", "--detach")
        wait_until(lambda: [row["up"] for row in nodes(cloud).values()] == [True, True])
        wait_until(lambda: beta.run("swift", "stat", check=False).returncode == 0)
    finally:
        beta.command("down", check=False)


def test_primary_node_is_restored_without_its_devices(cloud: RunningCloud, tmp_path: Path) -> None:
    """The other nodes serve the data, and refill the replaced devices."""
    cloud.up("--devices", "3", "--name", "alpha", "--cluster-listen", f"127.0.0.1:{free_ports()}")
    with contextlib.ExitStack() as stack:
        others = []
        for zone, name in (("2", "beta"), ("3", "gamma")):
            others.append(join(cloud, tmp_path / name, name, "--zone", zone))
            stack.callback(others[-1].command, "down", check=False)
        cloud.command("ring", "apply")
        s3 = contents.s3(cloud.env)
        s3.create_bucket(Bucket="files")
        s3.put_object(Bucket="files", Key="one", Body=BODY, ServerSideEncryption="AES256")
        key_file, archive = save_key(cloud), str(tmp_path / "cloud.age")
        cloud.command("backup", "create", "--output", archive)
        for node in (cloud, *others):
            node.down()
        shutil.rmtree(cloud.data)
        restore = ("backup", "restore", archive, "--key-file", key_file)
        cloud.command(*restore, "--allow-missing-devices")
        for node in (*others, cloud):
            node.command("up", "--detach")
        assert s3.get_object(Bucket="files", Key="one")["Body"].read() == BODY
        for device in ("alpha-d0", "alpha-d1", "alpha-d2"):
            cloud.command("ring", "replace", device)
        cloud.command("ring", "apply")
        wait_until(lambda: "clean" in cloud.command("fsck", check=False).split(), TIMEOUT_S)


def test_postgresql_snapshot_of_an_older_revision_is_imported_unchanged(
    postgres: PostgresServer, tmp_path: Path
) -> None:
    """A sequence keeps its position, although the rows with the last numbers were deleted."""
    source, target = postgres.new_database(), postgres.new_database()

    async def fill() -> None:
        database = Database(source)
        async with database.alter() as db:
            await db.run_sync(lambda c: command.upgrade(config_of(c, SCHEMA), "0001"))
            await db.exec_driver_sql("SELECT setval('identity_revocation_number_seq', 77)")
        await database.close()

    asyncio.run(fill())
    rows = rows_of(source, tmp_path / "source.sqlite")
    assert rows["archive_sequence"] == [repr(("identity_revocation", "number", 77))]
    asyncio.run(import_snapshot(tmp_path / "source.sqlite", target))
    assert rows_of(target, tmp_path / "target.sqlite") == rows
