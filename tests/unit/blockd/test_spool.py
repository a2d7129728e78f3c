"""Tests that the spool recovers acknowledged writes after the daemon is killed."""

from __future__ import annotations

import asyncio
import random
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from blockd.agent import spool as spools
from blockd.agent.spool import Record, Spool, decode_records, encode_record, resume, spool_root
from core.errors import Unavailable
from core.real import boot_id
from tests.unit.blockd.write_through_disk import WriteThroughDisk
from tests.unit.volume.faulty_store import FaultyObjects, run_on_faulty_store
from volume.contract import BLOCK_BYTES, WriteAcceptance, WriteCallback
from volume.manager import StoreVolumes
from volume.memory import MemoryDisk, MemoryVolumes

SIZE = 1 << 20


@given(
    st.lists(
        st.builds(
            lambda kind, offset, data: Record(kind, offset, len(data), data if kind == 1 else b""),
            st.sampled_from([spools.WRITE, spools.ZERO]),
            st.integers(0, 1 << 44),
            st.binary(max_size=50),
        ),
        max_size=6,
    ),
    st.data(),
)
def test_reading_stops_at_the_first_torn_record(records: list[Record], data: st.DataObject) -> None:
    """This holds for truncation at any byte and for any flipped bit."""
    pieces = [encode_record(record, 7) + bytes(record.data) for record in records]
    encoded = b"".join(pieces)
    cut = data.draw(st.integers(0, len(encoded)))
    complete_count = 0
    while complete_count < len(pieces) and sum(map(len, pieces[: complete_count + 1])) <= cut:
        complete_count += 1
    assert [
        record._replace(data=bytes(record.data)) for record in decode_records(encoded[:cut])
    ] == records[:complete_count]
    later = encode_record(Record(spools.ZERO, 0, 1, b""), 8)
    assert len(list(decode_records(encoded + later))) == len(records) or not records
    if encoded:
        corrupted = bytearray(encoded)
        at = data.draw(st.integers(0, len(encoded) - 1))
        corrupted[at] ^= 1 << data.draw(st.integers(0, 7))
        hit = next(n for n in range(len(pieces)) if sum(map(len, pieces[: n + 1])) > at)
        decoded = [
            record._replace(data=bytes(record.data)) for record in decode_records(bytes(corrupted))
        ]
        start = sum(map(len, pieces[:hit]))
        # One flipped bit turns the magic into the earlier release's, whose records mean the same.
        renamed = corrupted.startswith(spools.PREVIOUS_MAGIC, start)
        assert decoded == (records if renamed else records[:hit])


def test_every_acknowledged_write_survives_a_kill(tmp_path: Path) -> None:
    """After random writes and flushes, the disk loses its unflushed data.

    The next process recovers it from the spool.
    """

    async def run_seed(seed: int) -> None:
        rng = random.Random(seed)
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        model = bytearray(SIZE)
        root = tmp_path / str(seed)
        for incarnation in range(3):
            lossy = await volumes.attach("v", "me")
            disk = await resume(lossy, Spool(root))
            assert await disk.read(0, SIZE) == bytes(model), (seed, incarnation)
            durable = await volumes.snapshot("v", f"life{incarnation}")
            for step in range(60):
                longest = 90_000 if rng.random() < 0.1 else 9000
                offset, length = rng.randrange(SIZE - longest), rng.randrange(1, longest)
                kind = rng.random()
                if kind < 0.6:
                    data, flushes = rng.randbytes(length), rng.random() < 0.1
                    await disk.write(offset, data, durable=flushes)
                    model[offset : offset + length] = data
                    if flushes:
                        durable = await volumes.snapshot("v", f"life{incarnation}-{step}")
                elif kind < 0.8:
                    await disk.zero(offset, length, allocate=rng.random() < 0.5)
                    model[offset : offset + length] = bytes(length)
                else:
                    await disk.flush()
                    durable = await volumes.snapshot("v", f"life{incarnation}-{step}")
            # Simulate the kill, which loses the unflushed data.
            await volumes.revert("v", durable.id)
        assert (
            await (await resume(await volumes.attach("v", "me"), Spool(root))).read(0, SIZE)
            == model
        )

    for seed in range(20):
        asyncio.run(run_seed(seed))


def spooled_data(root: Path) -> list[bytes]:
    """Return the spooled data that would survive if the process were killed now."""
    return [bytes(record.data) for record in Spool(root).records()]


