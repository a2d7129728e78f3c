"""Tests that volumes leave no unneeded objects and pass fsck and the sweep."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest
from msgspec.structs import replace

from core.errors import NotFound
from core.real import RealEnv
from ringstack.fsck.checker import Checker
from store.log_objects import ACCOUNT
from store.record import ListQuery
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.contract.volume_tuning import SMALL_TUNING
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES, LocalCluster
from tests.support.virtual_time import World, run
from tests.unit.store.repair.replicas import repair
from volume import removal
from volume.contract import BLOCK_BYTES
from volume.format.state import VolumeState, next_state
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes, volumes_on

B = BLOCK_BYTES


async def object_names(store, volume_id: str = "v") -> list[str]:
    page = await store.list_objects(ACCOUNT, volume_id, ListQuery())
    return [row.name for row in page.rows]


async def container_names(store) -> list[str]:
    return [row.name for row in (await store.list_containers(ACCOUNT, ListQuery())).rows]


def run_on_memory_store(scenario) -> None:
    env = RealEnv()
    store = MemoryStore(env.wall_us, POLICIES)
    asyncio.run(scenario(store, volumes_on(env, store, MemoryKeys(env), SMALL_TUNING)))


async def churn(volumes: StoreVolumes, writes: int, name: str = "v") -> bytearray:
    """Overwrite random ranges and return the volume's expected contents."""
    disk = await volumes.attach(name, "test")
    model = bytearray(await disk.read(0, disk.size))
    rng = random.Random(writes)
    for _ in range(writes):
        block, length = rng.randrange(100), rng.randrange(1, 20)
        data = rng.randbytes(length * B)
        await disk.write(block * B, data)
        model[block * B : block * B + len(data)] = data
        await asyncio.sleep(0)
    await disk.close()
    return model


def test_log_size_stays_proportional_to_live_data() -> None:
    """After many overwrites, the remaining garbage is within the fill ratio."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 128 * B)
        model = await churn(volumes, 400)
        await volumes.collect("v")
        info = await volumes.describe("v")
        live = sum(any(model[offset : offset + B]) for offset in range(0, len(model), B))
        assert info.stored_bytes <= live * B / SMALL_TUNING.full_ratio + 32 * B
        assert sum(name.startswith("log/") for name in await object_names(store)) < 60
        assert sum(name.startswith("map/") for name in await object_names(store)) < 30
        disk = await volumes.attach("v", "test")
        assert await disk.read(0, 128 * B) == model
        await disk.close()

    run_on_memory_store(scenario)


def test_snapshot_retains_its_data_until_deleted() -> None:
    """With a snapshot, a full overwrite doubles the stored size until it is deleted."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 128 * B)
        await churn(volumes, 100)
        await volumes.collect("v")
        without_snapshot = (await volumes.describe("v")).stored_bytes
        await volumes.snapshot("v", "s")
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"x" * 128 * B)
        await disk.close()
        await volumes.collect("v")
        assert (await volumes.describe("v")).stored_bytes > without_snapshot * 1.6
        await volumes.drop_snapshot("v", "s")
        await volumes.collect("v")
        await volumes.collect("v")
        assert (
            await volumes.describe("v")
        ).stored_bytes < 128 * B / SMALL_TUNING.full_ratio + 32 * B

    run_on_memory_store(scenario)


def test_deleted_volumes_leave_nothing() -> None:
    """A deleted parent is purged with its last clone, and then its own parent."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 128 * B)
        await churn(volumes, 50)
        await volumes.snapshot("v", "s")
        await volumes.clone("c1", "v", "s")
        await churn(volumes, 20, "c1")
        await volumes.snapshot("c1", "s")
        await volumes.clone("c2", "c1", "s")
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        await volumes.drop_snapshot("c1", "s")
        await volumes.delete("c1")
        assert sorted(await container_names(store)) == ["c1", "c2", "v"]
        await volumes.flatten("c2")
        assert await container_names(store) == ["c2"]
        await volumes.delete("c2")
        assert await container_names(store) == []

    run_on_memory_store(scenario)


def test_flattened_clone_needs_no_parent_checkpoint() -> None:
    """This includes leaves where the parent once had data and now has only holes."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 256 * B)
        await churn(volumes, 20)
        disk = await volumes.attach("v", "test")
        await disk.write(192 * B, b"x" * 64 * B, durable=True)
        await disk.zero(192 * B, 64 * B)
        data = bytes(await disk.read(0, disk.size))
        await disk.close()
        await volumes.collect("v")
        await volumes.snapshot("v", "s")
        await volumes.clone("c", "v", "s")
        await volumes.flatten("c")
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        assert await container_names(store) == ["c"]
        disk = await volumes.attach("c", "test")
        assert await disk.read(0, disk.size) == data
        await disk.close()

    run_on_memory_store(scenario)


