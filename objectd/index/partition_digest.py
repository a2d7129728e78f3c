"""Partition tallies: counts and a digest of a device's data in each partition.

Tallies are stored in the index, in the same transaction as the records that they count. They are
therefore always consistent with the index and are rebuilt with it. Devices with the same data in a
partition have equal rows, so comparing a million blobs takes one row per partition. Empty tallies
are not stored.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator

from objectd.index import rows
from objectd.index.interface import Index
from objectd.index.rows import BlobRow, PartitionDigest, StatsRow
from objectd.index.tally_changes import TallyChanges
from objectd.maintenance_wire import INDEX

_EMPTY_TALLY = PartitionDigest()
_BEYOND = b"\xff" * 18  # Sorts after every key suffix.


def count_piece(
    index: Index,
    changes: TallyChanges,
    partition: int,
    blob_fragment: bytes,
    row: BlobRow,
    *,
    sign: int,
) -> None:
    """Add (`sign` 1) or subtract (`sign` -1) a blob piece. Corrupt pieces are ignored."""
    if row.bad:
        return
    changes.record(row.policy, partition)
    key = rows.piece_tally_key(row.policy, partition, blob_fragment[-1])
    tally = _load_tally(index, key)
    digest = rows.xor_digests(tally.digest, rows.piece_digest(blob_fragment[:-1]))
    _store_tally(
        index,
        key,
        PartitionDigest(tally.members + sign, tally.size + sign * row.body_bytes, digest),
    )


def count_range(
    index: Index,
    changes: TallyChanges,
    partition: int,
    range_id: bytes,
    *,
    old: StatsRow,
    new: StatsRow,
) -> None:
    """Update a partition's counts and digest when a range's statistics go from `old` to `new`."""
    if old == new:
        return
    changes.record(INDEX, partition)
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


def scan_partitions(
    index: Index, prefix: bytes, partitions: Iterable[int]
) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield (partition, key, value) for the rows of `partitions`, in key order.

    Keys must consist of `prefix`, a 4-byte partition and any suffix. The scan skips ahead on both
    sides, so its cost depends on the smaller of the table and the list. The index must not change
    during the iteration.
    """
    ordered, position, offset = sorted(partitions), 0, len(prefix)
    while position < len(ordered):
        start = prefix + ordered[position].to_bytes(4, "big")
        for key, value in index.scan(start, prefix + ordered[-1].to_bytes(4, "big") + _BEYOND):
            partition = int.from_bytes(key[offset : offset + 4], "big")
            position = bisect_left(ordered, partition, position)
            if ordered[position] != partition:
                break
            yield partition, key, value
        else:
            return


def tally_prefix(policy: int) -> bytes:
    """Return the key prefix of a policy's piece tallies, or of the range tallies for INDEX."""
    if policy == INDEX:
        return rows.RANGE_TALLY_TABLE
    return rows.PIECE_TALLY_TABLE + policy.to_bytes(2, "big")


def tallied_partitions(index: Index) -> Iterator[tuple[int, int]]:
    """Yield the policy (or INDEX) and the partition of every stored tally."""
    for key, _ in index.scan(rows.PIECE_TALLY_TABLE, rows.after_table(rows.PIECE_TALLY_TABLE)):
        yield int.from_bytes(key[1:3], "big"), int.from_bytes(key[3:7], "big")
    for key, _ in index.scan(rows.RANGE_TALLY_TABLE, rows.after_table(rows.RANGE_TALLY_TABLE)):
        yield INDEX, int.from_bytes(key[1:], "big")


def _load_tally(index: Index, key: bytes) -> PartitionDigest:
    value = index.get(key)
    return _EMPTY_TALLY if value is None else rows.unpack_tally(value)


def _store_tally(index: Index, key: bytes, tally: PartitionDigest) -> None:
    if tally.members:
        index.put(key, rows.pack_tally(tally))
    else:
        index.delete(key)
