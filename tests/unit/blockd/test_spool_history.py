"""Model-based test that a volume matches its acknowledgements after any kill.

It uses the real engine and spool. Clients concurrently write, zero, flush and read, within and
across blocks, and sometimes flush after every write. Reads are slow, and the store and the spool's
disk fail intermittently.

The model records only when each operation began and was acknowledged. If the spool never filled up,
the recovered volume must also equal a prefix of the changes, in the order in which they took
effect.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from blockd.agent.spool import Record, Spool, SpooledDisk, resume
from core.env import Buffer
from core.errors import Full, RingstackError, Unavailable
from sim.block.crash import SMALL_TUNING, in_virtual_time
from sim.block.crash_store import CrashObjects, CrashPoint, StoreState
from sim.env import SimEnv
from store.log_objects import VolumeObject
from volume.context import create_context
from volume.contract import Attachment, WriteAcceptance
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes

SECTOR = 512
SECTORS = 8 * 12 + 3  # The last block is partial.
CLIENTS = 3


@dataclass(eq=False)
class Write:
    """One client write.

    Each of its sectors contains `number`, where 0 means zeros. Times are on the model's logical
    clock.
    """

    number: int
    began: int
    told: float = math.inf  # When the write was acknowledged.
    safe: bool = False  # True once a flush has covered the write.


@dataclass
class Model:
    """History of the writes and reads of each sector."""

    sectors: list[list[Write]] = field(default_factory=list)
    # Per sector: (start time of a read, the write that it returned).
    seen: list[list[tuple[int, Write]]] = field(default_factory=list)
    clock: Callable[[], int] = field(default_factory=lambda: itertools.count(1).__next__)

    def restart(self, recovered: list[int]) -> None:
        """Reset the history, treating the recovered contents as durable."""
        now = self.clock()
        self.sectors = [[Write(number, now, now, safe=True)] for number in recovered]
        self.seen = [[] for _ in recovered]

    def saw(self, sector: int, number: int, began: int) -> None:
        """Record that a read which started at `began` returned `number`."""
        writers = [write for write in self.sectors[sector] if write.number == number]
        assert writers, f"sector {sector} read {number}, which nobody wrote there"
        if number:
            self.seen[sector].append((began, writers[0]))

    def flushed(self, began: int) -> None:
        """Record that a flush which started at `began` was acknowledged."""
        for write in itertools.chain.from_iterable(self.sectors):
            write.safe = write.safe or write.told < began

    def allows(self, sector: int, number: int, *, lost: bool) -> bool:
        """Return True if a sector may hold `number` after a kill.

        With `lost`, the machine failed and the spool is gone, so only flushed writes must survive.
        """
        guaranteed = [w for w in self.sectors[sector] if (w.safe if lost else w.told < math.inf)]
        after = [(began, w) for began, w in self.seen[sector] if w in guaranteed]

        def may_be_last(candidate: Write) -> bool:
            overwritten = any(other.began > candidate.told for other in guaranteed)
            return not overwritten and not any(
                began > candidate.told and later is not candidate for began, later in after
            )

        return any(write.number == number and may_be_last(write) for write in self.sectors[sector])


class FaultyStore(CrashObjects):
    """Object store with injectable errors and read latency."""

    error: RingstackError | None = None
    slow_s = 0.0

    async def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> None:
        if self.error is not None and name.startswith("log/"):
            raise self.error
        await super().add(volume, name, body, mark, stored)

    def local_reader(self, piece: VolumeObject) -> None:
        """Report that no piece is stored locally."""
        del piece

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        await asyncio.sleep(self._rng.random() * self.slow_s)
        return await super().read(piece, start, length)

    async def read_byte_ranges(
        self, ranges: list[tuple[VolumeObject, int, int]]
    ) -> list[Buffer | None]:  # type: ignore[override]
        return [None for _ in ranges]

    def killed(self) -> StoreState:
        """Return the store's contents after a kill, with some in-flight writes applied."""
        crash_point = CrashPoint(dict(self.world), tuple(self._in_flight.values()), None)
        return self._rng.choice(crash_point.crash_states(self._rng))


