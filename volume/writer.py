"""The write path of an attachment, which batches writes and appends them.

A write returns once it is buffered. A flush returns once all earlier writes are committed in order.
Reads see buffered writes.

While entries are in flight, flushes are grouped too, so one entry satisfies many. A client that
flushes after every write is expected to continue doing so, and its entry is sent before the flush
arrives.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from core.env import Env
from core.errors import RingstackError
from volume.batch import ZERO_RUN_BLOCKS, Batch, cut_zeros, overlay, touches
from volume.block_address import NEVER
from volume.branch import Row, entry_name
from volume.cipher import BlockCipher
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES, Journal, Mark, WriteAcceptance, WriteCallback
from volume.entry import Entry, encode_footer
from volume.log import Log, Ticket
from volume.read_view import LARGE_BLOCKS, Window

# After this many individually flushed writes, the next is expected to be flushed too.
LONE_WRITES = 4


class BatchPayload:
    """The log payload of a sealed batch."""

    def __init__(
        self,
        batch: Batch,
        env: Env,
        size: int,
        cipher: BlockCipher | None,
        sent: Callable[[int], None],
    ) -> None:
        self.batch = batch
        self._sent = sent
        self._env = env
        self._size = size
        self._cipher = cipher

    def load(self, branch: str, sequence: int) -> tuple[Entry, bytes]:
        self._sent(sequence)
        entry = self.batch.entry(branch, sequence, self._env.wall_us(), self._size)
        footer = encode_footer(entry)
        if self._cipher is None:
            return entry, self.batch.followed_by(footer)
        view = memoryview(self.batch.data)
        parts = [
            self._cipher.encrypt(
                run.block,
                view[run.offset * BLOCK_BYTES : (run.offset + run.length) * BLOCK_BYTES],
            )
            for run in entry.runs
            if run.offset < entry.blocks
        ]
        return entry, b"".join((*parts, footer))


class Writer:
    """Batching writer of one attachment. It accepts only whole blocks."""

    def __init__(
        self,
        context: VolumeContext,
        row: Row,
        window: Window,
        *,
        size: int,
        noted: Callable[[Entry], None],
    ) -> None:
        self._env = context.env
        self._tuning = tuning = context.tuning
        self._window = window
        self._on_committed = noted
        self.size = size
        self.volume_id = row.volume
        self._row = row
        self.log = Log(
            context.objects,
            context.recovery,
            row,
            window=tuning.window,
            committed=self._committed,
            failed=self._failed,
            broken=tuning.broken,
        )
        self._open = Batch(tuning.batch_blocks)
        self._pending: deque[Batch] = deque()
        self._last: Ticket | None = None
        # Future on which flushes wait for the next entry.
        self._sealed: asyncio.Future[Ticket] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._unflushed = 0  # Writes since the last flush.
        self._lone_writes = 0  # Consecutive flushes that each followed a single write.
        self.journal: Journal | None = None
        self._mark: Mark = 0  # Journal position of the last change.

    # -- Writing ----------------------------------------------------------------------------------

    async def put(self, block: int, data: memoryview) -> None:
        """Buffer whole blocks. May raise Fenced, Full or Unavailable."""
        count, step = len(data) // BLOCK_BYTES, self._tuning.batch_blocks
        for low in range(0, count, step):
            number = min(step, count - low)
            await self._ready()
            part = data[low * BLOCK_BYTES : (low + number) * BLOCK_BYTES]
            if number < ZERO_RUN_BLOCKS:
                self.put_now(block + low, part)
                if self._flushes_every_write:
                    await asyncio.sleep(0)
            else:
                self._put_sparsely(block + low, part)

    def try_write(self, block: int, data: memoryview, on_done: WriteCallback) -> WriteAcceptance:
        """Buffer a few whole blocks without waiting (see `Disk.try_write`). May raise Fenced."""
        self.log.check()
        if len(data) >= ZERO_RUN_BLOCKS * BLOCK_BYTES or self.log.backlogged:
            return WriteAcceptance.NO
        self.put_now(block, data)
        if self._flushes_every_write and self._last is not None and self._open.empty:
            self._last.set_callback(on_done)
            return WriteAcceptance.DEFERRED
        return WriteAcceptance.YES

    def _put_sparsely(self, block: int, data: memoryview) -> None:
        """Buffer blocks in one batch, recording long runs of zeros as holes."""
        runs = cut_zeros(block, data)
        if not any(zero for _, _, zero in runs):
            self.put_now(block, data)
            return
        fits = self._open.can_write(block, len(data) // BLOCK_BYTES)
        if not (fits and self._open.can_zero(block, len(data) // BLOCK_BYTES)):
            self.seal()
        for low, count, zero in runs:
            if zero:
                self._open.zero(low, count)
            else:
                start = (low - block) * BLOCK_BYTES
                self._open.write(low, data[start : start + count * BLOCK_BYTES])
        self._after_write(block, len(data), data)

    def put_now(self, block: int, data: memoryview) -> None:
        """Buffer at most one batch of blocks without waiting."""
        if not self._open.can_write(block, len(data) // BLOCK_BYTES):
            self.seal()
        self._open.write(block, data)
        self._after_write(block, len(data), data)

    async def zero(self, block: int, count: int) -> None:
        """Buffer a run of blocks to be zeroed."""
        step = 1 << 31
        for low in range(0, count, step):
            number = min(step, count - low)
            await self._ready()
            if not self._open.can_zero(block + low, number):
                self.seal()
            self._open.zero(block + low, number)
            self._after_write(block + low, number * BLOCK_BYTES, None)

    @property
    def _flushes_every_write(self) -> bool:
        """Whether the client flushes every write, so that batching would not help."""
        return self._lone_writes >= LONE_WRITES

    async def _ready(self) -> None:
        """Wait while too much data is buffered."""
        await self.log.wait_for_capacity(self._tuning.flush_timeout_s)

    def _after_write(self, block: int, length: int, data: memoryview | None) -> None:
        if self.journal is not None:
            self._mark = self.journal.change(block * BLOCK_BYTES, length, data)
        self._unflushed += 1
        if self._unflushed > 1:
            self._lone_writes = 0
        if self._open.full or (self._flushes_every_write and self.log.idle_slot):
            self.seal()
        elif self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._tuning.idle_s, self._idle)

    def _idle(self) -> None:
        self._timer = None
        if not self._open.empty and self.log.failure is None:
            self.seal()

    def seal(self) -> None:
        """Submit the buffered writes as the next log entry."""
        if self._open.empty:
            return
        batch, self._open = self._open, Batch(self._tuning.batch_blocks)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._pending.append(batch)
        sent = partial(self._sent, self.journal, self._mark)
        payload = BatchPayload(batch, self._env, self.size, self._window.cipher, sent)
        self._last = self.log.send(payload)
        sealed, self._sealed = self._sealed, None
        if sealed is not None:
            sealed.set_result(self._last)

    def _sent(self, journal: Journal | None, mark: Mark, number: int) -> None:
        if journal is not None:
            journal.sent(entry_name(self._row, number), mark)

    def flushed(self) -> bool:
        """Return True if all accepted writes are committed. May raise Fenced."""
        self.log.check()
        if not self._open.empty or not (self._last is None or self._last.number):
            return False
        self._flushing()
        return True

    def _flushing(self) -> None:
        self._lone_writes += self._unflushed == 1
        self._unflushed = 0

    async def flush(self) -> int:
        """Wait until all accepted writes are committed, and return the log position.

        The possible errors are Fenced, Full and Unavailable.
        """
        self.log.check()
        self._flushing()
        timeout_s = self._tuning.flush_timeout_s
        if not self._open.empty:
            if self.log.idle_slot:
                self.seal()
            else:
                ticket = await self._next_entry(timeout_s)
                return await self.log.durable(ticket, timeout_s)
        if self._last is not None:
            return await self.log.durable(self._last, timeout_s)
        return self._window.progress.position

    async def _next_entry(self, timeout_s: float) -> Ticket:
        """Wait until the open batch is sent, including any writes that join it."""
        if self._sealed is None:
            self._sealed = asyncio.get_running_loop().create_future()
            self._sealed.add_done_callback(lambda done: done.cancelled() or done.exception())
        self.log.awaited = True
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(self._sealed)
        except TimeoutError:
            raise self.log.delay_error() from None

    def _committed(self, ticket: Ticket) -> None:
        assert ticket.entry is not None
        if isinstance(ticket.payload, BatchPayload):
            batch = self._pending.popleft()
            assert batch is ticket.payload.batch
        self._window.progress.apply(ticket.entry)
        if ticket.body:
            self._window.reader.remember(self._row, ticket.entry, ticket.body)
        self._on_committed(ticket.entry)
        if self.log.awaited and self.log.failure is None:
            self.log.awaited = False
            self.seal()

    def _failed(self, error: RingstackError) -> None:
        sealed, self._sealed = self._sealed, None
        if sealed is not None:
            sealed.set_exception(error)

    # -- Reading ----------------------------------------------------------------------------------

    async def read(self, block: int, count: int) -> memoryview:
        """Read whole blocks. Long runs that are entirely in the log are not copied."""
        batches = [*self._pending, self._open]
        if count >= LARGE_BLOCKS and not any(
            touches(pending_batch, block, count) for pending_batch in batches
        ):
            data = await self._window.read_large(block, count)
            if data is not None:
                return data
            batches = [*self._pending, self._open]
        target = memoryview(bytearray(count * BLOCK_BYTES))
        missing = overlay(batches, block, count, target)
        await self._window.read(missing, target, block)
        return target

    def gathers(self, block: int, count: int) -> bool:
        """Return True if any block of the run is still buffered."""
        return any(
            touches(pending_batch, block, count) for pending_batch in (*self._pending, self._open)
        )

    def gathered(self, block: int) -> bytes | None:
        """Return a block's buffered contents, or None if it is not buffered."""
        data = bytearray(BLOCK_BYTES)
        if overlay([*self._pending, self._open], block, 1, memoryview(data)):
            return None
        return bytes(data)

    async def patch(self, block: int, start: int, data: memoryview) -> None:
        """Write part of a block by read-modify-write, retrying if the block changes."""
        while True:
            await self._ready()
            contents = self.gathered(block)
            if contents is None:
                address = self._window.progress.map.address(block)
                contents = (
                    bytes(await self.read(block, 1)) if address != NEVER else bytes(BLOCK_BYTES)
                )
                newer = self.gathered(block)
                if newer is not None:
                    contents = newer
                elif self._window.progress.map.address(block) != address:
                    continue
            merged = bytearray(contents)
            merged[start : start + len(data)] = data
            self.log.check()
            self.put_now(block, memoryview(merged))
            return

    # -- Pausing and closing ----------------------------------------------------------------------

    async def hold(self) -> None:
        """Stop sending entries and wait until none is in flight. See `release`."""
        self.log.paused = True
        await self.log.drain()

    def release(self) -> None:
        """Resume after `hold`."""
        self.log.paused = False
        self.log.pump()

    def close(self) -> None:
        """Close the writer without flushing."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._window.close()
        self.log.abandon()
