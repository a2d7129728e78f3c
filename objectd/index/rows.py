"""Encoding of index keys and values (see docs/reference/formats/device-index.md). Pure.

The first byte of a key selects its table:

- `R range name`: register row.
- `E expiry range name`: empty value, ordered by time.
- `C range name`: empty value, for a register with pending changes.
- `B partition blob fragment`: blob row.
- `S partition range`: statistics and ballot stage.
- `P policy partition fragment`: tally of pieces.
- `Q partition`: tally of ranges.
- `G segment`: live bytes.
- `M name`: device state.
- `V snapshot R range name`: register row that was replaced during a backup.
- `W generation number`: register row that was replaced during a sweep.

LMDB keys are limited to 511 bytes and names may have 1,024, so a long name is truncated and its
hash is appended. Listings sort rows with the same truncated prefix by their full names.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

import xxhash

from core.ballot import ZERO
from core.errors import Corrupt
from objectd import maintenance_wire
from objectd.index.interface import BAD_ROW
from objectd.log.record import LogPosition

REGISTER_TABLE = b"R"
EXPIRY_TABLE = b"E"
PENDING_TABLE = b"C"
BLOB_TABLE = b"B"
STATS_TABLE = b"S"
PIECE_TALLY_TABLE = b"P"
RANGE_TALLY_TABLE = b"Q"
SEGMENT_TABLE = b"G"
SNAPSHOT_TABLE = b"V"
REPLACED_TABLE = b"W"
META_TABLE = b"M"
FIRST_KEY, LAST_KEY = b"A", b"Z"  # All table prefixes lie between these.

# Keeps E keys (1 + 8 + 16 + truncated name + 1 + 16) below LMDB's limit of 511.
NAME_TRUNCATE_BYTES = 440
PARTITIONED_BYTES = 5  # Length of the table and partition prefix, in keys that have one.
# Never occurs in UTF-8, so a truncated key sorts after every name that it starts with.
TRUNCATION_MARK = b"\xff"
META_IN_ROW_BYTES_MAX = 2048
# A range's total size wraps around here, because large objects can reference the same bytes
# repeatedly.
SIZE_MODULUS = 1 << 64
ROW_SUM_BYTES = 8  # Every non-empty value ends with an xxh3-64 checksum.
_DAMAGED = b"damaged here"
DAMAGED = 0x80  # Local flag: the record's body is lost, and only its ballot is known.

# Fields: ballot, flags, size, expires_s, digest, segment, offset, length, then the lengths of name,
# summary, meta and inline data.
_REGISTER = struct.Struct(">16sBQQ16sIQIHHII")
_BLOB = struct.Struct(">IQIIIQHI?I")
_STATS = struct.Struct(">QQ16s16sQQ16sQ")
_TALLY = struct.Struct(">QQ16s")


class RegisterRow(NamedTuple):
    """The index row of a register. `meta` is empty if it is stored only in the log."""

    ballot: bytes
    flags: int
    size: int
    expires_s: int
    digest: bytes
    position: LogPosition
    summary_bytes: int
    meta_bytes: int
    inline_bytes: int
    name: bytes  # The full name if the key is truncated, otherwise empty.
    summary: bytes
    meta: bytes

    @property
    def damaged(self) -> bool:
        """True if the body is lost and only the ballot is known."""
        return bool(self.flags & DAMAGED)

    @property
    def total_body_bytes(self) -> int:
        """The combined length of the summary, meta and inline data."""
        return self.summary_bytes + self.meta_bytes + self.inline_bytes

    @property
    def body_offset(self) -> int:
        """The offset in the segment at which the summary, meta and inline data start."""
        return self.position.offset + self.position.length - self.total_body_bytes


class BlobRow(NamedTuple):
    """The index row of a blob piece: log position, sizes, policy and total blob size."""

    position: LogPosition
    head_bytes: int
    body_bytes: int
    wall_us: int
    policy: int
    total: int
    bad: bool = False  # The piece failed verification and counts as missing.
    stamp: int = 0  # Sweep generation in which the piece was written or touched.

    @property
    def body_offset(self) -> int:
        """The offset in the segment at which the body starts."""
        return self.position.offset + self.position.length - self.body_bytes


class StatsRow(NamedTuple):
    """The statistics and ballot stage of a range."""

    live_count: int = 0
    size_bytes: int = 0
    digest: bytes = bytes(16)
    top: bytes = ZERO
    stage: int = 0
    stored_count: int = 0  # Number of registers, including tombstones.
    floor: bytes = ZERO  # No ballot at or below this is promised or accepted.
    # Total size of the records that are not tombstones. Data format 2 did not count it, so it can
    # be too low until the index is rebuilt.
    record_bytes: int = 0

    @property
    def empty(self) -> bool:
        """True if the range has no registers and no fence, like a range that was never used."""
        return not (self.stored_count or self.stage)


class PartitionDigest(NamedTuple):
    """Counts and a digest of a device's data in one partition, for comparing replicas.

    For blobs, `members` counts pieces and `size` is their total bytes. For index ranges, `members`
    counts ranges and `size` counts their registers.
    """

    members: int = 0
    size: int = 0
    digest: bytes = bytes(16)


def name_key(name: bytes) -> bytes:
    """Return a name as it appears in keys, truncated and hashed if it is too long."""
    if len(name) <= NAME_TRUNCATE_BYTES:
        return name
    return name[:NAME_TRUNCATE_BYTES] + TRUNCATION_MARK + xxhash.xxh3_128_digest(name)


def register_key(range_id: bytes, name: bytes) -> bytes:
    """Return the index key of a register, which also identifies it in the acceptor."""
    return REGISTER_TABLE + range_id + name_key(name)


def expiry_key(expires_s: int, range_id: bytes, name: bytes) -> bytes:
    """Return the key of a register's entry in the expiry table."""
    return EXPIRY_TABLE + expires_s.to_bytes(8, "big") + range_id + name_key(name)


