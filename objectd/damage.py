"""Handling of corrupt data on a device: mark it, quarantine it and queue repair.

A corrupt blob piece is marked in the index and counts as missing. Its bytes are copied to the
device's quarantine, which has a size limit. Its intact blocks stay readable in case all other
copies are lost.

A corrupt register is also marked. The device still knows that it accepted a ballot, but must fetch
the value again. Data that fails verification is never served.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import logging
from collections.abc import Callable
from typing import TypeVar

from core.errors import Corrupt
from core.limits import MIB
from objectd import maintenance_wire, wire
from objectd.index import rows
from objectd.index.rows import BlobRow, RegisterRow
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.record import LogPosition
from objectd.log.segment_scanner import ScannedRecord

log = logging.getLogger("ringstack.objectd")

T = TypeVar("T")

DIRECTORY = "quarantine"
QUARANTINED_MAX = 64  # Records kept for inspection. The oldest are deleted first.
QUARANTINE_FREE_BYTES_MIN = 256 * MIB  # No records are quarantined below this amount of free space.
# Read errors allowed while a device is open. More indicate a failing disk, not a few bad sectors.
READS_FAILED_MAX = 64
DEVICE_LOST_ERRNOS = frozenset(  # Read errors that mean the device or its file system is gone.
    {errno.ENODEV, errno.ENXIO, errno.ESTALE, errno.EUCLEAN, errno.EBADMSG, errno.ESHUTDOWN}
)
# Maximum number of items queued for repair. Partition digests reveal any further damage.
QUEUED_MAX = 10_000


class DamageTracker:
    """The known damage on one device."""

    def __init__(self, device: IndexedLog) -> None:
        self._device = device
        self._tasks: set[asyncio.Task[None]] = set()
        self.pieces: dict[bytes, maintenance_wire.LostPiece] = {}  # By blob ID and fragment.
        self.registers: dict[bytes, maintenance_wire.LostRegister] = {}  # By index key.
        self.detected_count = 0  # Corrupt items found since the process started.
        # Segments whose record boundaries cannot all be determined.
        self.broken_segments: set[int] = set()
        # Postponed broken segments, with their live bytes and the time of the next attempt.
        self.postponed: dict[int, tuple[int, float]] = {}
        self.scrubbed = 0.0  # Fraction of the log that the current scrub round has covered.
        self.scrub_rounds = 0
        self.begin_scrub: Callable[[float | None], None] | None = None
        self._reads_failed = 0

    def report_piece(self, key: bytes, row: BlobRow) -> None:
        """Mark the piece at `row` as corrupt. `key` is the blob ID and fragment."""
        blob, fragment = key[: wire.BLOB_ID_BYTES], key[-1]
        if row.bad or self._device.blob(blob, fragment) != row:
            return
        log.error(
            "%s: blob %s (%d) failed verification, segment %d byte %d",
            *(self._device.identity.name, blob.hex(), fragment),
            *(row.position.segment, row.position.offset),
        )
        self.detected_count += 1
        self._device.mark_bad(key, row)
        if len(self.pieces) < QUEUED_MAX:
            self.pieces[key] = maintenance_wire.LostPiece(blob, fragment, row.policy, row.total)
        task = asyncio.get_running_loop().create_task(self._quarantine(row.position))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def report_register(self, range_id: bytes, name: bytes, row: RegisterRow) -> None:
        """Mark a register's record as corrupt, so that only its ballot remains valid."""
        key = rows.register_key(range_id, name)
        value = self._device.index.get(key)
        if value is None or rows.unpack_register(value) != row:
            return
        if row.damaged:  # An earlier process marked it, and may not have queued its repair.
            self.queue_register_repair(range_id, name)
            return
        log.error(
            "%s: a register failed verification, segment %d byte %d",
            *(self._device.identity.name, row.position.segment, row.position.offset),
        )
        self.detected_count += 1
        bad = row._replace(flags=row.flags | rows.DAMAGED, summary=b"", meta=b"")
        bad = bad._replace(summary_bytes=0, meta_bytes=0, inline_bytes=row.total_body_bytes)
        self._device.changes.raise_register(range_id + name)
        self._device.index.put(key, rows.pack_register(bad))
        self._device.count_register(range_id, name, row, bad)
        self.queue_register_repair(range_id, name)

    def report_record(self, scanned: ScannedRecord) -> None:
        """Handle a corrupt log record by marking its piece or register, if it is still live."""
        key, position = scanned.key, scanned.position
        if scanned.header.kind == records.BLOB:
            piece = self._device.blob(key[: wire.BLOB_ID_BYTES], key[-1])
            if piece is not None and piece.position == position:
                self.report_piece(key, piece)
        elif scanned.header.kind == records.REGISTER:
            range_id, name = key[: wire.RANGE_BYTES], key[wire.RANGE_BYTES :]
            row = self._device.register(range_id, name)
            if row is not None and row.position == position:
                self.report_register(range_id, name, row)
        elif scanned.header.kind != records.GROUP:
            # Rewrite the segment before more of it is lost.
            self.broken_segments.add(position.segment)

    def queue_register_repair(self, range_id: bytes, name: bytes) -> None:
        """Queue a register that is marked as damaged for repair."""
        if len(self.registers) < QUEUED_MAX:
            key = rows.register_key(range_id, name)
            self.registers[key] = maintenance_wire.LostRegister(range_id, name)

    def clear_piece(self, key: bytes) -> None:
        """Remove a piece from the repair queue after it was rewritten or deleted."""
        self.pieces.pop(key, None)

    def clear_register(self, key: bytes) -> None:
        """Remove a register from the repair queue after a valid record was written."""
        self.registers.pop(key, None)

    def record_read_error(self, error: OSError) -> bool:
        """Record a read error, and return True if it is a bad sector on a working disk.

        The device is marked as failed after too many such errors, or if the disk is gone.
        """
        if error.errno == errno.EIO:
            self._reads_failed += 1
            if self._reads_failed <= READS_FAILED_MAX:
                return True
        elif error.errno not in DEVICE_LOST_ERRNOS:
            # Errors such as running out of memory indicate nothing about the disk.
            return False
        if self._device.log.failed is None:
            self._device.log.failed = error
        return False

    def unrepaired(self, limit: int) -> maintenance_wire.Damages:
        """Return unrepaired damage, starting with the least recently reported items."""
        return maintenance_wire.Damages(
            _take_and_rotate(self.pieces, limit), _take_and_rotate(self.registers, limit)
        )

    async def _quarantine(self, position: LogPosition) -> None:
        device, disk = self._device, self._device.disk
        if disk.free_bytes() < QUARANTINE_FREE_BYTES_MIN:
            return
        try:
            raw = await device.log.read(position.segment, position.offset, position.length)
            await device.env.offload(lambda: self._write_quarantine_file(position, raw))
        except (OSError, Corrupt) as error:
            log.warning(
                "%s: failed to save a copy of the damaged record: %s", device.identity.name, error
            )

    def _write_quarantine_file(self, position: LogPosition, raw: bytes) -> None:
        disk = self._device.disk
        disk.make_directory(DIRECTORY)
        existing = [name for name in disk.list_directory(DIRECTORY) if name.endswith(".record")]
        for name in existing[: max(0, len(existing) + 1 - QUARANTINED_MAX)]:
            disk.remove(f"{DIRECTORY}/{name}")
        disk.write_file(f"{DIRECTORY}/{position.segment:08d}-{position.offset:010d}.record", raw)


def _take_and_rotate(queue: dict[bytes, T], limit: int) -> list[T]:
    """Return the first `limit` values and move them to the end of the queue."""
    first = list(itertools.islice(queue.items(), limit))
    for key, value in first:
        del queue[key]
        queue[key] = value
    return [value for _, value in first]
