"""Tests for writers on a full, unavailable or lossy store, including recovery."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

import pytest

from core.errors import Bug, Corrupt, Full, Unavailable, UnknownOutcome
from sim.block.crash import SMALL_TUNING
from tests.unit.volume.faulty_store import B, FaultyObjects, run_on_faulty_store
from volume.contract import Fenced, WriteAcceptance
from volume.disk import LogDisk
from volume.format.state import decode_state
from volume.log import CATCH_UP_DELAY_S
from volume.manager import StoreVolumes
from volume.removal import UNFINISHED_S
from volume.writer import SYNC_WRITES_MIN


def test_full_store_is_reported_immediately_and_survived() -> None:
    """Buffered writes are stored in order once there is free space again."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * B, durable=True)
        objects.error = Full("InsufficientStorage", "no room")
        await disk.write(B, b"b" * B)
        with pytest.raises(Full):
            await disk.flush()
        assert await disk.read(0, 2 * B) == b"a" * B + b"b" * B
        objects.error = None
        await disk.flush()
        await disk.close()
        disk = await volumes.attach("v", "test")
        assert await disk.read(0, 2 * B) == b"a" * B + b"b" * B

    run_on_faulty_store(scenario)


def test_each_failed_flush_raises_a_new_exception() -> None:
    """A reused exception would accumulate frames, and with them every write's data."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error = Full("InsufficientStorage", "no room")
        depths = []
        for number in range(4):
            await disk.write(number * B, b"b" * B)
            with pytest.raises(Full) as caught:
                await disk.flush()
            depths.append(len(caught.traceback))
        assert len(set(depths[1:])) == 1
        objects.error = None
        await disk.flush()

    run_on_faulty_store(scenario)


def test_flush_waits_for_an_unavailable_store() -> None:
    """After the timeout the flush fails, and a later flush succeeds."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error = Unavailable("NoMajority", "nobody answers")
        await disk.write(0, b"a" * B)
        flushing = asyncio.create_task(disk.flush())
        await asyncio.sleep(3)
        assert not flushing.done()
        objects.error = None
        await flushing
        objects.error = Unavailable("NoMajority", "nobody answers")
        await disk.write(0, b"b" * B)
        with pytest.raises(Unavailable):
            await disk.flush()
        objects.error = None
        await disk.flush()
        assert await disk.read(0, B) == b"b" * B

    run_on_faulty_store(scenario, flush_timeout_s=5.0)


def test_writers_wait_while_too_much_is_buffered() -> None:
    """Memory is bounded by the window plus the queued and open batches."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error = Unavailable("NoMajority", "nobody answers")
        accepted = 0

        async def write_many() -> None:
            nonlocal accepted
            for number in range(200):
                await disk.write(number % 64 * B, bytes([number]) * B)
                accepted += 1

        writer = asyncio.create_task(write_many())
        await asyncio.sleep(2)
        assert accepted <= (SMALL_TUNING.window + 2) * SMALL_TUNING.batch_blocks
        objects.error = None
        await writer
        await disk.flush()
        assert await disk.read(0, B) == bytes([192]) * B

    run_on_faulty_store(scenario)


def test_writes_are_sent_early_for_a_client_that_always_flushes() -> None:
    """Batching resumes when two writes arrive without a flush between them."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        for number in range(SYNC_WRITES_MIN):
            await disk.write(number * B, b"a" * B, durable=True)
        assert not disk.log.busy
        await disk.write(0, b"b" * B)
        assert disk.log.busy
        await disk.flush()
        await disk.write(0, b"c" * B)
        await disk.write(B, b"c" * B)
        before = await disk.flush()
        await disk.write(0, b"d" * B)
        assert not disk.log.busy
        await disk.write(B, b"d" * B)
        assert await disk.flush() == before + 1
        await disk.close()
        disk = await volumes.attach("v", "test")
        assert await disk.read(0, 3 * B) == b"d" * 2 * B + b"a" * B

    run_on_faulty_store(scenario)


