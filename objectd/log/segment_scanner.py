"""Record-by-record scan of a segment that can skip damaged regions.

If a record is unreadable, the scanner tries these steps in order, so that only the damaged data is
lost:

- Repair a single flipped bit (`objectd.log.bit_repair`).
- Locate the next record using the lengths in the group's mark.
- Search for the next mark.
- In a sealed segment, treat the rest of the last group as lost.

Bodies are never searched for records, because client data may contain some. They are searched only
for marks, which clients cannot forge. An unreadable sector is treated like any other damage.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable, Iterator
from typing import NamedTuple

from core import limits
from core.env import Disk, File
from core.errors import Corrupt
from objectd.log import record as records
from objectd.log.bit_repair import repair_prefix
from objectd.log.record import HEADER_BYTES, LogPosition, RecordHeader, piece_bytes

log = logging.getLogger("ringstack.objectd")

SCAN_BYTES = 1024 * 1024
# Read size where records are much larger than the prefix that a scan needs.
SCAN_SPARSE_BYTES = 16 * 1024
PREFIX_BYTES_MAX = 128 * 1024  # Maximum size of header, key and head.
MARK_BYTES_MAX = records.mark_bytes(limits.GROUP_RECORDS_MAX)
# Upper bound on the size of a group.
ONE_GROUP_BYTES_MAX = limits.GROUP_BYTES_MAX + limits.FRAME_BYTES_MAX
PAGE_BYTES = 4096
UNREADABLE_PAGES_MAX = 64  # Limit per walk. More than this is not just a few bad sectors.


class ScannedRecord(NamedTuple):
    """One record found by a scan.

    Attributes:
        intact: False if the bytes on disk fail verification. `header`, `key` and `head` are
            usable even then.
        flipped: True if the scanner repaired a flipped bit in the header, key or head, or
            salvaged a damaged DROP record. Recovery does not treat such a record as torn.
    """

    position: LogPosition
    header: RecordHeader
    key: bytes
    head: bytes
    intact: bool = True
    flipped: bool = False


LostCallback = Callable[[LogPosition], None]


class TolerantReader:
    """A segment reader that returns zeros for unreadable pages.

    Reads raise OSError if too many pages are unreadable or the disk is gone.
    """

    def __init__(self, file: File) -> None:
        self._file = file
        self.unreadable: set[int] = set()  # Start offsets of the unreadable pages.

    @property
    def size(self) -> int:
        """Length of the segment in bytes."""
        return self._file.size

    def read_now(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes, blocking."""
        try:
            return self._file.read_now(offset, length)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        end = min(offset + length, self._file.size)
        parts = []
        while offset < end:
            stop = min(end, offset - offset % PAGE_BYTES + PAGE_BYTES)
            parts.append(self._read_page(offset, stop - offset))
            offset = stop
        return b"".join(parts)

    def _read_page(self, offset: int, length: int) -> bytes:
        start = offset - offset % PAGE_BYTES
        if start not in self.unreadable:
            try:
                return self._file.read_now(offset, length)
            except OSError as error:
                if error.errno != errno.EIO or len(self.unreadable) == UNREADABLE_PAGES_MAX:
                    raise
            log.error("%d bytes cannot be read at byte %d of a segment", PAGE_BYTES, start)
            self.unreadable.add(start)
        return bytes(length)


def read_sidecar(disk: Disk, path: str) -> bytes | None:
    """Read an auxiliary file stored next to the segments.

    Returns:
        The contents, None if the file is missing, or empty bytes if a sector is unreadable.

    Raises:
        OSError: The read failed with an error other than EIO.
    """
    try:
        return disk.read_file(path)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
    log.error("%s cannot be read", path)
    return b""


