"""Access to a segment's records through the index, for unreadable segments."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator
from typing import NamedTuple

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.log import record as records
from objectd.log.record import HEADER_BYTES, LogPosition
from objectd.log.segment_scanner import ScannedRecord

INDEX_BATCH_ROWS = 2000  # Index rows scanned per event loop iteration.


class IndexedRecord(NamedTuple):
    """The log position, kind and key of a record that the index points to."""

    position: LogPosition
    kind: int
    key: bytes


class VerifiedRecord(NamedTuple):
    """A record that was read back complete and verified."""

    scanned: ScannedRecord
    raw: bytes
    body: bytes


async def scan_indexed_records(device: Device, segment: int) -> AsyncGenerator[IndexedRecord, None]:
    """Yield the records of a segment that the index points to.

    This scans the whole index in batches.
    """
    for table in (rows.BLOB_TABLE, rows.REGISTER_TABLE):
        start, end = table, rows.after_table(table)
        while True:
            batch = list(itertools.islice(device.index.scan(start, end), INDEX_BATCH_ROWS))
            for key, value in batch:
                record = _indexed_record(key, value)
                if record.position.segment == segment:
                    yield record
            if len(batch) < INDEX_BATCH_ROWS:
                break
            start = batch[-1][0] + b"\0"
            await asyncio.sleep(0)


def _indexed_record(key: bytes, value: bytes) -> IndexedRecord:
    if key[:1] == rows.BLOB_TABLE:
        return IndexedRecord(
            rows.unpack_blob(value).position, records.BLOB, key[rows.PARTITIONED_BYTES :]
        )
    row = rows.unpack_register(value)
    range_id, name = key[1 : 1 + wire.RANGE_BYTES], key[1 + wire.RANGE_BYTES :]
    return IndexedRecord(row.position, records.REGISTER, range_id + (row.name or name))


async def read_indexed_record(device: Device, indexed: IndexedRecord) -> VerifiedRecord | None:
    """Read and verify an indexed record.

    Returns:
        The record, or None if it is missing, incomplete or corrupt.

    Raises:
        OSError: The disk has failed.
    """
    position = indexed.position
    try:
        raw = await device.log.read(position.segment, position.offset, position.length)
        header = records.decode_header(raw[:HEADER_BYTES])
        key, head = records.check_prefix(raw, header)
        body = raw[position.length - header.body_bytes :]
        if (header.kind, key) != indexed[1:] or header.total != position.length:
            return None
        if not records.body_matches(header, head, body):
            return None
    except (Corrupt, *DECODE_ERRORS):
        return None
    except OSError as error:
        if not device.damage.record_read_error(error):
            raise
        return None
    return VerifiedRecord(ScannedRecord(position, header, key, head), raw, body)


def mark_damaged(device: Device, indexed: IndexedRecord) -> None:
    """Mark an indexed record that is missing from the log as damaged."""
    header = records.RecordHeader(indexed.kind, len(indexed.key), 0, 0, 0, b"")
    device.damage.report_record(
        ScannedRecord(indexed.position, header, indexed.key, b"", intact=False)
    )