def test_stalled_clone_of_a_purged_parent_fails_cleanly() -> None:
    """The clone stalls for hours while its parent is deleted, and leaves nothing."""

    async def work(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 128 * B)
        await churn(volumes, 20)
        await volumes.snapshot("v", "s")
        states = volumes._context.states
        hung, go = asyncio.Event(), asyncio.Event()

        class Late(type(states)):  # type: ignore[misc]
            async def add(self, state) -> None:
                hung.set()
                await go.wait()
                await super().add(state)

        slow = StoreVolumes(volumes._context._replace(states=Late(volumes._context.objects)))
        making = asyncio.create_task(slow.clone("c", "v", "s"))
        await hung.wait()
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        assert await container_names(store) == ["c", "v"]

        def aged(state: VolumeState) -> VolumeState:
            return next_state(state, pins=tuple(replace(pin, created_us=0) for pin in state.pins))

        await states.change("v", aged)
        await removal.purge(volumes._context, "v")
        go.set()
        with pytest.raises(NotFound):
            await making
        assert await container_names(store) == []

    run_on_memory_store(work)


def test_moved_blocks_are_not_reported_as_changed() -> None:
    """Blocks that the garbage collector moved are not differences."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        del store
        await volumes.create("v", 128 * B)
        await churn(volumes, 60)
        first = await volumes.snapshot("v", "s1")
        # The snapshot would stop the collector from moving earlier data.
        await volumes.drop_snapshot("v", "s1")
        disk = await volumes.attach("v", "test")
        for block in range(0, 128, 2):
            await disk.write(block * B, b"y" * B)
        await disk.flush()
        moved = disk.maintenance.moved_blocks
        await disk.maintenance.collect_all()
        assert disk.maintenance.moved_blocks > moved
        changed = [
            extent for extent in await disk.changed(first.position, 0, 128 * B) if extent.data
        ]
        assert [(extent.offset // B, extent.length // B) for extent in changed] == [
            (block, 1) for block in range(0, 128, 2)
        ]
        await disk.close()

    run_on_memory_store(scenario)


def test_view_by_time_works_inside_the_retention_window() -> None:
    """A time before the window is rejected."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        del store
        env = RealEnv()
        await volumes.create("v", 64 * B, retention_s=3600)
        disk = await volumes.attach("v", "test")
        times_us = []
        for index in range(30):
            await disk.write(index % 4 * B, bytes([index + 1]) * B, durable=True)
            times_us.append(env.wall_us())
            await asyncio.sleep(0.002)
        for index in (3, 11, 20, 29):
            view = await volumes.view("v", time_us=times_us[index])
            expected = [max(t for t in range(index + 1) if t % 4 == b) + 1 for b in range(4)]
            data = await view.read(0, 4 * B)
            assert [data[block * B] for block in range(4)] == expected
            await view.close()
        assert not [pin for pin in (await volumes._load("v")).state.pins if pin.kind == "view"]
        with pytest.raises(Exception, match="retention"):
            await volumes.view("v", time_us=times_us[0] - 3601_000_000)
        await disk.close()

    run_on_memory_store(scenario)


HOUR_S, YEARS_S = 3600, 10 * 365 * 86_400


@pytest.mark.parametrize("leap_s", [YEARS_S, -YEARS_S])
def test_brief_clock_jump_loses_no_history(leap_s: int) -> None:
    """History stays while it is inside the window by the correct time."""

    async def scenario(world: World) -> None:
        env = world.env()
        store = MemoryStore(env.wall_us, POLICIES)
        volumes = volumes_on(env, store, MemoryKeys(env), SMALL_TUNING)
        await volumes.create("v", 64 * B, retention_s=8 * HOUR_S)
        disk = await volumes.attach("v", "test")

        async def write_hourly(hours: int, first: int) -> list[int]:
            times_us = []
            for number in range(first, first + hours):
                for _ in range(6):
                    await disk.write(0, bytes([number]) * B, durable=True)
                times_us.append(env.wall_us())
                await asyncio.sleep(HOUR_S)
            return times_us

        async def first_byte_at(time_us: int) -> int:
            view = await volumes.view("v", time_us=time_us)
            data = await view.read(0, 1)
            await view.close()
            return data[0]

        before = await write_hourly(4, 1)
        env.skew_us = leap_s * 1_000_000
        for _ in range(12):
            await disk.write(B, b"w" * B, durable=True)
            await asyncio.sleep(1)
        env.skew_us = 0
        after = await write_hourly(3, 11)
        assert [await first_byte_at(stamp) for stamp in before[1:]] == [2, 3, 4]
        assert await first_byte_at(after[1]) == 12
        await write_hourly(10, 21)
        state = (await volumes._load("v")).state
        assert state.checkpoints[0].time_us > before[-1]
        await disk.close()

    run(scenario)


