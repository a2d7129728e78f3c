"""Tests that corruption is reported and never returned as data."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import pytest
import xxhash

from core.errors import Corrupt, Unavailable
from core.observability.damage import DAMAGE, REPORT_LIFETIME_S
from core.observability.metrics import Metrics
from ringstack.apid.operate.damage_checks import damage_findings
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.store.entry import CHECKSUM
from ringstack.services.telemetry.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support import virtual_time
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

A, B = "a0000000-0000-4000-8000-000000000000", "b0000000-0000-4000-8000-000000000000"
TIMES = [1, 5, 7]


async def store_with_points(env: FakeClockEnv, *, sealed: bool) -> MemoryStore:
    store = MemoryStore(env.wall_us, POLICIES)
    points = RingPoints(env, store)
    await points.write({metric_id: Incoming(TIMES, [1.5, 2.5, 3.5], 100) for metric_id in (A, B)})
    if sealed:
        await points.compactor.seal()
    return store


@pytest.mark.parametrize("kind", ["block/", "manifest"])
def test_corrupt_object_raises_an_error_that_names_it(kind: str) -> None:
    async def work() -> None:
        env = FakeClockEnv()
        store = await store_with_points(env, sealed=True)
        object_name, entry = next(
            item for item in store._objects.items() if item[0].name.startswith(kind)
        )
        for at in range(len(entry.body)):
            body = bytearray(entry.body)
            body[at] ^= 4
            store._objects[object_name] = entry._replace(body=bytes(body))
            with pytest.raises(Corrupt, match=object_name.name):
                await RingPoints(env, store).read([A, B])

    asyncio.run(work())


def test_corrupt_log_entry_is_logged_and_does_not_block_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def work() -> None:
        env = FakeClockEnv()
        store = await store_with_points(env, sealed=False)
        object_name, entry = next(
            item for item in store._objects.items() if item[0].name.startswith("log/")
        )
        store._objects[object_name] = entry._replace(body=entry.body[:-9] + b"?" + entry.body[-8:])
        points = RingPoints(env, store)
        await points.write({A: Incoming([9], [1.0], 100)})
        assert (await points.read([A, B]))[A].timestamps.tolist() == [9]

    with caplog.at_level(logging.ERROR):
        asyncio.run(work())
    assert "log/000000000001 is damaged" in caplog.text


def test_entry_from_a_newer_release_blocks_reads_and_sealing() -> None:
    """An older daemon would otherwise treat it as empty and seal blocks without it."""

    async def work() -> None:
        env = FakeClockEnv()
        store = await store_with_points(env, sealed=False)
        object_name, entry = next(
            item for item in store._objects.items() if item[0].name.startswith("log/")
        )
        body = b"RSMF" + entry.body[4:-8]
        newer = body + CHECKSUM.pack(xxhash.xxh3_64_intdigest(body))
        store._objects[object_name] = entry._replace(body=newer)
        points = RingPoints(env, store)
        for operation in (points.read([A]), points.compactor.seal()):
            with pytest.raises(Unavailable, match="newer release"):
                await operation
        store._objects[object_name] = entry
        assert (await RingPoints(env, store).read([A]))[A].timestamps.tolist() == TIMES

    asyncio.run(work())


@pytest.mark.parametrize("lost", ["manifest", "log/000000000001"])
def test_doctor_reports_a_damaged_manifest_and_a_missing_entry(
    lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DAMAGE, "_reported_s", {})

    async def work(world: Any) -> None:
        env = world.env()
        store = await store_with_points(env, sealed=False)
        await RingPoints(env, store).write({A: Incoming([9], [1.0], 100)})
        name, entry = next(item for item in store._objects.items() if item[0].name == lost)
        if lost == "manifest":
            store._objects[name] = entry._replace(body=entry.body[::-1])
        else:
            await store.delete_object(name)
        points = RingPoints(env, store)
        compaction = asyncio.create_task(points.compactor.run())
        await asyncio.sleep(1)
        compaction.cancel()
        (finding,) = damage_findings(Metrics(DAMAGE.samples).exposition().text())
        assert (finding.name, finding.good) == ("telemetry", lost != "manifest")
        if finding.good:
            assert (await points.read([A]))[A].timestamps.tolist() == [9]
        await asyncio.sleep(REPORT_LIFETIME_S)
        assert DAMAGE.samples() == []

    virtual_time.run(work)
