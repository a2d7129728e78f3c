"""Golden tests for the on-disk and wire formats.

A change here is a format change, and requires an update to docs/reference/formats.
"""

from __future__ import annotations

import re
from pathlib import Path

import xxhash

from core.data_format import SHARED_FORMAT_MIN
from core.rpc import frame as framing
from core.rpc.frame import Frame
from core.rpc.link import LOST
from objectd import wire
from objectd.index import rows
from objectd.index.rows import BlobRow, PartitionDigest, RegisterRow, StatsRow
from objectd.log import record as records
from objectd.log.record import LogPosition

DOCS = Path(__file__).parents[3] / "docs" / "reference" / "formats"
BALLOT = bytes.fromhex("00000001" + "0000000000000002" + "00000003")


def test_record_header_layout() -> None:
    """The fields are magic, kind, version, lengths, clock, zero, checksum, key and head."""
    data = records.encode_prefix(records.FENCE, b"k" * 16, b"\0\0\0\7", 0, 0x1122334455667788)
    assert data.hex() == (
        "52534c47" "04" "01" "1000" "04000000" "00000000" "8877665544332211" "0000000000000000"
        "fcbd886a485cd4275156bf31cf352093" + "6b" * 16 + "00000007"
    )  # fmt: skip


def test_group_mark_layout() -> None:
    """The fields are log key, segment and offset, followed by the record lengths."""
    mark = records.encode_mark(b"l" * 16, 2, 0x30, [0x123, 0x45])
    assert mark[48:].hex() == "6c" * 16 + "020000003000000000000000" + "2301000045000000"
    assert len(mark) == records.mark_bytes(2)
    assert records.decode_lengths(mark[76:]) == (0x123, 0x45)


def test_index_row_layouts() -> None:
    """The fixed fields follow the documented order, and each row ends in a checksum."""
    register = RegisterRow(
        BALLOT, 1, 2, 3, b"d" * 16, LogPosition(4, 5, 6), 2, 1, 9, b"", b"ss", b"m"
    )
    packed = rows.pack_register(register)
    assert packed[-8:] == xxhash.xxh3_64_digest(packed[:-8])
    assert packed[:-8].hex() == (
        BALLOT.hex() + "01" "0000000000000002" "0000000000000003" + "64" * 16
        + "00000004" "0000000000000005" "00000006" "0000" "0002" "00000001" "00000009" "7373" "6d"
    )  # fmt: skip
    blob = BlobRow(LogPosition(1, 2, 3), 4, 5, 6, 7, 8, bad=True, stamp=9)
    assert rows.without_sum(rows.pack_blob(blob)).hex() == (
        "00000001" "0000000000000002" "00000003" "00000004" "00000005" "0000000000000006"
        "0007" "00000008" "01" "00000009"
    )  # fmt: skip
    stats = StatsRow(1, 2, b"d" * 16, BALLOT, 3, 4, b"f" * 16, 5)
    assert rows.without_sum(rows.pack_stats(stats)).hex() == (
        "0000000000000001" "0000000000000002" + "64" * 16 + BALLOT.hex()
        + "0000000000000003" "0000000000000004" + "66" * 16 + "0000000000000005"
    )  # fmt: skip
    tally = PartitionDigest(1, 2, b"d" * 16)
    packed = rows.pack_tally(tally)
    assert packed[:-8].hex() == "00000000000000010000000000000002" + "64" * 16
    assert packed[-8:] == xxhash.xxh3_64_digest(packed[:-8])
    assert rows.piece_tally_key(1, 2, 3).hex() == "5000010000000203"
    assert rows.range_tally_key(2).hex() == "5100000002"
    assert rows.blob_key(2, b"b" * 16, 3).hex() == "4200000002" + "62" * 16 + "03"
    assert rows.stats_key(2, b"r" * 16).hex() == "5300000002" + "72" * 16


def test_frame_header_layout() -> None:
    """The fields are lengths, call, epoch, device, operation and status."""
    frame = Frame(0x01020304, 0x0A, 0x05, 0x0B, 0x0C, b"hh", b"bbb")
    assert framing.encode_header(frame).hex() == (
        "02000000" "03000000" "04030201" "0c000000" "0b000000" "0a" "05" "0000"
    )  # fmt: skip
    assert framing.hello(bytes(32))[:5] == b"RSTK" + bytes([SHARED_FORMAT_MIN])


def test_listing_page_encoding() -> None:
    """Hand-assembled rows must decode to the same structs as regular msgpack."""
    decode = wire.page_decoder(str).decode
    plain = wire.encode_row(b"name", BALLOT, 1, b"\xa1s", b"")
    prefix = wire.encode_row(b"a/", BALLOT, 1, b"", b"a/b")
    page = wire.encode_page([plain, prefix], truncated=True, digest=b"d" * 16)
    assert decode(page) == wire.Page(
        [wire.Row("name", BALLOT, 1, "s"), wire.Row("a/", BALLOT, 1, None, "a/b")], True, b"d" * 16
    )


def test_docs_list_every_operation_kind_and_status() -> None:
    """The documented numbers must match the code."""
    frame = (DOCS / "frame.md").read_text()
    operations = [
        "PREPARE",
        "ACCEPT",
        "READ",
        "FENCE",
        "LIST",
        "STATS",
        "EXPIRED",
        "RANGES",
        "PUT_BLOB",
        "GET_BLOB",
    ]
    operations += ["DROP_BLOBS", "BLOBS", "HAVE", "STATUS", "PARTITIONS", "RANGE_PARTITIONS"]
    operations += ["DROP_PIECES", "DAMAGES", "FLOOR", "TOMBSTONES", "HOLDS", "RECLAIM"]
    operations += ["GENERATION", "BEGIN_SWEEP", "REFERENCES", "END_SWEEP", "TOUCH"]
    operations += ["PARTITION_BLOBS", "CHANGED_TALLIES", "TALLIES", "LOW_SPACE"]
    statuses = ["OK", "REFUSED", "STALE", "ABSENT", "FULL", "CORRUPT", "FAILED", "BAD", "LATE"]
    for name in operations + statuses:
        assert f"| {getattr(wire, name)} | {name} |" in frame
    assert f"| {LOST} | LOST |" in frame
    log = (DOCS / "log.md").read_text()
    kinds = ["BLOB", "REGISTER", "CEILING", "FENCE", "DROP", "GROUP", "DROP_PIECES"]
    for name in [*kinds, "FLOOR", "FORGET", "GENERATION", "TOUCH"]:
        assert f"| {getattr(records, name)} | {name} |" in log
    index = (DOCS / "device-index.md").read_text()
    sizes = [int(size) for size in re.findall(r"(?:row|Tally) \((\d+) bytes", index)]
    assert sizes == [rows._REGISTER.size, rows._BLOB.size, rows._STATS.size, rows._TALLY.size]