class BlockingFlushDisk(MemoryDisk):
    """Disk whose flushes block until the test sets `gate`."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.gate = asyncio.Event()

    async def flush(self) -> int:
        await self.gate.wait()
        return await super().flush()


def test_flush_covers_only_earlier_writes(tmp_path: Path) -> None:
    """A write that arrives during a flush stays in the spool."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        disk = await resume(attached, Spool(tmp_path))
        attached.__class__, attached.gate = BlockingFlushDisk, asyncio.Event()
        await disk.write(0, b"first")
        flushing = asyncio.create_task(disk.flush())
        await asyncio.sleep(0)
        await disk.write(100, b"second")
        attached.gate.set()
        await flushing
        assert spooled_data(tmp_path) == [b"first", b"second"]
        await disk.flush()
        assert spooled_data(tmp_path) == []
        await disk.close()
        assert not tmp_path.exists()

    asyncio.run(work())


class FailingCloseDisk(MemoryDisk):
    """Disk whose store is unavailable when it is closed."""

    async def close(self) -> None:
        raise Unavailable("Away", "the store is away")


def test_unflushed_writes_stay_in_spool_if_close_fails(tmp_path: Path) -> None:
    """A daemon that stops during a store outage leaves its spool for the next one."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached = await volumes.attach("v", "me")
        attached.__class__ = FailingCloseDisk
        disk = await resume(attached, Spool(tmp_path))
        await disk.write(0, b"kept")
        with pytest.raises(Unavailable):
            await disk.close()
        assert [bytes(record.data) for record in Spool(tmp_path).records()] == [b"kept"]

    asyncio.run(work())


def test_only_writes_acknowledged_before_durable_are_spooled(tmp_path: Path) -> None:
    """Each write is a separate record, in the order in which the volume accepted it."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        attached.__class__ = WriteThroughDisk
        disk = await resume(attached, Spool(tmp_path))
        acks: list[tuple[str, bool]] = []

        def take(name: str) -> WriteCallback:
            outcome = disk.try_write(0, name.encode(), lambda durable: acks.append((name, durable)))
            assert outcome == WriteAcceptance.DEFERRED
            return attached.acknowledge

        take("a")(True)
        assert spooled_data(tmp_path) == []
        assert disk.flushed()
        first, second = take("b"), take("c")
        first(True)
        assert spooled_data(tmp_path) == []
        second(False)
        assert acks == [("a", True), ("b", True), ("c", False)]
        assert spooled_data(tmp_path)[-1] == b"c"
        take("d")
        await disk.write(0, b"e")
        assert spooled_data(tmp_path)[-3:] == [b"c", b"d", b"e"]
        assert disk.flushed()
        assert spooled_data(tmp_path) == []

    asyncio.run(work())


class SmallSpool(Spool):
    """Spool whose disk fills up after `room` more records."""

    room = 1000

    def _append(self, record: Record) -> None:
        if not self.room:
            raise OSError("no space left")
        self.room -= 1
        super()._append(record)


