"""Shard merges in a real cloud: the cost of listing an aged bucket, and merges under kills."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import json
import statistics
import subprocess
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest

from core.installation import Installation
from core.real import RealEnv
from ringstack.object_client.clients import S3_PAGE_MAX, S3Client
from store.cluster_store import ClusterStore
from store.concurrent import map_concurrently
from store.connect import connect
from tests.support import load_clock
from tests.support.running_cloud import BIN, RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]

SHARD_ROWS = 200
KEYS = 200_000
KEPT = 10
CONNECTIONS = 32


@contextlib.asynccontextmanager
async def s3_of(data: Path, **settings: int) -> AsyncIterator[S3Client]:
    cloud = RunningCloud(data)
    try:
        cloud.up()
        cloud.down()
        cloud.configure(settings)
        cloud.up()
        names = ("ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "DEFAULT_REGION")
        async with S3Client(*(cloud.env[f"AWS_{name}"] for name in names)) as s3:
            yield s3
    finally:
        cloud.end()


async def fill(s3: S3Client, bucket: str, keys: Sequence[str]) -> None:
    async def put(key: str) -> None:
        (await s3.put(bucket, key, b"x")).expect()

    (await s3.create_container(bucket)).expect()
    for start in range(0, len(keys), S3_PAGE_MAX):
        await map_concurrently(keys[start : start + S3_PAGE_MAX], put, concurrency=CONNECTIONS)


async def post(s3: S3Client, method: str, bucket: str, resource: str, xml: str) -> None:
    digest = base64.b64encode(hashlib.md5(xml.encode(), usedforsecurity=False).digest()).decode()
    response = await s3.request(
        method, bucket, query={resource: ""}, body=xml.encode(), headers={"content-md5": digest}
    )
    assert (response.status, b"<Error>" in response.body) == (200, False), response.body


async def shard_count(data: Path, bucket: str, *, wait_for: int | None = None) -> int:
    """Return the number of a bucket's shards, once it is at most `wait_for` or after a timeout."""
    cluster = connect(Installation(data), RealEnv())
    account = Installation(data).secrets().account
    deadline_s = load_clock.now_s() + 60
    try:
        await cluster.wait_up(10.0)
        while True:
            record = await ClusterStore(cluster).get_container(account, bucket)
            if wait_for in {None, len(record.shards)} or load_clock.now_s() > deadline_s:
                return len(record.shards)
            await asyncio.sleep(0.1)
    finally:
        cluster.close()


def test_listing_costs_the_same_after_many_keys_have_passed(tmp_path: Path) -> None:
    keys = [f"log/{number:08}" for number in range(KEYS)]

    async def scenario() -> None:
        async with s3_of(tmp_path / "data", shard_rows=SHARD_ROWS) as s3:
            await fill(s3, "fresh", keys[-KEPT:])
            await fill(s3, "aged", keys)
            most = await shard_count(tmp_path / "data", "aged")
            assert most > KEYS // SHARD_ROWS
            deleted = keys[:-KEPT]
            for start in range(0, len(deleted), S3_PAGE_MAX):
                batch = deleted[start : start + S3_PAGE_MAX]
                objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in batch)
                await post(s3, "POST", "aged", "delete", f"<Delete>{objects}</Delete>")
            assert await shard_count(tmp_path / "data", "aged", wait_for=1) == 1

            samples: dict[str, list[float]] = {"aged": [], "fresh": []}
            for _ in range(101):
                for bucket, times in samples.items():
                    # The write invalidates every cached page.
                    (await s3.put(bucket, keys[-1], b"x")).expect()
                    began_s = time.perf_counter()
                    listed = await s3.list(bucket)
                    times.append(1000 * (time.perf_counter() - began_s))
                    assert [row.name for row in listed] == keys[-KEPT:]
            aged_ms, fresh_ms = map(statistics.median, samples.values())
            print(f"{most} shards merged; listing: aged {aged_ms:.2f} ms, new {fresh_ms:.2f} ms")
            assert aged_ms <= 2 * fresh_ms

    asyncio.run(scenario())


def test_shards_that_a_lifecycle_rule_empties_are_merged(tmp_path: Path) -> None:
    rule = "<Filter/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration>"

    async def scenario() -> None:
        async with s3_of(tmp_path / "data", shard_rows=8, lifecycle_day_s=2) as s3:
            await fill(s3, "logs", [f"log/{number:04}" for number in range(500)])
            assert await shard_count(tmp_path / "data", "logs") > 1
            xml = f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"
            await post(s3, "PUT", "logs", "lifecycle", xml)
            assert await shard_count(tmp_path / "data", "logs", wait_for=1) == 1

    asyncio.run(scenario())


def test_histories_are_linearizable_while_shards_split_and_merge_under_kills() -> None:
    options = ["--seconds", "90", "--clients", "8", "--nemesis", "kill,split", "--json"]
    result = subprocess.run(
        [BIN / "ringstack", "check", "linear", *options],
        capture_output=True,
        text=True,
        check=False,
        timeout=600,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    print(result.stdout)
    report = json.loads(result.stdout)
    assert report["verdict"] == "valid"
    assert min(report[f"faults: {kind}"] for kind in ("kill", "split", "merge")) >= 1
