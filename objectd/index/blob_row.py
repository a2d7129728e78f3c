"""Application of blob and drop records to the index."""

from __future__ import annotations

from objectd import wire
from objectd.damage import DamageTracker
from objectd.index import partition_digest, rows
from objectd.index.rows import BlobRow
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.segment_scanner import ScannedRecord


def apply_blob(device: IndexedLog, damage: DamageTracker, scanned: ScannedRecord) -> None:
    """Point the row of a piece at a BLOB record, replacing any earlier copy."""
    damage.clear_piece(scanned.key)
    partition = device.partition_of(scanned.key[: wire.BLOB_ID_BYTES])
    key = rows.blob_prefix(partition, scanned.key)
    value = device.index.get(key)
    if value is not None:
        old = rows.unpack_blob(value)
        if old.position == scanned.position:
            return
        device.account_segment(old.position, -1)
        partition_digest.count_piece(
            device.index, device.tally_changes, partition, scanned.key, old, sign=-1
        )
    else:
        device.blob_count += 1
    header = scanned.header
    head = records.decode_blob_head(scanned.head)
    stamp = head.stamp if value is None else max(head.stamp, old.stamp)
    row = BlobRow(
        scanned.position,
        header.head_bytes,
        header.body_bytes,
        header.wall_us,
        head.policy,
        head.total,
        stamp=stamp,
    )
    device.index.put(key, rows.pack_blob(row))
    partition_digest.count_piece(
        device.index, device.tally_changes, partition, scanned.key, row, sign=1
    )
    device.account_segment(scanned.position, 1)


def apply_drop(
    device: IndexedLog, damage: DamageTracker, scanned: ScannedRecord, target: bytes
) -> None:
    """Apply one entry of a drop record by removing that blob or piece from the index.

    Only pieces written before the record's limit are removed. The limit is a log position, and
    defaults to the position of the drop record.
    """
    limit = records.drop_limit(scanned.key) or scanned.position
    partition = device.partition_of(target[: wire.BLOB_ID_BYTES])
    prefix = rows.blob_prefix(partition, target)
    for key, value in list(device.index.scan(prefix, prefix + b"\xff\xff")):
        row = rows.unpack_blob(value)
        if row.position < limit:
            piece = key[rows.PARTITIONED_BYTES :]
            device.account_segment(row.position, -1)
            device.index.delete(key)
            device.blob_count -= 1
            partition_digest.count_piece(
                device.index, device.tally_changes, partition, piece, row, sign=-1
            )
            damage.clear_piece(piece)