def test_always_flushing_client_is_acknowledged_when_durable() -> None:
    """The flush then need not wait. A failure is signalled early and raised by the flush."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        outcomes: list[bool] = []
        for number in range(SYNC_WRITES_MIN):
            assert disk.try_write(number * B, b"a" * B, outcomes.append) == WriteAcceptance.YES
            assert not disk.flushed()
            await disk.flush()
        assert disk.try_write(0, b"b" * B, outcomes.append) == WriteAcceptance.DEFERRED
        assert not disk.flushed()
        assert not outcomes
        await asyncio.sleep(1)
        assert outcomes == [True]
        assert disk.flushed()
        objects.error = Full("InsufficientStorage", "no room")
        assert disk.try_write(0, b"c" * B, outcomes.append) == WriteAcceptance.DEFERRED
        await asyncio.sleep(1)
        assert outcomes == [True, False]
        with pytest.raises(Full):
            await disk.flush()
        assert disk.try_write(0, b"d" * B, outcomes.append) == WriteAcceptance.DEFERRED
        disk.abandon()
        assert outcomes == [True, False, False]

    run_on_faulty_store(scenario)


def test_entry_with_unknown_outcome_is_recognised() -> None:
    """The entry is not stored twice, and the attachment does not fence itself."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.error = UnknownOutcome("UnknownOutcome", "who knows")
        await disk.write(0, b"a" * B, durable=True)
        await disk.write(B, b"b" * B, durable=True)
        assert await disk.read(0, 2 * B) == b"a" * B + b"b" * B

    run_on_faulty_store(scenario)


class OutOfMemoryJournal:
    """Journal that raises MemoryError when the next entry is sent."""

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> int:
        return 0

    def sent(self, entry: str, mark: int) -> None:
        raise MemoryError


@pytest.mark.parametrize("making", [True, False])
def test_unexpected_error_ends_the_attachment(making: bool) -> None:
    """No flush hangs or confirms an unlogged write, and the next attachment works."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * B, durable=True)
        if making:
            disk.journal_to(OutOfMemoryJournal())
        else:
            objects.error = MemoryError()
        await disk.write(0, b"b" * B)
        for _ in range(2):
            with pytest.raises(Bug, match="attach the volume again"):
                await disk.flush()
        with pytest.raises(Bug):
            disk.check()
        objects.error = None
        disk = await volumes.attach("v", "test")
        assert await disk.read(0, B) == b"a" * B
        await disk.write(0, b"c" * B, durable=True)

    run_on_faulty_store(scenario)


def test_failed_checkpoint_is_covered_by_the_next() -> None:

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        objects.concerns = lambda name: name.startswith("map/")
        objects.error = Unavailable("NoMajority", "nobody answers")
        for number in range(40):
            await disk.write(number * B, bytes([number]) * B, durable=True)
        objects.error = None
        await disk.write(0, b"x" * B, durable=True)
        await disk.maintenance.wait_idle()
        assert (await volumes._load("v")).state.newest.position > 30
        disk.abandon()
        disk = await volumes.attach("v", "test")
        expected = b"x" * B + b"".join(bytes([number]) * B for number in range(1, 40))
        assert await disk.read(0, 40 * B) == expected

    run_on_faulty_store(scenario)


def test_missing_entry_inside_a_log_raises_corrupt() -> None:
    """A missing entry that a snapshot needs is reported and never skipped."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        disk = await volumes.attach("v", "test")
        for number in range(4):
            await disk.write(number * B, b"a" * B, durable=True)
        await volumes.snapshot("v", "s")
        names = sorted(name for name in objects.world["v"] if name.startswith("log/"))
        await objects.remove("v", names[2])
        with pytest.raises(Corrupt):
            await volumes.view("v", snapshot_id="s")
        disk.abandon()

    run_on_faulty_store(scenario)


