"""In-memory object store for volumes that records every possible crash point.

Each change starts, takes effect and is acknowledged at three different virtual times. Occasionally
its outcome stays unknown. `points` records the stored state and the in-flight changes at each of
these times. A crash can later be simulated at any point, with any subset of the in-flight changes
applied.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from core.env import Buffer
from core.errors import Conflict, NotFound, PreconditionFailed, UnknownOutcome
from store.log_objects import VolumeObject

UNKNOWN_OUTCOME_RATE = 0.02  # Fraction of changes with an unknown outcome.
DELAY_S = 0.002
LATE_APPLY_MAX_S = 0.2  # Maximum delay after which an abandoned change can still take effect.
SUBSETS_MAX = 8


class StoredObject(NamedTuple):
    """In-memory object with its body, its type label (`mark`) and its ETag (`tag`)."""

    body: bytes
    mark: str
    tag: str


StoreState = dict[str, dict[str, StoredObject]]


class Change(NamedTuple):
    """Requested change to the store. `kind` is make, drop, add, swap or remove."""

    kind: str
    volume: str
    name: str = ""
    body: bytes = b""
    mark: str = ""
    tag: str = ""

    def apply(self, world: StoreState) -> None:
        """Apply the change to `world`, raising the same errors as the real store."""
        objects = world.get(self.volume)
        if self.kind == "make":
            world.setdefault(self.volume, {})
            return
        if objects is None:
            raise NotFound("NoSuchContainer", f"there is no volume {self.volume}")
        if self.kind == "drop":
            if objects:
                raise Conflict("ContainerNotEmpty", f"volume {self.volume} is not empty")
            del world[self.volume]
            return
        self._apply_in(world, objects)

    def _apply_in(self, world: StoreState, objects: dict[str, StoredObject]) -> None:
        existing = objects.get(self.name)
        if self.kind == "remove":
            if existing is None:
                raise NotFound("NoSuchObject", f"there is no {self.name}")
            world[self.volume] = {k: v for k, v in objects.items() if k != self.name}
            return
        if self.kind == "add" and existing is not None:
            raise PreconditionFailed("Exists", f"{self.name} exists")
        if self.kind == "swap" and (existing is None or existing.tag != self.tag):
            raise PreconditionFailed("Changed", f"{self.name} has changed")
        tag = hashlib.md5(self.body, usedforsecurity=False).hexdigest()
        world[self.volume] = {**objects, self.name: StoredObject(self.body, self.mark, tag)}


class CrashPoint(NamedTuple):
    """Crash point: the stored state, the in-flight changes and the expected contents."""

    world: StoreState
    in_flight: tuple[Change, ...]
    expected: Any

    def crash_states(self, rng: random.Random) -> list[StoreState]:
        """Return possible stored states after a crash at this point.

        Each state has a subset of the in-flight changes applied in random order.
        """
        number = len(self.in_flight)
        subsets = list(itertools.product((False, True), repeat=number)) if number < 6 else []
        if not subsets or len(subsets) > SUBSETS_MAX:
            samples = [
                tuple(rng.random() < 0.5 for _ in range(number)) for _ in range(SUBSETS_MAX - 2)
            ]
            subsets = [(False,) * number, (True,) * number, *samples]
        return [self._apply_subset(subset, rng) for subset in subsets]

    def _apply_subset(self, subset: tuple[bool, ...], rng: random.Random) -> StoreState:
        world = dict(self.world)
        applied = [
            change for change, applies in zip(self.in_flight, subset, strict=True) if applies
        ]
        rng.shuffle(applied)
        for change in applied:
            try:
                change.apply(world)
            except (NotFound, PreconditionFailed, Conflict):
                continue
        return world


class LocalReader:
    """Direct read handle for an in-memory object, valid until the object is deleted."""

    def __init__(self, objects: CrashObjects, piece: VolumeObject) -> None:
        self._objects = objects
        self._piece = piece

    @property
    def lost(self) -> bool:
        return self._piece.name not in self._objects.world.get(self._piece.volume, {})

    def fill(self, start: int, target: bytearray | memoryview) -> bool:
        stored = self._objects.world.get(self._piece.volume, {}).get(self._piece.name)
        if stored is not None:
            target[:] = stored.body[start : start + len(target)]
        return stored is not None


class CrashObjects:
    """In-memory implementation of `store.log_objects.Objects`.

    `expected` is called at every crash point. Without it, no points are recorded.
    """

    def __init__(
        self,
        world: StoreState,
        rng: random.Random,
        expected: Callable[[], Any] | None = None,
    ) -> None:
        self.world = world
        self.points: list[CrashPoint] = []
        self._rng = rng
        self._expected = expected
        self._in_flight: dict[int, Change] = {}
        self._count = itertools.count()

    def record_point(self) -> None:
        """Record a crash point."""
        if self._expected is not None:
            in_flight = tuple(self._in_flight.values())
            self.points.append(CrashPoint(dict(self.world), in_flight, self._expected()))

    async def _random_delay(self) -> None:
        await asyncio.sleep(self._rng.random() * DELAY_S if self._expected else 0)

    async def _perform(self, change: Change, stored: Callable[[], None] | None = None) -> None:
        if self._expected is None:
            await asyncio.sleep(0)
            change.apply(self.world)
            if stored is not None:
                stored()
            return
        number = next(self._count)
        self._in_flight[number] = change
        self.record_point()
        outcome_unknown = self._rng.random() < UNKNOWN_OUTCOME_RATE
        try:
            await self._random_delay()
            if outcome_unknown and self._rng.random() < 0.5:
                self._apply_late(number, change)
                raise UnknownOutcome(
                    "UnknownOutcome", "it is unknown whether the operation took effect"
                )
            self._in_flight.pop(number)
            change.apply(self.world)
        except asyncio.CancelledError:
            self._apply_late(number, change)
            raise
        if stored is not None and not outcome_unknown:
            stored()
        self.record_point()
        await self._random_delay()
        if outcome_unknown:
            raise UnknownOutcome(
                "UnknownOutcome", "it is unknown whether the operation took effect"
            )

    def _apply_late(self, number: int, change: Change) -> None:
        """Apply an abandoned change after a random delay, or never."""
        if number not in self._in_flight:
            return
        if change.kind == "drop" or self._rng.random() < 0.3:
            del self._in_flight[number]
            return
        wait_s = self._rng.random() * LATE_APPLY_MAX_S
        asyncio.get_running_loop().call_later(wait_s, self._apply, number)

    def _apply(self, number: int) -> None:
        try:
            self._in_flight.pop(number).apply(self.world)
        except (NotFound, PreconditionFailed, Conflict):
            return
        self.record_point()

    def _volume_objects(self, volume: str) -> dict[str, StoredObject]:
        objects = self.world.get(volume)
        if objects is None:
            raise NotFound("NoSuchContainer", f"there is no volume {volume}")
        return objects

    # -- Objects protocol -------------------------------------------------------------------------

    async def create_container(self, volume: str, policy: str | None) -> str:
        while True:
            try:
                await self._perform(Change("make", volume))
                return policy or "memory"
            except UnknownOutcome:
                continue

    async def volumes(self, after: str, limit: int) -> list[str]:
        return sorted(name for name in self.world if name > after)[:limit]

    async def drop(self, volume: str) -> None:
        await self._retry_until_known(Change("drop", volume))

    async def _retry_until_known(self, change: Change) -> None:
        """Retry an idempotent change until its outcome is known, ignoring NotFound."""
        while True:
            try:
                await self._perform(change)
                return
            except UnknownOutcome:
                continue
            except NotFound:
                return

    async def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> None:
        await self._perform(Change("add", volume, name, body, mark), stored)

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:
        await self._perform(Change("swap", volume, name, body, "state", tag))

    async def find(self, volume: str, name: str) -> VolumeObject:
        await self._random_delay()
        stored = self._volume_objects(volume).get(name)
        if stored is None:
            raise NotFound("NoSuchObject", f"there is no {name}")
        body = stored.body
        inline = body if len(body) <= 8192 else None
        return VolumeObject(volume, name, len(body), stored.mark, stored.tag, inline)

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        await self._random_delay()
        stored = self._volume_objects(piece.volume).get(piece.name)
        if stored is None:
            raise NotFound("NoSuchObject", f"there is no {piece.name}")
        return memoryview(stored.body)[start : start + length]

    def local_reader(self, piece: VolumeObject) -> LocalReader | None:
        """Return a direct read handle, or None for about a third of the objects."""
        return (
            None if len(piece.tag) and int(piece.tag[0], 16) % 3 == 0 else LocalReader(self, piece)
        )

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[VolumeObject, int, int]]
    ) -> list[Buffer | None]:
        """Read several ranges. Missing objects and every fifth range give None."""
        results: list[Buffer | None] = []
        for number, (piece, start, length) in enumerate(ranges):
            try:
                data = None if number % 5 == 4 else await self.read(piece, start, length)
            except NotFound:
                data = None
            results.append(None if data is None else bytes(data))
        return results

    async def remove(self, volume: str, name: str) -> None:
        await self._retry_until_known(Change("remove", volume, name))

    async def discard(self, volume: str, names: Sequence[str]) -> None:
        for name in names:
            await self.remove(volume, name)

    async def names(self, volume: str, prefix: str, after: str, limit: int) -> list[str]:
        await self._random_delay()
        objects = sorted(name for name in self._volume_objects(volume) if name.startswith(prefix))
        return [name for name in objects if name > after][:limit]
