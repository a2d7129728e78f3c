"""Signed batches of measurements as hosts sent them, on the ring: so that somebody can prove later what was measured.

Each is an object of its own at first; when there are many, they become one. What is old goes. Any number of processes may do this, and any
of them may die at any time: a batch may be there twice for a while, and never not at all.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import re
from collections import deque
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, unquote

import msgspec

from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, RingstackError
from core.telemetry.batches import digest
from meterd.contract import SignedBatch
from store.concurrent import each
from store.contract import Store
from volume.objects import StoreObjects

log = logging.getLogger("ringstack.meter")

ACCOUNT = ".batches"  # with a room for each host
NEW, JOINED = "new/", "joined/"
LOOK_S = 900.0
JOINED_MIN, JOINED_MAX = 240, 1440
JOINED_BYTES_MAX = 32 << 20
OVERLAPPING_MAX = (
    3  # a host repeats the batch that it sent last, and two processes may join the same ones
)
LISTED_MAX = 1000
AT_ONCE = 8
SECOND_US = 1_000_000
NAME = re.compile(r"[0-9a-f]{12}-[0-9a-f]{16}-[0-9a-f]{16}")


class Label(NamedTuple):
    """What the name of a batch says of it; names sort as numbers do."""

    number: int
    taken_us: int
    digest: str

    @property
    def name(self) -> str:
        """As it stands in the store."""
        return f"{self.number:012x}-{self.taken_us:016x}-{self.digest}"

    @classmethod
    def of(cls, name: str) -> Label:
        """Read one. Raises Corrupt for what is no name of a batch."""
        plain = name.rpartition("/")[2]
        if not NAME.fullmatch(plain):
            raise Corrupt("BadBatches", f"{name!r} is no name of a batch")
        number, taken_us, short = plain.split("-")
        return cls(int(number, 16), int(taken_us, 16), short)


class RingBatches:
    """All that were kept."""

    def __init__(self, env: Env, store: Store) -> None:
        self._env = env
        self._objects = StoreObjects(store, ACCOUNT)
        self._keep_s = 0  # as it was said last

    async def keep(self, batch: SignedBatch) -> None:
        """Keep one, once. Raises Unavailable, Full."""
        self._keep_s = batch.keep_s
        room = quote(batch.host, safe="")
        short = digest(batch.raw)[:8].hex()
        name = NEW + Label(batch.number, batch.taken_us, short).name
        try:
            await self._objects.add(room, name, batch.raw, "batch")
        except NotFound:
            await self._objects.make(room, None)
            await self.keep(batch)
        except PreconditionFailed:
            log.debug("a batch came again")

    # -- reading -------------------------------------------------------------------------------

    async def hosts(self) -> list[str]:
        """Whose there are."""
        found: list[str] = []
        while some := await self._objects.volumes(found[-1] if found else "", LISTED_MAX):
            found += some
        return [unquote(one) for one in found]

    async def read(self, host: str, since_us: int = 0) -> AsyncIterator[tuple[Label, bytes]]:
        """Batches of a host in their order, from about an instant on; one that was kept in two places comes once.

        What cannot be read is an empty one: so it is named, and hides nothing of what follows.
        """
        room = quote(host, safe="")
        # these first: what is joined with others meanwhile is then found there
        new = [one.removeprefix(NEW) async for one in self._names(room, NEW)]
        joined = [one async for one in self._names(room, JOINED)]
        before = sum(Label.of(after).taken_us < since_us for after in joined[1:])
        seen = deque[set[str]](maxlen=OVERLAPPING_MAX)  # the last name may be what was altered
        async for found in self._of_joined(room, joined[before:], seen):
            yield found
        alone = set[str]()
        seen.append(alone)
        for one in new:
            if any(one in names for names in seen) or Label.of(one).taken_us < since_us:
                continue
            try:
                raw = await self._body(room, NEW + one)
            except NotFound:
                later = [name async for name in self._names(room, JOINED) if name not in joined]
                joined += later
                async for found in self._of_joined(room, later, seen):
                    yield found
                continue
            except Corrupt as error:
                log.error("a batch of %s is damaged: %s", room, error.message)
                raw = b""
            alone.add(one)
            yield Label.of(one), raw

    async def _of_joined(
        self, room: str, joined: Sequence[str], seen: deque[set[str]]
    ) -> AsyncIterator[tuple[Label, bytes]]:
        """What was joined, but for what was seen in those before."""
        for name in joined:
            try:
                several = await self._unpacked(room, name)
            except Corrupt as error:
                log.error("batches of %s are damaged: %s", room, error.message)
                several = [(name.removeprefix(JOINED), b"")]
            for one, raw in several:
                if not any(one in names for names in seen):
                    yield Label.of(one), raw
            seen.append({one for one, _ in several})

    async def _names(self, room: str, prefix: str) -> AsyncIterator[str]:
        after = ""
        while names := await self._objects.names(room, prefix, after, LISTED_MAX):
            after = names[-1]
            for name in names:
                yield name

    async def _body(self, room: str, name: str) -> bytes:
        piece = await self._objects.find(room, name)
        return bytes(await self._objects.read(piece, 0, piece.size))

    async def _unpacked(self, room: str, name: str) -> list[tuple[str, bytes]]:
        """What was joined. Raises Corrupt."""
        body = await self._body(room, name)
        try:
            found = msgspec.msgpack.decode(body, type=list[tuple[str, bytes]])
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise Corrupt("BadBatches", f"{name} of {room} cannot be read: {error}") from None
        for one, _ in found:
            Label.of(one)
        return found

    # -- upkeep --------------------------------------------------------------------------------

    async def run(self) -> None:
        """For ever: join what are many, and remove what is old."""
        while True:
            await asyncio.sleep(LOOK_S * (1 + self._env.random()))
            try:
                for host in await self.hosts():
                    while await self.join(quote(host, safe="")):
                        pass
                    await self.forget(quote(host, safe=""))
            except RingstackError as error:
                log.warning("signed batches are not put in order now: %s", error.message)

    async def join(self, room: str) -> bool:
        """Make one object of many; False when there are not many."""
        names = [one async for one in self._names(room, NEW)][:JOINED_MAX]
        if len(names) < JOINED_MIN:
            return False
        bodies = await each(names, partial(self._body, room), at_once=AT_ONCE)
        some: list[tuple[str, bytes]] = []
        size = 0
        for name, raw in zip(names, bodies, strict=True):
            size += len(raw)
            if some and size > JOINED_BYTES_MAX:
                break
            some.append((name.removeprefix(NEW), raw))
        whole = JOINED + some[0][0]
        try:
            await self._objects.add(room, whole, msgspec.msgpack.encode(some), "batches")
        except PreconditionFailed:  # by another process, or one that died before it removed them
            some = await self._unpacked(room, whole)
        await self._remove(room, [NEW + name for name, _ in some])
        return True

    async def forget(self, room: str) -> None:
        """Remove what nobody needs any more."""
        if not self._keep_s:
            return
        until_us = self._env.wall_us() - self._keep_s * SECOND_US
        joined = [one async for one in self._names(room, JOINED)]
        old = [
            name
            for name, after in itertools.pairwise(joined)
            if Label.of(after).taken_us < until_us
        ]
        await self._remove(room, old)

    async def _remove(self, room: str, names: Sequence[str]) -> None:
        await each(names, partial(self._objects.remove, room), at_once=AT_ONCE)
