"""Hint files, which speed up index rebuilds (docs/reference/formats/log.md).

After a power loss, the index is rebuilt from the whole log. A hint holds the header, key and head
of each record in a sealed segment. For registers, it also holds the part of the body that the index
stores. The rebuild can then skip the bulk of the segment.

Hints are derived data and may be missing. A hint is ignored if it is corrupt or was written for a
segment of another length. It is written in the background after its segment is sealed, if it is
small enough to save time.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Iterator

import xxhash

from core.errors import Corrupt
from objectd.index import rows
from objectd.log import record as records
from objectd.log.record import HEADER_BYTES, LogPosition
from objectd.log.segment_scanner import ScannedRecord
from objectd.log.writer import DIRECTORY, Log

MAGIC = b"RSHT"
VERSION = 1
_HEADER = struct.Struct("<4sB3xQQ")  # Magic, version, segment length, record count.
_ENTRY = struct.Struct(
    "<QII"
)  # Offset, length of header + key + head, length of the body prefix that follows.
IN_LOG = 0xFFFFFFFF  # The body must be read from the log.
SUM_BYTES = 16
SIZE_RATIO_MIN = 8  # A hint saves nothing unless it is this many times shorter than its segment.
BATCH_RECORDS = 256

# A record, and the prefix of a register's body if the hint includes it.
HintedRecord = tuple[ScannedRecord, bytes | None]


def hint_path(number: int) -> str:
    """Return the path of a segment's hint, relative to the device directory."""
    return f"{DIRECTORY}/{number:08d}.hint"


def read_hint(data: bytes | None, number: int, segment_bytes: int) -> Iterator[HintedRecord] | None:
    """Return the records in a hint, or None if it is unusable for this segment."""
    if data is None or len(data) < _HEADER.size + SUM_BYTES:
        return None
    magic, version, recorded_bytes, count = _HEADER.unpack_from(data)
    if magic != MAGIC or version != VERSION or recorded_bytes != segment_bytes:
        return None
    if xxhash.xxh3_128_digest(memoryview(data)[:-SUM_BYTES]) != data[-SUM_BYTES:]:
        return None
    return _entries(data, number, count)


def _entries(data: bytes, number: int, count: int) -> Iterator[HintedRecord]:
    at = _HEADER.size
    for _ in range(count):
        offset, prefix_bytes, body_prefix_bytes = _ENTRY.unpack_from(data, at)
        at += _ENTRY.size
        prefix = data[at : at + prefix_bytes]
        at += prefix_bytes
        header = records.decode_header(prefix)
        key_end = HEADER_BYTES + header.key_bytes
        position = LogPosition(number, offset, header.total)
        scanned = ScannedRecord(position, header, prefix[HEADER_BYTES:key_end], prefix[key_end:])
        if body_prefix_bytes == IN_LOG:
            yield scanned, None
            continue
        yield scanned, data[at : at + body_prefix_bytes]
        at += body_prefix_bytes


class HintWriter:
    """Incremental builder of a hint from a segment's records, in log order."""

    def __init__(self, log_: Log, segment: int) -> None:
        self._log = log_
        self._segment = segment
        self._scan = log_.scan(segment)
        self._parts: list[bytes] = []
        self._count = 0
        self.size = _HEADER.size + SUM_BYTES

    @property
    def is_worthwhile(self) -> bool:
        """Whether the hint is small enough, relative to its segment, to be worth writing."""
        return self.size * SIZE_RATIO_MIN <= self._log.segment_bytes(self._segment)

    def step(self) -> int:
        """Add one batch of records to the hint.

        Returns:
            The number of log bytes covered, or 0 at the end of the segment.

        Raises:
            Corrupt: The segment is damaged.
            OSError: The disk has failed.
        """
        covered_bytes = 0
        for scanned in itertools.islice(self._scan, BATCH_RECORDS):
            position, header = scanned.position, scanned.header
            if not scanned.intact:
                raise Corrupt("DamagedLog", "the segment is damaged and will be scanned directly")
            prefix_bytes = position.length - header.body_bytes
            prefix = self._log.read_record(position._replace(length=prefix_bytes))
            body_prefix = self._body_prefix(scanned)
            body_prefix_bytes = IN_LOG if body_prefix is None else len(body_prefix)
            entry = (
                _ENTRY.pack(position.offset, prefix_bytes, body_prefix_bytes),
                prefix,
                body_prefix or b"",
            )
            self._parts.extend(entry)
            self._count += 1
            self.size += sum(map(len, entry))
            covered_bytes += position.length
        return covered_bytes

    def _body_prefix(self, scanned: ScannedRecord) -> bytes | None:
        """Return the prefix of a register's body that the index stores.

        Return None if a rebuild must read the body from the log instead.
        """
        if scanned.header.kind != records.REGISTER:
            return b""
        head = records.decode_register_head(scanned.head)
        if head.meta_bytes > rows.META_IN_ROW_BYTES_MAX:
            return None
        raw = self._log.read_record(scanned.position)
        body = raw[len(raw) - scanned.header.body_bytes :]
        if not records.body_matches(scanned.header, scanned.head, body):
            return None
        body_prefix = body[: head.summary_bytes + head.meta_bytes]
        return body_prefix or None  # An empty prefix would denote a lost body.

    def finish(self) -> bytes:
        """Return the contents of the hint file."""
        segment_bytes = self._log.segment_bytes(self._segment)
        start = _HEADER.pack(MAGIC, VERSION, segment_bytes, self._count)
        data = b"".join((start, *self._parts))
        return data + xxhash.xxh3_128_digest(data)