def pending_key(range_id: bytes, name: bytes) -> bytes:
    """Return the key of a register's entry in the table of pending changes."""
    return PENDING_TABLE + range_id + name_key(name)


def blob_prefix(partition: int, blob: bytes) -> bytes:
    """Return the key prefix shared by all fragments of a blob."""
    return BLOB_TABLE + partition.to_bytes(4, "big") + blob


def blob_key(partition: int, blob: bytes, fragment: int) -> bytes:
    """Return the key of a blob or fragment."""
    return blob_prefix(partition, blob) + bytes((fragment,))


def stats_key(partition: int, range_id: bytes) -> bytes:
    """Return the key of a range's statistics."""
    return STATS_TABLE + partition.to_bytes(4, "big") + range_id


def after_table(table: bytes) -> bytes:
    """Return the first key after all keys of a table."""
    return bytes((table[0] + 1,))


def segment_key(number: int) -> bytes:
    """Return the key of a segment's live byte count."""
    return SEGMENT_TABLE + number.to_bytes(4, "big")


def piece_tally_key(policy: int, partition: int, fragment: int) -> bytes:
    """Return the key of a partition's tally for one fragment number (0 for replicas)."""
    return PIECE_TALLY_TABLE + maintenance_wire.piece_partition(policy, partition, fragment)


def range_tally_key(partition: int) -> bytes:
    """Return the key of a partition's tally of ranges."""
    return RANGE_TALLY_TABLE + partition.to_bytes(4, "big")


def pack_register(row: RegisterRow) -> bytes:
    """Encode a register row, followed by its checksum."""
    value = (
        _REGISTER.pack(
            row.ballot,
            row.flags,
            row.size,
            row.expires_s,
            row.digest,
            row.position.segment,
            row.position.offset,
            row.position.length,
            len(row.name),
            row.summary_bytes,
            row.meta_bytes,
            row.inline_bytes,
        )
        + row.name
        + row.summary
        + row.meta
    )
    return with_sum(value)


def with_sum(value: bytes) -> bytes:
    """Append the checksum to a value."""
    return value + xxhash.xxh3_64_digest(value)


def checksum_matches(value: bytes) -> bool:
    """Return True if a stored value matches its checksum."""
    return xxhash.xxh3_64_digest(value[:-ROW_SUM_BYTES]) == value[-ROW_SUM_BYTES:]


def without_sum(value: bytes) -> bytes:
    """Verify and strip a value's checksum, raising Corrupt(BAD_ROW) on a mismatch."""
    if not checksum_matches(value):
        raise Corrupt(BAD_ROW, "an index row failed verification")
    return value[:-ROW_SUM_BYTES]


