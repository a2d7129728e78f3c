"""Writes that a killed daemon had taken are there again, whatever of them had been flushed."""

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
from tests.unit.blockd.alone_disk import AloneDisk
from tests.unit.volume.test_trouble import Moody, on_moody
from volume.contract import BLOCK_BYTES, Taken, Told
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
def test_reading_ends_at_the_first_torn_record(records: list[Record], data: st.DataObject) -> None:
    """Wherever the file ends, and whichever bit of it has changed."""
    pieces = [encode_record(one, 7) + bytes(one.data) for one in records]
    whole = b"".join(pieces)
    cut = data.draw(st.integers(0, len(whole)))
    kept = 0
    while kept < len(pieces) and sum(map(len, pieces[: kept + 1])) <= cut:
        kept += 1
    assert [one._replace(data=bytes(one.data)) for one in decode_records(whole[:cut])] == records[
        :kept
    ]
    later = encode_record(Record(spools.ZERO, 0, 1, b""), 8)
    assert len(list(decode_records(whole + later))) == len(records) or not records
    if whole:
        spoiled = bytearray(whole)
        at = data.draw(st.integers(0, len(whole) - 1))
        spoiled[at] ^= 1 << data.draw(st.integers(0, 7))
        hit = next(n for n in range(len(pieces)) if sum(map(len, pieces[: n + 1])) > at)
        found = [one._replace(data=bytes(one.data)) for one in decode_records(bytes(spoiled))]
        start = sum(map(len, pieces[:hit]))
        # one bit makes the name of the earlier release of ours; what its records say is the same
        renamed = spoiled.startswith(spools.EARLIER, start)
        assert found == (records if renamed else records[:hit])


def test_whatever_was_flushed_every_write_is_there_after_a_kill(tmp_path: Path) -> None:
    """Random changes and flushes, then the disk loses what was not flushed; the next process has it all."""

    async def one(seed: int) -> None:
        rng = random.Random(seed)
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        model = bytearray(SIZE)
        root = tmp_path / str(seed)
        for life in range(3):
            lossy = await volumes.attach("v", "me")
            disk = await resume(lossy, Spool(root))
            assert await disk.read(0, SIZE) == bytes(model), (seed, life)
            durable = await volumes.snapshot("v", f"life{life}")
            for step in range(60):
                longest = 90_000 if rng.random() < 0.1 else 9000
                offset, length = rng.randrange(SIZE - longest), rng.randrange(1, longest)
                kind = rng.random()
                if kind < 0.6:
                    data, flushes = rng.randbytes(length), rng.random() < 0.1
                    await disk.write(offset, data, durable=flushes)
                    model[offset : offset + length] = data
                    if flushes:
                        durable = await volumes.snapshot("v", f"life{life}-{step}")
                elif kind < 0.8:
                    await disk.zero(offset, length, allocate=rng.random() < 0.5)
                    model[offset : offset + length] = bytes(length)
                else:
                    await disk.flush()
                    durable = await volumes.snapshot("v", f"life{life}-{step}")
            await volumes.revert("v", durable.id)  # the kill: what was not flushed is gone
        assert (
            await (await resume(await volumes.attach("v", "me"), Spool(root))).read(0, SIZE)
            == model
        )

    for seed in range(20):
        asyncio.run(one(seed))


def recorded(root: Path) -> list[bytes]:
    """What a process that is killed now leaves."""
    return [bytes(one.data) for one in Spool(root).records()]


class Slow(MemoryDisk):
    """A volume whose flushes end when the test says so."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.gate = asyncio.Event()

    async def flush(self) -> int:
        await self.gate.wait()
        return await super().flush()


def test_a_flush_covers_only_writes_that_the_volume_had_taken(tmp_path: Path) -> None:
    """One that comes while it is under way stays in the spool."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        disk = await resume(attached, Spool(tmp_path))
        attached.__class__, attached.gate = Slow, asyncio.Event()
        await disk.write(0, b"first")
        flushing = asyncio.create_task(disk.flush())
        await asyncio.sleep(0)
        await disk.write(100, b"second")
        attached.gate.set()
        await flushing
        assert recorded(tmp_path) == [b"first", b"second"]
        await disk.flush()
        assert recorded(tmp_path) == []
        await disk.close()
        assert not tmp_path.exists()

    asyncio.run(work())


class Away(MemoryDisk):
    """A volume whose store cannot be reached when it is let go."""

    async def close(self) -> None:
        raise Unavailable("Away", "the store is away")


def test_what_could_not_be_flushed_stays_for_the_next_process(tmp_path: Path) -> None:
    """A daemon that ends while the store is away leaves its spool."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached = await volumes.attach("v", "me")
        attached.__class__ = Away
        disk = await resume(attached, Spool(tmp_path))
        await disk.write(0, b"kept")
        with pytest.raises(Unavailable):
            await disk.close()
        assert [bytes(one.data) for one in Spool(tmp_path).records()] == [b"kept"]

    asyncio.run(work())


def test_only_what_is_answered_before_it_is_durable_is_recorded(tmp_path: Path) -> None:
    """And always in the order in which the volume took it, each write for itself."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        attached.__class__ = AloneDisk
        disk = await resume(attached, Spool(tmp_path))
        answers: list[tuple[str, bool]] = []

        def take(name: str) -> Told:
            told = disk.take(0, name.encode(), lambda durable: answers.append((name, durable)))
            assert told == Taken.TOLD_LATER
            return attached.told

        take("a")(True)
        assert recorded(tmp_path) == []
        assert disk.flushed()
        first, second = take("b"), take("c")
        first(True)
        assert recorded(tmp_path) == []
        second(False)
        assert answers == [("a", True), ("b", True), ("c", False)]
        assert recorded(tmp_path)[-1] == b"c"
        take("d")
        await disk.write(0, b"e")
        assert recorded(tmp_path)[-3:] == [b"c", b"d", b"e"]
        assert disk.flushed()
        assert recorded(tmp_path) == []

    asyncio.run(work())


