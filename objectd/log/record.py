"""On-disk format of log records (docs/reference/formats/log.md). Pure.

A record consists of a 48-byte header, a key, a head and a body. The checksum in the header covers
the header, key and head. The body is covered by digests in the head (registers) or by block
checksums (blobs). A record can therefore be trusted without reading a large body, and a body can be
verified in part.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
import xxhash

from core.checksum import sums_match
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from objectd.wire import BLOB_ID_BYTES, digest_of

MAGIC = b"RSLG"
VERSION = 1
# magic, kind, version, key bytes, head bytes, body bytes, wall clock (µs), reserved, checksum
HEADER = struct.Struct("<4sBBHIIQ8s16s")
HEADER_BYTES = HEADER.size
_CHECKSUMMED = struct.Struct("<4sBBHIIQ8x")  # The part of the header that the checksum covers.
LOG_KEY_BYTES = 16
PIECE_BYTES = BLOB_ID_BYTES + 1  # key of a BLOB record

BLOB = 1
REGISTER = 2
CEILING = 3
FENCE = 4
DROP = 5
FLOOR = 10
FORGET = 11
GENERATION = 12
TOUCH = 13
# Starts a group of records synced together. All earlier records were synced before it was written.
GROUP = 6
DROP_PIECES = 16  # Like DROP, but for individual fragments.
KINDS = frozenset(
    {BLOB, REGISTER, CEILING, FENCE, DROP, GROUP, DROP_PIECES, FLOOR, FORGET, GENERATION, TOUCH}
)


class RegisterHead(msgspec.Struct, array_like=True, frozen=True):
    """Head of a REGISTER record; key = range id + name, body = summary + meta + inline."""

    ballot: bytes
    flags: int
    size: int
    expires_s: int
    digest: bytes
    summary_bytes: int
    meta_bytes: int


class BlobHead(msgspec.Struct, array_like=True, frozen=True):
    """Head of a BLOB record; key = blob id + fragment number."""

    owner: bytes
    total: int
    sums: bytes
    policy: int = 0
    stamp: int = 0


class RecordHeader(NamedTuple):
    """The decoded fixed header."""

    kind: int
    key_bytes: int
    head_bytes: int
    body_bytes: int
    wall_us: int
    checksum: bytes

    @property
    def total(self) -> int:
        """Size of the whole record on disk, in bytes."""
        return HEADER_BYTES + self.key_bytes + self.head_bytes + self.body_bytes


class LogPosition(NamedTuple):
    """The start of a record in the log, and its length in bytes."""

    segment: int
    offset: int
    length: int


class ForgetHead(msgspec.Struct, array_like=True, frozen=True):
    """Head of a FORGET record.

    The key is a range ID, optionally followed by a limit as in DROP records.
    """

    rows: list[tuple[bytes, bytes]]


_MARK = struct.Struct("<16sIQ")


def encode_mark(log_key: bytes, segment: int, offset: int, lengths: Sequence[int]) -> bytes:
    """Encode the GROUP record (mark) that lists the lengths of a group's records.

    Clients cannot forge a mark, because the 16-byte `log_key` is private to the device. Recovery
    can therefore search for marks after a damaged region, even though bodies contain arbitrary
    client data.
    """
    key = mark_key(log_key, segment, offset)
    return encode_prefix(GROUP, key, struct.pack(f"<{len(lengths)}I", *lengths), 0, 0)


def mark_key(log_key: bytes, segment: int, offset: int) -> bytes:
    """Return the key of the GROUP record at a log position."""
    return _MARK.pack(log_key, segment, offset)


def mark_bytes(count: int) -> int:
    """Return the size in bytes of the mark for a group of `count` records."""
    return HEADER_BYTES + _MARK.size + 4 * count


def decode_lengths(head: bytes) -> tuple[int, ...]:
    """Decode the lengths of a group's records from the head of its mark.

    Marks written by the earliest releases contain no lengths.
    """
    return struct.unpack_from(f"<{len(head) // 4}I", head)


encode_head = msgspec.msgpack.Encoder().encode
decode_register_head = msgspec.msgpack.Decoder(RegisterHead).decode
decode_blob_head = msgspec.msgpack.Decoder(BlobHead).decode
decode_forget_head = msgspec.msgpack.Decoder(ForgetHead).decode


def is_register_head(head: bytes) -> bool:
    """Return True if `head` decodes as a register head."""
    try:
        decode_register_head(head)
    except DECODE_ERRORS:
        return False
    return True


_LIMIT = struct.Struct("<IQ")


def encode_drop_limit(limit: LogPosition) -> bytes:
    """Encode the key of a rewritten DROP record. The record applies only to data before `limit`."""
    return _LIMIT.pack(limit.segment, limit.offset)


def drop_limit(key: bytes) -> LogPosition | None:
    """Return the log position before which a DROP or FORGET record deletes data.

    `key` is the key of a DROP record, or the part after the range ID in the key of a FORGET record.
    Return None if `key` is empty, which means the record's own position.
    """
    if not key:
        return None
    segment, offset = _LIMIT.unpack(key)
    return LogPosition(segment, offset, 0)


def pieces_of(kind: int, head: bytes) -> list[bytes]:
    """Split the head of a DROP or DROP_PIECES record into its entries.

    Entries are blob IDs for DROP, and blob IDs with a fragment number for DROP_PIECES.
    """
    size = piece_bytes(kind)
    return [head[start : start + size] for start in range(0, len(head), size)]


def encode_prefix(kind: int, key: bytes, head: bytes, body_bytes: int, wall_us: int) -> bytes:
    """Encode a record's header, key and head, which precede the body in the log."""
    start = _CHECKSUMMED.pack(MAGIC, kind, VERSION, len(key), len(head), body_bytes, wall_us)
    checksum = xxhash.xxh3_128_digest(start + key + head)
    return b"".join((start, checksum, key, head))