def test_full_spool_delays_acknowledgement_until_durable(tmp_path: Path) -> None:
    """Older records left in the spool must not be replayed over that write."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        spool = SmallSpool(tmp_path)
        disk = await resume(attached, spool)
        attached.__class__ = WriteThroughDisk
        acks: list[bool] = []
        disk.try_write(0, b"old", acks.append)
        disk.try_write(0, b"new", acks.append)
        durable, spool.room = attached.acknowledge, 1
        assert not spool.write_queued()
        assert spooled_data(tmp_path) == [b"old"]
        durable(True)
        assert (acks, spooled_data(tmp_path)) == ([True], [])
        attached.__class__, attached.gate = BlockingFlushDisk, asyncio.Event()
        writing = asyncio.create_task(disk.write(0, b"third"))
        await asyncio.sleep(0.01)
        assert not writing.done()
        assert disk.try_write(0, b"more", acks.append) == WriteAcceptance.NO
        spool.room = 1000
        attached.gate.set()
        await writing
        await disk.write(0, b"more")
        assert disk.try_write(0, b"fifth", acks.append) == WriteAcceptance.YES
        assert spooled_data(tmp_path) == [b"more", b"fifth"]

    asyncio.run(work())


def test_slow_write_does_not_block_other_flushes(tmp_path: Path) -> None:
    """A partial-block write waits on a slow read. Data flushed meanwhile survives."""

    async def work(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        engine = await volumes.attach("v", "me")
        await engine.write(8 * BLOCK_BYTES, b"old" * 2000, durable=True)
        await engine.close()
        engine = await volumes.attach("v", "me")
        disk = await resume(engine, Spool(tmp_path))
        objects.read_s = 1000
        slow = asyncio.create_task(disk.write(8 * BLOCK_BYTES + 512, b"x" * 512))
        await asyncio.sleep(0.1)
        for number in range(1, 11):
            done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            acceptance = disk.try_write(0, bytes([number]) * BLOCK_BYTES, done.set_result)
            assert acceptance == WriteAcceptance.YES or await done
            if not disk.flushed():
                await disk.flush()
        assert not slow.done()
        objects.read_s = 0
        engine.abandon()
        recovered = await resume(await volumes.attach("v", "me"), Spool(tmp_path))
        assert (await recovered.read(0, 1))[0] == 10

    run_on_faulty_store(work)


def test_interrupted_replay_does_not_overwrite_flushed_data(tmp_path: Path) -> None:
    """The machine fails during replay and loses its spool; flushed data must remain."""

    async def work(objects: FaultyObjects, volumes: StoreVolumes) -> None:
        engine = await volumes.attach("v", "me")
        disk = await resume(engine, Spool(tmp_path))
        for block in [*range(20), 0]:
            await disk.write(block * BLOCK_BYTES, bytes([1 + (block == 0)]) * BLOCK_BYTES)
        await disk.write(0, b"flushed")
        flushing = asyncio.create_task(disk.flush())
        await asyncio.sleep(0)
        await disk.write(30 * BLOCK_BYTES, b"later")
        await flushing
        engine.abandon()
        entries: set[str] = set()

        def all_but_the_first(name: str) -> bool:
            entries.update([name] if name.startswith("log/") else [])
            return name in entries and len(entries) > 2  # The first log entry is the END.

        objects.concerns, objects.error = all_but_the_first, Unavailable("Away", "away")
        recovered = await volumes.attach("v", "me")
        with suppress(Unavailable):
            await resume(recovered, Spool(tmp_path))
        recovered.abandon()
        objects.error = None
        assert await (await volumes.attach("v", "other")).read(0, 7) == b"flushed"

    run_on_faulty_store(work)


def test_concurrent_flushes_do_not_drop_later_writes(tmp_path: Path) -> None:
    """The second flush covers only its own mark, although the file has grown again."""
    spool = Spool(tmp_path)
    spool.add_change(Record(spools.WRITE, 0, 4, b"once"))
    assert spool.write_queued()
    first, second = spool.mark(), spool.mark()
    spool.mark_durable(first)
    spool.add_change(Record(spools.WRITE, 0, 5, b"twice"[:5]))
    spool.add_change(Record(spools.WRITE, 9, 4, b"more"))
    assert spool.write_queued()
    spool.mark_durable(second)
    assert [bytes(record.data) for record in Spool(tmp_path).records()] == [b"twice", b"more"]
    spool.close(remove=True)


def test_nothing_is_read_after_a_torn_record(tmp_path: Path) -> None:
    """Later files are ignored too, so that the recovered writes form a prefix."""
    spool = Spool(tmp_path)
    for number in range(40):
        spool.add_change(Record(spools.WRITE, number << 20, 1 << 20, bytes([number]) * (1 << 20)))
        assert spool.write_queued()
    assert [record.offset >> 20 for record in Spool(tmp_path).records()] == list(range(40))
    with (tmp_path / "2").open("r+b") as file:
        file.seek(3 * (spools.RECORD.size + (1 << 20)) + 5)
        file.write(b"spoilt")
    assert [record.offset >> 20 for record in Spool(tmp_path).records()] == list(range(16 + 3))
    spool.close(remove=True)


def test_spool_size_is_bounded(tmp_path: Path) -> None:
    """The daemon flushes on behalf of a client that never flushes."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", 8 << 20)
        disk = await resume(await volumes.attach("v", "me"), Spool(tmp_path))
        for number in range(200):
            await disk.write((number % 8) << 20, bytes([number]) * (1 << 20))
        spool_bytes = sum(spool_file.stat().st_size for spool_file in tmp_path.iterdir())
        assert spool_bytes <= spools.FLUSH_BYTES + 2 * spools.FILE_BYTES
        await disk.close()

    asyncio.run(work())


def test_spools_from_another_boot_or_a_copy_are_discarded(tmp_path: Path) -> None:
    """After a reboot they may be incomplete, and a copy's volumes have changed since."""
    root = spool_root(tmp_path / "spool")
    assert root is not None
    (root / "v").mkdir(parents=True)
    (tmp_path / "spool" / "another boot").mkdir()
    shutil.copytree(tmp_path / "spool", tmp_path / "copy")
    assert spool_root(tmp_path / "spool") == root
    assert list(root.parent.iterdir()) == [root]
    assert (root / "v").is_dir()
    assert spool_root(tmp_path / "copy") is not None
    assert not list((tmp_path / "copy").iterdir())


def test_the_spools_of_an_earlier_release_are_used(tmp_path: Path) -> None:
    """The earlier release named the directory after the boot ID alone."""
    (tmp_path / boot_id().decode() / "v").mkdir(parents=True)
    root = spool_root(tmp_path)
    assert root is not None
    assert (root / "v").is_dir()
