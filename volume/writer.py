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
from volume.batch import ZERO_RUN_BLOCKS, Batch, overlay, split_zero_runs, touches
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES, Journal, Mark, WriteAcceptance, WriteCallback
from volume.format.block_address import NEVER
from volume.format.branch import BranchRow, entry_name
from volume.format.cipher import BlockCipher
from volume.format.entry import Entry, encode_footer
from volume.log import Log, Ticket
from volume.read_view import LARGE_BLOCKS, ReadView

# After this many individually flushed writes, the next is expected to be flushed too.
SYNC_WRITES_MIN = 4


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
        row: BranchRow,
        window: ReadView,
        *,
        size: int,
        on_committed: Callable[[Entry], None],
    ) -> None:
        self._env = context.env
        self._tuning = tuning = context.tuning
        self._view = window
        self._on_committed = on_committed
        self.size = size
        self.volume_id = row.volume
        self._row = row
        self.log = Log(
            context.objects,
            context.recovery,
            row,
            window=tuning.window,
            committed=self._apply_committed,
            failed=self._on_log_failed,
        )
        self._open_batch = Batch(tuning.batch_blocks)
        self._pending: deque[Batch] = deque()
        self._last: Ticket | None = None
        # Future on which flushes wait for the next entry.
        self._sealed: asyncio.Future[Ticket] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._unflushed = 0  # Writes since the last flush.
        self._sync_writes = 0  # Consecutive flushes that each followed a single write.
        self.journal: Journal | None = None
        self._mark: Mark = 0  # Journal position of the last change.

    # -- Writing ----------------------------------------------------------------------------------

    async def put(self, block: int, data: memoryview) -> None:
        """Buffer whole blocks. May raise Fenced, Full or Unavailable."""
        count, step = len(data) // BLOCK_BYTES, self._tuning.batch_blocks
        for low in range(0, count, step):
            number = min(step, count - low)
            await self._wait_for_capacity()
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
        if self._flushes_every_write and self._last is not None and self._open_batch.empty:
            self._last.set_callback(on_done)
            return WriteAcceptance.DEFERRED
        return WriteAcceptance.YES

    def _put_sparsely(self, block: int, data: memoryview) -> None:
        """Buffer blocks in one batch, recording long runs of zeros as holes."""
        runs = split_zero_runs(block, data)
        if not any(zero for _, _, zero in runs):
            self.put_now(block, data)
            return
        fits = self._open_batch.can_write(block, len(data) // BLOCK_BYTES)
        if not (fits and self._open_batch.can_zero(block, len(data) // BLOCK_BYTES)):
            self.seal()
        for low, count, zero in runs:
            if zero:
                self._open_batch.zero(low, count)
            else:
                start = (low - block) * BLOCK_BYTES
                self._open_batch.write(low, data[start : start + count * BLOCK_BYTES])
        self._after_write(block, len(data), data)

    def put_now(self, block: int, data: memoryview) -> None:
        """Buffer at most one batch of blocks without waiting."""
        if not self._open_batch.can_write(block, len(data) // BLOCK_BYTES):
            self.seal()
        self._open_batch.write(block, data)
        self._after_write(block, len(data), data)

    async def zero(self, block: int, count: int) -> None:
        """Buffer a run of blocks to be zeroed."""
        step = 1 << 31
        for low in range(0, count, step):
            number = min(step, count - low)
            await self._wait_for_capacity()
            if not self._open_batch.can_zero(block + low, number):
                self.seal()
            self._open_batch.zero(block + low, number)
            self._after_write(block + low, number * BLOCK_BYTES, None)

    @property
    def _flushes_every_write(self) -> bool:
        """Whether the client flushes every write, so that batching would not help."""
        return self._sync_writes >= SYNC_WRITES_MIN

    async def _wait_for_capacity(self) -> None:
        """Wait while too much data is buffered."""
        await self.log.wait_for_capacity(self._tuning.flush_timeout_s)

    def _after_write(self, block: int, length: int, data: memoryview | None) -> None:
        if self.journal is not None:
            self._mark = self.journal.change(block * BLOCK_BYTES, length, data)
        self._unflushed += 1
        if self._unflushed > 1:
            self._sync_writes = 0
        if self._open_batch.full or (self._flushes_every_write and self.log.has_free_slot):
            self.seal()
        elif self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._tuning.idle_s, self._on_idle)

    def _on_idle(self) -> None:
        self._timer = None
        if not self._open_batch.empty and self.log.failure is None:
            self.seal()

    def seal(self) -> None:
        """Submit the buffered writes as the next log entry."""
        if self._open_batch.empty:
            return
        batch, self._open_batch = self._open_batch, Batch(self._tuning.batch_blocks)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._pending.append(batch)
        sent = partial(self._sent, self.journal, self._mark)
        payload = BatchPayload(batch, self._env, self.size, self._view.cipher, sent)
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
        if not self._open_batch.empty or not (self._last is None or self._last.number):
            return False
        self._record_flush()
        return True

    def _record_flush(self) -> None:
        self._sync_writes += self._unflushed == 1
        self._unflushed = 0

    async def flush(self) -> int:
        """Wait until all accepted writes are committed, and return the log position.

        The possible errors are Fenced, Full and Unavailable.
        """
        self.log.check()
        self._record_flush()
        timeout_s = self._tuning.flush_timeout_s
        if not self._open_batch.empty:
            if self.log.has_free_slot:
                self.seal()
            else:
                ticket = await self._next_entry(timeout_s)
                return await self.log.wait_durable(ticket, timeout_s)
        if self._last is not None:
            return await self.log.wait_durable(self._last, timeout_s)
        return self._view.progress.position

    async def _next_entry(self, timeout_s: float) -> Ticket:
        """Wait until the currently buffered writes are queued as a log entry; return its ticket.

        Writes that arrive during the wait may be included in the same entry.
        """
        if self._sealed is None:
            self._sealed = asyncio.get_running_loop().create_future()
            self._sealed.add_done_callback(lambda done: done.cancelled() or done.exception())
        self.log.awaited = True
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(self._sealed)
        except TimeoutError:
            raise self.log.delay_error() from None

    def _apply_committed(self, ticket: Ticket) -> None:
        assert ticket.entry is not None
        if isinstance(ticket.payload, BatchPayload):
            batch = self._pending.popleft()
            assert batch is ticket.payload.batch
        self._view.progress.apply(ticket.entry)
        if ticket.body:
            self._view.reader.cache_entry(self._row, ticket.entry, ticket.body)
        self._on_committed(ticket.entry)
        if self.log.awaited and self.log.failure is None:
            self.log.awaited = False
            self.seal()

    def _on_log_failed(self, error: RingstackError) -> None:
        sealed, self._sealed = self._sealed, None
        if sealed is not None:
            sealed.set_exception(error)

    # -- Reading ----------------------------------------------------------------------------------

    async def read(self, block: int, count: int) -> memoryview:
        """Read whole blocks. Long runs that are entirely in the log are not copied."""
        batches = [*self._pending, self._open_batch]
        if count >= LARGE_BLOCKS and not any(
            touches(pending_batch, block, count) for pending_batch in batches
        ):
            data = await self._view.read_large(block, count)
            if data is not None:
                return data
            batches = [*self._pending, self._open_batch]
        target = memoryview(bytearray(count * BLOCK_BYTES))
        missing = overlay(batches, block, count, target)
        await self._view.read(missing, target, block)
        return target

    def is_buffered(self, block: int, count: int) -> bool:
        """Return True if any block of the run is still buffered."""
        return any(
            touches(pending_batch, block, count)
            for pending_batch in (*self._pending, self._open_batch)
        )

    def buffered_block(self, block: int) -> bytes | None:
        """Return a block's buffered contents, or None if it is not buffered."""
        data = bytearray(BLOCK_BYTES)
        if overlay([*self._pending, self._open_batch], block, 1, memoryview(data)):
            return None
        return bytes(data)

    async def patch(self, block: int, start: int, data: memoryview) -> None:
        """Write part of a block by read-modify-write, retrying if the block changes."""
        while True:
            await self._wait_for_capacity()
            contents = self.buffered_block(block)
            if contents is None:
                address = self._view.progress.map.address(block)
                contents = (
                    bytes(await self.read(block, 1)) if address != NEVER else bytes(BLOCK_BYTES)
                )
                newer = self.buffered_block(block)
                if newer is not None:
                    contents = newer
                elif self._view.progress.map.address(block) != address:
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
        self._view.close()
        self.log.abandon()
