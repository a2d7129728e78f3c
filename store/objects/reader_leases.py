"""Reader leases, which protect the blobs of long downloads from deletion.

A download lasts as long as its client needs, and any proxy may replace or delete the object
meanwhile. A long-running reader therefore writes a lease record that references the blobs, and
renews it regularly with a new random token.

The reaper lists the leases before it removes blobs. If a lease's token stays unchanged for long by
the reaper's own clock, its reader has died. The sweep spares blobs referenced by leases, as it does
for any record. When space is low, blobs are removed early, so every reader writes its lease
immediately.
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
from store.blob.blobs import Blobs
from store.capacity import CACHE_S, Capacity
from store.concurrent import map_concurrently
from store.record import Extent, ListQuery, ObjectRecord, Summary
from store.register.ranges import Ranges
from store.register.register_types import NewRecord, Register, StoredRecord
from store.register.registers import Registers

log = logging.getLogger("ringstack.store")

LEASE_RANGE = xxhash.xxh3_128_digest(b"blobs being read")
RENEWALS = 6  # Lease renewals within the delay before replaced blobs are removed.
CONCURRENCY = 16
ID_DIGITS = 32

T = TypeVar("T")


class ActiveRead:
    """A body being read, registered before its first byte is requested.

    `register` is the address of the read's lease record, or None if no lease can exist. `has_lease`
    is True once the lease is stored and lists all of the body's blobs.
    """

    __slots__ = ("began_s", "ended", "has_lease", "manifest", "register")

    def __init__(self, manifest: Sequence[Extent], began_s: float) -> None:
        self.manifest = tuple(manifest)
        self.began_s = began_s
        self.ended = False
        self.has_lease = False
        self.register: Register | None = None


class LeasedStream(Generic[T]):
    """The chunks of a body, protected until the stream is closed or collected."""

    __slots__ = ("_pieces", "_readers", "_reading")

    def __init__(
        self, readers: ReaderLeases, reading: ActiveRead, pieces: AsyncGenerator[T, None]
    ) -> None:
        self._readers = readers
        self._reading = reading
        self._pieces = pieces

    def __aiter__(self) -> LeasedStream[T]:
        return self

    def __anext__(self) -> Awaitable[T]:
        return anext(self._pieces)

    async def aclose(self) -> None:
        """Stop reading and release the lease."""
        self._readers.end(self._reading)
        await self._pieces.aclose()

    def __del__(self) -> None:
        with contextlib.suppress(
            RuntimeError
        ):  # No event loop is running. The lease will later be detected as dead.
            self._readers.end(self._reading)


class ReaderLeases:
    """Registry of this process's reads, with access to all processes' leases.

    Replaced blobs are kept for `delay_s`, or less when space is low.
    """

    def __init__(
        self,
        env: Env,
        blobs: Blobs,
        registers: Registers,
        ranges: Ranges,
        delay_s: float,
        capacity: Capacity | None = None,
    ) -> None:
        self._env = env
        self._blobs = blobs
        self._registers = registers
        self._ranges = ranges
        self._delay_s = delay_s
        self._capacity = capacity
        # Polls free space while any read is open.
        self._watch_task: asyncio.Task[None] | None = None
        self._open: dict[ActiveRead, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        # By lease name: its token and when that was first seen.
        self._lease_tokens: dict[str, tuple[str, float]] = {}

    def stream(
        self, manifest: Sequence[Extent], pieces: AsyncGenerator[T, None]
    ) -> LeasedStream[T]:
        """Wrap a body's chunks in a stream that protects its blobs while it is open."""
        loop = asyncio.get_running_loop()
        reading = ActiveRead(manifest, loop.time())
        self._open[reading] = None
        if self._timer is None:
            self._timer = loop.call_later(self._delay_s / RENEWALS, self._renew_leases)
        if self._capacity is not None and self._watch_task is None:
            self._watch_task = loop.create_task(self._watch_capacity(self._capacity))
        return LeasedStream(self, reading, pieces)

    def end(self, reading: ActiveRead) -> None:
        """End a read and remove its lease, if it has one."""
        if reading.ended:
            return
        reading.ended = True
        del self._open[reading]
        if reading.register is not None:
            self._spawn(self._remove_lease, reading.register)

    # -- Leases of this process -------------------------------------------------------------------

    def _renew_leases(self) -> None:
        """Write or renew the leases of long-running reads."""
        loop, every_s = asyncio.get_running_loop(), self._delay_s / RENEWALS
        self._timer = loop.call_later(every_s, self._renew_leases) if self._open else None
        long = [reading for reading in self._open if reading.began_s <= loop.time() - every_s]
        if long:
            self._spawn(self._write_leases, long)

    async def _watch_capacity(self, capacity: Capacity) -> None:
        """Write leases for all open reads whenever space is low."""
        try:
            await asyncio.sleep(CACHE_S)
            while self._open:
                if await capacity.low_duration_s() is not None:
                    await self._write_leases(
                        [reading for reading in self._open if not reading.has_lease]
                    )
                await asyncio.sleep(CACHE_S)
        finally:
            self._watch_task = None

    def _spawn(self, function: Callable[[T], Coroutine[Any, Any, None]], argument: T) -> None:
        task = asyncio.get_running_loop().create_task(function(argument))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _write_leases(self, readings: Sequence[ActiveRead]) -> None:
        await map_concurrently(readings, self._write_lease, concurrency=CONCURRENCY)

    async def _write_lease(self, reading: ActiveRead) -> None:
        token = self._env.random_bytes(8).hex()
        record = ObjectRecord(
            self._env.wall_us(), 0, token, "", {}, reading.manifest, 0, shared=True
        )
        if reading.register is None:
            name = reading.manifest[0].blob + self._env.random_bytes(8)
            reading.register = Register(LEASE_RANGE, name.hex().encode(), 0)
        try:
            stamp = await self._blobs.touch(reading.manifest)
            entry = names.object_entry(record, b"", stamp=stamp)
            try:
                await self._registers.mutate(reading.register, lambda _: entry)
                reading.has_lease = True
            except Full:
                # The lease's name is enough to stop the reaper. The garbage collector needs the
                # manifest or a recent touch, so `has_lease` stays False and `_watch_capacity` calls
                # this method again.
                short = names.object_entry(msgspec.structs.replace(record, manifest=()), b"")
                await self._registers.mutate(reading.register, lambda _: short)
        except RingstackError as error:
            log.info("could not write a reader lease yet: %s", error.message)
        if reading.ended:
            await self._remove_lease(reading.register)

    async def _remove_lease(self, lease: Register) -> None:
        """Delete a lease. If that fails, the reaper later detects it as dead."""

        def bury(current: StoredRecord) -> NewRecord | None:
            return NewRecord(envelope.NIL) if current.exists else None

        try:
            await self._registers.mutate(lease, bury)
        except RingstackError as error:
            log.info("could not delete a reader lease: %s", error.message)

    # -- Leases of all processes ------------------------------------------------------------------

    async def blobs_being_read(self) -> set[bytes]:
        """Return the first blob ID of every body being read anywhere in the cluster.

        Raises:
            Unavailable: The leases cannot be listed.
        """
        now_s = asyncio.get_running_loop().time()
        tokens: dict[str, tuple[str, float]] = {}
        query, truncated = ListQuery(limit=LISTING_LIMIT_MAX), True
        while truncated:
            page = await self._ranges.page(LEASE_RANGE, 0, query, Summary)
            for row in page.rows:
                token = "" if row.summary is None else row.summary.etag
                previous = self._lease_tokens.get(row.name, ("", now_s))
                tokens[row.name] = previous if previous[0] == token else (token, now_s)
            truncated = page.truncated
            query = query._replace(marker=page.rows[-1].name if page.rows else "")
        dead = [name for name, (_, since_s) in tokens.items() if since_s <= now_s - self._delay_s]
        for name in dead:
            del tokens[name]
            self._spawn(self._remove_lease, Register(LEASE_RANGE, name.encode(), 0))
        self._lease_tokens = tokens
        return {bytes.fromhex(name[:ID_DIGITS]) for name in tokens}