def checksum_of(header: bytes | memoryview, rest: bytes) -> bytes:
    """Return a record's checksum from its header and its key plus head (`rest`)."""
    return xxhash.xxh3_128_digest(bytes(header[: _CHECKSUMMED.size]) + rest)


def headers_for_all_kinds(header: bytes) -> list[bytes]:
    """Return one copy of `header` for each record kind, with the kind replaced."""
    at = len(MAGIC)
    return [header[:at] + bytes((kind,)) + header[at + 1 :] for kind in sorted(KINDS)]


def piece_bytes(kind: int) -> int:
    """Return the size of each entry in the head of a DROP or DROP_PIECES record."""
    return BLOB_ID_BYTES + (kind == DROP_PIECES)


def is_from_newer_release(data: bytes | memoryview) -> bool:
    """Return True if `data` starts with a valid record of unknown version or kind."""
    if len(data) < HEADER_BYTES:
        return False
    magic, kind, version, key_bytes, head_bytes, _, _, _, checksum = HEADER.unpack_from(data)
    if magic != MAGIC or (version <= VERSION and kind in KINDS):
        return False
    rest = bytes(data[HEADER_BYTES : HEADER_BYTES + key_bytes + head_bytes])
    return bool(checksum_of(data, rest) == checksum)


def decode_header(data: bytes | memoryview) -> RecordHeader:
    """Decode a fixed header.

    Raises:
        Corrupt: The data is truncated or is not a record header.
    """
    if len(data) < HEADER_BYTES:
        raise Corrupt("TornRecord", "the log ends inside a record header")
    magic, kind, version, key_bytes, head_bytes, body_bytes, wall_us, _, checksum = (
        HEADER.unpack_from(data)
    )
    if magic != MAGIC or not 1 <= version <= VERSION or kind not in KINDS:
        raise Corrupt("NoRecord", "there is no record at this offset")
    return RecordHeader(kind, key_bytes, head_bytes, body_bytes, wall_us, checksum)


def check_prefix(data: bytes | memoryview, header: RecordHeader) -> tuple[bytes, bytes]:
    """Verify the record prefix at the start of `data` and return its key and head.

    Raises:
        Corrupt: The prefix is truncated or does not match the checksum.
    """
    end = HEADER_BYTES + header.key_bytes + header.head_bytes
    if len(data) < end:
        raise Corrupt("TornRecord", "the log ends inside a record")
    view = memoryview(data)
    rest = bytes(view[HEADER_BYTES:end])
    if checksum_of(view, rest) != header.checksum:
        raise Corrupt("BadChecksum", "a record's checksum does not match")
    return rest[: header.key_bytes], rest[header.key_bytes :]


def body_matches(header: RecordHeader, head: bytes, body: bytes | memoryview) -> bool:
    """Return True if the body matches its recorded length and checksums."""
    if len(body) != header.body_bytes:
        return False
    if header.kind == REGISTER:
        return digest_of(body) == decode_register_head(head).digest
    if header.kind == BLOB:
        return sums_match(body, decode_blob_head(head).sums)
    return True