class SegmentScanner:
    """A scan of one segment.

    The `lost` callback receives each unrecoverable region. Without the callback, such a region is
    an error. `sealed` means that the whole segment was synced, so unparsable bytes at its end also
    count as lost.
    """

    def __init__(
        self,
        file: TolerantReader,
        segment: int,
        log_key: bytes,
        *,
        verify_bodies: bool = False,
        lost: LostCallback | None = None,
        sealed: bool = False,
    ) -> None:
        self._file = file
        self._segment = segment
        self._log_keys = [log_key]
        self._verify_bodies = verify_bodies
        self._lost = lost
        self._sealed = sealed
        self._mark: ScannedRecord | None = None
        # Offset of an unreadable mark that was skipped because its group ends with the file.
        self.lost_last_mark: int | None = None

    def records(self, offset: int) -> Iterator[ScannedRecord]:
        """Yield records and group marks in log order.

        Raises:
            Corrupt: A position holds neither, and no reliable record follows it.
        """
        file = self._file
        window = b""
        window_start = offset
        read_bytes = SCAN_BYTES
        while offset < file.size:
            relative = offset - window_start
            ahead = len(window) - relative
            if ahead < HEADER_BYTES + 4096 and offset + ahead < file.size:
                window, window_start, relative = file.read_now(offset, read_bytes), offset, 0
            try:
                header = records.decode_header(window[relative : relative + HEADER_BYTES])
                if offset + header.total > file.size:
                    raise Corrupt("TornRecord", "the log ends inside a record")
                need = HEADER_BYTES + header.key_bytes + header.head_bytes
                if len(window) - relative < need:
                    window, window_start, relative = file.read_now(offset, need), offset, 0
                key, head = records.check_prefix(window[relative : relative + need], header)
                scanned = ScannedRecord(
                    LogPosition(self._segment, offset, header.total), header, key, head
                )
            except Corrupt as error:
                repaired = self._repaired_record(offset)
                if repaired is None:
                    offset = self._next_record_offset(offset, error)
                    continue
                scanned = repaired
            header = scanned.header
            if header.kind == records.GROUP:
                self._mark = scanned
                self._learn_key(scanned)
            elif self._verify_bodies and header.body_bytes and scanned.intact:
                body = file.read_now(offset + header.total - header.body_bytes, header.body_bytes)
                scanned = scanned._replace(intact=records.body_matches(header, scanned.head, body))
            yield scanned
            offset += header.total
            if header.kind != records.GROUP:
                read_bytes = SCAN_BYTES if header.total < SCAN_BYTES // 4 else SCAN_SPARSE_BYTES

    def _learn_key(self, mark: ScannedRecord) -> None:
        """Also accept the log key of `mark` when searching this segment for group marks.

        The log key is a device secret that authenticates marks. The device may have lost the key
        with which this segment was written, and now use another key.
        """
        key = mark.key[: records.LOG_KEY_BYTES]
        if key and key != self._log_keys[-1]:
            self._log_keys = [self._log_keys[0], key]

    def _length_from_mark(self, offset: int) -> int | None:
        """Return the length of the record at `offset` according to its group's mark.

        Return 0 if the next group starts there, or None if the length is unknown.
        """
        if self._mark is None:
            return None if offset else 0
        start = self._mark.position.offset + self._mark.position.length
        for length in records.decode_lengths(self._mark.head):
            if start == offset:
                return length
            start += length
        return 0 if start == offset and self._mark.head else None

    def _repaired_record(self, offset: int) -> ScannedRecord | None:
        """Return the record at `offset` if it can be repaired, otherwise None.

        Raises:
            Corrupt: A newer release wrote the record.
        """
        data = self._file.read_now(offset, PREFIX_BYTES_MAX)
        where = f"segment {self._segment}, byte {offset}"
        if records.is_from_newer_release(data):
            raise Corrupt("NewerRelease", f"{where}: this device was written by a newer release")
        length = self._length_from_mark(offset) or None
        repaired = repair_prefix(data, length)
        if repaired is None:
            return self._salvage_drop_record(offset, length)
        if offset + repaired[0].total > self._file.size:
            return None
        header, prefix = repaired
        log.error("%s: repaired a flipped bit in a record", where)
        end = HEADER_BYTES + header.key_bytes
        position = LogPosition(self._segment, offset, header.total)
        return ScannedRecord(position, header, prefix[HEADER_BYTES:end], prefix[end:], False, True)

    def _salvage_drop_record(self, offset: int, length: int | None) -> ScannedRecord | None:
        """Salvage a DROP record with a damaged head.

        Corrupt entries match no blob, and the other entries still apply.
        """
        try:
            header = records.decode_header(self._file.read_now(offset, HEADER_BYTES))
        except Corrupt:
            return None
        rest = header.key_bytes + header.body_bytes + header.head_bytes % piece_bytes(header.kind)
        is_list = header.kind in {records.DROP, records.DROP_PIECES} and not rest
        if not is_list or header.total != length or offset + length > self._file.size:
            return None
        log.error("segment %d, byte %d: a DROP record is damaged", self._segment, offset)
        head = self._file.read_now(offset + HEADER_BYTES, header.head_bytes)
        return ScannedRecord(
            LogPosition(self._segment, offset, length), header, b"", head, False, True
        )

    def _next_record_offset(self, offset: int, error: Corrupt) -> int:
        """Return the offset of the record that follows a lost one.

        Raises:
            Corrupt: No reliable record follows.
        """
        following = self._skip_lost_mark(offset) or self._skip_damaged_blob(offset)
        if following is not None:
            return following
        length = self._length_from_mark(offset)
        following = offset + length if length else self._next_mark(offset)
        size = self._file.size
        if (following is None or following > size) and size - offset <= ONE_GROUP_BYTES_MAX:
            following = size if self._sealed else None
        where = f"segment {self._segment} is damaged at byte {offset}"
        if following is None or following > size or self._lost is None:
            raise Corrupt("DamagedLog", f"{where}: {error.message}")
        self._lost(LogPosition(self._segment, offset, following - offset))
        return following

    def _skip_lost_mark(self, offset: int) -> int | None:
        """Skip an unreadable group mark and return the offset of the group's first record.

        A mark holds no client data, so it is safe to search it for the next record header. Return
        None if no mark is expected at `offset`, or if records may have been lost together with the
        mark.
        """
        if self._length_from_mark(offset) != 0:
            return None
        data = self._file.read_now(offset, MARK_BYTES_MAX + HEADER_BYTES)
        at = data.find(records.MAGIC, HEADER_BYTES)
        if at < 0 or not self._is_record(offset + at):
            return None
        lengths = records.decode_lengths(data[records.mark_bytes(0) : at])
        # If these checks fail, records were lost too, for example to a zeroed sector.
        lengths_valid = lengths == (0,) or all(length >= HEADER_BYTES for length in lengths)
        end = offset + at + sum(lengths)
        is_first = at == HEADER_BYTES or end == self._file.size or self._is_record(end)
        if not (lengths_valid and is_first):
            return None
        if end == self._file.size:
            self.lost_last_mark = offset
        return offset + at

    def _skip_damaged_blob(self, offset: int) -> int | None:
        """Return the offset after a damaged blob, if a record starts exactly there.

        Repair detects the missing blob separately.
        """
        try:
            header = records.decode_header(self._file.read_now(offset, HEADER_BYTES))
        except Corrupt:
            return None
        following = offset + header.total
        is_blob = (header.kind, header.key_bytes) == (records.BLOB, records.PIECE_BYTES)
        if not is_blob or not self._is_record(following):
            return None
        head = self._file.read_now(offset + HEADER_BYTES + header.key_bytes, header.head_bytes)
        # A register with a one-byte name has the same key length.
        if records.is_register_head(head):
            return None
        log.error("segment %d, byte %d: a blob is lost", self._segment, offset)
        return following

    def _is_record(self, offset: int) -> bool:
        data = self._file.read_now(offset, PREFIX_BYTES_MAX)
        try:
            records.check_prefix(data, records.decode_header(data))
        except Corrupt:
            return False
        return True

    def _next_mark(self, offset: int) -> int | None:
        """Return the offset of the next group in this segment, or None."""
        mark_offsets = [self._next_mark_with(key, offset) for key in self._log_keys]
        return min(
            (mark_offset for mark_offset in mark_offsets if mark_offset is not None), default=None
        )

    def _next_mark_with(self, log_key: bytes, offset: int) -> int | None:
        start = offset
        while start < self._file.size:
            window = self._file.read_now(start, SCAN_BYTES)
            at = window.find(log_key)
            while at >= 0:
                mark_offset = start + at - HEADER_BYTES
                if mark_offset > offset and self._is_mark(log_key, mark_offset):
                    return mark_offset
                at = window.find(log_key, at + 1)
            if len(window) < SCAN_BYTES:
                return None
            start += SCAN_BYTES - len(log_key)
        return None

    def _is_mark(self, log_key: bytes, offset: int) -> bool:
        data = self._file.read_now(offset, MARK_BYTES_MAX)
        try:
            header = records.decode_header(data)
            key, _ = records.check_prefix(data, header)
        except Corrupt:
            return False
        expected_key = records.mark_key(log_key, self._segment, offset)
        return header.kind == records.GROUP and key == expected_key