@pytest.mark.parametrize("leap_s", [0, YEARS_S, -YEARS_S])
def test_reverted_data_is_not_visible_after_the_revert(leap_s: int) -> None:
    """This holds despite checkpoint thinning and a wrong clock during the revert."""

    async def scenario(world: World) -> None:
        env = world.env()
        store = MemoryStore(env.wall_us, POLICIES)
        tuning = SMALL_TUNING._replace(kept_checkpoints=4)
        volumes = volumes_on(env, store, MemoryKeys(env), tuning)
        await volumes.create("v", 64 * B, retention_s=8 * HOUR_S)

        async def write(block: int, data: bytes, times: int) -> list[int]:
            times_us = []
            disk = await volumes.attach("v", "test")
            for _ in range(times):
                await disk.write(block * B, data * B, durable=True)
                times_us.append(env.wall_us())
                await asyncio.sleep(10)
            await disk.close()
            return times_us

        await write(0, b"a", 1)
        await volumes.snapshot("v", "s")
        before = await write(0, b"b", 14)
        env.skew_us = leap_s * 1_000_000
        await volumes.revert("v", "s")
        env.skew_us = 0
        after = await write(1, b"w", 60)
        first_bytes = []
        for time_us in (before[-1], *after[12::12]):
            view = await volumes.view("v", time_us=time_us)
            first_bytes.append(bytes(await view.read(0, 1)))
            await view.close()
        assert first_bytes == [b"b", b"a", b"a", b"a", b"a"]

    run(scenario)


def test_group_snapshot_captures_one_instant() -> None:
    """Writes wait while the disks are held for the snapshot, and resume afterwards."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        del store
        disks = []
        for name in ("a", "b"):
            await volumes.create(name, 16 * B)
            disks.append(await volumes.attach(name, "test"))
            await disks[-1].write(0, b"1" * B, durable=True)
        for disk in disks:
            await disk.hold()
        writing = [asyncio.create_task(disk.write(0, b"2" * B, durable=True)) for disk in disks]
        await asyncio.sleep(0.01)
        assert not any(task.done() for task in writing)
        await volumes.snapshot_group([("a", "g"), ("b", "g")])
        for disk in disks:
            disk.release()
        await asyncio.gather(*writing)
        for name, disk in zip("ab", disks, strict=True):
            view = await volumes.view(name, snapshot_id="g")
            assert await view.read(0, B) == b"1" * B
            assert await disk.read(0, B) == b"2" * B
            await view.close()
            await disk.close()

    run_on_memory_store(scenario)


def test_fsck_and_orphan_sweep_handle_the_volume_account(tmp_path: Path) -> None:
    """Fsck finds nothing missing, and the sweep deletes nothing that a volume needs."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            volumes = volumes_on(local.env, local.store, MemoryKeys(local.env), SMALL_TUNING)
            await volumes.create("v", 128 * B)
            model = await churn(volumes, 60)
            await volumes.snapshot("v", "s")
            await volumes.clone("c", "v", "s")
            local.store.reaper._queue.clear()
            await repair(local)
            for _ in range(3):
                await OrphanSweep(local.cluster, Throttle(1e12)).run_pass()
            checker = Checker(local.cluster, lambda *_: None, deep=True, again_s=0.02)
            report = await checker.run()
            assert report.findings == [], report.findings
            disk = await volumes.attach("c", "test")
            assert await disk.read(0, 128 * B) == model
            await disk.close()

    asyncio.run(scenario())


