"""Blobs that nothing names any more, waiting until readers of the old version are surely done.

Only blobs that were named by exactly one record come here (`ObjectRecord.owns_blobs`). Readers may be at any proxy, so
they wait their time whatever becomes of this one: what it cannot keep, because it ends or has too many of them, it writes
down as a record of the cluster that names them and *expires* when they are due; the expirer of any proxy goes on. What is
lost when a process is killed is found by the orphan sweep. Who still reads after that time has said so (`store.reader_leases`),
and is waited for. When there is hardly any room left, blobs wait no longer than it takes all readers to say so (`store.capacity`).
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
from store.blobs import Blobs
from store.capacity import HURRIED_S, LOOK_S, Capacity
from store.record import Extent, ObjectRecord, PartMark
from store.registers import Mutated, Register, Registers
from store.versions import dropped

log = logging.getLogger("ringstack.store")

DELAY_S = 900.0
BATCH_MAX = 1000  # blobs dropped at once
PAUSE_S = 0.1  # between batches
AGAIN_S = 10.0  # when it could not be learned who reads
QUEUE_BYTES_MAX = 8 * 1024 * 1024  # of extents: a quarter of a million small objects
WRITTEN_BYTES = 1024 * 1024  # of extents in one record
WRITING_MAX = 4  # records on their way; under more than that the sweep has to do
RETIRED_RANGE = xxhash.xxh3_128_digest(b"retired blobs")

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[Extent, ...]).decode


async def _nobody() -> Collection[bytes]:
    return ()


class Reaper:
    """A queue of manifests with the time at which their blobs may go.

    `being_read`: the first blobs of bodies that somebody reads; raises Unavailable. Without `room` there always is some.
    """

    def __init__(
        self,
        env: Env,
        blobs: Blobs,
        registers: Registers,
        delay_s: float = DELAY_S,
        being_read: Callable[[], Awaitable[Collection[bytes]]] = _nobody,
        room: Capacity | None = None,
    ) -> None:
        self._env = env
        self._blobs = blobs
        self._registers = registers
        self._delay_s = delay_s
        self._being_read = being_read
        self._room = room
        self._watching: asyncio.Task[None] | None = None  # the room, while blobs wait
        self._early_s = 0.0  # by which they go before their time
        self._asking: asyncio.Task[None] | None = None
        self._queue: deque[tuple[float, bytes]] = deque()  # due, then extents
        self._queued_bytes = 0
        self._due: Iterator[Extent] = iter(())  # blobs whose time has come
        self._timer: asyncio.TimerHandle | None = None
        self._writing: set[asyncio.Task[None]] = set()

    def replaced(self, outcome: Mutated, new: ObjectRecord | None = None) -> None:
        """Retire what a mutation has replaced or deleted, if it is certain that nothing names those blobs. `new`: what is there now."""
        if outcome.certain and outcome.new is not None and outcome.before.exists:
            for version in dropped(names.decode_object(outcome.before.record), new):
                self.retire(version)

    def retire(self, record: ObjectRecord) -> None:
        """Queue the blobs of a record that was replaced or deleted."""
        if not record.manifest or not record.owns_blobs:
            return
        self._put(_encode(record.manifest))
        if self._queued_bytes > QUEUE_BYTES_MAX:
            self._write_some()
        if self._timer is None:
            self._wait(self._delay_s)
        if self._room is not None and self._watching is None:
            self._watching = asyncio.get_running_loop().create_task(self._watch())

    def release(self, record: ObjectRecord) -> None:
        """Drop the blobs of a record of the retired range: they have waited. `parts` tell how many extents each body has."""
        rest = iter(record.manifest)
        for count in [one.number for one in record.parts] or [len(record.manifest)]:
            extents = _encode(tuple(islice(rest, count)))
            self._queue.appendleft((0.0, extents))
            self._queued_bytes += len(extents)
        self._wait(0.0)

    @property
    def queued_bytes(self) -> int:
        """Size of the queue."""
        return self._queued_bytes

    async def _watch(self) -> None:
        """Let blobs go early for as long as there is hardly any room."""
        try:
            while self._queue:
                self._early_s = await self.early_s()
                if self._early_s and self._asking is None:
                    self._wait(0.0)
                await asyncio.sleep(LOOK_S)
        finally:
            self._watching = None

    async def early_s(self) -> float:
        """By how much blobs may go before their time, since there is no room and all who read know it."""
        low_s = None if self._room is None else await self._room.low_s()
        is_known = low_s is not None and low_s >= HURRIED_S - LOOK_S
        return self._delay_s - HURRIED_S if is_known else 0.0

    def _put(self, extents: bytes) -> None:
        self._queue.append((asyncio.get_running_loop().time() + self._delay_s, extents))
        self._queued_bytes += len(extents)

    def _wait(self, delay_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._reap)

    def _reap(self) -> None:
        """Drop what is due, a batch at a time."""
        self._timer = None
        batch = list(islice(self._due, BATCH_MAX))
        if batch:
            self._blobs.drop({(one.blob, one.policy): None for one in batch})
        now_s = asyncio.get_running_loop().time() + self._early_s
        if len(batch) == BATCH_MAX:
            self._wait(PAUSE_S)
        elif self._queue and self._queue[0][0] <= now_s:
            if self._asking is None:
                self._asking = asyncio.get_running_loop().create_task(self._take_due(now_s))
        elif self._queue:
            self._wait(max(PAUSE_S, self._queue[0][0] - now_s))

    async def _take_due(self, now_s: float) -> None:
        """Take the next that nobody reads; the others wait once more."""
        wait_s = AGAIN_S
        try:
            being_read = await self._being_read()
            wait_s = 0.0
            due: list[tuple[Extent, ...]] = []
            while self._queue and self._queue[0][0] <= now_s and len(due) < BATCH_MAX:
                extents = self._take()[1]
                manifest = _decode(extents)
                if manifest[0].blob in being_read:
                    self._put(extents)
                else:
                    due.append(manifest)
            self._due = (blob for manifest in due for one in manifest for blob in one.blobs())
        except RingstackError as error:
            log.info("replaced blobs stay for now: %s", error.message)
        finally:
            self._asking = None
            self._wait(wait_s)

    def _take(self) -> tuple[float, bytes]:
        due_s, extents = self._queue.popleft()
        self._queued_bytes -= len(extents)
        return due_s, extents

    # -- what this process cannot keep ---------------------------------------------------------

    def _write_some(self) -> None:
        """Write the oldest down, as many as fit a record."""
        due_s, manifests, size = 0.0, [], 0
        while self._queue and size < WRITTEN_BYTES:
            due_s, extents = self._take()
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
        """Write everything down: this process ends, but not the readers of others."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._queue or self._writing:
                    while self._queue and len(self._writing) < WRITING_MAX:
                        self._write_some()
                    await asyncio.wait(self._writing, return_when=asyncio.FIRST_COMPLETED)
