"""Bodies that somebody reads for long: who removes what they were replaced by asks here first.

A download takes as long as its client does, and any proxy may have replaced or deleted the object meanwhile. So a reader that has been at
it for a while leaves a note in the cluster, a record that names the blobs, and writes a new word on it again and again. Whoever is about to
remove blobs lists the notes; one whose word has stayed the same for long, by his own clock, is of a reader that died. The sweep spares what
notes name, like everything that records name. When there is hardly any room, removed blobs go early, so every reader leaves his note at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, Generic, TypeVar

import msgspec
import xxhash

from core.env import Env
from core.errors import Full, RingstackError
from core.limits import LISTING_LIMIT_MAX
from store import envelope, names
from store.blobs import Blobs
from store.capacity import LOOK_S, Capacity
from store.concurrent import each
from store.ranges import Ranges
from store.record import Extent, ListQuery, ObjectRecord, Summary
from store.registers import NewRecord, Register, Registers, Stored

log = logging.getLogger("ringstack.store")

READING_RANGE = xxhash.xxh3_128_digest(b"blobs being read")
WORDS = 6  # written in the time after which replaced blobs go
AT_ONCE = 16
ID_DIGITS = 32

T = TypeVar("T")


class Reading:
    """One body that is being read, from before its first byte is asked for.

    `register`: of its note, if there may be one; `noted`: there is one, and it lists all blobs.
    """

    __slots__ = ("began_s", "ended", "manifest", "noted", "register")

    def __init__(self, manifest: Sequence[Extent], began_s: float) -> None:
        self.manifest = tuple(manifest)
        self.began_s = began_s
        self.ended = False
        self.noted = False
        self.register: Register | None = None


class Stream(Generic[T]):
    """The pieces of a body that is being read, until whoever has this closes or forgets it."""

    __slots__ = ("_pieces", "_readers", "_reading")

    def __init__(self, readers: Readers, reading: Reading, pieces: AsyncGenerator[T, None]) -> None:
        self._readers = readers
        self._reading = reading
        self._pieces = pieces

    def __aiter__(self) -> Stream[T]:
        return self

    def __anext__(self) -> Awaitable[T]:
        return anext(self._pieces)

    async def aclose(self) -> None:
        """Read no more."""
        self._readers.end(self._reading)
        await self._pieces.aclose()

    def __del__(self) -> None:
        with contextlib.suppress(
            RuntimeError
        ):  # no loop runs here any more: the note is found to be a dead one's
            self._readers.end(self._reading)


class Readers:
    """What this process reads, and what all others do. Replaced blobs wait `delay_s`, or less when there is no `room`."""

    def __init__(
        self,
        env: Env,
        blobs: Blobs,
        registers: Registers,
        ranges: Ranges,
        delay_s: float,
        room: Capacity | None = None,
    ) -> None:
        self._env = env
        self._blobs = blobs
        self._registers = registers
        self._ranges = ranges
        self._delay_s = delay_s
        self._room = room
        self._watching: asyncio.Task[None] | None = None  # the room, while something is read
        self._open: dict[Reading, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._words: dict[str, tuple[str, float]] = {}  # by note: its word, and since when

    def stream(self, manifest: Sequence[Extent], pieces: AsyncGenerator[T, None]) -> Stream[T]:
        """The pieces of a body, which stays until they are read or nobody has the stream any more."""
        loop = asyncio.get_running_loop()
        reading = Reading(manifest, loop.time())
        self._open[reading] = None
        if self._timer is None:
            self._timer = loop.call_later(self._delay_s / WORDS, self._look)
        if self._room is not None and self._watching is None:
            self._watching = loop.create_task(self._watch(self._room))
        return Stream(self, reading, pieces)

    def end(self, reading: Reading) -> None:
        """It is read no more."""
        if reading.ended:
            return
        reading.ended = True
        del self._open[reading]
        if reading.register is not None:
            self._begin(self._remove, reading.register)

    # -- notes of this process -----------------------------------------------------------------

    def _look(self) -> None:
        """Write down, or again, what has been read for some time."""
        loop, every_s = asyncio.get_running_loop(), self._delay_s / WORDS
        self._timer = loop.call_later(every_s, self._look) if self._open else None
        long = [one for one in self._open if one.began_s <= loop.time() - every_s]
        if long:
            self._begin(self._write, long)

    async def _watch(self, room: Capacity) -> None:
        """Once there is hardly any room, write down everything that is read."""
        try:
            await asyncio.sleep(LOOK_S)
            while self._open:
                if await room.low_s() is not None:
                    await self._write([one for one in self._open if not one.noted])
                await asyncio.sleep(LOOK_S)
        finally:
            self._watching = None

    def _begin(self, work: Callable[[T], Coroutine[Any, Any, None]], about: T) -> None:
        task = asyncio.get_running_loop().create_task(work(about))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _write(self, readings: Sequence[Reading]) -> None:
        await each(readings, self._write_one, at_once=AT_ONCE)

    async def _write_one(self, reading: Reading) -> None:
        word = self._env.random_bytes(8).hex()
        record = ObjectRecord(
            self._env.wall_us(), 0, word, "", {}, reading.manifest, 0, shared=True
        )
        if reading.register is None:
            name = reading.manifest[0].blob + self._env.random_bytes(8)
            reading.register = Register(READING_RANGE, name.hex().encode(), 0)
        try:
            stamp = await self._blobs.touch(reading.manifest)
            entry = names.object_entry(record, b"", stamp=stamp)
            try:
                await self._registers.mutate(reading.register, lambda _: entry)
                reading.noted = True
            except Full:
                # The name alone stops the reaper. The garbage collector needs the manifest or a
                # recent touch, so the reading stays unnoted and `_watch` repeats this method.
                short = names.object_entry(msgspec.structs.replace(record, manifest=()), b"")
                await self._registers.mutate(reading.register, lambda _: short)
        except RingstackError as error:
            log.info("a long read is not noted yet: %s", error.message)
        if reading.ended:
            await self._remove(reading.register)

    async def _remove(self, note: Register) -> None:
        """A note is of no use any more; what stays is found by whoever removes blobs."""

        def bury(current: Stored) -> NewRecord | None:
            return NewRecord(envelope.NIL) if current.exists else None

        try:
            await self._registers.mutate(note, bury)
        except RingstackError as error:
            log.info("a note of a read stays: %s", error.message)

    # -- notes of all --------------------------------------------------------------------------

    async def all(self) -> set[bytes]:
        """Bodies that are being read anywhere, by their first blob. Raises Unavailable."""
        now_s = asyncio.get_running_loop().time()
        words: dict[str, tuple[str, float]] = {}
        query, truncated = ListQuery(limit=LISTING_LIMIT_MAX), True
        while truncated:
            page = await self._ranges.page(READING_RANGE, 0, query, Summary)
            for row in page.rows:
                word = "" if row.summary is None else row.summary.etag
                known = self._words.get(row.name, ("", now_s))
                words[row.name] = known if known[0] == word else (word, now_s)
            truncated = page.truncated
            query = query._replace(marker=page.rows[-1].name if page.rows else "")
        dead = [name for name, (_, since_s) in words.items() if since_s <= now_s - self._delay_s]
        for name in dead:
            del words[name]
            self._begin(self._remove, Register(READING_RANGE, name.encode(), 0))
        self._words = words
        return {bytes.fromhex(name[:ID_DIGITS]) for name in words}