class SmallSpool(Spool):
    """Its disk has room for some more records."""

    room = 1000

    def _append(self, record: Record) -> None:
        if not self.room:
            raise OSError("no space left")
        self.room -= 1
        super()._append(record)


def test_without_room_a_write_is_answered_when_it_is_durable(tmp_path: Path) -> None:
    """And what the files still hold is not put over it."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", SIZE)
        attached: Any = await volumes.attach("v", "me")
        spool = SmallSpool(tmp_path)
        disk = await resume(attached, spool)
        attached.__class__ = AloneDisk
        answers: list[bool] = []
        disk.take(0, b"old", answers.append)
        disk.take(0, b"new", answers.append)
        durable, spool.room = attached.told, 1
        assert not spool.keep()
        assert recorded(tmp_path) == [b"old"]
        durable(True)
        assert (answers, recorded(tmp_path)) == ([True], [])
        attached.__class__, attached.gate = Slow, asyncio.Event()
        writing = asyncio.create_task(disk.write(0, b"third"))
        await asyncio.sleep(0.01)
        assert not writing.done()
        assert disk.take(0, b"more", answers.append) == Taken.NO
        spool.room = 1000
        attached.gate.set()
        await writing
        await disk.write(0, b"more")
        assert disk.take(0, b"fifth", answers.append) == Taken.YES
        assert recorded(tmp_path) == [b"more", b"fifth"]

    asyncio.run(work())


def test_a_slow_write_holds_up_nobody_elses_flush(tmp_path: Path) -> None:
    """Part of a block is written, and what is beside it is long in coming: what others flush meanwhile stays what it is."""

    async def work(objects: Moody, volumes: StoreVolumes) -> None:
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
            how = disk.take(0, bytes([number]) * BLOCK_BYTES, done.set_result)
            assert how == Taken.YES or await done
            if not disk.flushed():
                await disk.flush()
        assert not slow.done()
        objects.read_s = 0
        engine.abandon()
        again = await resume(await volumes.attach("v", "me"), Spool(tmp_path))
        assert (await again.read(0, 1))[0] == 10

    on_moody(work)


def test_a_replay_that_is_cut_short_puts_no_older_write_over_a_flushed_one(tmp_path: Path) -> None:
    """The machine goes while a replay is under way: then there is no spool any more, and what was flushed is there."""

    async def work(objects: Moody, volumes: StoreVolumes) -> None:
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
            return name in entries and len(entries) > 2  # the first of them is the END

        objects.concerns, objects.error = all_but_the_first, Unavailable("Away", "away")
        again = await volumes.attach("v", "me")
        with suppress(Unavailable):
            await resume(again, Spool(tmp_path))
        again.abandon()
        objects.error = None
        assert await (await volumes.attach("v", "other")).read(0, 7) == b"flushed"

    on_moody(work)


def test_two_flushes_at_once_drop_no_write_that_came_after_them(tmp_path: Path) -> None:
    """The later to end covers what was there when it began, though the file is as long again by then."""
    spool = Spool(tmp_path)
    spool.take(Record(spools.WRITE, 0, 4, b"once"))
    assert spool.keep()
    first, second = spool.mark(), spool.mark()
    spool.durable(first)
    spool.take(Record(spools.WRITE, 0, 5, b"twice"[:5]))
    spool.take(Record(spools.WRITE, 9, 4, b"more"))
    assert spool.keep()
    spool.durable(second)
    assert [bytes(one.data) for one in Spool(tmp_path).records()] == [b"twice", b"more"]
    spool.close(remove=True)


def test_nothing_is_read_behind_a_torn_record(tmp_path: Path) -> None:
    """Of later files either: a volume has no write without those before it."""
    spool = Spool(tmp_path)
    for number in range(40):
        spool.take(Record(spools.WRITE, number << 20, 1 << 20, bytes([number]) * (1 << 20)))
        assert spool.keep()
    assert [one.offset >> 20 for one in Spool(tmp_path).records()] == list(range(40))
    with (tmp_path / "2").open("r+b") as file:
        file.seek(3 * (spools.RECORD.size + (1 << 20)) + 5)
        file.write(b"spoilt")
    assert [one.offset >> 20 for one in Spool(tmp_path).records()] == list(range(16 + 3))
    spool.close(remove=True)


def test_the_spool_does_not_grow_without_end(tmp_path: Path) -> None:
    """A client that never flushes is flushed for."""

    async def work() -> None:
        volumes = MemoryVolumes(lambda: 0)
        await volumes.create("v", 8 << 20)
        disk = await resume(await volumes.attach("v", "me"), Spool(tmp_path))
        for number in range(200):
            await disk.write((number % 8) << 20, bytes([number]) * (1 << 20))
        held = sum(one.stat().st_size for one in tmp_path.iterdir())
        assert held <= spools.FLUSH_BYTES + 2 * spools.FILE_BYTES
        await disk.close()

    asyncio.run(work())


def test_only_what_the_kernel_has_whole_is_used(tmp_path: Path) -> None:
    """Not the spools of another boot, nor those of a copy, whose volumes have gone on since."""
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
    """It named them after the boot alone."""
    (tmp_path / boot_id().decode() / "v").mkdir(parents=True)
    root = spool_root(tmp_path)
    assert root is not None
    assert (root / "v").is_dir()