class RecordingSpool(Spool):
    """Spool that can simulate a full disk, and records the volume after each change."""

    tight = False
    was_tight = False

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.moments: list[list[int]] = []

    def add_change(self, record: Record) -> None:
        after = list(self.moments[-1])
        first, end = record.offset // SECTOR, (record.offset + record.length) // SECTOR
        data = bytes(record.data) or bytes(record.length)
        after[first:end] = numbers_in(data)
        self.moments.append(after[:SECTORS])
        super().add_change(record)

    def _append(self, record: Record) -> None:
        if self.tight:
            self.was_tight = True
            raise OSError("no space left")
        super()._append(record)


class Incarnation:
    """One process lifetime, with its clients and injected faults."""

    def __init__(self, chance: random.Random, model: Model, disk: SpooledDisk) -> None:
        self.chance = chance
        self.model = model
        self.disk = disk
        self.over = False
        self.numbers = itertools.count(model.clock() * 1000)

    async def client(self) -> None:
        """Issue random operations one at a time, like an NBD connection."""
        while True:
            choice = self.chance.random()
            if choice < 0.1:
                for _ in range(self.chance.randrange(8)):
                    await self.write(self.chance.randrange(2) * 8, 8)
                    await self.flush()
            elif choice < 0.4:
                first = self.chance.randrange(SECTORS // 8) * 8
                count = min(8 * self.chance.choice([1, 1, 2, 5]), SECTORS // 8 * 8 - first)
                await self.write(first, count)
            elif choice < 0.75:
                first = self.chance.randrange(SECTORS)
                count = self.chance.randint(1, min(20, SECTORS - first))
                await self.write(first, count, zero=choice > 0.6)
            elif choice < 0.85:
                await self.flush()
            else:
                await self.read()
            await asyncio.sleep(self.chance.choice([0, 0, 0.001, 0.01]))

    async def write(self, first: int, count: int, *, zero: bool = False) -> None:
        """Write or zero sectors, usually without waiting for durability."""
        entry = Write(0 if zero else next(self.numbers), self.model.clock())
        for sector in range(first, first + count):
            self.model.sectors[sector].append(entry)
        durable = self.chance.random() < 0.1
        try:
            if zero:
                await self.disk.zero(first * SECTOR, count * SECTOR, durable=durable)
            elif durable or not await self.take(first, count, entry.number):
                await self.disk.write(
                    first * SECTOR, sector_data(entry.number, count), durable=durable
                )
        except Unavailable:
            return
        if not self.over:
            entry.told, entry.safe = self.model.clock(), durable

    async def take(self, first: int, count: int, number: int) -> bool:
        """Write through the fast path, as `Transmission._try_fast_write` does."""
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def on_acknowledged(durable: bool) -> None:
            if not done.done():
                done.set_result(durable)

        outcome = self.disk.try_write(first * SECTOR, sector_data(number, count), on_acknowledged)
        if outcome == WriteAcceptance.DEFERRED and not await done:
            self.disk.check()
        return outcome != WriteAcceptance.NO

    async def flush(self) -> None:
        """Flush as `Transmission._try_fast_flush` does."""
        began = self.model.clock()
        try:
            if not self.disk.flushed():
                await self.disk.flush()
        except Unavailable:
            return
        if not self.over:
            self.model.flushed(began)

    async def read(self) -> None:
        """Read random sectors and record the result, so that later rollbacks are detected."""
        first = self.chance.randrange(SECTORS)
        count = self.chance.randint(1, min(20, SECTORS - first))
        began = self.model.clock()
        data = await self.disk.read(first * SECTOR, count * SECTOR)
        if not self.over:
            for index, number in enumerate(numbers_in(data)):
                self.model.saw(first + index, number, began)

    async def trouble(self, store: FaultyStore, spool: RecordingSpool) -> None:
        """Inject random store errors, read latency and a full spool disk."""
        while True:
            await asyncio.sleep(self.chance.random() * 0.05)
            store.slow_s = self.chance.choice([0, 0, 0.003, 0.1])
            errors = [None, None, None, Unavailable("Away", "away"), Full("Full", "full")]
            store.error = self.chance.choice(errors)
            spool.tight = self.chance.random() < 0.15


def sector_data(number: int, count: int) -> bytes:
    return number.to_bytes(8, "big") * (SECTOR // 8 * count)


def numbers_in(data: bytes | memoryview) -> list[int]:
    """Return the number in each sector, asserting that no sector is torn."""
    view, numbers = bytes(data), []
    for at in range(0, len(view), SECTOR):
        number = int.from_bytes(view[at : at + 8], "big")
        assert view[at : at + SECTOR] == sector_data(number, 1), "a sector of two writes"
        numbers.append(number)
    return numbers


async def kill_during_replay(
    env: SimEnv, chance: random.Random, world: StoreState, spool: Path
) -> StoreState:
    """Return the store's contents after killing a process during spool replay."""
    store = FaultyStore(world, chance, lambda: None)
    engine = await StoreVolumes(create_context(env, store, MemoryKeys(env), SMALL_TUNING)).attach(
        "v", "me"
    )
    replay = asyncio.create_task(resume(engine, Spool(spool)))
    await asyncio.sleep(chance.random() * chance.choice([0.002, 0.02]))
    store_state = store.killed()
    replay.cancel()
    await asyncio.wait([replay])
    engine.abandon()
    await asyncio.sleep(1)
    return store_state


async def run_history(env: SimEnv, chance: random.Random, root: Path) -> None:
    """Run and kill several processes in turn, checking the volume at each recovery.

    Some are killed during replay, and sometimes the spool is lost too.
    """
    model, world, spool = Model(), StoreState(), RecordingSpool(root)
    for incarnation in range(5):
        interrupted_replays = incarnation and chance.randrange(3)
        for _ in range(interrupted_replays):
            world = await kill_during_replay(env, chance, world, root / str(incarnation))
        store = FaultyStore(world, chance, lambda: None)
        volumes = StoreVolumes(create_context(env, store, MemoryKeys(env), SMALL_TUNING))
        await volumes.create("v", SECTORS * SECTOR)
        engine: Attachment = await volumes.attach("v", "me")
        lost = incarnation > 0 and chance.random() < (0.5 if interrupted_replays else 0.2)
        if lost:
            shutil.rmtree(root / str(incarnation), ignore_errors=True)
        previous_spool, spool = spool, RecordingSpool(root / str(incarnation))
        disk = await resume(engine, spool)
        recovered = numbers_in(await disk.read(0, SECTORS * SECTOR))
        wrong = [
            s for s, n in enumerate(recovered) if incarnation and not model.allows(s, n, lost=lost)
        ]
        assert not wrong, f"life {incarnation}, lost {lost}: sectors {wrong}"
        assert not incarnation or previous_spool.was_tight or recovered in previous_spool.moments, (
            f"life {incarnation}: no moment"
        )
        spool.moments.append(recovered)
        model.restart(recovered)
        process = Incarnation(chance, model, disk)
        tasks = [asyncio.create_task(process.client()) for _ in range(CLIENTS)]
        tasks.append(asyncio.create_task(process.trouble(store, spool)))
        await asyncio.sleep(chance.random() * chance.choice([0.02, 0.2, 1]))
        for task in tasks:
            assert not task.done(), task.exception()
        process.over, world = True, store.killed()
        if (root / str(incarnation)).exists():
            shutil.copytree(root / str(incarnation), root / str(incarnation + 1))
        for task in tasks:
            task.cancel()
        engine.abandon()
        await asyncio.sleep(1)


@pytest.mark.parametrize("first", [0, 15])
def test_acknowledged_writes_survive_a_kill(tmp_path: Path, first: int) -> None:
    """Recovered data is also never older than data that a client has read."""
    logging.getLogger("ringstack.volume").setLevel(logging.ERROR)
    for seed in range(first, first + 15):
        chance, root = random.Random(seed), tmp_path / str(seed)
        try:
            in_virtual_time(lambda env, c=chance, r=root: run_history(env, c, r), seed)  # type: ignore[misc]
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
