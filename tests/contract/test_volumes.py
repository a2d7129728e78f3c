"""Contract tests for every `Volumes` operation, on the library and on its model."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from core.errors import Conflict, NotFound, Refused
from core.real import RealEnv
from tests.contract.volume_tuning import SMALL_TUNING
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES, LocalCluster
from volume.contract import BLOCK_BYTES, SIZE_MAX, Disk, Extent, Fenced, Overtaken, Volumes
from volume.disk import LogDisk
from volume.keys import MemoryKeys
from volume.manager import volumes_on
from volume.memory import MemoryVolumes
from volume.tuning import DEFAULT_TUNING

Work = Callable[[Volumes], Awaitable[Any]]
OnVolumes = Callable[[Work], Any]
B = BLOCK_BYTES
MIB = 1 << 20


def create_volumes(kind: str) -> Volumes:
    """Return an in-memory `Volumes` of the given kind.

    The `small` kind triggers all background work every few blocks.
    """
    env = RealEnv()
    if kind == "model":
        return MemoryVolumes(env.wall_us)
    tuning = SMALL_TUNING if kind == "small" else DEFAULT_TUNING
    return volumes_on(env, MemoryStore(env.wall_us, POLICIES), MemoryKeys(env), tuning)


@pytest.fixture(params=["model", "library", "small", "cluster"])
def on_volumes(request: pytest.FixtureRequest, tmp_path: Path) -> OnVolumes:
    """Run a coroutine with each `Volumes` implementation."""

    async def run(work: Work) -> Any:
        if request.param != "cluster":
            return await work(create_volumes(request.param))
        async with LocalCluster(tmp_path) as local:
            return await work(volumes_on(local.env, local.store, tmp_path / "keys", SMALL_TUNING))

    return lambda work: asyncio.run(run(work))


def random_bytes(number: int, length: int) -> bytes:
    return random.Random(number).randbytes(length)


async def read_all(disk: Disk) -> bytes:
    return await disk.read(0, disk.size)


def merge_extents(extents: list[Extent]) -> list[tuple[int, int, bool]]:
    """Merge adjacent extents of the same type, so that results compare equal."""
    runs: list[tuple[int, int, bool]] = []
    for offset, length, data in extents:
        if runs and runs[-1][2] == data and runs[-1][0] + runs[-1][1] == offset:
            runs[-1] = (runs[-1][0], runs[-1][1] + length, data)
        else:
            runs.append((offset, length, data))
    return runs


def test_reads_return_written_data(on_volumes: OnVolumes) -> None:
    """Covers whole, partial and multi-block writes, before and after a flush."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 2 * MIB)
        disk = await volumes.attach("v", "test")
        model = bytearray(2 * MIB)
        pieces = [
            (0, B),
            (B, 3 * B),
            (100, 50),
            (5 * B - 7, 20),
            (2 * MIB - 10, 10),
            (B + 1, 9 * B),
        ]
        for number, (offset, length) in enumerate(pieces):
            data = random_bytes(number, length)
            await disk.write(offset, data, durable=number == 3)
            model[offset : offset + length] = data
            assert await read_all(disk) == model
        position = await disk.flush()
        assert position > 0
        assert await read_all(disk) == model
        await disk.close()
        again = await volumes.attach("v", "test")
        assert await read_all(again) == model
        await again.close()

    on_volumes(work)


