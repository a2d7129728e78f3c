"""The only code path that applies a register record to the index."""

from __future__ import annotations

from objectd import wire
from objectd.damage import DamageTracker
from objectd.generation import Generation
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.segment_scanner import ScannedRecord


def apply_register(
    device: IndexedLog,
    generation: Generation,
    damage: DamageTracker,
    scanned: ScannedRecord,
    body: bytes,
) -> None:
    """Update a register's index row from a log record, unless the row has a higher ballot.

    The result therefore does not depend on the order in which records are applied.
    """
    head = records.decode_register_head(scanned.head)
    range_id, name = scanned.key[: wire.RANGE_BYTES], scanned.key[wire.RANGE_BYTES :]
    key = rows.register_key(range_id, name)
    value = device.index.get(key)
    old = None if value is None else rows.unpack_register(value)
    if old is not None:
        if old.ballot > head.ballot or (
            old.ballot == head.ballot and old.position == scanned.position
        ):
            return
        if old.ballot == head.ballot and not body and scanned.header.body_bytes:
            return  # A damaged copy never replaces an intact one.
        device.account_segment(old.position, -1)
        if device.snapshot is not None:
            device.snapshot.preserve(key, old)
        if old.ballot < head.ballot:
            generation.save_replaced(old)
        if old.expires_s:
            device.index.delete(rows.expiry_key(old.expires_s, range_id, name))
        if old.flags & wire.PENDING:
            device.index.delete(rows.pending_key(range_id, name))
    else:
        device.register_count += 1
    end = head.summary_bytes + head.meta_bytes
    damaged = scanned.header.body_bytes > 0 and not body
    keep_meta = head.meta_bytes <= rows.META_IN_ROW_BYTES_MAX
    row = RegisterRow(
        head.ballot,
        head.flags | (rows.DAMAGED if damaged else 0),
        head.size,
        head.expires_s,
        head.digest,
        scanned.position,
        0 if damaged else head.summary_bytes,
        0 if damaged else head.meta_bytes,
        scanned.header.body_bytes - (0 if damaged else end),
        name if len(name) > rows.NAME_TRUNCATE_BYTES else b"",
        body[: head.summary_bytes],
        body[head.summary_bytes : end] if keep_meta else b"",
    )
    device.index.put(key, rows.pack_register(row))
    if head.expires_s and head.flags & wire.LIVE:
        device.index.put(rows.expiry_key(head.expires_s, range_id, name), b"")
    if head.flags & wire.PENDING:
        device.index.put(rows.pending_key(range_id, name), b"")
    device.account_segment(scanned.position, 1)
    device.count_register(range_id, name, old, row)
    if damaged:
        damage.queue_register_repair(range_id, name)
    else:
        damage.clear_register(key)
