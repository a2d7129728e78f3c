"""Delayed deletion of unreferenced blobs, after their readers have finished.

Only blobs that exactly one record referenced are queued (`ObjectRecord.owns_blobs`).

Readers may be at any proxy, so the delay must outlive this process. On shutdown or queue overflow,
entries are written to a cluster record that expires when they are due. The expirer of any proxy
then continues. The orphan sweep finds entries lost when a process is killed.

A reader that outlasts the delay holds a lease (`store.objects.reader_leases`), and its blobs are
kept. When space is low, the delay shrinks to the time that readers need to write their leases
(`store.capacity`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator
from itertools import islice

import msgspec
import xxhash

from core.env import Env
from core.errors import RingstackError
from store import names
from store.blob.blobs import Blobs
from store.capacity import CACHE_S, LOW_SPACE_DELAY_S, Capacity
from store.history.versions import KnownPages, dropped_versions
from store.record import Extent, ObjectRecord, PartMark
from store.register.register_types import MutationResult, Register
from store.register.registers import Registers

log = logging.getLogger("ringstack.store")

DELAY_S = 900.0
BATCH_MAX = 1000  # Blobs dropped in one batch.
PAUSE_S = 0.1  # Pause between batches.
RETRY_S = 10.0  # Retry delay if the reader leases could not be listed.
# Encoded extents in the queue, enough for 250,000 small objects.
QUEUE_BYTES_MAX = 8 * 1024 * 1024
RECORD_BYTES = 1024 * 1024  # Encoded extents in one record.
WRITING_MAX = 4  # Concurrent record writes. Any overflow is left to the sweep.
RETIRED_RANGE = xxhash.xxh3_128_digest(b"retired blobs")

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[Extent, ...]).decode


async def _no_readers() -> Collection[bytes]:
    return ()


class Reaper:
    """A queue of manifests, each with the time at which its blobs may be dropped.

    `being_read` returns the first blob IDs of the bodies being read, and may raise Unavailable.
    Without a `Capacity`, space is never considered low.
    """

    def __init__(
        self,
        env: Env,
        blobs: Blobs,
        registers: Registers,
        delay_s: float = DELAY_S,
        being_read: Callable[[], Awaitable[Collection[bytes]]] = _no_readers,
        capacity: Capacity | None = None,
    ) -> None:
        self._env = env
        self._blobs = blobs
        self._registers = registers
        self._delay_s = delay_s
        self._being_read = being_read
        self._capacity = capacity
        # Polls free space while blobs are queued.
        self._watch_task: asyncio.Task[None] | None = None
        self._early_s = 0.0  # Seconds by which the delay is currently shortened.
        self._reap_task: asyncio.Task[None] | None = None
        # Pairs of due time and encoded extents.
        self._queue: deque[tuple[float, bytes]] = deque()
        self._queued_bytes = 0
        self._due: Iterator[Extent] = iter(())  # Blobs that are ready to be dropped.
        self._timer: asyncio.TimerHandle | None = None
        self._writing: set[asyncio.Task[None]] = set()

    def retire_replaced(
        self,
        outcome: MutationResult,
        new: ObjectRecord | None = None,
        pages: KnownPages | None = None,
    ) -> None:
        """Queue the blobs of the versions that a mutation removed for delayed deletion.

        `new` is the record that is now stored, and `pages` are the pages that the mutation loaded
        or wrote. Nothing is queued unless `outcome.certain` is True.
        """
        if outcome.certain and outcome.new is not None and outcome.before.exists:
            old = names.decode_object(outcome.before.record)
            for version in dropped_versions(old, new, pages or {}):
                self.retire(version)

    def retire(self, record: ObjectRecord) -> None:
        """Queue the blobs of a record that was replaced or deleted."""
        if not record.manifest or not record.owns_blobs:
            return
        self._enqueue(_encode(record.manifest))
        if self._queued_bytes > QUEUE_BYTES_MAX:
            self._write_batch()
        if self._timer is None:
            self._schedule(self._delay_s)
        if self._capacity is not None and self._watch_task is None:
            self._watch_task = asyncio.get_running_loop().create_task(self._watch_capacity())

    def release(self, record: ObjectRecord) -> None:
        """Queue for immediate removal the blobs of a persisted queue record that is now due.

        `_write_batch` stores such records in `RETIRED_RANGE`. The record's manifest concatenates
        several bodies, and each item of its `parts` gives the number of extents in one body.
        """
        rest = iter(record.manifest)
        for count in [part.number for part in record.parts] or [len(record.manifest)]:
            extents = _encode(tuple(islice(rest, count)))
            self._queue.appendleft((0.0, extents))
            self._queued_bytes += len(extents)
        self._schedule(0.0)

    @property
    def queued_bytes(self) -> int:
        """Size of the queued extents in bytes."""
        return self._queued_bytes

    async def _watch_capacity(self) -> None:
        """Drop blobs early for as long as space is low."""
        try:
            while self._queue:
                self._early_s = await self.early_s()
                if self._early_s and self._reap_task is None:
                    self._schedule(0.0)
                await asyncio.sleep(CACHE_S)
        finally:
            self._watch_task = None

    async def early_s(self) -> float:
        """Return how many seconds before their due time queued blobs may be deleted.

        The result is 0 until disk space has been low for so long that every reader has detected the
        shortage and protected its blobs with a lease.
        """
        low_s = None if self._capacity is None else await self._capacity.low_duration_s()
        is_known = low_s is not None and low_s >= LOW_SPACE_DELAY_S - CACHE_S
        return self._delay_s - LOW_SPACE_DELAY_S if is_known else 0.0

    def _enqueue(self, extents: bytes) -> None:
        self._queue.append((asyncio.get_running_loop().time() + self._delay_s, extents))
        self._queued_bytes += len(extents)

    def _schedule(self, delay_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._reap)

    def _reap(self) -> None:
        """Drop the blobs that are due, one batch at a time."""
        self._timer = None
        batch = list(islice(self._due, BATCH_MAX))
        if batch:
            self._blobs.drop({(extent.blob, extent.policy): None for extent in batch})
        now_s = asyncio.get_running_loop().time() + self._early_s
        if len(batch) == BATCH_MAX:
            self._schedule(PAUSE_S)
        elif self._queue and self._queue[0][0] <= now_s:
            if self._reap_task is None:
                self._reap_task = asyncio.get_running_loop().create_task(self._dequeue_due(now_s))
        elif self._queue:
            self._schedule(max(PAUSE_S, self._queue[0][0] - now_s))

    async def _dequeue_due(self, now_s: float) -> None:
        """Dequeue the next due bodies, and requeue those that are still being read."""
        wait_s = RETRY_S
        try:
            being_read = await self._being_read()
            wait_s = 0.0
            due: list[tuple[Extent, ...]] = []
            while self._queue and self._queue[0][0] <= now_s and len(due) < BATCH_MAX:
                extents = self._dequeue()[1]
                manifest = _decode(extents)
                if manifest[0].blob in being_read:
                    self._enqueue(extents)
                else:
                    due.append(manifest)
            self._due = (blob for manifest in due for extent in manifest for blob in extent.blobs())
        except RingstackError as error:
            log.info("deletion of replaced blobs is postponed: %s", error.message)
        finally:
            self._reap_task = None
            self._schedule(wait_s)

    def _dequeue(self) -> tuple[float, bytes]:
        due_s, extents = self._queue.popleft()
        self._queued_bytes -= len(extents)
        return due_s, extents

    # -- Persisting the queue ---------------------------------------------------------------------

    def _write_batch(self) -> None:
        """Persist as many of the oldest entries as fit in one record."""
        due_s, manifests, size = 0.0, [], 0
        while self._queue and size < RECORD_BYTES:
            due_s, extents = self._dequeue()
            manifests.append(extents)
            size += len(extents)
        if len(self._writing) >= WRITING_MAX:
            return
        writing = asyncio.get_running_loop().create_task(self._write(due_s, manifests))
        self._writing.add(writing)
        writing.add_done_callback(self._writing.discard)

    async def _write(self, due_s: float, manifests: list[bytes]) -> None:
        now_us = self._env.wall_us()
        wait_s = max(0.0, due_s - asyncio.get_running_loop().time())
        bodies = [_decode(raw) for raw in manifests]
        extents = tuple(extent for body in bodies for extent in body)
        marks = tuple(PartMark(len(body), 0, "") for body in bodies)
        expires_s = int(now_us / 1_000_000 + wait_s) + 1
        record = ObjectRecord(now_us, 0, "", "", {}, extents, 0, expires_s, parts=marks)
        register = Register(RETIRED_RANGE, self._env.random_bytes(16).hex().encode(), 0)
        try:
            stamp = await self._blobs.touch(extents)
            entry = names.object_entry(record, b"", stamp=stamp)
            await self._registers.mutate(register, lambda _: entry)
        except RingstackError as error:
            log.info("replaced blobs are left to the sweep: %s", error.message)

    async def flush(self, timeout_s: float) -> None:
        """Persist the whole queue at shutdown, as other processes may still be reading."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._queue or self._writing:
                    while self._queue and len(self._writing) < WRITING_MAX:
                        self._write_batch()
                    await asyncio.wait(self._writing, return_when=asyncio.FIRST_COMPLETED)