def test_zeroed_ranges_read_as_zeros_and_are_holes(on_volumes: OnVolumes) -> None:
    """Whole blocks become holes, and partial blocks at the edges are written."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 64 * B)
        disk = await volumes.attach("v", "test")
        model = bytearray(random_bytes(1, 64 * B))
        await disk.write(0, model)
        for offset, length in [
            (8 * B, 4 * B),
            (20 * B + 5, 3 * B),
            (30 * B + 1, 10),
            (60 * B, 4 * B),
        ]:
            await disk.zero(offset, length)
            model[offset : offset + length] = bytes(length)
            assert await read_all(disk) == model
        await disk.flush()
        assert await read_all(disk) == model
        assert merge_extents(await disk.extents(0, 64 * B)) == [
            (0, 8 * B, True),
            (8 * B, 4 * B, False),
            (12 * B, 9 * B, True),
            (21 * B, 2 * B, False),
            (23 * B, 37 * B, True),
            (60 * B, 4 * B, False),
        ]
        await disk.close()

    on_volumes(work)


def unexpected_callback(_durable: bool) -> None:
    """Fail if called. These tests rarely flush, so no acknowledgement is deferred."""
    raise AssertionError


async def write_and_flush(disk: Disk) -> None:
    disk.try_write(0, bytes(B), unexpected_callback)
    await disk.flush()


def test_small_writes_can_be_accepted_synchronously(on_volumes: OnVolumes) -> None:
    """An accepted write acts like an awaited one, and a declined one has no effect."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", MIB)
        disk = await volumes.attach("v", "me")
        model, accepted = bytearray(MIB), 0
        for number in range(300):
            offset, data = number * 13 % 200 * B, random_bytes(number, (1 + number % 3) * B)
            if disk.try_write(offset, data, unexpected_callback):
                accepted += 1
                model[offset : offset + len(data)] = data
            if number % 50 == 7:
                await disk.flush()
        assert accepted > 100
        assert await read_all(disk) == model
        with pytest.raises(Refused):
            disk.try_write(MIB - B, bytes(2 * B), unexpected_callback)
        await volumes.attach("v", "another")
        for _ in range(2):  # The second attempt fails immediately.
            with pytest.raises(Fenced):
                await write_and_flush(disk)

    on_volumes(work)


def test_holes_are_reported_without_a_flush(on_volumes: OnVolumes) -> None:
    """A write ends a hole immediately. A zeroed range is a hole again once it is logged."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 64 * B)
        disk = await volumes.attach("v", "me")
        assert disk.is_hole(0, 64 * B)
        await disk.write(9 * B + 5, b"x")
        assert not disk.is_hole(0, 10 * B)
        assert disk.is_hole(10 * B, 54 * B)
        await disk.extents(0, B)
        assert not disk.is_hole(9 * B, 1)
        await disk.zero(9 * B, B)
        await disk.extents(0, B)
        assert disk.is_hole(0, 64 * B)
        with pytest.raises(Refused):
            disk.is_hole(64 * B, 1)
        await disk.close()

    on_volumes(work)


def test_new_volume_is_one_hole(on_volumes: OnVolumes) -> None:
    """Even a volume of the maximum size is created immediately."""

    async def work(volumes: Volumes) -> None:
        info = await volumes.create("huge", SIZE_MAX)
        assert (info.size, info.parent, info.snapshots) == (SIZE_MAX, None, ())
        disk = await volumes.attach("huge", "test")
        assert not disk.read_only
        assert await disk.read(SIZE_MAX - 100, 100) == bytes(100)
        await disk.write(SIZE_MAX - B, b"x" * B)
        await disk.flush()
        assert await disk.read(SIZE_MAX - 2 * B, 2 * B) == bytes(B) + b"x" * B
        assert merge_extents(await disk.extents(0, SIZE_MAX)) == [
            (0, SIZE_MAX - B, False),
            (SIZE_MAX - B, B, True),
        ]
        await disk.close()

    on_volumes(work)


def test_invalid_ids_and_sizes_are_rejected(on_volumes: OnVolumes) -> None:
    """No caller input can become a path."""

    async def work(volumes: Volumes) -> None:
        for bad in ["", "../x", "a/b", "a" * 65, "é", "a\n", "."]:
            with pytest.raises(Refused) as caught:
                await volumes.create(bad, B)
            assert caught.value.code == "BadId"
        for size in [-1, SIZE_MAX + 1]:
            with pytest.raises(Refused) as caught:
                await volumes.create("v", size)
            assert caught.value.code == "BadSize"
        await volumes.create("v", B)
        disk = await volumes.attach("v", "test")
        for offset, length in [(-1, 1), (0, B + 1), (B, 1), (1, B)]:
            with pytest.raises(Refused) as caught:
                await disk.read(offset, length)
            assert caught.value.code == "OutOfRange"
            with pytest.raises(Refused):
                await disk.zero(offset, length)
        with pytest.raises(Refused):
            await disk.write(1, b"x" * B)
        assert await disk.read(B, 0) == b""
        await disk.close()

    on_volumes(work)


def test_creating_is_idempotent(on_volumes: OnVolumes) -> None:
    """Repeating the call succeeds, but a different size for the same ID is a conflict."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", B)
        await volumes.create("v", B)
        with pytest.raises(Conflict) as caught:
            await volumes.create("v", 2 * B)
        assert caught.value.code == "VolumeExists"
        await volumes.resize("v", 3 * B)
        assert (await volumes.create("v", B)).size == 3 * B
        await volumes.create("empty", 0)
        assert (await volumes.resize("empty", B)).size == B

    on_volumes(work)


