"""The move from a large MinIO that is being written, with an importer that is killed."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ringstack.object_client.clients import S3Client
from store.concurrent import map_concurrently
from tests.api.migration.stores import AWKWARD, Minio, Service, put_multipart, statement, versions
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.long
KEYS = int(os.environ.get("IMPORT_TEST_KEYS", "100000"))
KILLS = 10
DELTA = """
import os, deltalake, pyarrow
os.environ["AWS_ALLOW_HTTP"] = "true"
deltalake.write_deltalake("s3://lake/t", pyarrow.table({"n": [1, 2]}), mode="append")
print(deltalake.DeltaTable("s3://lake/t").to_pyarrow_table()["n"].to_pylist(), flush=True)
os._exit(0)  # Arrow's threads can abort an orderly exit.
"""


def key_of(number: int) -> str:
    return f"{number % 97}/{AWKWARD[number % len(AWKWARD)]}-{number}"


async def fill(service: Service, bucket: str, count: int, size: int) -> None:
    async with S3Client(*service[:3], "us-east-1") as s3:

        async def put_all(numbers) -> None:
            for number in numbers:
                (await s3.put(bucket, key_of(number), os.urandom(size))).expect()

        await map_concurrently([iter(range(count))] * 16, put_all, concurrency=16)


def rclone(cloud: RunningCloud, minio: Minio, *arguments: str) -> None:
    variables = [
        f"RCLONE_CONFIG_{remote}_{name}={value}"
        for remote, service in (("OLD", minio.service), ("NEW", Service.of(cloud)))
        for name, value in zip(
            ("TYPE", "PROVIDER", "ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"),
            ("s3", "Minio", *service[:3]),
            strict=True,
        )
    ]
    tool_install.run(
        "env", "-u", "AWS_CA_BUNDLE", *variables, Path(sys.executable).parent / "rclone", *arguments
    )


def keep_writing(service: Service, stop: threading.Event) -> None:
    s3, choose = service.client(), random.Random(1)
    while not stop.wait(0.1):
        target = {"Bucket": choose.choice(("big", "plain")), "Key": key_of(choose.randrange(300))}
        s3.put_object(**target, Body=choose.randbytes(20_000), Tagging="a=b")
        if choose.random() < 0.3:
            s3.delete_object(**target)


def test_a_busy_minio_moves_through_ten_kills(
    cloud: RunningCloud, minio: Minio, tmp_path: Path
) -> None:
    old, new = minio.service, Service.of(cloud)
    restic = tool_install.program("restic", "restic")
    python = (
        tool_install.environment(tool_install.PROGRAMS / "delta", "deltalake", "pyarrow") / "python"
    )

    def as_user(
        name: str, service: Service, *command: str | Path, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        variables = (
            *(f"AWS_ACCESS_KEY_ID={name}", f"AWS_SECRET_ACCESS_KEY={name}-secret"),
            *(f"AWS_ENDPOINT_URL={service.url}", f"AWS_ENDPOINT_URL_S3={service.url}"),
            *(f"RESTIC_REPOSITORY=s3:{service.url}/backups", "RESTIC_PASSWORD=p"),
        )
        return cloud.run("env", *variables, *command, check=check)

    minio.mc("mb", "--with-lock", "m/big")
    minio.mc("mb", "m/plain", "m/backups", "m/lake")
    minio.add_user("backup", statement("Allow", "*", "backups/*"))
    minio.add_user("analyst", statement("Allow", "GetObject PutObject ListBucket", "lake/*"))
    minio.add_user(
        "reader", statement("Allow", "GetObject ListBucket", "*"), statement("Deny", "*", "lake/*")
    )
    as_user("backup", old, restic, "init")
    as_user("backup", old, restic, "backup", Path(__file__).parents[1])
    as_user("analyst", old, python, "-c", DELTA)
    for count in (KEYS, KEYS // 50):
        asyncio.run(fill(old, "big", count, 700))
    for number in range(4):
        put_multipart(old.client(), "big", f"{number}/parts")
    minio.mc("retention", "set", "compliance", "1d", "m/big/0/parts")
    minio.mc("legalhold", "set", "m/big/1/parts")

    arguments, stop = (
        ("backups", "lake", "plain", "big", "--iam", minio.export()),
        threading.Event(),
    )
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(keep_writing, old, stop)
        try:
            for number in range(KILLS):
                with old.command(cloud, "import", "s3", old.url, *arguments) as importer:
                    # Half of the kills interrupt the transfers of the large bucket.
                    lines = iter(importer.stdout)
                    if number % 2:
                        next(
                            line
                            for line in lines
                            if line.startswith("big: ")
                            and "listing" not in line
                            and " 0 B" not in line
                        )
                    else:
                        next(line for line in lines if line.startswith("lake: "))
                        stop.wait(number / 10)
                    importer.kill()
            with old.command(cloud, "import", "s3", old.url, *arguments) as importer:
                print(importer.communicate()[0][-600:])
        finally:
            stop.set()
        writer.result()
    started_s = time.monotonic()
    print(old.import_into(cloud, *arguments, "--delete")[-600:])
    print(f"The last run took {time.monotonic() - started_s:.0f} s.")

    for bucket in ("big", "plain"):
        assert versions(new.client(), bucket) == versions(old.client(), bucket)
        assert "Uploads" not in new.client().list_multipart_uploads(Bucket=bucket)
        rclone(cloud, minio, "check", "--download", "--fast-list", f"old:{bucket}", f"new:{bucket}")
    # The AWS CLI cannot compare two endpoints, so a directory stands between them.
    as_user("reader", old, "aws", "s3", "sync", "s3://big/1/", tmp_path / "mirror")
    pair = "s3://big/1/", tmp_path / "mirror"
    assert not as_user("reader", new, "aws", "s3", "sync", "--dryrun", "--delete", *pair).stdout
    assert new.client().head_object(Bucket="big", Key="0/parts")["ObjectLockMode"] == "COMPLIANCE"
    as_user("backup", new, restic, "--no-cache", "check", "--read-data")
    assert as_user("analyst", new, python, "-c", DELTA).stdout.strip() == "[1, 2, 1, 2]"
    for name in ("reader", "backup"):
        assert (
            "AccessDenied" in as_user(name, new, "aws", "s3", "ls", "s3://lake", check=False).stderr
        )


@pytest.mark.parametrize(("count", "size"), [(5000, 4096), (60, 16 << 20)])
def test_the_import_is_as_fast_as_rclone(
    cloud: RunningCloud, minio: Minio, count: int, size: int
) -> None:
    bucket = f"speed-{count}"
    minio.mc("mb", f"m/{bucket}")
    asyncio.run(fill(minio.service, bucket, count, size))
    started_s = time.monotonic()
    minio.service.import_into(cloud, bucket)
    import_s = time.monotonic() - started_s
    rclone(cloud, minio, "copy", f"old:{bucket}", f"new:{bucket}-rclone")
    rclone_s = time.monotonic() - started_s - import_s
    print(f"{count} objects of {size} bytes: import {import_s:.1f} s, rclone {rclone_s:.1f} s")
    assert import_s <= rclone_s
