"""After a kill at any moment a volume is what its clients were told, whatever was under way: the real engine, the real spool, a model.

Clients write, zero, flush and read at once, in parts of blocks and across them, and flush after each write for a while; reads are
slow, the store fails now and then, and so does the disk of the spool. The model knows no volume: it remembers what each client was told, when.
And as long as the spool had room, the volume is what it was at some moment: all changes up to one, in the order in which they took effect.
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
from sim.block.crash import SMALL, in_virtual_time
from sim.block.crash_store import CrashObjects, Point, World
from sim.env import SimEnv
from volume.context import site_of
from volume.contract import Attachment, Taken
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.objects import Piece

SECTOR = 512
SECTORS = 8 * 12 + 3  # the last block is not whole
CLIENTS = 3


@dataclass(eq=False)
class Write:
    """Of one client. `number` is in every sector (0: zeros); times are those of the model's own clock."""

    number: int
    began: int
    told: float = math.inf  # that it was done
    safe: bool = False  # a flush has covered it


@dataclass
class Model:
    """What has happened to each sector."""

    sectors: list[list[Write]] = field(default_factory=list)
    seen: list[list[tuple[int, Write]]] = field(default_factory=list)  # reads: since when, and what
    clock: Callable[[], int] = field(default_factory=lambda: itertools.count(1).__next__)

    def restart(self, found: list[int]) -> None:
        """What was found is there for good."""
        now = self.clock()
        self.sectors = [[Write(number, now, now, safe=True)] for number in found]
        self.seen = [[] for _ in found]

    def saw(self, sector: int, number: int, began: int) -> None:
        """A read that began then has returned this."""
        writers = [one for one in self.sectors[sector] if one.number == number]
        assert writers, f"sector {sector} read {number}, which nobody wrote there"
        if number:
            self.seen[sector].append((began, writers[0]))

    def flushed(self, began: int) -> None:
        """A flush that began then was answered."""
        for one in itertools.chain.from_iterable(self.sectors):
            one.safe = one.safe or one.told < began

    def allows(self, sector: int, number: int, *, lost: bool) -> bool:
        """A client may find this after a kill, or, with the spool `lost`, after the end of the machine."""
        kept = [w for w in self.sectors[sector] if (w.safe if lost else w.told < math.inf)]
        after = [(began, w) for began, w in self.seen[sector] if w in kept]

        def may_be_last(one: Write) -> bool:
            overwritten = any(other.began > one.told for other in kept)
            return not overwritten and not any(
                began > one.told and later is not one for began, later in after
            )

        return any(one.number == number and may_be_last(one) for one in self.sectors[sector])


class Store(CrashObjects):
    """Fails, and reads slowly, when it is told to."""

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
        """See the protocol."""
        if self.error is not None and name.startswith("log/"):
            raise self.error
        await super().add(volume, name, body, mark, stored)

    def near(self, piece: Piece) -> None:
        """The store is on other machines."""
        del piece

    async def read(self, piece: Piece, start: int, length: int) -> bytes | memoryview:
        """See the protocol."""
        await asyncio.sleep(self._chance.random() * self.slow_s)
        return await super().read(piece, start, length)

    async def read_some(self, wanted: list[tuple[Piece, int, int]]) -> list[Buffer | None]:  # type: ignore[override]
        """See the protocol."""
        return [None for _ in wanted]

    def killed(self) -> World:
        """What is stored if everybody is killed now: some of what was in flight has landed."""
        now = Point(dict(self.world), tuple(self._flying.values()), None)
        return self._chance.choice(now.crashes(self._chance))


class TightSpool(Spool):
    """Its disk is full when it is told to. It remembers what the volume was after each change."""

    tight = False
    was_tight = False

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.moments: list[list[int]] = []

    def take(self, record: Record) -> None:
        """See `Spool`."""
        after = list(self.moments[-1])
        first, end = record.offset // SECTOR, (record.offset + record.length) // SECTOR
        data = bytes(record.data) or bytes(record.length)
        after[first:end] = numbers_in(data)
        self.moments.append(after[:SECTORS])
        super().take(record)

    def _append(self, record: Record) -> None:
        if self.tight:
            self.was_tight = True
            raise OSError("no space left")
        super()._append(record)