def test_missing_volume_or_snapshot_raises_not_found(on_volumes: OnVolumes) -> None:
    """Every operation reports the error code of the missing item."""

    async def work(volumes: Volumes) -> None:
        calls = [
            volumes.describe("x"),
            volumes.delete("x"),
            volumes.resize("x", B),
            volumes.snapshot("x", "s"),
            volumes.drop_snapshot("x", "s"),
            volumes.revert("x", "s"),
            volumes.flatten("x"),
            volumes.attach("x", "test"),
            volumes.view("x"),
            volumes.clone("y", "x", "s"),
        ]
        for call in calls:
            with pytest.raises(NotFound) as caught:
                await call
            assert caught.value.code == "NoSuchVolume"
        await volumes.create("v", B)
        for call in [
            volumes.revert("v", "s"),
            volumes.view("v", snapshot_id="s"),
            volumes.clone("y", "v", "s"),
        ]:
            with pytest.raises(NotFound) as caught:
                await call
            assert caught.value.code == "NoSuchSnapshot"
        await volumes.drop_snapshot("v", "s")

    on_volumes(work)


def test_a_volume_grows_and_never_shrinks(on_volumes: OnVolumes) -> None:
    """This holds whether or not it is attached. The new space reads as zeros."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", B + 100)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"x" * (B + 100))
        await disk.resize(4 * B)
        assert disk.size == 4 * B
        assert await read_all(disk) == b"x" * (B + 100) + bytes(3 * B - 100)
        await disk.write(3 * B, b"y" * B)
        await disk.flush()
        with pytest.raises(Conflict) as caught:
            await disk.resize(B)
        assert caught.value.code == "Shrink"
        await disk.close()
        assert (await volumes.resize("v", 8 * B)).size == 8 * B
        with pytest.raises(Conflict):
            await volumes.resize("v", B)
        again = await volumes.attach("v", "test")
        assert await again.read(3 * B, 2 * B) == b"y" * B + bytes(B)
        await again.close()

    on_volumes(work)


def test_a_later_attachment_fences_the_earlier(on_volumes: OnVolumes) -> None:
    """The earlier attachment's writes and flushes no longer take effect."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        first = await volumes.attach("v", "one")
        await first.write(0, b"a" * B)
        await first.flush()
        second = await volumes.attach("v", "two")
        await second.write(B, b"b" * B)
        await second.flush()
        with pytest.raises(Fenced):
            await first.write(0, b"c" * B, durable=True)
        with pytest.raises(Fenced):
            await first.flush()
        with pytest.raises(Fenced):
            await first.write(0, b"d" * B)
        assert await read_all(second) == b"a" * B + b"b" * B + bytes(2 * B)
        await second.close()
        third = await volumes.attach("v", "three")
        assert await read_all(third) == b"a" * B + b"b" * B + bytes(2 * B)
        await third.close()

    on_volumes(work)


