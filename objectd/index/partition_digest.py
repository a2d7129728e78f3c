"""Partition tallies: counts and a digest of a device's data in each partition.

Tallies are stored in the index, in the same transaction as the records that they count. They are
therefore always consistent with the index and are rebuilt with it. Devices with the same data in a
partition have equal rows, so comparing a million blobs takes one row per partition. Empty tallies
are not stored.
"""

from __future__ import annotations

from objectd.index import rows
from objectd.index.interface import Index
from objectd.index.rows import BlobRow, PartitionDigest, StatsRow

_EMPTY_TALLY = PartitionDigest()


def count_piece(
    index: Index, partition: int, blob_fragment: bytes, row: BlobRow, *, sign: int
) -> None:
    """Add (`sign` 1) or subtract (`sign` -1) a blob piece. Corrupt pieces are ignored."""
    if row.bad:
        return
    key = rows.piece_tally_key(row.policy, partition, blob_fragment[-1])
    tally = _load_tally(index, key)
    digest = rows.xor_digests(tally.digest, rows.piece_digest(blob_fragment[:-1]))
    _store_tally(
        index,
        key,
        PartitionDigest(tally.members + sign, tally.size + sign * row.body_bytes, digest),
    )


def count_range(
    index: Index, partition: int, range_id: bytes, *, old: StatsRow, new: StatsRow
) -> None:
    """Update a partition's counts and digest when a range's statistics go from `old` to `new`."""
    if old == new:
        return
    key = rows.range_tally_key(partition)
    tally = _load_tally(index, key)
    digest = rows.xor_digests(
        tally.digest, rows.range_digest(range_id, old), rows.range_digest(range_id, new)
    )
    members = tally.members + (not new.empty) - (not old.empty)
    _store_tally(
        index,
        key,
        PartitionDigest(members, tally.size + new.stored_count - old.stored_count, digest),
    )


def _load_tally(index: Index, key: bytes) -> PartitionDigest:
    value = index.get(key)
    return _EMPTY_TALLY if value is None else rows.unpack_tally(value)


def _store_tally(index: Index, key: bytes, tally: PartitionDigest) -> None:
    if tally.members:
        index.put(key, rows.pack_tally(tally))
    else:
        index.delete(key)