def test_stale_attachment_is_fenced_on_a_much_later_write() -> None:
    """This holds even after the collector has passed the end of its branch."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        old = await volumes.attach("v", "one")
        await old.write(0, b"a" * B, durable=True)
        new = await volumes.attach("v", "two")
        for number in range(60):
            await new.write(number * B, b"b" * B, durable=True)
        await new.maintenance.wait_idle()
        await new.maintenance.collect_all()
        await old.write(0, b"c" * B)
        with pytest.raises(Fenced):
            await old.flush()
        assert await new.read(0, B) == b"b" * B

    run_on_faulty_store(scenario)


def test_sequential_reads_prefetch_and_cached_reads_are_free() -> None:

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        await volumes.create("w", 1024 * B)
        disk = await volumes.attach("w", "test")
        await disk.write(0, b"d" * (1024 * B))
        await disk.flush()
        await disk.read(0, 16 * B)
        await disk.read(16 * B, 16 * B)
        await asyncio.sleep(1)
        before = objects.reads
        await disk.read(32 * B, 16 * B)
        await disk.read(40 * B, 8 * B)
        assert objects.reads == before

    run_on_faulty_store(
        scenario, batch_blocks=512, cache_bytes=4 << 20, leaf_blocks=256, ahead_bytes=1 << 20
    )


def test_concurrent_readers_share_one_fetch_and_survive_cancellation() -> None:
    """A waiting reader fetches the chunk itself if the first reader is cancelled."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        await volumes.create("w", 256 * B)
        disk = await volumes.attach("w", "test")
        await disk.write(0, b"d" * (256 * B))
        await disk.flush()
        # Until then, reads are served from the batch in memory.
        await asyncio.sleep(CATCH_UP_DELAY_S)
        before = objects.reads
        results = await asyncio.gather(*(disk.read(B, 2 * B) for _ in range(8)))
        assert objects.reads == before + 1
        assert all(data == b"d" * 2 * B for data in results)
        cancelled = asyncio.create_task(disk.read(64 * B, B))
        waiting = [asyncio.create_task(disk.read(64 * B, 40 * B)) for _ in range(3)]
        for _ in range(4):
            await asyncio.sleep(0)
        cancelled.cancel()
        assert await asyncio.gather(*waiting) == [b"d" * 40 * B] * 3

    run_on_faulty_store(
        scenario, batch_blocks=256, cache_bytes=4 << 20, leaf_blocks=256, ahead_bytes=0
    )


@pytest.mark.parametrize("seed", range(3))
def test_concurrent_writers_lose_no_data(seed: int) -> None:
    """They mix partial-block writes, zeroing and flushes while the collector runs."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        del objects
        disk = await volumes.attach("v", "test")
        model = bytearray(64 * B)

        async def write_part(part: int) -> None:
            rng = random.Random(seed * 100 + part)
            low, high = part * 512, (part + 1) * 512
            for _ in range(60):
                start = rng.randrange(low, high)
                offset = rng.randrange(64) * B + start
                data = rng.randbytes(rng.randrange(1, high - start + 1))
                if rng.random() < 0.2:
                    data = bytes(len(data))
                    await disk.zero(offset, len(data))
                else:
                    await disk.write(offset, data, durable=rng.random() < 0.1)
                model[offset : offset + len(data)] = data
                if rng.random() < 0.3:
                    assert await disk.read(offset, len(data)) == data
                await asyncio.sleep(rng.random() * 0.01)

        await asyncio.gather(*(write_part(part) for part in range(8)))
        assert await disk.read(0, 64 * B) == model
        await disk.close()
        disk = await volumes.attach("v", "test")
        assert await disk.read(0, 64 * B) == model

    run_on_faulty_store(scenario)


def test_stale_attachment_reading_collected_data_is_fenced() -> None:
    """It gets Fenced rather than Corrupt."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        del objects
        old = await volumes.attach("v", "one")
        for number in range(40):
            await old.write(number * B, b"a" * B, durable=True)
        new = await volumes.attach("v", "two")
        for number in range(60):
            await new.write(number * B, b"b" * B, durable=True)
        await new.maintenance.wait_idle()
        await new.maintenance.collect_all()
        with pytest.raises(Fenced):
            await old.read(0, 64 * B)
        assert await new.read(0, 60 * B) == b"b" * 60 * B

    run_on_faulty_store(scenario)


