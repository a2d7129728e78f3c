"""Tests that a clone has its own history, which does not depend on the fate of its source."""

from __future__ import annotations

import asyncio

import pytest

from core.errors import Refused
from store.log_objects import ACCOUNT
from store.record import ListQuery
from tests.contract.volume_tuning import SMALL_TUNING
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.virtual_time import World, run
from volume.contract import BLOCK_BYTES
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes, volumes_on

RETENTION_S = 3600


async def contents_at(volumes: StoreVolumes, name: str, time_us: int) -> bytes:
    view = await volumes.view(name, time_us=time_us)
    contents = bytes(await view.read(0, view.size))
    await view.close()
    return contents


@pytest.mark.parametrize("seed", range(3))
def test_each_clone_in_a_chain_has_an_exact_history(seed: int) -> None:
    """Each volume is a larger clone of a past state of the previous one, which is then deleted."""

    async def scenario(world: World) -> None:
        env, rng = world.env(), world.rng
        store = MemoryStore(env.wall_us, POLICIES)
        volumes = volumes_on(env, store, MemoryKeys(env), SMALL_TUNING)
        await volumes.create("v0", 16 * BLOCK_BYTES, retention_s=RETENTION_S)
        model = bytearray(16 * BLOCK_BYTES)
        for generation in range(3):
            name, clone = f"v{generation}", f"v{generation + 1}"
            history = {env.wall_us(): bytes(model)}
            await asyncio.sleep(1)
            disk = await volumes.attach(name, "test")
            for _ in range(24):
                offset = rng.randrange(disk.size // BLOCK_BYTES - 2) * BLOCK_BYTES
                data = rng.randbytes(rng.randint(1, 3) * BLOCK_BYTES)
                await disk.write(offset, data, durable=True)
                model[offset : offset + len(data)] = data
                history[env.wall_us()] = bytes(model)
                await asyncio.sleep(1)
            await disk.close()
            for time_us, expected in history.items():
                assert await contents_at(volumes, name, time_us) == expected
            with pytest.raises(Refused, match="retention"):
                await contents_at(volumes, name, min(history) - 500_000)
            branch_us = rng.choice(list(history))
            model = bytearray(history[branch_us] + bytes(BLOCK_BYTES))
            await volumes.snapshot(name, "s", time_us=branch_us)
            await volumes.clone(clone, name, "s", size=len(model), retention_s=RETENTION_S)
            await volumes.drop_snapshot(name, "s")
            await volumes.delete(name)
        await volumes.delete("v3")
        assert not (await store.list_containers(ACCOUNT, ListQuery())).rows

    run(scenario, seed=seed)


@pytest.mark.parametrize("write_count", [2, 20])
def test_a_clone_includes_writes_that_a_faster_clock_dated(write_count: int) -> None:
    """With 20 writes, the faster clock also dates the clone's first checkpoint."""

    async def scenario(world: World) -> None:
        env = world.env()
        volumes = volumes_on(env, MemoryStore(env.wall_us, POLICIES), MemoryKeys(env), SMALL_TUNING)
        await volumes.create("source", BLOCK_BYTES)
        env.skew_us = 60_000_000
        disk = await volumes.attach("source", "test")
        for number in range(1, write_count + 1):
            await disk.write(0, bytes([number]) * BLOCK_BYTES, durable=True)
        await volumes.snapshot("source", "s")
        await disk.close()
        env.skew_us = 0
        await volumes.clone("clone", "source", "s", retention_s=RETENTION_S)
        await asyncio.sleep(1)
        assert (await contents_at(volumes, "clone", env.wall_us()))[0] == write_count

    run(scenario)


@pytest.mark.parametrize("is_limited_early", [True, False])
def test_limited_history_is_small_exact_and_uses_its_limit(is_limited_early: bool) -> None:
    """The writer enforces the limit alone, and another process enforces it on an idle volume."""
    limit_bytes = 200 * BLOCK_BYTES

    async def scenario(world: World) -> None:
        env, rng = world.env(), world.rng
        store = MemoryStore(env.wall_us, POLICIES)
        tuning = SMALL_TUNING._replace(kept_checkpoints=16 if is_limited_early else 64)
        volumes = volumes_on(env, store, MemoryKeys(env), tuning)
        await volumes.create("v", 16 * BLOCK_BYTES, retention_s=RETENTION_S)
        await volumes.limit_history("v", limit_bytes if is_limited_early else None)
        disk, model, history = await volumes.attach("v", "test"), bytearray(16 * BLOCK_BYTES), {}
        for _ in range(300):
            offset, data = rng.randrange(13) * BLOCK_BYTES, rng.randbytes(4 * BLOCK_BYTES)
            await disk.write(offset, data, durable=True)
            model[offset : offset + len(data)] = data
            history[env.wall_us()] = bytes(model)
            await asyncio.sleep(1)
        if not is_limited_early:
            await volumes.limit_history("v", limit_bytes)
        info = await volumes.describe("v")
        assert limit_bytes // 2 < info.history_bytes <= limit_bytes
        stored = (await store.count_container(ACCOUNT, "v")).bytes_used
        assert stored < 2 * limit_bytes
        for time_us, expected in list(history.items())[::5]:
            if time_us >= info.history_start_us:
                assert await contents_at(volumes, "v", time_us) == expected
            else:
                with pytest.raises(Refused, match="retention"):
                    await contents_at(volumes, "v", time_us)
        await disk.write(0, model[:BLOCK_BYTES], durable=True)
        await disk.maintenance.checkpoint()
        await disk.close()
        disk = await volumes.attach("v", "test")
        assert bytes(await disk.read(0, disk.size)) == model
        await disk.close()

    run(scenario)