def test_operations_with_stale_writer_are_rejected(on_volumes: OnVolumes) -> None:
    """Attach, revert and delete fail if `after` is outdated. The current writer continues."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        await volumes.snapshot("v", "s")
        old = (await volumes.describe("v")).writer
        disk = await volumes.attach("v", "user", old)
        await volumes.snapshot("v", "t")
        assert (await volumes.describe("v")).writer != old
        for stale_call in (
            volumes.attach("v", "late", old),
            volumes.revert("v", "s", old),
            volumes.delete("v", old),
        ):
            with pytest.raises(Overtaken):
                await stale_call
        await disk.write(0, b"a" * B, durable=True)
        await disk.close()
        now = (await volumes.describe("v")).writer
        await volumes.revert("v", "s", now)
        with pytest.raises(Overtaken):
            await volumes.revert("v", "s", now)
        await volumes.drop_snapshot("v", "s")
        await volumes.drop_snapshot("v", "t")
        await volumes.delete("v", (await volumes.describe("v")).writer)

    on_volumes(work)


def test_snapshot_is_immutable(on_volumes: OnVolumes) -> None:
    """It is read-only, and unaffected when the volume is written, trimmed or grown."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 8 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * 8 * B)
        await disk.flush()
        info = await volumes.snapshot("v", "s1")
        assert (info.id, info.size) == ("s1", 8 * B)
        assert await volumes.snapshot("v", "s1") == info
        await disk.write(2 * B, b"b" * B)
        await disk.zero(4 * B, 2 * B)
        await disk.resize(16 * B)
        await disk.flush()
        await volumes.snapshot("v", "s2")
        view = await volumes.view("v", snapshot_id="s1")
        assert view.read_only
        assert view.size == 8 * B
        assert await read_all(view) == b"a" * 8 * B
        with pytest.raises(Refused) as caught:
            await view.write(0, b"x" * B)
        assert caught.value.code == "ReadOnly"
        with pytest.raises(Refused):
            await view.zero(0, B)
        await view.close()
        view = await volumes.view("v", snapshot_id="s2")
        expected = b"a" * 2 * B + b"b" * B + b"a" * B + bytes(2 * B) + b"a" * 2 * B + bytes(8 * B)
        assert await read_all(view) == expected
        await view.close()
        names = [snapshot.id for snapshot in (await volumes.describe("v")).snapshots]
        assert names == ["s1", "s2"]
        with pytest.raises(Conflict) as conflict:
            await volumes.delete("v")
        assert conflict.value.code == "HasSnapshots"
        await volumes.drop_snapshot("v", "s1")
        await volumes.drop_snapshot("v", "s1")
        await disk.close()

    on_volumes(work)


def test_clones_are_independent_of_their_sources(on_volumes: OnVolumes) -> None:
    """Clones of clones keep their data after their sources are deleted."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * 4 * B)
        await disk.close()
        await volumes.snapshot("v", "s")
        info = await volumes.clone("c1", "v", "s", size=8 * B)
        assert (info.size, info.parent) == (8 * B, "v")
        await volumes.clone("c1", "v", "s", size=8 * B)
        with pytest.raises(Conflict) as conflict:
            await volumes.clone("c1", "v", "other")
        assert conflict.value.code == "VolumeExists"
        with pytest.raises(Conflict) as conflict:
            await volumes.clone("c2", "v", "s", size=B)
        assert conflict.value.code == "Shrink"
        disk = await volumes.attach("c1", "test")
        await disk.write(B, b"b" * B)
        await disk.write(6 * B, b"c" * B)
        await disk.close()
        await volumes.snapshot("c1", "s")
        await volumes.clone("c2", "c1", "s")
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        disk = await volumes.attach("c2", "test")
        c1 = b"a" * B + b"b" * B + b"a" * 2 * B + bytes(2 * B) + b"c" * B + bytes(B)
        assert await read_all(disk) == c1
        await disk.write(0, b"d" * B)
        await disk.close()
        await volumes.drop_snapshot("c1", "s")
        await volumes.delete("c1")
        disk = await volumes.attach("c2", "test")
        assert await read_all(disk) == b"d" * B + c1[B:]
        await disk.close()
        await volumes.delete("c2")
        for gone in ["v", "c1", "c2"]:
            with pytest.raises(NotFound):
                await volumes.describe(gone)

    on_volumes(work)


def test_a_flattened_clone_has_no_parent(on_volumes: OnVolumes) -> None:
    """Its data is unchanged, even after the parent is deleted."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 64 * B)
        disk = await volumes.attach("v", "test")
        data = random_bytes(3, 64 * B)
        await disk.write(0, data)
        await disk.zero(8 * B, B)
        await disk.close()
        await volumes.snapshot("v", "s")
        await volumes.clone("c", "v", "s")
        disk = await volumes.attach("c", "test")
        await disk.write(0, b"c" * B)
        await disk.close()
        await volumes.flatten("c")
        await volumes.flatten("c")
        assert (await volumes.describe("c")).parent is None
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        disk = await volumes.attach("c", "test")
        assert await read_all(disk) == b"c" * B + data[B : 8 * B] + bytes(B) + data[9 * B :]
        assert merge_extents(await disk.extents(8 * B, B)) == [(8 * B, B, False)]
        await disk.close()

    on_volumes(work)


