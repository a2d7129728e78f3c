"""Implementations of `volume.contract.Disk`: attachments and read-only views."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from core.errors import Conflict, Corrupt, NotFound, Refused
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES, Extent, Fenced, Journal, WriteAcceptance, WriteCallback
from volume.format.block_address import NEVER
from volume.format.branch import BranchRow
from volume.format.cipher import BlockCipher
from volume.format.entry import Entry
from volume.format.naming import check_range, check_size
from volume.format.state import VolumeState, with_size
from volume.log import Log
from volume.maintenance import Maintenance
from volume.read_view import ReadView
from volume.reader import Reader
from volume.recovery import RecoveredLog
from volume.writer import Writer

OWNERSHIP_CACHE_S = 0.25  # How long reads may rely on the last ownership check.
TAKEOVER_WAIT_S = 0.3  # Wait after a takeover, until any reader's ownership check has expired.


def blocks_of(offset: int, length: int) -> tuple[int, int]:
    """Return (first block, block count) for the blocks that a byte range touches."""
    first = offset // BLOCK_BYTES
    return first, -(-(offset + length) // BLOCK_BYTES) - first


def create_read_view(
    context: VolumeContext, recovered: RecoveredLog, cipher: BlockCipher | None
) -> ReadView:
    """Build the `ReadView` that reads a recovered log."""
    tuning = context.tuning
    reader = Reader(context.objects, cache_bytes=tuning.cache_bytes, pieces_max=tuning.pieces_max)
    return ReadView(
        recovered.progress,
        recovered.table,
        reader,
        cipher,
        ahead_bytes=min(tuning.ahead_bytes, tuning.cache_bytes // 2),
    )


class ChangeTracker:
    """Finder of the blocks that clients changed after a log position."""

    def __init__(self, context: VolumeContext, window: ReadView, state: VolumeState) -> None:
        self._context = context
        self._window = window
        self._reverts = state.reverts
        self._entries: dict[int, Entry] = {}

    async def extents(self, since: int, offset: int, length: int) -> list[Extent]:
        """Implement `Disk.changed`.

        If a revert discarded the log position `since`, the whole range is reported as changed.
        """
        check_all = any(revert.target < since <= revert.end for revert in self._reverts)
        first, count = blocks_of(offset, length)
        extents: list[Extent] = []
        for run in self._window.progress.map.runs(first, count):
            number = run.object_number
            if run.address == NEVER or number <= since:
                _append_extent(extents, run.block, run.length, data=check_all)
            elif not self._window.progress.ledger.is_moved(number):
                _append_extent(extents, run.block, run.length, data=True)
            else:
                for block in range(run.length):
                    at = run.offset + block
                    newer = check_all or await self._origin(number, at) > since
                    _append_extent(extents, run.block + block, 1, data=newer)
        return clip_extents(extents, offset, length)

    async def _origin(self, number: int, offset: int) -> int:
        """Return the number of the log entry in which a client originally wrote a block.

        The garbage collector has since copied the block to `offset` in entry `number`.
        """
        entry = self._entries.get(number)
        if entry is None:
            loaded = await self._context.recovery.entry(self._window.table.row(number), number)
            if loaded is None:
                return number
            if len(self._entries) > 256:
                self._entries.clear()
            entry = self._entries[number] = loaded
        for run in entry.runs:
            if run.offset <= offset < run.offset + run.length:
                return run.origin
        return number


def _append_extent(extents: list[Extent], block: int, count: int, *, data: bool) -> None:
    """Append blocks to a list of extents, merging with the last one if alike."""
    start, length = block * BLOCK_BYTES, count * BLOCK_BYTES
    if extents and extents[-1].data == data:
        extents[-1] = extents[-1]._replace(length=extents[-1].length + length)
    else:
        extents.append(Extent(start, length, data))


def clip_extents(extents: list[Extent], offset: int, length: int) -> list[Extent]:
    """Clip block-aligned extents to a byte range."""
    result = []
    for extent in extents:
        low = max(extent.offset, offset)
        high = min(extent.offset + extent.length, offset + length)
        if low < high:
            result.append(Extent(low, high - low, extent.data))
    return result


def allocation_extents(window: ReadView, offset: int, length: int) -> list[Extent]:
    """Return the data and hole extents of a range, as `Disk.extents` does."""
    extents: list[Extent] = []
    for run in window.progress.map.runs(*blocks_of(offset, length)):
        _append_extent(extents, run.block, run.length, data=run.data)
    return clip_extents(extents, offset, length)


class ViewDisk:
    """A read-only disk that shows a volume as it was at one log position.

    The `release` callback removes the pin that protects this data from garbage collection.
    """

    def __init__(
        self,
        context: VolumeContext,
        window: ReadView,
        state: VolumeState,
        size: int,
        release: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self._window = window
        self._size = size
        self._release = release
        self._differences = ChangeTracker(context, window, state)

    @property
    def size(self) -> int:
        return self._size

    @property
    def read_only(self) -> bool:
        return True

    @property
    def window(self) -> ReadView:
        """The `ReadView` used for reading."""
        return self._window

    async def read(self, offset: int, length: int) -> bytes | memoryview:
        check_range(self._size, offset, length)
        if not length:
            return b""
        first, count = blocks_of(offset, length)
        data = bytearray(count * BLOCK_BYTES)
        await self._window.read([(first, count)], memoryview(data), first)
        self._window.read_ahead(first, count, -(-self._size // BLOCK_BYTES))
        skip = offset - first * BLOCK_BYTES
        return bytes(memoryview(data)[skip : skip + length])

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        del offset, data, durable
        raise Refused("ReadOnly", "a read-only view of a volume cannot be written")

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        del offset, data, on_done
        return WriteAcceptance.NO

    def check(self) -> None:
        """Do nothing, because a view cannot be fenced."""

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        del offset, length, durable, allocate
        raise Refused("ReadOnly", "a read-only view of a volume cannot be written")

    async def flush(self) -> int:
        return self._window.progress.position

    def flushed(self) -> bool:
        return True

    def is_hole(self, offset: int, length: int) -> bool:
        check_range(self._size, offset, length)
        return not self._window.progress.map.has_data(*blocks_of(offset, length))

    async def extents(self, offset: int, length: int) -> list[Extent]:
        check_range(self._size, offset, length)
        return allocation_extents(self._window, offset, length)

    async def changed(self, since: int, offset: int, length: int) -> list[Extent]:
        check_range(self._size, offset, length)
        return await self._differences.extents(since, offset, length)

    async def resize(self, size: int) -> None:
        del size
        raise Refused("ReadOnly", "a read-only view of a volume cannot be resized")

    async def close(self) -> None:
        self._window.close()
        if self._release is not None:
            await self._release()


class LogDisk:
    """An attachment: the only writer of a volume, until the next one replaces it."""

    def __init__(
        self,
        context: VolumeContext,
        row: BranchRow,
        state: VolumeState,
        recovered: RecoveredLog,
        cipher: BlockCipher | None,
    ) -> None:
        self._context = context
        self.volume_id = row.volume
        self._row = row
        self.maintenance: Maintenance
        self._window = create_read_view(context, recovered, cipher)
        self._writer = Writer(
            context, row, self._window, size=state.size, on_committed=self._on_committed
        )
        self.maintenance = Maintenance(
            context, row, recovered, state, self._writer.log, self._window.reader
        )
        self._differences = ChangeTracker(context, self._window, state)
        self._confirmed_s = asyncio.get_running_loop().time()
        self._confirming: asyncio.Task[None] | None = None
        self._closed = False

    @property
    def size(self) -> int:
        return self._writer.size

    @property
    def read_only(self) -> bool:
        return False

    @property
    def window(self) -> ReadView:
        """The `ReadView` used for reading."""
        return self._window

    def _on_committed(self, entry: Entry) -> None:
        self.maintenance.on_committed(entry)

    @property
    def log(self) -> Log:
        """The log used for writing."""
        return self._writer.log

    async def read(self, offset: int, length: int) -> bytes | memoryview:
        self._writer.log.check()
        if asyncio.get_running_loop().time() >= self._confirmed_s + OWNERSHIP_CACHE_S:
            await self._confirm()
        check_range(self.size, offset, length)
        if not length:
            return b""
        first, count = blocks_of(offset, length)
        try:
            data = await self._writer.read(first, count)
        except Corrupt:
            await self._check_ownership()
            raise
        self._window.read_ahead(first, count, -(-self.size // BLOCK_BYTES))
        skip = offset - first * BLOCK_BYTES
        return data[skip : skip + length]

    async def _confirm(self) -> None:
        """Check that this attachment still owns the volume. Concurrent reads share one check.

        Only reads need this check, because a write fails by itself after a takeover.
        """
        if self._confirming is None:
            self._confirming = asyncio.get_running_loop().create_task(self._poll_ownership())
            self._confirming.add_done_callback(self._on_poll_done)
        await asyncio.shield(self._confirming)

    async def _poll_ownership(self) -> None:
        now_s = asyncio.get_running_loop().time()
        await self._check_ownership()
        self._confirmed_s = now_s

    def _on_poll_done(self, task: asyncio.Task[None]) -> None:
        self._confirming = None
        if not task.cancelled():
            task.exception()  # Mark the exception as retrieved. The waiters receive it.

    async def _check_ownership(self) -> None:
        """Raise Fenced and end this attachment if the volume was taken over or deleted.

        A read also calls this before it reports corruption, because a later attachment may have
        deleted the missing data.
        """
        self._writer.log.check()
        try:
            state = (await self._context.states.load(self.volume_id)).state
            is_fenced = state.deleted or state.writer != self._row.branch
        except NotFound:
            is_fenced = True
        if is_fenced:
            self._writer.log.fail(Fenced(self.volume_id))
        self._writer.log.check()

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        view = memoryview(data).cast("B")
        check_range(self.size, offset, len(view))
        self._writer.log.check()
        head = -offset % BLOCK_BYTES
        if head:
            part, view = view[:head], view[head:]
            await self._writer.patch(offset // BLOCK_BYTES, BLOCK_BYTES - head, part)
            offset += head
        tail = len(view) % BLOCK_BYTES
        full_blocks = view[: len(view) - tail]
        if full_blocks:
            await self._writer.put(offset // BLOCK_BYTES, full_blocks)
        if tail:
            block = (offset + len(full_blocks)) // BLOCK_BYTES
            await self._writer.patch(block, 0, view[len(view) - tail :])
        if durable:
            await self.flush()

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        if offset % BLOCK_BYTES or len(data) % BLOCK_BYTES:
            return WriteAcceptance.NO
        check_range(self.size, offset, len(data))
        return self._writer.try_write(offset // BLOCK_BYTES, memoryview(data), on_done)

    def check(self) -> None:
        self._writer.log.check()

    def journal_to(self, journal: Journal) -> None:
        self._writer.journal = journal

    def holds(self, entry: str) -> bool:
        return self._window.table.holds(entry)

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """Zero a range. Space is never preallocated, so `allocate` has no effect."""
        del allocate
        check_range(self.size, offset, length)
        self._writer.log.check()
        end = offset + length
        first = -(-offset // BLOCK_BYTES)
        last = -(-end // BLOCK_BYTES) if end == self.size else end // BLOCK_BYTES
        if first > last or first * BLOCK_BYTES > end:
            await self.write(offset, bytes(length))
        else:
            if first * BLOCK_BYTES > offset:
                await self.write(offset, bytes(first * BLOCK_BYTES - offset))
            if last > first:
                await self._writer.zero(first, last - first)
            if last * BLOCK_BYTES < end:
                await self.write(last * BLOCK_BYTES, bytes(end - last * BLOCK_BYTES))
        if durable:
            await self.flush()

    async def flush(self) -> int:
        return await self._writer.flush()

    def flushed(self) -> bool:
        return self._writer.flushed()

    def is_hole(self, offset: int, length: int) -> bool:
        check_range(self.size, offset, length)
        first, count = blocks_of(offset, length)
        return not (
            self._writer.is_buffered(first, count)
            or self._window.progress.map.has_data(first, count)
        )

    async def extents(self, offset: int, length: int) -> list[Extent]:
        """Flush buffered writes, then return the data and hole extents."""
        check_range(self.size, offset, length)
        await self._flush_and_apply()
        return allocation_extents(self._window, offset, length)

    async def changed(self, since: int, offset: int, length: int) -> list[Extent]:
        """Flush buffered writes, then return the changed extents."""
        check_range(self.size, offset, length)
        await self._flush_and_apply()
        return await self._differences.extents(since, offset, length)

    async def _flush_and_apply(self) -> None:
        """Flush, and wait until the map reflects all earlier writes."""
        await self.flush()
        self._writer.log.catch_up()

    async def resize(self, size: int) -> None:
        check_size(size)
        if size < self.size:
            raise Conflict(
                "Shrink",
                f"volume {self.volume_id} cannot shrink below its current size of {self.size} "
                "bytes",
            )
        self._writer.log.check()
        await self._context.states.change(self.volume_id, lambda state: with_size(state, size))
        self._writer.size = max(self._writer.size, size)

    async def hold(self) -> None:
        """Stop writes from becoming durable until `release`, for a group snapshot."""
        await self._writer.hold()

    def release(self) -> None:
        """Resume after `hold`."""
        self._writer.release()

    async def close(self) -> None:
        if self._closed:
            return
        try:
            await self._flush_and_apply()
            await self.maintenance.stop()
            await self.maintenance.release_dead_data()
        finally:
            self.abandon()

    def abandon(self) -> None:
        self._closed = True
        self.maintenance.cancel()
        self._writer.close()