def test_many_small_entries_are_merged() -> None:
    """Each write is synced separately and stays live, yet few objects remain."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        await volumes.create("v", 512 * B)
        disk = await volumes.attach("v", "test")
        order = random.Random(1).sample(range(512), 200)
        for block in order:
            await disk.write(block * B, bytes([block % 251 + 1]) * B, durable=True)
        await disk.maintenance.wait_idle()
        await disk.maintenance.collect_all()
        remaining = sum(name.startswith("log/") for name in await object_names(store))
        assert remaining < 60
        for block in order:
            assert await disk.read(block * B, B) == bytes([block % 251 + 1]) * B
        await disk.close()

    run_on_memory_store(scenario)


def test_dead_single_block_entries_are_deleted_when_idle() -> None:
    """A client that syncs every write must not pay for their immediate deletion."""

    async def scenario(world: World) -> None:
        env = world.env()
        store = MemoryStore(env.wall_us, POLICIES)
        volumes = volumes_on(
            env, store, MemoryKeys(env), SMALL_TUNING._replace(small_dead=1000, idle_s=1.0)
        )
        await volumes.create("v", 8 * B)
        disk = await volumes.attach("v", "test")
        for index in range(100):
            await disk.write(0, bytes([index + 1]) * B, durable=True)
        await disk.maintenance.checkpoint()
        assert len(await object_names(store)) > 100
        await asyncio.sleep(3)
        assert len(await object_names(store)) < 10
        assert await disk.read(0, B) == bytes([100]) * B
        await disk.close()

    run(scenario)


def test_small_entries_are_merged_when_idle() -> None:
    """The idle threshold is far lower than the one that applies during writes."""

    async def scenario(world: World) -> None:
        env = world.env()
        store = MemoryStore(env.wall_us, POLICIES)
        tuning = SMALL_TUNING._replace(
            small_count=1000, small_quiet=20, checkpoint_entries=1000, idle_s=1.0
        )
        volumes = volumes_on(env, store, MemoryKeys(env), tuning)
        await volumes.create("v", 256 * B)
        disk = await volumes.attach("v", "test")
        for block in range(100):
            await disk.write(2 * block * B, bytes([block + 1]) * B, durable=True)
        assert len(await object_names(store)) > 100
        await asyncio.sleep(3)
        assert len(await object_names(store)) < 50
        for block in range(100):
            assert await disk.read(2 * block * B, B) == bytes([block + 1]) * B
        await disk.close()

    run(scenario)


def test_a_volume_may_be_erasure_coded(tmp_path: Path) -> None:
    """Clones inherit the policy, and reads work with one node down."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            volumes = volumes_on(local.env, local.store, MemoryKeys(local.env), SMALL_TUNING)
            info = await volumes.create("v", 128 * B, policy="erasure-2-1")
            assert info.policy == "erasure-2-1"
            model = await churn(volumes, 40)
            await volumes.snapshot("v", "s")
            assert (await volumes.clone("c", "v", "s")).policy == "erasure-2-1"
            await local.stop(1)
            disk = await volumes.attach("c", "test")
            assert await disk.read(0, 128 * B) == model
            await disk.close()

    asyncio.run(scenario())


def test_clone_may_use_a_different_policy() -> None:
    """The data shared with the source stays in the source's policy."""

    async def scenario(store: MemoryStore, volumes: StoreVolumes) -> None:
        del store
        await volumes.create("v", 4 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"v" * B)
        await disk.close()
        await volumes.snapshot("v", "s")
        await volumes.clone("c", "v", "s", policy="erasure-2-1")
        disk = await volumes.attach("c", "test")
        await disk.write(B, b"c" * B, durable=True)
        assert await disk.read(0, 2 * B) == b"v" * B + b"c" * B
        policies = [(await volumes.describe(name)).policy for name in "vc"]
        assert (policies[0] != policies[1], policies[1]) == (True, "erasure-2-1")

    run_on_memory_store(scenario)


def test_zeros_in_an_import_are_not_stored() -> None:
    """A mostly empty image uses space only for its data and reads back unchanged."""

    async def scenario(store, volumes: StoreVolumes) -> None:
        del store
        await volumes.create("v", 4096 * B)
        disk = await volumes.attach("v", "test")
        image = bytearray(4096 * B)
        for block in (0, 700, 701, 2500):
            image[block * B : (block + 1) * B] = bytes([block % 200 + 1]) * B
        for offset in range(0, len(image), 256 * B):
            await disk.write(offset, memoryview(image)[offset : offset + 256 * B])
        assert await disk.read(0, len(image)) == image
        await disk.flush()
        assert await disk.read(0, len(image)) == image
        data = sum(extent.length for extent in await disk.extents(0, len(image)) if extent.data)
        assert data == 3 * 16 * B
        await disk.close()

    run_on_memory_store(scenario)
