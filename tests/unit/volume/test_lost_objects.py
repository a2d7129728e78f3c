"""Volumes and shared logs whose objects are missing, damaged or unreachable."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from core.errors import Corrupt, NotFound, Unavailable, UnknownOutcome
from sim.block.crash_store import StoredObject
from store import shared_log
from tests.support.failing import failing
from tests.support.queues.queue_engine import QueueRing
from tests.support.virtual_time import World, run
from tests.unit.volume.faulty_store import B, FaultyObjects, run_on_faulty_store
from volume import keys, read_view
from volume.contract import Fenced
from volume.disk import LogDisk
from volume.format.state import Checkpoint
from volume.manager import StoreVolumes

DATA, KEY_ID = b"d" * 6 * B, "0" * 32


async def attach_with_data(volumes: StoreVolumes) -> LogDisk:
    """Return an attachment that has not cached the data of its volume."""
    disk = await volumes.attach("v", "test")
    await disk.write(0, DATA)
    await disk.close()
    return await volumes.attach("v", "test")


def name_of_data(objects: FaultyObjects) -> str:
    return next(name for name, stored in objects.world["v"].items() if DATA in stored.body)


@pytest.mark.parametrize("is_large", [False, True])
def test_read_is_repeated_if_its_entry_has_moved(
    is_large: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("volume.writer.LARGE_BLOCKS", 2 if is_large else read_view.LARGE_BLOCKS)

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await attach_with_data(volumes)
        with failing(objects, "read", NotFound("NoSuchObject")):
            assert await disk.read(0, len(DATA)) == DATA

    run_on_faulty_store(scenario)


def test_lost_entry_is_an_error_and_not_zeros() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await attach_with_data(volumes)
        del objects.world["v"][name_of_data(objects)]
        with pytest.raises(Corrupt, match="is missing"):
            await disk.read(0, B)
        del objects.world["v"]
        with pytest.raises(Fenced):
            await disk.read(0, B)

    run_on_faulty_store(scenario)


def test_entry_under_another_name_is_rejected() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        await disk.write(0, DATA, durable=True)
        disk.abandon()
        stored = objects.world["v"]
        stored[name_of_data(objects)] = next(each for each in stored.values() if each.mark == "end")
        with pytest.raises(Corrupt, match="unexpected sequence"):
            await volumes.attach("v", "test")

    run_on_faulty_store(scenario)


def test_damaged_entry_is_not_taken_for_the_end_of_the_log() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        for block in range(8):
            await disk.write(block * len(DATA), DATA, durable=True)
        with failing(objects, "find", Corrupt("NoGoodCopy"), call=2):
            assert (await volumes.snapshot("v", "s")).position == await disk.flush()

    run_on_faulty_store(scenario, checkpoint_entries=100, checkpoint_blocks=1000)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (Unavailable("NoMajority"), None),
        (NotFound("NoSuchContainer"), Fenced),
        (Corrupt("NoGoodCopy"), Corrupt),
    ],
)
def test_write_with_a_lost_reply_is_acknowledged_only_once_it_is_read_back(
    error: Exception, expected: type[Exception] | None
) -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        await asyncio.sleep(1)
        objects.error = UnknownOutcome("LostReply")
        with failing(objects, "read", error):
            writing = disk.write(0, DATA, durable=True)
            [result] = await asyncio.gather(writing, return_exceptions=True)
        assert isinstance(result, expected or type(None))

    run_on_faulty_store(scenario)


def test_flush_behind_a_full_window_times_out_and_can_be_repeated() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error = Unavailable("NoMajority")
        for block in range(2):
            await disk.write(block * B, DATA[:B])
            with pytest.raises(Unavailable, match="NoMajority"):
                await disk.flush()
        objects.error = None
        await disk.flush()
        assert await (await volumes.attach("v", "test")).read(0, 2 * B) == DATA[: 2 * B]

    run_on_faulty_store(scenario, window=1, flush_timeout_s=5.0, idle_s=100.0)


def test_detach_succeeds_although_its_checkpoint_fails() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await attach_with_data(volumes)
        await disk.write(len(DATA), DATA, durable=True)
        await disk.maintenance.stop()
        await disk.zero(0, 2 * len(DATA), durable=True)
        with failing(disk.maintenance, "checkpoint", Unavailable("NoMajority")):
            await disk.close()
        assert await (await volumes.attach("v", "test")).read(0, B) == bytes(B)

    run_on_faulty_store(scenario, checkpoint_entries=100)


def test_collector_copies_nothing_from_an_entry_that_has_vanished() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        await disk.maintenance.stop()
        for block in range(8):
            await disk.write(block * B, DATA, durable=True)
        with failing(disk.maintenance._mover, "live_payload", NotFound("NoSuchObject")):
            assert not await disk.maintenance._collect(1)
        assert await disk.maintenance._collect(1)
        assert await disk.read(0, 12 * B) == 2 * DATA

    run_on_faulty_store(scenario)


def test_deletion_removes_an_entry_that_arrives_late(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        async def drop_after_late_entry(volume: str) -> None:
            monkeypatch.undo()
            await objects.add(volume, "log/late", DATA, "data")
            await objects.drop(volume)

        monkeypatch.setattr(objects, "drop", drop_after_late_entry)
        await volumes.delete("v")
        assert objects.world == {}

    run_on_faulty_store(scenario)


def test_creation_finishes_an_interrupted_deletion() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        await (await attach_with_data(volumes)).close()
        with failing(objects, "names", Unavailable("NoMajority")), pytest.raises(Unavailable):
            await volumes.delete("v")
        await volumes.create("v", B)
        assert await (await volumes.attach("v", "test")).read(0, B) == bytes(B)

    run_on_faulty_store(scenario)


def test_key_operations_are_idempotent_and_detect_damage(tmp_path: Path) -> None:
    async def main(world: World) -> None:
        objects = FaultyObjects()
        store = keys.StoreKeys(world.env(), objects, tmp_path / "keys")
        await store.create(KEY_ID, "v")
        key = await store.get(KEY_ID)
        await store.create(KEY_ID, "v")
        assert await store.get(KEY_ID) == key
        for _ in range(2):
            await store.release(KEY_ID, "v")
        assert objects.world[keys.CONTAINER] == {}
        objects.world[keys.CONTAINER][KEY_ID] = StoredObject(bytes(99), keys.MARK, "tag")
        with pytest.raises(Corrupt, match="failed verification"):
            await store.get(KEY_ID)

    run(main)


def test_deletions_tolerate_lost_replies_and_repetition() -> None:
    async def main(world: World) -> None:
        ring = QueueRing(world.env())
        await ring.objects.create_container("v", None)
        await ring.objects.add("v", "entry", b"", "data")
        with failing(ring.store, "discard_objects", UnknownOutcome("LostReply")):
            for _ in range(2):
                await ring.objects.discard("v", ["entry"])
                await ring.objects.drop("v")
        with failing(ring.store, "discard_objects", NotFound("NoSuchContainer")):
            await ring.objects.discard("v", ["entry"])
        assert await ring.objects.volumes("", 9) == []

    run(main)


class Entries(list[bytes]):
    """A replica of a shared log, whose manifest is the number of covered entries."""

    covered = 0

    def apply(self, entry: bytes) -> None:
        self.append(entry)

    @property
    def last(self) -> int:
        return self.covered + len(self)

    def decode_entry(self, name: str, body: bytes) -> bytes:
        if body == b"damaged":
            raise Corrupt("BadEntry")
        return body

    def replace_damaged(self, error: Corrupt) -> bytes:
        raise error

    def adopt_manifest(self, body: bytes) -> None:
        self.covered = int(body)


def test_shared_log_stops_at_damage_until_a_manifest_covers_it() -> None:
    async def main(world: World) -> None:
        objects, entries = FaultyObjects(), Entries()
        writer = shared_log.SharedLog(objects, "log", Entries())
        reader = shared_log.SharedLog(objects, "log", entries)
        await asyncio.gather(writer.create(b"0"), reader.create(b"0"))
        await writer.append(1, b"damaged")
        await writer.append(2, b"intact")
        with failing(objects, "read", Corrupt("NoGoodCopy")):
            assert await reader.append(1, b"other") is shared_log.AppendResult.TAKEN
        with pytest.raises(Corrupt, match="BadEntry"):
            await reader.catch_up()
        await writer.swap_manifest(b"1", writer.tag)
        await reader.swap_manifest(b"9", reader.tag)  # The tag is outdated.
        with failing(objects, "read", NotFound("NoSuchObject")):
            await writer.refresh()
        await reader.catch_up()
        assert (entries, reader.tag) == ([b"intact"], writer.tag)
        await writer.append(4, b"after a gap")
        with pytest.raises(Corrupt, match="missing from the log"):
            await reader.catch_up()
        await shared_log.delete_manifest(objects, "log")
        with pytest.raises(Corrupt, match="is missing"):
            await reader.refresh()

    run(main)


def test_flush_behind_a_full_window_fails_when_the_attachment_ends() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error, flushes = Unavailable("NoMajority"), []
        for block in range(2):
            await disk.write(block * B, DATA[:B])
            flushes.append(asyncio.create_task(disk.flush()))
            await asyncio.sleep(1)
        objects.error = NotFound("NoSuchContainer")
        results = await asyncio.gather(*flushes, return_exceptions=True)
        assert list(map(type, results)) == [Fenced, Fenced]

    run_on_faulty_store(scenario, window=1, idle_s=100.0)


def test_checkpoint_that_lacks_entries_is_rejected() -> None:
    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        state = (await volumes._load("v")).state
        with pytest.raises(Corrupt, match="unexpected position"):
            await volumes._context.recovery.recover(state, Checkpoint(5, 0), None)

    run_on_faulty_store(scenario)
