"""Background maintenance of an attachment: checkpoints, reclamation, compaction.

One task runs at a time, triggered by commits. Safety depends on this order:

- Entries are durable before a checkpoint references them.
- A checkpoint is durable before the state references it.
- Before any dead entry is deleted, the state records the deletion `horizon`, in the same swap that
  checked every pin.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import pairwise, takewhile

from msgspec.structs import replace

from core.errors import NotFound, RingstackError
from core.jump_safe_clock import JumpSafeClock
from store.log_objects import DISCARDED_MAX
from volume.checkpointer import MAP_PREFIX, Checkpointer
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES, Fenced
from volume.format.block_address import HOLE
from volume.format.branch import BranchRow, branch_prefix, entry_name
from volume.format.entry import MOVE, Entry
from volume.format.state import (
    Checkpoint,
    CheckpointPart,
    VolumeState,
    next_state,
    parts_of,
    retained_positions,
    without_expired,
)
from volume.history import thinned, within_limit
from volume.log import Log
from volume.mover import Mover
from volume.reader import Reader
from volume.recovery import RecoveredLog
from volume.removal import clones_of

log = logging.getLogger("ringstack.volume")
NAMES_PER_BATCH = 1000
# Pause between deletions of small entries, because a client may be waiting.
CLEANUP_PAUSE_S = 0.02
PAUSE_FACTOR = 3  # Pause after a collection, as a multiple of its duration, while clients write.
PAUSE_S_MAX = 0.5
OVERDUE_FACTOR = 2  # At this multiple of the garbage threshold, the collector does not pause.


def _changed_blocks(entry: Entry) -> int:
    """Return the number of blocks that a log entry writes or trims.

    Both operations can turn previously stored data into garbage.
    """
    return entry.blocks + sum(run.length for run in entry.runs if run.offset == HOLE)


class Maintenance:
    """Background maintenance of one attachment."""

    def __init__(
        self,
        context: VolumeContext,
        row: BranchRow,
        recovered: RecoveredLog,
        state: VolumeState,
        queue: Log,
        reader: Reader,
    ) -> None:
        self._context = context
        self._row = row
        self._progress = recovered.progress
        self._table = recovered.table
        self._log = queue
        self._reader = reader
        self._mover = Mover(context, recovered.table, recovered.progress, reader)
        self._checkpointer = Checkpointer(context, row.volume, recovered, state.newest)
        self._fresh = list(recovered.fresh)
        self._fresh_blocks = sum(map(_changed_blocks, recovered.fresh))
        self._highest_pin = max((pin.position for pin in state.pins), default=0)
        self._clock = JumpSafeClock(state.newest.time_us, asyncio.get_running_loop().time())
        self._task: asyncio.Task[None] | None = None
        self._lock = asyncio.Lock()
        self._work_since_check = 0
        self._stuck_at = 0  # Garbage that could not be collected, in blocks.
        self._written_s = 0.0  # When the last client write was committed.
        self._idle_timer: asyncio.TimerHandle | None = None
        self._small_dead: list[int] = []  # Dead single-block entries that await deletion.
        self.moved_blocks = 0

    # -- Scheduling -------------------------------------------------------------------------------

    def on_committed(self, entry: Entry) -> None:
        """Record a committed entry, and start maintenance if it is due."""
        if entry.kind != MOVE:
            self._written_s = asyncio.get_running_loop().time()
            self._start_idle_timer()
        self._fresh.append(entry)
        self._fresh_blocks += _changed_blocks(entry)
        should_collect = self._is_check_due(entry) and self._collection_due()
        if self._task is None and (should_collect or self._checkpoint_due()):
            self._task = asyncio.get_running_loop().create_task(self._run())

    def _is_check_due(self, entry: Entry) -> bool:
        """Count a committed entry, and return True if it is time to check for garbage.

        A check is due after `check_every` small entries. Larger entries count for more, so that
        about four full entries also trigger a check.
        """
        tuning = self._context.tuning
        self._work_since_check += 1 + entry.blocks * tuning.check_every // (4 * tuning.batch_blocks)
        if self._work_since_check < tuning.check_every:
            return False
        self._work_since_check = 0
        return True

    def start(self) -> None:
        """Start maintenance, first deleting unreferenced objects left by earlier attachments."""
        self._task = asyncio.get_running_loop().create_task(self._run(sweep=True))

    def _checkpoint_due(self) -> bool:
        tuning = self._context.tuning
        return (
            len(self._fresh) >= tuning.checkpoint_entries
            or self._fresh_blocks >= tuning.checkpoint_blocks
        )

    def _checkpoint_frees_space(self) -> bool:
        """Return True if a new checkpoint would allow enough log objects to be deleted.

        The objects that lost their last live block since the previous checkpoint must total at
        least `batch_blocks` blocks.
        """
        if not self._fresh:
            return False
        ledger, first_position = self._progress.ledger, self._fresh[0].sequence
        dead = [number for number, death in ledger.dead_since.items() if death >= first_position]
        return int(ledger.sizes_of(dead).sum()) >= self._context.tuning.batch_blocks

    async def release_dead_data(self) -> None:
        """Write a checkpoint before a detach, if that frees space.

        A detached volume has no background task, so trimmed data would otherwise stay until the
        next attachment. The data is already durable, so a failure is only logged.
        """
        try:
            if self._checkpoint_frees_space():
                await self.checkpoint()
        except RingstackError as error:
            log.warning("could not free the dead data of volume %s: %s", self._row.volume, error)

    def _small_objects(self, min_count: int) -> list[int]:
        """Return the oldest small objects to merge, or none if there are too few."""
        tuning, ledger = self._context.tuning, self._progress.ledger
        below = self._progress.position - tuning.window
        candidates = ledger.small(tuning.small_blocks, above=self._highest_pin, below=below)
        if len(candidates) < min_count:
            return []
        numbers, blocks = [], 0
        for number in candidates.tolist():
            blocks += ledger.live_of(number)
            if blocks > tuning.batch_blocks:
                break
            numbers.append(number)
        return numbers

    def _collection_due(self) -> bool:
        return self._garbage_due() or bool(self._small_objects(self._context.tuning.small_count))

    def _garbage_due(self, times: int = 1) -> bool:
        """Return True if garbage has reached `times` times the collection threshold."""
        tuning = self._context.tuning
        garbage = self._progress.ledger.garbage(self._highest_pin)
        used = self._progress.ledger.live_blocks
        threshold = max(tuning.collect_min_blocks, int(used * (1 / tuning.full_ratio - 1)))
        return garbage >= times * threshold and garbage != self._stuck_at

    async def _run(self, *, sweep: bool = False) -> None:
        """Run maintenance until nothing is due. After an error, the next run retries."""
        try:
            if sweep:
                await self.sweep()
            while self._log.failure is None:
                if self._checkpoint_due():
                    await self.checkpoint()
                elif self._collection_due():
                    await self._collect_and_pause()
                elif len(self._small_dead) >= self._context.tuning.small_dead:
                    await self._delete_small_batch()
                else:
                    return
        except RingstackError as error:
            log.warning("maintenance of volume %s is postponed: %s", self._row.volume, error)
        finally:
            self._task = None

    async def wait_idle(self) -> None:
        """Wait until no maintenance task is running."""
        while self._task is not None:
            await asyncio.wait([self._task])

    async def stop(self) -> None:
        """Cancel maintenance and wait for it to end."""
        self._cancel_idle_timer()
        task = self._task
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def cancel(self) -> None:
        """Cancel maintenance without waiting."""
        self._cancel_idle_timer()
        if self._task is not None:
            self._task.cancel()

    # -- Checkpoints ------------------------------------------------------------------------------

    async def checkpoint(self, *, base: bool = False) -> VolumeState:
        """Store a checkpoint, publish it in the state, then delete dead objects.

        Raises:
            Fenced: Another attachment has taken over.
        """
        async with self._lock:
            fresh, self._fresh = self._fresh, []
            blocks, self._fresh_blocks = self._fresh_blocks, 0
            try:
                new = await self._checkpointer.store(fresh, base=base)
            except BaseException:
                self._fresh = fresh + self._fresh
                self._fresh_blocks += blocks
                raise
            state, free, parts = await self._publish_checkpoint(new)
            self._highest_pin = max((pin.position for pin in state.pins), default=0)
            self._stuck_at = 0
            await self._delete_dead(free)
            for part in parts:
                if part.volume == self._row.volume:
                    await self._context.objects.remove(part.volume, part.name)
            return state

    # -- Publishing a checkpoint and deleting dead objects ----------------------------------------

    async def _publish_checkpoint(
        self, new: Checkpoint
    ) -> tuple[VolumeState, list[int], set[CheckpointPart]]:
        """Publish a checkpoint; return the state and the now unused entries and parts."""
        now_us = self._context.env.wall_us()
        confirmed_us = self._clock.read_us(now_us, asyncio.get_running_loop().time())
        size = self._progress.size
        free: list[int] = []
        parts: set[CheckpointPart] = set()

        def change(state: VolumeState) -> VolumeState:
            nonlocal free, parts
            new_state, free, parts = self._with_checkpoint(state, new, size, now_us, confirmed_us)
            return new_state

        state = await self._context.states.change(self._row.volume, change)
        return state, free, parts

    def _with_checkpoint(
        self, state: VolumeState, new: Checkpoint, size: int, now_us: int, confirmed_us: int
    ) -> tuple[VolumeState, list[int], set[CheckpointPart]]:
        """Return the state with a new checkpoint, and the entries and parts that it frees."""
        self._check_not_fenced(state)
        ledger = self._progress.ledger
        state = without_expired(state, confirmed_us)
        in_window = self._retained_checkpoints(state, new, now_us, confirmed_us)
        checkpoints, history_bytes = within_limit(in_window, ledger, state.history_limit_bytes)
        limit = checkpoints[0].position
        free = list(ledger.removable(retained_positions(state), limit))
        deaths = [ledger.dead_since[number] for number in free]
        new_state = next_state(
            state,
            rows=self._retained_rows(state, limit),
            checkpoints=checkpoints,
            position=max(state.position, new.position),
            size=max(state.size, size),
            stored_bytes=(ledger.blocks - int(ledger.sizes_of(free).sum())) * BLOCK_BYTES,
            horizon=max([state.horizon, *deaths]),
            history_bytes=history_bytes,
        )
        return new_state, free, parts_of([state]) - parts_of([new_state])

    def _check_not_fenced(self, state: VolumeState) -> None:
        """Raise Fenced unless the state still names this attachment's branch."""
        if state.rows[-1].branch != self._row.branch or state.deleted:
            raise Fenced(self._row.volume)

    def _retained_rows(self, state: VolumeState, limit: int) -> tuple[BranchRow, ...]:
        """Return the branch table without old branches that are no longer needed.

        A branch is needed if it still has stored objects, or if recovery from position `limit` or
        from a pin would replay it. A table of at most `rows_kept` rows is returned unchanged.
        """
        rows = state.rows
        if len(rows) <= self._context.tuning.rows_kept:
            return rows
        begin = min([limit, *(pin.checkpoint.position for pin in state.pins)])
        remaining = []
        for row, following in pairwise(rows):
            is_local = row.volume == state.id and row.first != state.first
            past = is_local and following.first - 1 <= begin
            if not past or self._progress.ledger.any_in(row.first, following.first):
                remaining.append(row)
        return (*remaining, rows[-1])

    def _retained_checkpoints(
        self, state: VolumeState, new: Checkpoint, now_us: int, confirmed_us: int
    ) -> tuple[Checkpoint, ...]:
        """Return the checkpoints to keep: those that cover the retention window, then `new`.

        If there are too many, some inner ones are dropped. A checkpoint created by a revert is
        never dropped for that reason, because replaying the log cannot reproduce a revert.
        """
        if not state.retention_s:
            return (new,)
        begin = confirmed_us - state.retention_s * 1_000_000
        reverted = {revert.end for revert in state.reverts}
        older: list[Checkpoint] = []
        for checkpoint in takewhile(
            lambda candidate: candidate.position < new.position, state.checkpoints
        ):
            # Drop checkpoints dated by a wrong clock. That lengthens replay, but keeping them would
            # block cleanup for as long as the clock was off.
            is_dated = not older or older[-1].time_us <= checkpoint.time_us <= now_us
            if is_dated:
                older.append(checkpoint)
            elif checkpoint.position in reverted:
                older.append(replace(checkpoint, time_us=now_us))
        inside = next(
            (i for i, checkpoint in enumerate(older) if checkpoint.time_us > begin), len(older)
        )
        retained = older[max(0, inside - 1) :]
        return (*thinned(retained, self._context.tuning.kept_checkpoints, reverted), new)

    async def _delete_dead(self, numbers: list[int]) -> None:
        """Delete dead entries, deferring single-block ones to idle time or small batches.

        Those come from clients that sync every write, and deleting them immediately would cost a
        fifth of their speed.
        """
        sizes = self._progress.ledger.sizes_of(numbers).tolist()
        small = [number for number, size in zip(numbers, sizes, strict=True) if size <= 1]
        await self._remove([n for n, size in zip(numbers, sizes, strict=True) if size > 1])
        self._small_dead = small
        if small:
            self._start_idle_timer()

    def _start_idle_timer(self) -> None:
        if self._idle_timer is None:
            loop = asyncio.get_running_loop()
            self._idle_timer = loop.call_later(self._context.tuning.idle_s, self._check_idle)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None

    def _check_idle(self) -> None:
        loop = asyncio.get_running_loop()
        self._idle_timer = None
        if self._task is None and self._is_idle():
            self._task = loop.create_task(self._clean_up())
        else:
            self._start_idle_timer()

    def _is_idle(self) -> bool:
        idle_s = asyncio.get_running_loop().time() - self._written_s
        return idle_s >= self._context.tuning.idle_s

    async def _clean_up(self) -> None:
        """Compact the log, checkpoint and delete dead entries while the volume is idle.

        After an error, the next idle period repeats the work.
        """
        min_count = self._context.tuning.small_quiet
        try:
            # Fully dead objects go first: on full disks, compaction needs the space that they free.
            if self._checkpoint_frees_space():
                await self.checkpoint()
            while self._is_idle() and (self._small_objects(min_count) or self._garbage_due()):
                if not await self._collect(min_count):
                    break
                if self._checkpoint_due():
                    await self.checkpoint()
            if self._is_idle() and (
                len(self._fresh) >= min_count or self._checkpoint_frees_space()
            ):
                await self.checkpoint()
            while self._small_dead and self._is_idle():
                await self._delete_small_batch()
            if self._small_dead:
                self._start_idle_timer()
        except RingstackError as error:
            log.warning("maintenance of volume %s is postponed: %s", self._row.volume, error)
        finally:
            self._task = None

    async def _delete_small_batch(self) -> None:
        async with self._lock:
            await self._discard_batch()
        await asyncio.sleep(CLEANUP_PAUSE_S)

    async def _remove(self, numbers: list[int]) -> None:
        objects = self._context.objects
        limit = asyncio.Semaphore(self._context.tuning.remove_concurrency)

        async def remove_entry(number: int) -> None:
            async with limit:
                row = self._table.row(number)
                await objects.remove(row.volume, entry_name(row, number))
            self._on_removed(number)

        await asyncio.gather(*(remove_entry(number) for number in numbers))

    async def _discard(self) -> None:
        """Delete all small dead entries."""
        while self._small_dead:
            await self._discard_batch()

    async def _discard_batch(self) -> None:
        """Bulk-delete up to `DISCARDED_MAX` small log entries that have no live blocks."""
        numbers = self._small_dead[:DISCARDED_MAX]
        names: dict[str, list[str]] = {}
        for number in numbers:
            row = self._table.row(number)
            names.setdefault(row.volume, []).append(entry_name(row, number))
        for volume, entry_names in names.items():
            await self._context.objects.discard(volume, entry_names)
        del self._small_dead[: len(numbers)]
        for number in numbers:
            self._on_removed(number)

    def _on_removed(self, number: int) -> None:
        self._progress.ledger.remove_entry(number)
        self._reader.evict(number)

    # -- Garbage collection -----------------------------------------------------------------------

    async def _collect_and_pause(self) -> None:
        """Run one compaction step, then pause to give client writes priority.

        There is no pause if the volume is idle, or if garbage has reached OVERDUE_FACTOR times the
        collection threshold.
        """
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        await self._collect(self._context.tuning.small_count)
        if not self._is_idle() and not self._garbage_due(OVERDUE_FACTOR):
            await asyncio.sleep(min(PAUSE_S_MAX, PAUSE_FACTOR * (loop.time() - began_s)))

    async def _collect(self, min_count: int) -> bool:
        """Run one compaction step, which copies live blocks to the end of the log.

        If there is enough garbage, the sources are the emptiest objects. Otherwise they are small
        objects, if at least `min_count` exist. The sources are dead once the copy is committed.
        Return False if nothing was copied.
        """
        ledger, tuning = self._progress.ledger, self._context.tuning
        before = ledger.garbage(self._highest_pin)
        numbers = self._small_objects(min_count)
        if self._garbage_due():
            numbers = ledger.victims(
                tuning.batch_blocks,
                above=self._highest_pin,
                below=self._progress.position - tuning.window,
                overhead=tuning.collect_overhead,
            )
        if not numbers:
            self._stuck_at = before
            return False
        try:
            payload = await self._mover.live_payload(numbers)
        except NotFound:
            return False
        if not payload.blocks:
            self._stuck_at = before
            return False
        await self._log.wait_for_capacity(tuning.flush_timeout_s)
        self.moved_blocks += payload.blocks
        await self._log.wait_applied(self._log.send(payload), tuning.flush_timeout_s)
        # Evict them, so that they do not displace the next objects to be collected.
        for number in numbers:
            self._reader.evict(number)
        return True

    async def collect_all(self) -> None:
        """Collect until the log reaches its target utilisation and has no dead entries."""
        while self._collection_due() and self._log.failure is None:
            await self._collect(self._context.tuning.small_count)
        await self.checkpoint()
        async with self._lock:
            await self._discard()

    async def copy_parent_data(self) -> int:
        """Copy all data still in a parent's objects, and return the new log position.

        All leaves are marked dirty for the next base, because leaves without data may still be in a
        parent's checkpoint.
        """
        extents, first = self._progress.map, self._progress.ledger.first
        step = self._context.tuning.batch_blocks
        for number in sorted(extents.leaves):
            start = number * extents.leaf_blocks
            for low in range(start, start + extents.leaf_blocks, step):
                count = min(step, start + extents.leaf_blocks - low)
                runs = [
                    run
                    for run in extents.runs(low, count)
                    if run.data and run.object_number < first
                ]
                if runs:
                    payload = await self._mover.parent_payload(runs)
                    await self._log.wait_for_capacity(self._context.tuning.flush_timeout_s)
                    ticket = self._log.send(payload)
                    await self._log.wait_applied(ticket, self._context.tuning.flush_timeout_s)
        extents.dirty = set(extents.leaves)
        return self._progress.position

    # -- Crash leftovers --------------------------------------------------------------------------

    async def sweep(self) -> int:
        """Delete unreferenced objects: old checkpoint parts and entries after an END."""
        objects, volume = self._context.objects, self._row.volume
        state = (await self._context.states.load(volume)).state
        self._check_not_fenced(state)
        # This also removes pins for clones that were never completed.
        await clones_of(self._context, state)
        needed = {part.name for part in parts_of([state]) if part.volume == volume}
        newest = f"{MAP_PREFIX}{state.newest.position:012x}"
        names = await objects.names(volume, MAP_PREFIX, "", NAMES_PER_BATCH)
        unreferenced = [name for name in names if name < newest and name not in needed]
        local_rows = [row for row in state.rows if row.volume == volume]
        for row, following in pairwise(local_rows):
            last = entry_name(row, following.first - 1)
            unreferenced += await objects.names(
                volume, branch_prefix(row.branch), last, NAMES_PER_BATCH
            )
        for name in unreferenced:
            await objects.remove(volume, name)
        return len(unreferenced)