def unpack_register(value: bytes) -> RegisterRow:
    """Decode a register row. Like all unpack functions, this may raise Corrupt(BAD_ROW)."""
    value = without_sum(value)
    (
        ballot,
        flags,
        size,
        expires_s,
        digest,
        segment,
        offset,
        length,
        name_bytes,
        summary_bytes,
        meta_bytes,
        inline_bytes,
    ) = _REGISTER.unpack_from(value)
    start = _REGISTER.size + name_bytes
    middle = start + summary_bytes
    return RegisterRow(
        ballot,
        flags,
        size,
        expires_s,
        digest,
        LogPosition(segment, offset, length),
        summary_bytes,
        meta_bytes,
        inline_bytes,
        value[_REGISTER.size : start],
        value[start:middle],
        value[middle:],
    )


def pack_position(segment: int, offset: int) -> bytes:
    """Encode a log position as a register row does. The results sort like the positions."""
    return struct.pack(">IQ", segment, offset)


def peek_ballot(value: bytes) -> bytes:
    """Return the ballot of a packed register row without decoding the rest."""
    return value[:16]


def peek_flags(value: bytes) -> int:
    """Return the flags of a packed register row."""
    return value[16]


_NAME_LENGTH_OFFSET = struct.calcsize(">16sBQQ16sIQI")
_LENGTHS = struct.Struct(">HH")


def peek_name(value: bytes) -> bytes:
    """Return the full name stored in a packed register row, or b"" if the row stores none.

    A row stores the name only if the name is so long that `name_key` truncates it in the index key.
    """
    (name_bytes, _) = _LENGTHS.unpack_from(value, _NAME_LENGTH_OFFSET)
    return value[_REGISTER.size : _REGISTER.size + name_bytes]


def peek_body_bytes(value: bytes) -> int:
    """Return the size of the summary, meta and inline data of a packed register row."""
    return sum(_REGISTER.unpack_from(value)[-3:])


def peek_summary(value: bytes) -> bytes:
    """Return the summary of a packed register row."""
    name_bytes, summary_bytes = _LENGTHS.unpack_from(value, _NAME_LENGTH_OFFSET)
    start = _REGISTER.size + name_bytes
    return value[start : start + summary_bytes]


def pack_blob(row: BlobRow) -> bytes:
    """Encode a blob row with its checksum."""
    return with_sum(
        _BLOB.pack(
            row.position.segment,
            row.position.offset,
            row.position.length,
            row.head_bytes,
            row.body_bytes,
            row.wall_us,
            row.policy,
            row.total,
            row.bad,
            row.stamp,
        )
    )


def unpack_blob(value: bytes) -> BlobRow:
    """Verify and decode a blob row."""
    segment, offset, length, *rest = _BLOB.unpack(without_sum(value))
    return BlobRow(LogPosition(segment, offset, length), *rest)


def pack_stats(row: StatsRow) -> bytes:
    """Encode a statistics row with its checksum."""
    return with_sum(_STATS.pack(*row))


def unpack_stats(value: bytes) -> StatsRow:
    """Verify and decode a statistics row."""
    return StatsRow(*_STATS.unpack(without_sum(value).ljust(_STATS.size, b"\0")))


def pack_tally(row: PartitionDigest) -> bytes:
    """Encode a partition tally with its checksum."""
    return with_sum(_TALLY.pack(*row))


def unpack_tally(value: bytes) -> PartitionDigest:
    """Verify and decode a partition tally."""
    return PartitionDigest(*_TALLY.unpack(without_sum(value)))


def pack_number(number: int) -> bytes:
    """Encode one number, such as a byte count or clock, with its checksum."""
    return with_sum(number.to_bytes(8, "big"))


def unpack_number(value: bytes) -> int:
    """Verify and decode a single number."""
    return int.from_bytes(without_sum(value), "big")


def xor_digests(digest: bytes, *others: bytes) -> bytes:
    """XOR 16-byte digests. Order does not matter, and adding a digest twice removes it."""
    total = int.from_bytes(digest, "big")
    for other in others:
        total ^= int.from_bytes(other, "big")
    return total.to_bytes(16, "big")


def register_digest(name: bytes, ballot: bytes, *, damaged: bool = False) -> bytes:
    """Return a register's contribution to its range's digest.

    A damaged register differs from every intact one.
    """
    return xxhash.xxh3_128_digest(name + ballot + _DAMAGED if damaged else name + ballot)


def piece_digest(blob: bytes) -> bytes:
    """Return a blob's contribution to its partition's digest, equal for all fragments."""
    return xxhash.xxh3_128_digest(blob)


def range_digest(range_id: bytes, row: StatsRow) -> bytes:
    """Return a range's contribution to its partition's digest, or zeros if it is empty."""
    if row.empty:
        return bytes(16)
    return xxhash.xxh3_128_digest(range_id + row.digest + row.stage.to_bytes(8, "big"))
