"""Tests that deletes on a full cluster free space quickly without breaking reads."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from core.errors import Full
from objectd.device import FULL_RESERVE_BYTES
from proxy import expirer
from store.capacity import LOW_SPACE_DELAY_S
from store.objects.reaper import DELAY_S
from store.record import ListQuery
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud
from tests.unit.store.store_operations import BODY, piece_count, store_with_real_delays


@pytest.mark.parametrize("full", [False, True])
def test_deleted_bodies_are_reaped_early_when_a_device_is_full(full: bool) -> None:
    """With free space, they stay for the full delay in case they are being read."""

    async def scenario(cloud: Cloud) -> None:
        store = store_with_real_delays(cloud, 0)
        await cloud.put("o", BODY, store=store)
        if full:
            cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
        await store.delete_object(object_name("o"))
        await asyncio.sleep(LOW_SPACE_DELAY_S / 2)
        assert piece_count(cloud) == 6
        await asyncio.sleep(2 * LOW_SPACE_DELAY_S)
        assert piece_count(cloud) == (0 if full else 6)
        await asyncio.sleep(DELAY_S)
        assert piece_count(cloud) == 0

    on_cloud(scenario)


def test_early_reaping_still_waits_for_readers() -> None:
    """The read started on another proxy long before the device became full."""

    async def scenario(cloud: Cloud) -> None:
        store, other = store_with_real_delays(cloud, 0), store_with_real_delays(cloud, 1)
        await cloud.put("o", BODY, store=store)
        stream = other.read(await other.get_object(object_name("o")))
        async with contextlib.aclosing(stream):  # type: ignore[type-var]
            first = await anext(aiter(stream))
            await asyncio.sleep(60)
            cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
            await store.delete_object(object_name("o"))
            await asyncio.sleep(5 * LOW_SPACE_DELAY_S)
            assert piece_count(cloud) == 6
            rest = [bytes(piece) async for piece in stream]
            assert bytes(first) + b"".join(rest) == BODY
        await asyncio.sleep(DELAY_S + LOW_SPACE_DELAY_S)
        assert piece_count(cloud) == 0

    on_cloud(scenario)


def test_stopped_proxys_pending_deletes_are_also_reaped_early() -> None:
    """Another proxy's expirer deletes them."""

    async def scenario(cloud: Cloud) -> None:
        store, other = store_with_real_delays(cloud, 0), store_with_real_delays(cloud, 1)
        links = cloud.cluster.proxies[1]._links
        assert links is not None
        await cloud.put("o", BODY, store=store)
        await store.delete_object(object_name("o"))
        await store.reaper.flush(2.0)
        cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
        running = asyncio.create_task(expirer.run_forever(links, other))
        await asyncio.sleep(60)
        running.cancel()
        assert piece_count(cloud) == 0

    on_cloud(scenario)


@pytest.mark.parametrize("with_room", [1, 2])
def test_name_stays_readable_after_an_overwrite_fails_as_full(
    with_room: int,
) -> None:
    """One replica accepted the overwrite, so a reader must resolve it, which needs a write."""

    async def scenario(cloud: Cloud) -> None:
        # Both bodies are stored inline in the register.
        old, new = b"old" * 2000, b"new" * 2000
        await cloud.put("o", old)
        for number in range(4):
            more_bytes = 2 * len(new) if number == with_room else -len(new)
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES + more_bytes)
        for name in ("o", "added"):
            with pytest.raises(Full):
                await cloud.put(name, new)
        read = [await cloud.get("o") for _ in range(4)]
        assert set(read) <= {old, new}
        # Reads never return to the old value.
        assert read == sorted(read, key=[old, new].index)
        listed = await cloud.store.list_objects(A, C, ListQuery())
        assert {row.name for row in listed.rows} >= {"o"}

    on_cloud(scenario)
