"""Consistency check of a device's index and counters against its log.

Every index row must point to its record, and every counter must match a recount. A finding is a
pair of a kind (`log`, `bad` or `count`) and a message. The check reads each record's header, key
and head, and the bodies of registers. With `deep`, it also reads blob bodies.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from core.ballot import ZERO
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.interface import Index
from objectd.index.rows import BlobRow, PartitionDigest, RegisterRow, StatsRow
from objectd.log import record as records
from objectd.log.record import LogPosition

Problem = tuple[str, str]
REPORTED_MAX = 20
UNCOMPARED = (
    b"Mposition",
    b"Mceiling",
    b"Mgeneration",
    b"Mlog",
)  # These rows depend on when the index was written.


def verify_device(device: Device, *, deep: bool) -> Iterator[Problem]:
    """Yield every inconsistency found on a device."""
    device.flush_stats()
    yield from _check_segments(device)
    live_bytes: dict[int, int] = defaultdict(int)
    yield from _check_registers(device, live_bytes)
    yield from _check_blobs(device, live_bytes, deep=deep)
    yield from _check_expiries(device)
    for number in device.log.segments:
        if device.segment_live(number) != live_bytes[number]:
            recorded = device.segment_live(number)
            yield (
                "count",
                f"segment {number}: {recorded} live bytes recorded, {live_bytes[number]} counted",
            )


def _check_segments(device: Device) -> Iterator[Problem]:
    """Scan each segment from its start and check that the records are contiguous."""
    for number in device.log.segments:
        try:
            for _ in device.log.scan(number):
                pass
        except (Corrupt, OSError) as error:
            text = error.message if isinstance(error, Corrupt) else str(error)
            yield "log", f"segment {number}: {text}"


def _read_prefix(device: Device, position: LogPosition, body_bytes: int) -> tuple[bytes, bytes]:
    """Return the key and head of the record at a log position.

    Raise Corrupt or OSError if it is unreadable.
    """
    raw = device.log.read_record(
        LogPosition(position.segment, position.offset, position.length - body_bytes)
    )
    return records.check_prefix(raw, records.decode_header(raw))


def _check_registers(device: Device, live_bytes: dict[int, int]) -> Iterator[Problem]:
    counted: dict[bytes, StatsRow] = defaultdict(StatsRow)
    for key, value in device.index.scan(rows.REGISTER_TABLE, b"S"):
        row = rows.unpack_register(value)
        range_id, name = key[1:17], row.name or key[17:]
        live_bytes[row.position.segment] += row.position.length
        digest = rows.register_digest(name, row.ballot, damaged=row.damaged)
        totals = counted[range_id]
        has_bytes = bool(row.flags & (wire.LIVE | wire.HIDDEN))
        counted[range_id] = totals._replace(
            live_count=totals.live_count + bool(row.flags & wire.LIVE),
            size_bytes=(totals.size_bytes + has_bytes * row.size) % rows.SIZE_MODULUS,
            digest=rows.xor_digests(totals.digest, digest),
            stored_count=totals.stored_count + 1,
        )
        problem = "its body is lost" if row.damaged else _register_problem(device, key, row)
        if problem:
            yield "bad", f"register {name!r} of range {range_id.hex()}: {problem}"
    yield from _check_statistics(device, counted)


def _register_problem(device: Device, key: bytes, row: RegisterRow) -> str:
    """Describe the problem with a row's record, or return "" if there is none."""
    try:
        logged, packed = _read_prefix(device, row.position, row.total_body_bytes)
        head = records.decode_register_head(packed)
        where = LogPosition(row.position.segment, row.body_offset, row.total_body_bytes)
        body = device.log.read_record(where)
    except (Corrupt, OSError) as error:
        return str(error)
    if logged != key[1:17] + (row.name or key[17:]) or head.ballot != row.ballot:
        return "its row points at another record"
    return (
        "" if wire.digest_of(body) == row.digest == head.digest else "its body failed verification"
    )


def _check_statistics(device: Device, counted: dict[bytes, StatsRow]) -> Iterator[Problem]:
    total = sum(range_stats.stored_count for range_stats in counted.values())
    if device.register_count != total:
        yield "count", f"{device.register_count} registers recorded, {total} counted"
    ranges: dict[bytes, PartitionDigest] = defaultdict(PartitionDigest)
    for range_id in {*counted, *device.ranges()}:
        recorded, actual = device.stats(range_id), counted[range_id]
        if (recorded.live_count, recorded.size_bytes, recorded.digest, recorded.stored_count) != (
            actual.live_count,
            actual.size_bytes,
            actual.digest,
            actual.stored_count,
        ):
            yield "count", f"statistics of range {range_id.hex()} do not match the counted values"
        tally_key = rows.range_tally_key(device.partition_of(range_id))
        tally = ranges[tally_key]
        digest = rows.xor_digests(tally.digest, rows.range_digest(range_id, recorded))
        ranges[tally_key] = PartitionDigest(
            tally.members + (not recorded.empty), tally.size + recorded.stored_count, digest
        )
    yield from _check_tallies(device, rows.RANGE_TALLY_TABLE, ranges)


