"""Tests that trims and snapshot deletions free space without further writes.

They use the production tuning.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from store.log_objects import ACCOUNT
from store.record import ListQuery
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.virtual_time import World, run
from volume.contract import Disk
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes, volumes_on
from volume.tuning import DEFAULT_TUNING, MIB

IDLE_S = 10


class Harness:
    """A volume engine on an in-memory store, with one volume named "volume"."""

    def __init__(self, world: World) -> None:
        env = world.env()
        self.store = MemoryStore(env.wall_us, POLICIES)
        self.volumes: StoreVolumes = volumes_on(env, self.store, MemoryKeys(env), DEFAULT_TUNING)

    async def filled_disk(self, size_mib: int) -> Disk:
        await self.volumes.create("volume", 1024 * MIB)
        disk = await self.volumes.attach("volume", "test")
        await fill(disk, size_mib, b"a")
        return disk

    async def stored_mib(self) -> int:
        page = await self.store.list_objects(ACCOUNT, "volume", ListQuery())
        return sum(row.summary.size for row in page.rows) // MIB


async def fill(disk: Disk, size_mib: int, byte: bytes) -> None:
    for offset in range(0, size_mib * MIB, MIB):
        await disk.write(offset, byte * MIB)
    await disk.flush()


def on_harness(scenario: Callable[[Harness], Awaitable[None]]) -> None:
    run(lambda world: scenario(Harness(world)))


@pytest.mark.parametrize("is_detached", [False, True])
@pytest.mark.parametrize("trimmed_mib", [16, 1020])
def test_a_trim_frees_space(trimmed_mib: int, is_detached: bool) -> None:
    async def scenario(harness: Harness) -> None:
        disk = await harness.filled_disk(20)
        await disk.zero(4 * MIB, trimmed_mib * MIB)
        await (disk.close() if is_detached else disk.flush())
        await asyncio.sleep(IDLE_S)
        assert await harness.stored_mib() <= 8  # The live data, and one partly dead object.
        await disk.close()
        disk = await harness.volumes.attach("volume", "test")
        assert await disk.read(0, 20 * MIB) == b"a" * 4 * MIB + bytes(16 * MIB)
        await disk.close()

    on_harness(scenario)


def test_scattered_trims_are_compacted_while_the_volume_is_idle() -> None:
    async def scenario(harness: Harness) -> None:
        disk = await harness.filled_disk(128)
        for offset in range(0, 128 * MIB, 4 * MIB):
            await disk.zero(offset + MIB, 3 * MIB)
        await disk.flush()
        await asyncio.sleep(IDLE_S)
        assert await harness.stored_mib() <= 32 + 32  # The live data and the tolerated garbage.
        for offset in range(0, 128 * MIB, 4 * MIB):
            assert await disk.read(offset, 4 * MIB) == b"a" * MIB + bytes(3 * MIB)
        await disk.close()

    on_harness(scenario)


@pytest.mark.parametrize("is_detached", [False, True])
def test_deleting_the_last_pin_of_old_data_frees_it(is_detached: bool) -> None:
    async def scenario(harness: Harness) -> None:
        disk = await harness.filled_disk(12)
        await harness.volumes.snapshot("volume", "snapshot")
        await harness.volumes.clone("clone", "volume", "snapshot")
        await fill(disk, 12, b"b")
        await (disk.close() if is_detached else asyncio.sleep(IDLE_S))

        await harness.volumes.drop_snapshot("volume", "snapshot")
        assert await harness.stored_mib() == 24
        clone = await harness.volumes.attach("clone", "test")
        assert await clone.read(0, 12 * MIB) == b"a" * 12 * MIB
        await clone.close()
        await harness.volumes.snapshot("volume", "second")
        await harness.volumes.delete("clone")
        assert await harness.stored_mib() == 12

        disk = await harness.volumes.attach("volume", "test") if is_detached else disk
        assert await disk.read(0, 12 * MIB) == b"b" * 12 * MIB
        await fill(disk, 12, b"c")
        await disk.close()
        assert await harness.stored_mib() == 24
        await harness.volumes.drop_snapshot("volume", "second")
        assert await harness.stored_mib() == 12

    on_harness(scenario)
