"""Checkpoints, and the deletion of log entries that are no longer needed.

A checkpoint lists the remaining messages, but their payloads stay in the entries that sent them. An
entry is deleted once a checkpoint covers it and no message refers to it. A few remaining payloads
are first copied out of a large entry, so that they do not pin its space.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from ringstack.services.queues.engine.payload import EncodedPayload
from ringstack.services.queues.engine.records import Message
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.storage.project_log import LogPosition
from store.concurrent import map_concurrently
from store.shared_log import entry_number

# These bound the part of the log that a restart replays.
TAIL_ENTRIES_MAX = 1500
TAIL_BYTES_MAX = 32 * 1024 * 1024
# A shorter tail is not worth a checkpoint, even if the project is idle.
TAIL_ENTRIES_MIN = 16
TAIL_BYTES_MIN = 64 * 1024
BUSY_TAIL_ENTRIES_MIN = 256
WASTE_BYTES_MIN = 4096  # An entry with less unused space is never rewritten.
RELOCATED_ENTRIES_MAX = 256  # Per pass.
LIST_PAGE_SIZE = 1000
CONCURRENT_DELETES = 8


def is_checkpoint_due(tail: LogPosition, record_count: int, *, is_idle: bool) -> bool:
    """Return True if the entries after the last checkpoint justify a new one.

    A checkpoint costs time in proportion to `record_count`. Unless the tail has reached its limit,
    the tail must therefore hold a comparable number of changes.
    """
    if tail.entries >= TAIL_ENTRIES_MAX or tail.payload_bytes >= TAIL_BYTES_MAX:
        return True
    if tail.changes * 2 < record_count:
        return False
    if is_idle:
        return tail.entries >= TAIL_ENTRIES_MIN or tail.payload_bytes >= TAIL_BYTES_MIN
    return tail.entries >= BUSY_TAIL_ENTRIES_MIN


def is_sparse(total_bytes: int, live_bytes: int) -> bool:
    """Return True if most of an entry's payloads belong to deleted messages."""
    return total_bytes - live_bytes > max(live_bytes, WASTE_BYTES_MIN)


class Compactor:
    """The compaction of one project's log. Several processes may run it concurrently."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._log = project.log
        self._checkpointed = LogPosition()  # The value of `applied` at the last checkpoint.
        self._checkpoint_records = 0
        self._previous_last = 0  # The last entry at the previous pass.
        self._stored: set[int] = set()  # The covered entries that are believed to exist.
        self._listed_up_to = 0
        self._unused: set[int] = set()  # The entries that the previous pass found to be unused.
        self._sparse: set[int] = set()
        self._is_settled = False  # Whether a pass has nothing to do until the log grows.

    async def run_pass(self, *, force_checkpoint: bool = False) -> None:
        """Write a checkpoint if one is due, and delete or rewrite entries.

        An entry is deleted by the pass after the one that found it unused. A receiver that has just
        removed a message therefore has time to read the payload.

        Raises:
            Unavailable: The log cannot be read or written.
            Corrupt: The log is damaged.
        """
        is_idle, self._previous_last = self._log.last == self._previous_last, self._log.last
        if is_idle and self._is_settled and not force_checkpoint:
            return
        self._is_settled = False
        await self._checkpoint(is_idle=is_idle, force=force_checkpoint)
        await self._list_covered()
        async with self._log.lock:
            live_bytes = self._log.state.live_bytes_by_entry()
            total_bytes, covered = self._log.state.payload_bytes, self._log.covered
            sparse = {
                number
                for number, size in live_bytes.items()
                if number < covered and is_sparse(total_bytes[number], size)
            }
        unused = self._stored - live_bytes.keys()
        await map_concurrently(
            sorted(unused & self._unused), self._delete, concurrency=CONCURRENT_DELETES
        )
        self._unused = unused & self._stored
        # An entry that consumers are draining is sparse only for a moment.
        await self._relocate(sorted(sparse & self._sparse)[:RELOCATED_ENTRIES_MAX])
        self._sparse = sparse
        self._is_settled = is_idle and not self._unused and not sparse

    async def _checkpoint(self, *, is_idle: bool, force: bool) -> None:
        log = self._log
        async with log.lock:
            applied, record_count = log.applied, log.state.record_count
            tail = LogPosition(*(a - b for a, b in zip(applied, self._checkpointed, strict=True)))
            has_shrunk = self._checkpoint_records > 2 * record_count + BUSY_TAIL_ENTRIES_MIN
            # The last covered entry cannot be deleted, so its payloads count as part of the tail.
            pinned_bytes = log.state.payload_bytes.get(log.covered, 0)
            tail = tail._replace(payload_bytes=tail.payload_bytes + pinned_bytes)
            is_due = force or has_shrunk or is_checkpoint_due(tail, record_count, is_idle=is_idle)
            self._checkpoint_records = max(self._checkpoint_records, record_count)
            if not is_due or log.last == log.covered:
                return
            await log.shared.refresh()
            covered, tag, checkpoint = log.last, log.shared.tag, log.state.checkpoint()
        await log.shared.swap_manifest(await log.codec.encode_checkpoint(covered, checkpoint), tag)
        async with log.lock:
            await log.shared.refresh()
        if log.covered >= covered:
            self._checkpointed, self._checkpoint_records = applied, record_count

    async def _list_covered(self) -> None:
        """Add the newly covered entries to `_stored`, except for the last, which must remain."""
        end = self._log.covered - 1
        while self._listed_up_to < end:
            names = await self._log.shared.names_after(self._listed_up_to, LIST_PAGE_SIZE)
            numbers = [number for number in map(entry_number, names) if number <= end]
            self._stored.update(numbers)
            self._listed_up_to = numbers[-1] if len(numbers) == LIST_PAGE_SIZE else end

    async def _delete(self, number: int) -> None:
        await self._log.shared.remove(number)
        self._stored.discard(number)
        self._log.backend.cache.discard(self._project.id, number)

    async def _relocate(self, numbers: list[int]) -> None:
        by_entry: dict[int, list[Message]] = {number: [] for number in numbers}
        for index in self._log.state.indexes.values():
            if not by_entry.keys().isdisjoint(index.bytes_by_entry):
                for message in index.by_sequence.values():
                    if message.entry in by_entry:
                        by_entry[message.entry].append(message)
        for number, messages in by_entry.items():
            await self._relocate_entry(messages, await self._log.payloads(number))

    async def _relocate_entry(
        self, messages: list[Message], payloads: Mapping[bytes, bytes]
    ) -> None:
        def copy_payloads(transaction: Transaction) -> None:
            for message in messages:
                index = transaction.state.indexes.get(message.queue)
                current = None if index is None else index.by_sequence.get(message.sequence)
                if current is None or current.entry != message.entry:
                    continue
                if (data := payloads.get(current.digest)) is not None:
                    transaction.store_payload(EncodedPayload(current.digest, data))
                    transaction.put_message(replace(current, entry=transaction.number))

        await self._project.run(copy_payloads)
