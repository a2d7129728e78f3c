"""Adding and removing a device in a real cloud while clients read and write."""

from __future__ import annotations

import asyncio
import hashlib
import json
import random
from pathlib import Path
from typing import Any

import pytest

from ringstack.object_client.clients import S3Client
from tests.support.running_cloud import RunningCloud

BUCKET = "moving"
OBJECTS = 120


def body_of(number: int) -> bytes:
    return random.Random(number).randbytes(100 if number % 3 else 90_000)


def ring_command(cloud: RunningCloud, *arguments: str) -> str:
    return cloud.command("ring", *arguments)


def status(cloud: RunningCloud) -> dict[str, Any]:
    report: dict[str, Any] = json.loads(ring_command(cloud, "status", "--json"))
    return report


def s3(cloud: RunningCloud) -> S3Client:
    env = cloud.env
    return S3Client(
        env["AWS_ENDPOINT_URL"],
        env["AWS_ACCESS_KEY_ID"],
        env["AWS_SECRET_ACCESS_KEY"],
        env["AWS_DEFAULT_REGION"],
        resend=False,
    )


@pytest.mark.long
@pytest.mark.slow
def test_ring_change_under_load_loses_nothing(tmp_path: Path) -> None:
    """Every request succeeds, and all data ends up where the ring assigns it."""
    cloud = RunningCloud(tmp_path / "cloud")
    cloud.up()
    try:
        asyncio.run(_change_ring_under_load(cloud, tmp_path))
    finally:
        cloud.down()


async def _change_ring_under_load(cloud: RunningCloud, tmp_path: Path) -> None:
    async with s3(cloud) as client:
        (await client.create_container(BUCKET)).expect()
        for number in range(OBJECTS):
            (await client.put(BUCKET, f"o{number}", body_of(number))).expect()
    stop = asyncio.Event()
    load = [asyncio.create_task(_load(cloud, worker, stop)) for worker in range(3)]
    (tmp_path / "extra").mkdir()
    added = ring_command(cloud, "add", "--path", str(tmp_path / "extra"))
    assert "Staged device 4" in added
    plan = json.loads(ring_command(cloud, "plan", "--json"))
    assert plan["bytes"] > 0
    await asyncio.to_thread(ring_command, cloud, "apply")
    ring_command(cloud, "remove", "0")
    await asyncio.to_thread(ring_command, cloud, "apply")
    stop.set()
    requests = sum(await asyncio.gather(*load))
    assert requests > 20
    ring_status = status(cloud)
    assert not ring_status["moving"]
    assert ring_status["devices"] == 4
    async with s3(cloud) as client:
        for number in range(OBJECTS):
            response = (await client.get(BUCKET, f"o{number}")).expect()
            assert hashlib.md5(response.body).digest() == hashlib.md5(body_of(number)).digest()
    for _ in range(60):
        report = status(cloud)["health"]
        if report["replicated"]:
            return
        await asyncio.sleep(1)
    raise AssertionError(report)


async def _load(cloud: RunningCloud, worker: int, stop: asyncio.Event) -> int:
    """Write, read and delete this worker's own objects, checking every response."""
    count = 0
    async with s3(cloud) as client:
        while not stop.is_set():
            name, body = f"w{worker}-{count % 7}", b"%d/%d " % (worker, count) * 900
            (await client.put(BUCKET, name, body)).expect()
            response = (await client.get(BUCKET, name)).expect()
            assert response.body == body
            if count % 5 == 0:
                (await client.delete(BUCKET, name)).expect()
                assert (await client.get(BUCKET, name)).status == 404
            count += 3
    return count
