"""Backups of all data of real clouds, as docs/operations/disaster-recovery.md describes them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pyrage
import pytest

from bench.peers.s3 import MinioPeer
from core.backup_status import REPOSITORY, read_status
from core.errors import NotFound, Unavailable
from core.installation import Installation
from core.settings.backup import BackupSettings
from ringstack.backup.adopt import open_volumes
from ringstack.noded.backup.targets import open_target
from tests.old_data import contents
from tests.old_data.make import populate
from tests.operations.repository_clouds import (
    Harness,
    failure,
    fill_vault,
    running_harness,
    versions_of,
)
from tests.sim.backup_harness import MemoryTarget
from tests.support import tool_install
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.small_disk import fill, small_disk
from tests.system.guests import wait_until
from tests.system.nodes import free_ports, join

pytestmark = [pytest.mark.slow, pytest.mark.long]
MIB = 1 << 20


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    with running_harness(tmp_path) as running:
        yield running


def client(service: str, url: str, access_key: str, secret_key: str) -> Any:
    return boto3.Session(access_key, secret_key, region_name="us-east-1").client(
        service, endpoint_url=url
    )


def aws(cloud: RunningCloud, service: str) -> Any:
    names = "ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"
    return client(service, *(cloud.env[f"AWS_{name}"] for name in names))


@pytest.mark.parametrize("kind", ["memory", "directory", "minio"])
def test_targets_have_the_same_contract(kind: str, tmp_path: Path) -> None:
    async def check(target: Any) -> None:
        sizes = {f"{number % 3}/{number}": number for number in range(1003)}
        for name, size in sizes.items():
            await target.put(f"packs/{name}", bytes(size))
        await target.put("packs2/file", b"abcdef")
        assert {k: v async for page in target.files("packs/") for k, v in page.items()} == sizes
        assert not any([page async for page in target.files("absent/")])
        parts = [await target.get("packs2/file", *part) for part in ((), (1, 2), (4, 9), (7, 1))]
        assert parts == [b"abcdef", b"bc", b"ef", b""]
        for _ in range(2):
            await target.delete("packs2/file")
        with pytest.raises(NotFound):
            await target.get("packs2/file")

    with contextlib.ExitStack() as stack:
        settings = BackupSettings(repository=str(tmp_path))
        if kind == "minio":
            tool_install.program(MinioPeer.program, MinioPeer.package)
            minio = stack.enter_context(MinioPeer(tmp_path / "minio"))
            client("s3", minio.url, minio.access_key, minio.secret_key).create_bucket(Bucket="far")
            keys = {"s3_access_key": minio.access_key, "s3_secret_key": minio.secret_key}
            settings = BackupSettings(repository=f"{minio.url}/far/a/b", **keys)
        asyncio.run(check(MemoryTarget() if kind == "memory" else open_target(settings)))


def test_directory_target_detects_an_unmounted_file_system(tmp_path: Path) -> None:
    (root := tmp_path / "nas").mkdir()
    asyncio.run((target := open_target(BackupSettings(repository=str(root)))).put("a/b", b""))
    root.rename(tmp_path / "unmounted")
    root.mkdir()
    with pytest.raises(Unavailable, match="unmounted or replaced"):
        asyncio.run(target.put("a/c", b""))


def test_scheduled_backup_needs_no_deletion_and_keeps_its_bandwidth(harness: Harness) -> None:
    (far := harness.machine("far")).up()
    aws(far, "s3").create_bucket(Bucket="far", ObjectLockEnabledForBucket=True)
    (iam := aws(far, "iam")).create_user(UserName="writer")
    allow = {"Effect": "Allow", "Action": ["s3:PutObject", "s3:GetObject", "s3:ListBucket"]}
    policy = {"Version": "2012-10-17", "Statement": [allow | {"Resource": "*"}]}
    iam.put_user_policy(UserName="writer", PolicyName="append", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="writer")["AccessKey"]
    cloud = harness.start(
        repository=f"{far.env['AWS_ENDPOINT_URL']}/far",
        s3_access_key=key["AccessKeyId"],
        s3_secret_key=key["SecretAccessKey"],
        interval_hours=24,
        bandwidth_mbit_s=8,
    )
    wait_until(lambda: REPOSITORY in read_status(Installation(cloud.data)).copies, 300)
    assert "and all objects, volumes" in cloud.command("doctor", check=False)
    (s3 := aws(cloud, "s3")).create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="large", Body=os.urandom(20_000_000))
    started_s = time.monotonic()
    cloud.command("backup", "create")
    assert time.monotonic() - started_s > 20
    assert "AccessDenied" in failure(cloud, "backup", "prune")
    assert "is intact" in cloud.command("backup", "verify", "--sample", "50")
    far.down()
    assert "cannot be reached" in failure(cloud, "backup", "create")
    assert "(repository) failed" in failure(cloud, "doctor")


def test_rehearsal_on_three_nodes_has_no_outside_effect_until_it_is_confirmed(
    harness: Harness,
) -> None:
    harness.original.configure({"queue.delivery_allow": ["127.0.0.1/32"]})
    original = harness.start("--devices", "6", "--tls")
    for cloud in harness.clouds:  # Local clients may use plain HTTP.
        cloud.env["AWS_ENDPOINT_URL"] = cloud.env["AWS_ENDPOINT_URL"].replace("https", "http")
    fill_vault(s3 := aws(original, "s3"))
    s3.put_object(Bucket="vault", Key="large", Body=os.urandom(9 * MIB))
    original.command("backup", "create")
    files = set(harness.repository.rglob("*"))

    first = harness.machine("first", initial_devices=2, cluster_listen=f"127.0.0.1:{free_ports()}")
    first.command(*harness.restore, "--no-data")
    assert "Only storage" in first.up()
    harness.clouds += [join(first, harness.root / name, name) for name in ("second", "third")]
    assert "storage policy" not in first.command(*harness.restore)
    for node in (nodes := harness.clouds[1:]):
        node.down()
        file = node.data / "ringstack.toml"  # Configuration management replaces the file.
        file.write_text(re.sub(r"(?m)^recovery = .*", "", file.read_text()))
        node.up()
        assert node.env["AWS_ENDPOINT_URL"].startswith("https")
        node.env["AWS_ENDPOINT_URL"] = node.env["AWS_ENDPOINT_URL"].replace("https", "http")
    assert versions_of(aws(nodes[2], "s3"), "vault") == versions_of(s3, "vault")
    first.command("fsck")
    catalog = first.run("openstack", "catalog", "list", "-f", "json").stdout
    assert original.env["OS_AUTH_URL"].split("/")[2] not in catalog

    with socket.create_server(("127.0.0.1", 0)) as webhook:
        topic = (sns := aws(nodes[1], "sns")).create_topic(Name="news")["TopicArn"]
        url = f"http://127.0.0.1:{webhook.getsockname()[1]}/"
        sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=url)
        for command in ("create", "prune"):
            assert "backup confirm" in failure(first, "backup", command)
        assert set(harness.repository.rglob("*")) == files
        original.command("backup", "create")
        webhook.settimeout(0)
        with pytest.raises(BlockingIOError):
            webhook.accept()
        first.command("backup", "confirm", "--yes")
        webhook.settimeout(120)
        webhook.accept()[0].close()
    nodes[2].down()
    sent = re.findall(r"([0-9,]+) bytes sent", first.command("backup", "create"))
    assert int(sent[0].replace(",", "")) < 2 * MIB
    assert "another cloud writes" in failure(original, "backup", "create")


def test_prefix_and_volume_return_under_new_names_and_exclusions_apply(harness: Harness) -> None:
    async def stored_ids() -> set[str]:
        async with open_volumes(Installation(cloud.data)) as volumes:
            return {volume.id for volume in await volumes.list_all()}

    async def read(volume_id: str, size: int) -> bytes:
        async with open_volumes(Installation(cloud.data)) as volumes:
            return bytes(await (await volumes.view(volume_id)).read(0, size))

    cloud = harness.start("--devices", "6", exclude=["admin/coded", "demo", "absent"])
    populate(cloud.env)
    fill_vault(s3 := aws(cloud, "s3"))
    openstack = lambda words: cloud.run("openstack", *words.split()).stdout.strip()  # noqa: E731
    volume_id = openstack("volume list -f value -c ID")
    openstack("role add --user admin --project demo member")
    scratch = openstack("--os-project-name demo volume create --size 1 scratch -f value -c id")
    openstack("volume create --size 1 blank")
    cloud.command("volume", "export", "blank")
    assert "absent in backup.exclude" in cloud.command("backup", "create")

    restore = ("backup", "restore-bucket", "vault/b/", "vault/again/")
    cloud.command(*restore)
    assert "--skip-existing" in failure(cloud, *restore)
    assert "skipped 2 keys" in cloud.command(*restore, "--skip-existing")
    assert versions_of(s3, "vault", "again/") == versions_of(s3, "vault", "b/")
    assert "no key in" in failure(cloud, "backup", "restore-bucket", "vault/typo", "other")
    assert "omitted" in failure(cloud, "backup", "restore-bucket", "coded", "other")
    assert "omitted" in failure(cloud, "backup", "restore-volume", "scratch", "other")
    before, disk = asyncio.run(stored_ids()), contents.disk_contents()
    cloud.command("backup", "restore-volume", volume_id, "again")
    (new_id,) = asyncio.run(stored_ids()) - before
    assert asyncio.run(read(new_id, len(disk))) == disk
    assert openstack("volume show again -f value -c status") == "available"
    cloud.command("backup", "restore-volume", "blank", "blank-again")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [deny | {"Resource": "arn:aws:s3:::vault/b/*"}]}
    s3.put_bucket_policy(Bucket="vault", Policy=json.dumps(policy))
    assert "could expose" in failure(cloud, *restore[:3], "vault/public/")

    cloud.command("backup", "create", "--output", archive := str(harness.root / "archive"))
    cloud.down()
    (cloud := harness.machine("restored")).command(*harness.restore)
    cloud.up()
    assert aws(cloud, "s3").list_objects_v2(Bucket="coded")["KeyCount"] == 0
    assert openstack(f"volume show {scratch} -f value -c status") == "error"
    openstack(f"volume delete {scratch}")
    assert openstack("volume show blank -f value -c status") == "available"
    cloud.command("fsck")

    cloud.down()
    (cloud := harness.machine("without-data")).command(*harness.restore, "--archive", archive)
    cloud.up()
    (s3 := aws(cloud, "s3")).create_bucket(Bucket="vault")
    s3.put_object(Bucket="vault", Key="new", Body=b"new", ServerSideEncryption="AES256")
    assert set(openstack("volume list -f value -c Status").split()) == {"error"}
    assert set(openstack("image list -f value -c Status").split()) == {"deactivated"}


def test_bad_keys_disks_and_packs_give_clear_errors(harness: Harness) -> None:
    tool_install.require_root("mount a small disk")
    cloud, body = harness.start(), os.urandom(4 * MIB)
    (s3 := aws(cloud, "s3")).create_bucket(Bucket="photos")
    for key in "ab":
        s3.put_object(Bucket="photos", Key=key, Body=body)
    cloud.command("backup", "create")
    harness.repository.rename(harness.root / "unmounted")
    assert "create or mount it" in failure(cloud, "backup", "create")
    with small_disk(harness.repository, 16) as disk:
        assert "lacks this cloud's earlier backups" in failure(cloud, "backup", "create")
        fill(disk, leave_bytes=MIB)
        assert "No space left" in failure(cloud, "backup", "create", "--new-repository")
    (harness.root / "unmounted").rename(harness.repository)

    (wrong := harness.root / "wrong").write_text(str(pyrage.x25519.Identity.generate()))
    restored = harness.machine("restored")
    assert "check the key" in failure(restored, *harness.restore, f"--key-file={wrong}")
    assert "already holds a cloud" in failure(cloud, *harness.restore)
    with max(harness.repository.rglob("*.data"), key=os.path.getsize).open("r+b") as pack:
        pack.seek(2 * MIB)
        pack.write(b"damage")
    (lost,) = re.findall("damaged: admin/photos/(.)", failure(restored, *harness.restore))
    assert "cloud is restored" in failure(restored, *harness.restore, "--accept-damage")
    assert "\nrecovery" not in (restored.data / "ringstack.toml").read_text()
    assert "backup confirm" in restored.up()
    intact = aws(restored, "s3").get_object(Bucket="photos", Key="ab".replace(lost, ""))
    assert intact["Body"].read() == body
    assert f"damaged: admin/photos/{lost}" in failure(cloud, "backup", "verify")
    for command in ("create", "prune", "verify"):
        cloud.command("backup", command)


def test_fifty_kills_damage_no_completed_backup(harness: Harness) -> None:
    rng, cloud, kills = random.Random(1), harness.start("--devices", "1"), []
    (s3 := aws(cloud, "s3")).create_bucket(Bucket="photos")
    expected: dict[str, Any] = {}

    def kill_until_done(target: RunningCloud, span_s: float, *words: str) -> str:
        """Kill a command after it has opened the index, at random times that grow."""
        lock = target.data / "backup/index.lock"
        command = [BIN / "ringstack", *words, "--data", target.data]
        while True:
            lock.unlink(missing_ok=True)
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as run:
                while not lock.exists() and run.poll() is None:
                    time.sleep(0.002)
                try:
                    output = run.communicate(timeout=rng.uniform(0, span_s := span_s * 1.6))[0]
                except subprocess.TimeoutExpired:
                    run.kill()
                    kills.append(words[1])
                    continue
            # The last kill may have come after the work was done.
            assert not run.returncode or re.search(b"already holds|there is no backup", output)
            return output.decode()

    while min(map(kills.count, ("create", "prune", "restore-cloud"))) < 12 or len(kills) < 50:
        for key in rng.sample(range(40), 25):
            s3.put_object(
                Bucket="photos", Key=str(key), Body=rng.randbytes(rng.choice((900, 3 * MIB)))
            )
        name = re.findall(r"stored backup (\S+)", kill_until_done(cloud, 0.3, "backup", "create"))[
            0
        ]
        expected[name] = versions_of(s3, "photos")
        listed = re.findall(r"(\S+)  repository", cloud.command("backup", "list"))
        kept = list(expected)[-2:]
        kill_until_done(
            cloud, 0.05, "backup", "prune", *(f"--forget={n}" for n in listed if n not in kept)
        )
        kill_until_done(cloud, 0.1, "backup", "prune")
        cloud.command("backup", "verify", name)
        restored = harness.machine(f"restored-{len(expected)}", initial_devices=1)
        kill_until_done(restored, 1.0, *harness.restore, "--backup", kept[0])
        restored.down()
        restored.up()
        assert versions_of(aws(restored, "s3"), "photos") == expected[kept[0]]
        restored.end()
