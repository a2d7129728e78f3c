"""The generation of a device, which lets garbage collection run during writes.

Each pass of the orphan sweep starts by raising the generation of every device. The new generation
applies as soon as its log record is queued. From then on, the device stores a record that
references blobs only under two conditions:

- The record that it was derived from (its parent) was read in this generation.
- Its newly referenced blobs were written or touched in this generation or the previous one.

An older blob can therefore be in use only if a stored record referenced it when the pass started.
To let the sweep find all such records, the device saves each record that is replaced during the
pass in a separate table. Rebuilding the index loses that table, and the device then reports its
state as incomplete.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from objectd import wire
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.segment_scanner import ScannedRecord

Done = Callable[[OSError | None], None]
STATE_KEY = rows.META_TABLE + b"generation"
_STATE = struct.Struct(">IQQ?")
# Replaced records kept per pass. A pass that exceeds this cannot finish.
REPLACED_MAX = 200_000
PURGED_MAX = 5_000  # Rows of old passes deleted per commit.


class ReferenceRow(NamedTuple):
    """One register in a listing of blob references.

    `key` is the index key without its table prefix. `row` is None if the register references no
    blobs.
    """

    key: bytes
    row: RegisterRow | None


class Generation:
    """The sweep generation of one device.

    `number` is the generation stored in the index. `effective` is the generation that calls are
    checked against. It is higher than `number` while a new generation is being written.
    """

    def __init__(self, device: IndexedLog) -> None:
        self._device = device
        self._touching: Counter[bytes] = Counter()
        self.number = 0
        self.effective = 0
        self._pending_raises = 0  # Number of generation records being written.
        self.started_us = 0
        # True if the table of replaced records is complete since the generation rose.
        self.complete = False
        self._replaced_count = 0
        # Segments that hold replaced records whose meta is only in the log.
        self.pinned_segments: set[int] = set()

    def load(self) -> None:
        """Load the generation state from the index."""
        value = self._device.index.get(STATE_KEY)
        state = (0, 0, 0, False) if value is None else _STATE.unpack(rows.without_sum(value))
        self.number, self.started_us, self._replaced_count, self.complete = state
        self.effective = max(self.effective, self.number)
        self.pinned_segments.clear()
        if self.complete:
            for _, row in self.replaced_records(b""):
                assert row is not None
                self._pin_segment(row)

    # -- Log records ------------------------------------------------------------------------------

    def apply(self, scanned: ScannedRecord) -> None:
        """Apply a generation record.

        During a rebuild, the replaced records cannot be recovered, so the table is marked as
        incomplete.
        """
        number = int.from_bytes(scanned.head, "big")
        if number <= self.number:
            return
        self.number, self.started_us = number, scanned.header.wall_us
        self.effective = max(self.effective, number)
        self.complete = not self._device.rebuilding
        self._replaced_count = 0
        self.pinned_segments.clear()
        self._save_state()

    def apply_touch(self, scanned: ScannedRecord) -> None:
        """Apply a touch record, which raises the generation stamp of blobs' pieces."""
        stamp = int.from_bytes(scanned.key, "big")
        device = self._device
        for blob in records.pieces_of(records.DROP, scanned.head):
            for key, row in device.pieces(blob):
                if row.stamp < stamp:
                    device.index.put(key, rows.pack_blob(row._replace(stamp=stamp)))

    def save_replaced(self, old: RegisterRow) -> None:
        """Save a replaced or deleted record for the current pass, if it references blobs."""
        if not (self.complete and old.flags & wire.HAS_BLOBS):
            return
        if self._replaced_count == REPLACED_MAX:
            self.end_pass(self.number)
            return
        key = _replaced_key(self.number, self._replaced_count)
        self._device.index.put(key, rows.pack_register(old))
        self._replaced_count += 1
        self._pin_segment(old)
        self._save_state()

    def _pin_segment(self, row: RegisterRow) -> None:
        if not row.meta and row.meta_bytes:
            self.pinned_segments.add(row.position.segment)

    def _save_state(self) -> None:
        state = _STATE.pack(self.number, self.started_us, self._replaced_count, self.complete)
        self._device.index.put(STATE_KEY, rows.with_sum(state))

    # -- Sweep passes -----------------------------------------------------------------------------

    def raise_to(self, number: int, done: Done) -> None:
        """Write a higher generation durably.

        It applies immediately, and is reverted if the write fails.
        """
        self.effective = max(self.effective, number)
        self._pending_raises += 1

        def written(error: OSError | None) -> None:
            self._pending_raises -= 1
            if error is not None and not self._pending_raises:
                # Otherwise, records that reference blobs would be rejected until the next pass.
                self.effective = self.number
            done(error)

        self._device.write(records.GENERATION, b"", number.to_bytes(4, "big"), (), written)

    def end_pass(self, number: int) -> None:
        """End the pass of generation `number`, whether or not it completed."""
        if number == self.number and self.complete:
            self.complete = False
            self.pinned_segments.clear()
            self._save_state()

    def purge(self) -> None:
        """Delete a batch of replaced-record rows from passes that have ended."""
        end = (
            _replaced_key(self.number, 0)
            if self.complete
            else rows.after_table(rows.REPLACED_TABLE)
        )
        index = self._device.index
        obsolete_keys = []
        for key, _ in index.scan(rows.REPLACED_TABLE, end):
            obsolete_keys.append(key)
            if len(obsolete_keys) == PURGED_MAX:
                break
        for key in obsolete_keys:
            index.delete(key)

    def current_records(self, after: bytes) -> Iterator[ReferenceRow]:
        """Yield the current registers in key order, starting after `after`."""
        start = rows.REGISTER_TABLE + after + (b"\0" if after else b"")
        for key, value in self._device.index.scan(start, rows.after_table(rows.REGISTER_TABLE)):
            has_blobs = rows.peek_flags(value) & wire.HAS_BLOBS
            yield ReferenceRow(key[1:], rows.unpack_register(value) if has_blobs else None)

    def replaced_records(self, after: bytes) -> Iterator[ReferenceRow]:
        """Yield the records replaced since the generation rose, starting after `after`."""
        first = _replaced_key(self.number, 0)
        start = rows.REPLACED_TABLE + after + b"\0" if after else first
        for key, value in self._device.index.scan(start, _replaced_key(self.number + 1, 0)):
            yield ReferenceRow(key[1:], rows.unpack_register(value))

    # -- Generation stamps ------------------------------------------------------------------------

    def rejection_status(self, call: wire.Accept) -> int | None:
        """Return the status with which to reject an accept that references blobs, or None.

        REFUSED means that the proposer read the previous record before the generation was raised,
        and must read it again. LATE means that the newly referenced blobs are so old that garbage
        collection may already have deleted them.
        """
        if not call.flags & wire.HAS_BLOBS or not self.effective:
            return None
        if call.basis < self.effective:
            return wire.REFUSED
        return wire.LATE if call.stamp < self.effective - 1 else None

    def touch(self, blobs: Sequence[bytes], stamps: list[int | None], done: Done) -> None:
        """Stamp blobs durably with the current generation.

        Before `done` is called, one entry per blob is appended to `stamps`: the generation, or None
        if the blob is not stored.
        """
        device, outdated = self._device, []
        for blob in blobs:
            pieces = [
                row
                for key, row in device.pieces(blob)
                if not device.is_dropping(key[rows.PARTITIONED_BYTES :])
            ]
            stamps.append(self.number if pieces else None)
            if any(row.stamp < self.number for row in pieces):
                outdated.append(blob)
        if not outdated:
            done(None)
            return
        self._touching.update(outdated)

        def written(error: OSError | None) -> None:
            self._touching.subtract(outdated)
            self._touching += Counter()
            done(error)

        stamp = self.number.to_bytes(4, "big")
        device.write(records.TOUCH, stamp, b"".join(outdated), (), written)

    def stamp_of(self, blob: bytes, row: rows.BlobRow) -> int:
        """Return the generation stamp to write when compaction copies a piece.

        This is the current generation if a TOUCH record for the blob is being written, and
        otherwise the piece's stored stamp.
        """
        return self.number if blob in self._touching else row.stamp

    def droppable(self, blobs: Sequence[bytes], below: int) -> list[bytes]:
        """Return the blobs that garbage collection may delete.

        A blob qualifies if all its pieces have a generation stamp lower than `below`, and no write
        or touch of the blob is in progress.
        """
        device = self._device
        return [
            blob
            for blob in blobs
            if blob not in self._touching
            and not device.is_incoming(blob)
            and all(row.stamp < below for _, row in device.pieces(blob))
        ]


def _replaced_key(generation: int, number: int) -> bytes:
    return rows.REPLACED_TABLE + generation.to_bytes(4, "big") + number.to_bytes(8, "big")