class Life:
    """One process: its clients, and what goes wrong."""

    def __init__(self, chance: random.Random, model: Model, disk: SpooledDisk) -> None:
        self.chance = chance
        self.model = model
        self.disk = disk
        self.over = False
        self.numbers = itertools.count(model.clock() * 1000)

    async def client(self) -> None:
        """One thing after the other, as an NBD connection does it."""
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
        """Write or zero sectors, mostly without waiting for them to be durable."""
        one = Write(0 if zero else next(self.numbers), self.model.clock())
        for sector in range(first, first + count):
            self.model.sectors[sector].append(one)
        durable = self.chance.random() < 0.1
        try:
            if zero:
                await self.disk.zero(first * SECTOR, count * SECTOR, durable=durable)
            elif durable or not await self.take(first, count, one.number):
                await self.disk.write(first * SECTOR, filled(one.number, count), durable=durable)
        except Unavailable:
            return
        if not self.over:
            one.told, one.safe = self.model.clock(), durable

    async def take(self, first: int, count: int, number: int) -> bool:
        """See `Transmission._take`."""
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def told(durable: bool) -> None:
            if not done.done():
                done.set_result(durable)

        taken = self.disk.take(first * SECTOR, filled(number, count), told)
        if taken == Taken.TOLD_LATER and not await done:
            self.disk.check()
        return taken != Taken.NO

    async def flush(self) -> None:
        """See `Transmission._flushed`."""
        began = self.model.clock()
        try:
            if not self.disk.flushed():
                await self.disk.flush()
        except Unavailable:
            return
        if not self.over:
            self.model.flushed(began)

    async def read(self) -> None:
        """What was read once is not older later."""
        first = self.chance.randrange(SECTORS)
        count = self.chance.randint(1, min(20, SECTORS - first))
        began = self.model.clock()
        data = await self.disk.read(first * SECTOR, count * SECTOR)
        if not self.over:
            for place, number in enumerate(numbers_in(data)):
                self.model.saw(first + place, number, began)

    async def trouble(self, store: Store, spool: TightSpool) -> None:
        """Of the store, and of the spool's disk."""
        while True:
            await asyncio.sleep(self.chance.random() * 0.05)
            store.slow_s = self.chance.choice([0, 0, 0.003, 0.1])
            errors = [None, None, None, Unavailable("Away", "away"), Full("Full", "full")]
            store.error = self.chance.choice(errors)
            spool.tight = self.chance.random() < 0.15


def filled(number: int, count: int) -> bytes:
    return number.to_bytes(8, "big") * (SECTOR // 8 * count)


def numbers_in(data: bytes | memoryview) -> list[int]:
    """The number in each sector, which must be whole."""
    view, found = bytes(data), []
    for at in range(0, len(view), SECTOR):
        number = int.from_bytes(view[at : at + 8], "big")
        assert view[at : at + SECTOR] == filled(number, 1), "a sector of two writes"
        found.append(number)
    return found


async def begun(env: SimEnv, chance: random.Random, world: World, spool: Path) -> World:
    """What is stored after a process that was killed before it had replayed a whole spool."""
    store = Store(world, chance, lambda: None)
    engine = await StoreVolumes(site_of(env, store, MemoryKeys(env), SMALL)).attach("v", "me")
    replay = asyncio.create_task(resume(engine, Spool(spool)))
    await asyncio.sleep(chance.random() * chance.choice([0.002, 0.02]))
    left = store.killed()
    replay.cancel()
    await asyncio.wait([replay])
    engine.abandon()
    await asyncio.sleep(1)
    return left


async def history(env: SimEnv, chance: random.Random, root: Path) -> None:
    """Several processes one after the other; each is killed, some while they replay, and the machine with them now and then."""
    model, world, spool = Model(), World(), TightSpool(root)
    for life in range(5):
        begins = life and chance.randrange(3)
        for _ in range(begins):
            world = await begun(env, chance, world, root / str(life))
        store = Store(world, chance, lambda: None)
        volumes = StoreVolumes(site_of(env, store, MemoryKeys(env), SMALL))
        await volumes.create("v", SECTORS * SECTOR)
        engine: Attachment = await volumes.attach("v", "me")
        lost = life > 0 and chance.random() < (0.5 if begins else 0.2)
        if lost:
            shutil.rmtree(root / str(life), ignore_errors=True)
        before, spool = spool, TightSpool(root / str(life))
        disk = await resume(engine, spool)
        found = numbers_in(await disk.read(0, SECTORS * SECTOR))
        wrong = [s for s, n in enumerate(found) if life and not model.allows(s, n, lost=lost)]
        assert not wrong, f"life {life}, lost {lost}: sectors {wrong}"
        assert not life or before.was_tight or found in before.moments, f"life {life}: no moment"
        spool.moments.append(found)
        model.restart(found)
        now = Life(chance, model, disk)
        tasks = [asyncio.create_task(now.client()) for _ in range(CLIENTS)]
        tasks.append(asyncio.create_task(now.trouble(store, spool)))
        await asyncio.sleep(chance.random() * chance.choice([0.02, 0.2, 1]))
        for task in tasks:
            assert not task.done(), task.exception()
        now.over, world = True, store.killed()
        if (root / str(life)).exists():
            shutil.copytree(root / str(life), root / str(life + 1))
        for task in tasks:
            task.cancel()
        engine.abandon()
        await asyncio.sleep(1)


@pytest.mark.parametrize("first", [0, 15])
def test_what_clients_were_told_is_so_after_a_kill(tmp_path: Path, first: int) -> None:
    """And nothing older than what they have read."""
    logging.getLogger("ringstack.volume").setLevel(logging.ERROR)
    for seed in range(first, first + 15):
        chance, root = random.Random(seed), tmp_path / str(seed)
        try:
            in_virtual_time(lambda env, c=chance, r=root: history(env, c, r), seed)  # type: ignore[misc]
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