def test_reverted_blocks_are_reported_as_changed() -> None:
    """This includes blocks that revert to unwritten, or an incremental copy would keep them."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        del objects
        await volumes.snapshot("v", "empty")
        disk = await volumes.attach("v", "test")
        await disk.write(0, b"a" * B)
        await disk.close()
        copied = await volumes.snapshot("v", "copied")
        await volumes.revert("v", "empty")
        disk = await volumes.attach("v", "test")
        changed = await disk.changed(copied.position, 0, B)
        assert [extent.data for extent in changed] == [True]
        assert await disk.read(0, B) == bytes(B)

    run_on_faulty_store(scenario)


def test_pin_of_an_unfinished_clone_is_dropped() -> None:
    """The source would otherwise retain overwritten data forever. Real clones keep pins."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        await (await volumes.attach("v", "test")).close()
        await volumes.snapshot("v", "s")
        await volumes.clone("real", "v", "s")
        objects.error, objects.concerns = Unavailable("Away", "away"), lambda name: name == "state"
        with pytest.raises(Unavailable):
            await volumes.clone("half", "v", "s")
        objects.error = None

        def pin_ids() -> set[str]:
            state = decode_state(objects.world["v"]["state"].body)
            return {pin.id for pin in state.pins}

        assert pin_ids() == {"s", "real", "half"}
        await asyncio.sleep(2 * UNFINISHED_S)
        disk = await volumes.attach("v", "test")
        await disk.maintenance.wait_idle()
        assert pin_ids() == {"s", "real"}

    run_on_faulty_store(scenario)


def test_two_adjacent_reads_do_not_trigger_read_ahead() -> None:
    """A database that reads two consecutive pages must not fetch megabytes."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        await volumes.create("w", 1024 * B)
        disk = await volumes.attach("w", "test")
        await disk.write(0, b"d" * (1024 * B))
        await disk.flush()
        for start in (64, 300, 700):
            await disk.read(start * B, B)
            await disk.read((start + 1) * B, B)
            await asyncio.sleep(1)
        assert objects.reads == 3

    run_on_faulty_store(
        scenario, batch_blocks=512, cache_bytes=4 << 20, leaf_blocks=256, ahead_bytes=1 << 20
    )


def test_collector_yields_most_of_the_time_to_writers() -> None:
    """It pauses between steps while a client writes, but not on an idle volume."""

    async def collection_s(
        objects: FaultyObjects, volumes: StoreVolumes, *, writing: bool
    ) -> float:
        objects.read_s = 0.0
        disk = await volumes.attach("v", "test")
        for block in [*range(60), *range(0, 60, 2)]:
            await disk.write(block * B, b"a" * B)
        objects.read_s = 0.05
        await disk.flush()
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        collecting = asyncio.create_task(disk.maintenance.wait_idle())
        while not collecting.done():
            if writing:
                await disk.write(63 * B, b"b" * B, durable=True)
            await asyncio.sleep(0.01)
        elapsed_s = loop.time() - started_s
        await disk.close()
        return elapsed_s

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        idle_s = await collection_s(objects, volumes, writing=False)
        assert await collection_s(objects, volumes, writing=True) > 2 * idle_s

    run_on_faulty_store(
        scenario, checkpoint_entries=10_000, checkpoint_blocks=10_000, small_count=10_000
    )


def test_replaced_attachment_cannot_read() -> None:
    """It is fenced even if it never writes and reads only from memory."""

    async def scenario(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        old = await volumes.attach("v", "one")
        await old.write(0, b"a" * B, durable=True)
        await asyncio.sleep(5)
        assert await asyncio.gather(*(old.read(0, B) for _ in range(3))) == [b"a" * B] * 3
        reading = asyncio.create_task(read_until_fenced(old))
        new = await volumes.attach("v", "two")
        for _ in range(2):
            with pytest.raises(Fenced):
                await old.read(0, B)
        with pytest.raises(Fenced):
            old.check()
        with pytest.raises(Fenced):
            await old.close()
        assert await reading > 100
        assert await new.read(0, B) == b"a" * B
        await volumes.snapshot("v", "s")
        await volumes.revert("v", "s")
        with pytest.raises(Fenced):
            await new.read(0, B)

    async def read_until_fenced(disk: LogDisk) -> int:
        """Read until fenced, and return the number of successful reads."""
        count = 0
        with suppress(Fenced):
            while await disk.read(0, B):
                count += 1
                await asyncio.sleep(0.001)
        return count

    run_on_faulty_store(scenario)