def _check_blobs(device: Device, live_bytes: dict[int, int], *, deep: bool) -> Iterator[Problem]:
    counted: dict[bytes, PartitionDigest] = defaultdict(PartitionDigest)
    total = 0
    for key, value in device.index.scan(rows.BLOB_TABLE, b"C"):
        row = rows.unpack_blob(value)
        piece = key[rows.PARTITIONED_BYTES :]
        total += 1
        live_bytes[row.position.segment] += row.position.length
        if not row.bad:
            tally_key = rows.piece_tally_key(row.policy, int.from_bytes(key[1:5], "big"), piece[-1])
            tally = counted[tally_key]
            digest = rows.xor_digests(tally.digest, rows.piece_digest(piece[:-1]))
            counted[tally_key] = PartitionDigest(
                tally.members + 1, tally.size + row.body_bytes, digest
            )
        problem = _blob_problem(device, piece, row, deep=deep)
        if problem:
            yield "bad", f"piece {piece[-1]} of blob {piece[:-1].hex()}: {problem}"
    if device.blob_count != total:
        yield "count", f"{device.blob_count} pieces recorded, {total} counted"
    yield from _check_tallies(device, rows.PIECE_TALLY_TABLE, counted)


def _blob_problem(device: Device, piece: bytes, row: BlobRow, *, deep: bool) -> str:
    if row.bad:
        return "it is marked as corrupt"
    try:
        logged, packed = _read_prefix(device, row.position, row.body_bytes)
        if logged != piece:
            return "its row points at another record"
        if deep:
            raw = device.log.read_record(row.position)
            body = raw[row.position.length - row.body_bytes :]
            if not records.body_matches(records.decode_header(raw), packed, body):
                return "its data failed verification"
    except (Corrupt, OSError) as error:
        return str(error)
    return ""


def _check_tallies(
    device: Device, table: bytes, counted: dict[bytes, PartitionDigest]
) -> Iterator[Problem]:
    tally_rows = device.index.scan(table, rows.after_table(table))
    recorded = {key: rows.unpack_tally(value) for key, value in tally_rows}
    for key in recorded.keys() | counted.keys():
        actual = counted.get(key, PartitionDigest())
        if recorded.get(key, PartitionDigest()) != (
            actual if actual.members else PartitionDigest()
        ):
            yield "count", f"partition table {key.hex()} does not match the counted values"


def _check_expiries(device: Device) -> Iterator[Problem]:
    """Look up the expiry and change entries of every register, and count those left over."""
    recorded = sum(1 for _ in device.index.scan(rows.PENDING_TABLE, b"F"))
    expected = matched = 0
    for key, value in device.index.scan(rows.REGISTER_TABLE, b"S"):
        row = rows.unpack_register(value)
        if row.expires_s and row.flags & wire.LIVE:
            expiry_key = rows.expiry_key(row.expires_s, key[1:17], row.name or key[17:])
            expected += 1
            matched += device.index.get(expiry_key) is not None
        if row.flags & wire.PENDING:
            expected += 1
            matched += device.index.get(rows.PENDING_TABLE + key[1:]) is not None
    if wrong := recorded + expected - 2 * matched:
        yield "count", f"{wrong} expiry entries do not match the registers"


def differences(old: Index, new: Index, generation: int) -> Iterator[str]:
    """Yield the differences between two indexes of one log, ignoring obsolete stamps."""
    before, after = _comparable_entries(old, generation), _comparable_entries(new, generation)
    left, right = next(before, None), next(after, None)
    while left is not None or right is not None:
        if right is None or (left is not None and left[0] < right[0]):
            assert left is not None
            yield f"{_key_text(left[0])} is only in the old index"
            left = next(before, None)
        elif left is None or right[0] < left[0]:
            yield f"{_key_text(right[0])} is only in the new index"
            right = next(after, None)
        else:
            if left[1] != right[1]:
                yield f"{_key_text(left[0])} differs"
            left, right = next(before, None), next(after, None)


def _comparable_entries(index: Index, generation: int) -> Iterator[tuple[bytes, bytes]]:
    for key, value in index.scan(b"A", b"Z"):
        if key.startswith(UNCOMPARED) or key[:1] in {rows.REPLACED_TABLE, rows.SNAPSHOT_TABLE}:
            continue
        if key[:1] == rows.BLOB_TABLE:
            row = rows.unpack_blob(value)
            stamp = row.stamp if row.stamp >= generation - 1 else 0
            yield key, rows.pack_blob(row._replace(stamp=stamp))
        elif key[:1] == rows.STATS_TABLE:
            stats = rows.unpack_stats(value)
            top = stats.top if stats.stored_count else ZERO
            yield key, rows.pack_stats(stats._replace(top=max(top, stats.floor)))
        elif key[:1] != rows.SEGMENT_TABLE or rows.unpack_number(value):
            yield key, value


def _key_text(key: bytes) -> str:
    return f"row {key[:1].decode()} {key[1:].hex()}"