def test_reverted_flattened_clone_depends_on_parent_again(on_volumes: OnVolumes) -> None:
    """The reverted state is in the parent's objects, which must stay until the next flatten."""

    async def work(volumes: Volumes) -> None:
        data = random_bytes(3, 64 * B)
        await volumes.create("v", 64 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, data)
        await disk.close()
        await volumes.snapshot("v", "s")
        await volumes.clone("c", "v", "s")
        await volumes.snapshot("c", "before")
        disk = await volumes.attach("c", "test")
        await disk.write(0, b"c" * B)
        await disk.close()
        await volumes.flatten("c")
        await volumes.revert("c", "before")
        await volumes.drop_snapshot("c", "before")
        await volumes.drop_snapshot("v", "s")
        await volumes.delete("v")
        for _ in range(2):
            disk = await volumes.attach("c", "test")
            assert await read_all(disk) == data
            await disk.close()
            await volumes.flatten("c")
        assert (await volumes.describe("c")).parent is None
        await volumes.delete("c")

    on_volumes(work)


def test_volume_reverts_to_snapshot(on_volumes: OnVolumes) -> None:
    """Later snapshots survive the revert, and new writes work afterwards."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * 2 * B)
        await disk.flush()
        await volumes.snapshot("v", "s1")
        await disk.write(B, b"b" * 2 * B)
        await disk.flush()
        await volumes.snapshot("v", "s2")
        await disk.write(0, b"c" * B)
        await disk.close()
        await volumes.revert("v", "s1")
        disk = await volumes.attach("v", "test")
        assert await read_all(disk) == b"a" * 2 * B + bytes(2 * B)
        await disk.write(3 * B, b"d" * B)
        await disk.close()
        view = await volumes.view("v", snapshot_id="s2")
        assert await read_all(view) == b"a" * B + b"b" * 2 * B + bytes(B)
        await view.close()
        await volumes.revert("v", "s2")
        disk = await volumes.attach("v", "test")
        assert await read_all(disk) == b"a" * B + b"b" * 2 * B + bytes(B)
        await disk.close()

    on_volumes(work)


def test_changes_between_snapshots_are_listed(on_volumes: OnVolumes) -> None:
    """Written and zeroed extents are listed in order, by default since the beginning."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 32 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * 8 * B)
        await disk.flush()
        first = await volumes.snapshot("v", "s1")
        await disk.write(2 * B, b"b" * B)
        await disk.zero(4 * B, 2 * B)
        await disk.write(20 * B, b"c" * B)
        await disk.flush()
        await volumes.snapshot("v", "s2")
        await disk.write(0, b"later" + bytes(B - 5))
        extents = [extent async for extent in volumes.changes("v", "s1", "s2")]
        assert merge_extents(extents) == [
            (2 * B, B, True),
            (4 * B, 2 * B, False),
            (20 * B, B, True),
        ]
        extents = [extent async for extent in volumes.changes("v", None, "s1")]
        assert merge_extents(extents) == [(0, 8 * B, True)]
        await disk.flush()
        changed = merge_extents(await disk.changed(first.position, 0, 32 * B))
        assert changed == [
            (0, B, True),
            (B, B, False),
            (2 * B, B, True),
            (3 * B, B, False),
            (4 * B, 2 * B, True),
            (6 * B, 14 * B, False),
            (20 * B, B, True),
            (21 * B, 11 * B, False),
        ]
        await disk.close()

    on_volumes(work)


def test_a_deleted_volume_is_gone(on_volumes: OnVolumes) -> None:
    """Its attachment is fenced, and its ID can be reused."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * B)
        await disk.flush()
        await volumes.delete("v")
        with pytest.raises(Fenced):
            await disk.write(0, b"b" * B, durable=True)
        with pytest.raises(NotFound):
            await volumes.describe("v")
        await volumes.create("v", 8 * B)
        again = await volumes.attach("v", "test")
        assert await read_all(again) == bytes(8 * B)
        await again.close()

    on_volumes(work)


def test_view_of_current_state_is_read_only(on_volumes: OnVolumes) -> None:
    """The view shows the data flushed before it was opened."""

    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 4 * B)
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * B)
        await disk.flush()
        view = await volumes.view("v")
        await disk.write(0, b"b" * B)
        await disk.flush()
        assert await read_all(view) == b"a" * B + bytes(3 * B)
        assert view.read_only
        await view.close()
        await disk.close()

    on_volumes(work)


@pytest.mark.parametrize("encrypted", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_random_operations_match_bytearray_model(
    on_volumes: OnVolumes, seed: int, encrypted: bool
) -> None:
    """Covers writes, zeroing, flushes, snapshots and reattachments in random order."""

    async def work(volumes: Volumes) -> None:
        rng = random.Random(seed)
        size = 300 * B + 1000
        await volumes.create("v", size, encrypted=encrypted)
        model = bytearray(size)
        disk = await volumes.attach("v", "test")
        snapshots: dict[str, bytes] = {}
        for step in range(120):
            offset = rng.randrange(size)
            length = min(size - offset, rng.choice([1, 512, B, 5 * B, 70 * B]))
            if rng.random() < 0.5:
                offset -= offset % B
                length = min(size - offset, -(-length // B) * B)
            match rng.choice(["write"] * 6 + ["zero"] * 2 + ["flush", "pin", "again"]):
                case "write":
                    data = random_bytes(step, length)
                    await disk.write(offset, data, durable=rng.random() < 0.1)
                    model[offset : offset + length] = data
                case "zero":
                    await disk.zero(offset, length)
                    model[offset : offset + length] = bytes(length)
                case "flush":
                    await disk.flush()
                case "pin":
                    await disk.flush()
                    await volumes.snapshot("v", f"s{step}")
                    snapshots[f"s{step}"] = bytes(model)
                case _:
                    await disk.close()
                    disk = await volumes.attach("v", "test")
            assert await disk.read(offset, length) == model[offset : offset + length]
        assert await read_all(disk) == model
        for name, content in snapshots.items():
            view = await volumes.view("v", snapshot_id=name)
            assert await read_all(view) == content
            await view.close()
        await disk.close()

    on_volumes(work)


def test_services_cannot_access_each_others_volumes(on_volumes: OnVolumes) -> None:
    """Another service can neither find nor reuse the ID. It can only use snapshots, via `of`."""

    async def work(volumes: Volumes) -> None:
        owner, other = volumes.for_service("ours"), volumes.for_service("theirs")
        await owner.create("v", MIB)
        disk = await owner.attach("v", "guest")
        await disk.write(0, random_bytes(1, B))
        await disk.close()
        await owner.snapshot("v", "s")
        for operation in (
            other.describe("v"),
            other.delete("v"),
            other.resize("v", 2 * MIB),
            other.snapshot("v", "t"),
            other.drop_snapshot("v", "s"),
            other.revert("v", "s"),
            other.flatten("v"),
            other.attach("v", "thief"),
            other.view("v"),
            other.view("v", snapshot_id="s"),
            other.view("v", of="ours"),
            other.clone("c", "v", "s"),
        ):
            with pytest.raises(NotFound):
                await operation
        for operation in (other.create("v", MIB), other.clone("v", "v", "s", of="ours")):
            with pytest.raises(Conflict):
                await operation
        assert (await other.describe("v", of="ours")).size == MIB
        view = await other.view("v", snapshot_id="s", of="ours")
        assert await view.read(0, B) == random_bytes(1, B)
        await view.close()
        await other.clone("c", "v", "s", of="ours")
        with pytest.raises(NotFound):
            await owner.describe("c")
        assert (await volumes.describe("c")).parent == "v"
        assert await (await other.view("c")).read(0, B) == random_bytes(1, B)
        assert [volume.id for volume in await other.list_all()] == ["c"]
        all_volumes = [(volume.id, volume.service) for volume in await volumes.list_all()]
        assert all_volumes == [("c", "theirs"), ("v", "ours")]

    on_volumes(work)


def test_legacy_volume_belongs_to_first_service_that_attaches(
    on_volumes: OnVolumes,
) -> None:
    """Older volumes do not record the service that created them."""

    async def work(volumes: Volumes) -> None:
        owner, other = volumes.for_service("ours"), volumes.for_service("theirs")
        await volumes.create("old", MIB)
        assert (await other.describe("old")).size == MIB
        await (await owner.attach("old", "guest")).close()
        with pytest.raises(NotFound):
            await other.describe("old")
        await owner.delete("old")

    on_volumes(work)


def test_history_limit_drops_the_oldest_times_and_no_data(on_volumes: OnVolumes) -> None:
    async def work(volumes: Volumes) -> None:
        await volumes.create("v", 8 * B, retention_s=3600)
        disk = await volumes.attach("v", "test")
        await disk.write(0, random_bytes(0, 8 * B), durable=True)
        then_us = RealEnv().wall_us()
        await volumes.snapshot("v", "first")
        for number in range(1, 20):
            await disk.write(0, random_bytes(number, 8 * B), durable=True)
        if isinstance(disk, LogDisk):  # The history is measured and dropped at checkpoints.
            await disk.maintenance.checkpoint()
        assert (await volumes.limit_history("v", None)).history_bytes >= 18 * 8 * B
        info = await volumes.limit_history("v", 16 * B)
        assert info.history_bytes <= 16 * B
        assert info.history_start_us > then_us
        with pytest.raises(Refused, match="retention"):
            await volumes.snapshot("v", "then", time_us=then_us)
        assert await read_all(disk) == random_bytes(19, 8 * B)
        assert await read_all(await volumes.view("v", snapshot_id="first")) == random_bytes(
            0, 8 * B
        )
        await disk.close()

    on_volumes(work)


def test_snapshot_of_past_time(on_volumes: OnVolumes) -> None:
    """It keeps the earlier state despite later writes and collection, and can be cloned."""

    async def work(volumes: Volumes) -> None:
        env = RealEnv()
        await volumes.create("v", 8 * B, retention_s=3600)
        disk = await volumes.attach("v", "test")
        await disk.write(0, random_bytes(1, 4 * B), durable=True)
        then_us = env.wall_us()
        await asyncio.sleep(0.002)
        await disk.write(B, random_bytes(2, 4 * B), durable=True)
        first = await volumes.snapshot("v", "then", time_us=then_us)
        assert await volumes.snapshot("v", "then", time_us=env.wall_us()) == first
        for number in range(40):
            await disk.write(number % 8 * B, random_bytes(number, B), durable=True)
        await volumes.clone("copy", "v", "then")
        await volumes.drop_snapshot("v", "then")
        copy = await volumes.attach("copy", "test")
        assert await read_all(copy) == random_bytes(1, 4 * B) + bytes(4 * B)
        await copy.write(0, random_bytes(3, B), durable=True)
        assert await read_all(copy) == random_bytes(3, B) + random_bytes(1, 4 * B)[B:] + bytes(
            4 * B
        )
        with pytest.raises(Refused, match="retention"):
            await volumes.snapshot("v", "before", time_us=then_us - 3601_000_000)
        # A clone has no history from before its creation.
        with pytest.raises(Refused, match="retention"):
            await volumes.snapshot("copy", "before", time_us=then_us)
        await copy.close()
        await disk.close()

    on_volumes(work)
