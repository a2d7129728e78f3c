"""Reference model of a device's contents, and checks of a device against it."""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from core.ballot import ZERO, stage_of
from core.checksum import block_sums
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.log import record as records


class StoredRegister(NamedTuple):
    """A register's ballot, flags, size, expiry and three body parts."""

    ballot: bytes
    flags: int
    size: int
    expires_s: int
    summary: bytes
    meta: bytes
    inline: bytes

    @property
    def body(self) -> bytes:
        return self.summary + self.meta + self.inline

    def accept(self, range_id: bytes, name: bytes) -> wire.Accept:
        return wire.Accept(
            range_id,
            name,
            self.ballot,
            self.flags,
            self.size,
            self.expires_s,
            wire.digest_of(self.body),
            len(self.summary),
            len(self.meta),
        )


RegisterKey = tuple[bytes, bytes]  # (range ID, name)
BlobKey = tuple[bytes, int]  # (blob ID, fragment)


class DeviceModel:
    """The expected registers, blobs, range stages and promise ceiling of a device."""

    def __init__(self) -> None:
        self.registers: dict[RegisterKey, StoredRegister] = {}
        self.blobs: dict[BlobKey, bytes] = {}
        self.stages: dict[bytes, int] = defaultdict(int)
        self.floors: dict[bytes, bytes] = {}
        self.ceiling_us = 0

    def copy(self) -> DeviceModel:
        copied = DeviceModel()
        copied.registers, copied.blobs = dict(self.registers), dict(self.blobs)
        copied.stages, copied.ceiling_us = defaultdict(int, self.stages), self.ceiling_us
        copied.floors = dict(self.floors)
        return copied

    def accept(self, key: RegisterKey, register: StoredRegister) -> None:
        current = self.registers.get(key)
        if current is None or register.ballot > current.ballot:
            self.registers[key] = register

    def forget(self, key: RegisterKey, ballot: bytes) -> None:
        current = self.registers.get(key)
        if current is not None and current.ballot <= ballot:
            del self.registers[key]

    def raise_floor(self, range_id: bytes, floor: bytes) -> None:
        self.floors[range_id] = max(floor, self.floors.get(range_id, ZERO))
        self.stages[range_id] = max(self.stages[range_id], stage_of(floor))

    def __eq__(self, other: object) -> bool:
        assert isinstance(other, DeviceModel)
        return (
            self.registers == other.registers
            and self.blobs == other.blobs
            and {k: v for k, v in self.stages.items() if v}
            == {k: v for k, v in other.stages.items() if v}
            and self.ceiling_us == other.ceiling_us
            and self.floors == other.floors
        )

    __hash__ = None  # type: ignore[assignment]


def read_state(device: Device) -> DeviceModel:
    """Read a device's full state from its log via its index, verifying every byte."""
    state = DeviceModel()
    for key, value in device.index.scan(rows.REGISTER_TABLE, b"S"):
        row = rows.unpack_register(value)
        assert not row.damaged
        name = row.name or key[17:]
        raw = device.log.read_record(row.position)
        header = records.decode_header(raw)
        logged, _ = records.check_prefix(raw, header)
        assert logged == key[1:17] + name, "a row points at another record"
        body = raw[row.position.length - row.total_body_bytes :]
        assert wire.digest_of(body) == row.digest
        inline_offset = row.summary_bytes + row.meta_bytes
        register = StoredRegister(
            row.ballot,
            row.flags,
            row.size,
            row.expires_s,
            body[: row.summary_bytes],
            body[row.summary_bytes : inline_offset],
            body[inline_offset:],
        )
        assert row.summary == register.summary
        assert row.meta in {b"", register.meta}
        state.registers[key[1:17], name] = register
    for key, value in device.index.scan(rows.BLOB_TABLE, b"C"):
        blob = rows.unpack_blob(value)
        raw = device.log.read_record(blob.position)
        logged, head = records.check_prefix(raw, records.decode_header(raw))
        assert logged == key[rows.PARTITIONED_BYTES :]
        assert int.from_bytes(key[1:5], "big") == device.partition_of(logged[:16])
        body = raw[blob.position.length - blob.body_bytes :]
        assert records.decode_blob_head(head).sums == block_sums(body)
        state.blobs[logged[:16], logged[16]] = body
    for range_id in device.ranges():
        state.stages[range_id] = device.stats(range_id).stage
    for range_id in device.ranges():
        floor = device.stats(range_id).floor
        if floor != ZERO:
            state.floors[range_id] = floor
    state.ceiling_us = device.stored_ceiling_us
    return state


def check_derived(device: Device, state: DeviceModel) -> None:
    """Assert that the device's derived data matches its records.

    This covers statistics, expiries, digests, counts and live bytes per segment.
    """
    assert device.register_count == len(state.registers)
    assert device.blob_count == len(state.blobs)
    ranges = {range_id for range_id, _ in state.registers}
    for range_id in ranges:
        in_range = {
            name: register
            for (owner, name), register in state.registers.items()
            if owner == range_id
        }
        live = [register for register in in_range.values() if register.flags & wire.LIVE]
        stats = device.stats(range_id)
        assert stats.live_count == len(live)
        counted_flags = wire.LIVE | wire.HIDDEN
        assert stats.size_bytes == sum(
            register.size for register in in_range.values() if register.flags & counted_flags
        )
        digests = [
            rows.register_digest(name, register.ballot) for name, register in in_range.items()
        ]
        assert stats.digest == rows.xor_digests(bytes(16), *digests)
        assert stats.stored_count == len(in_range)
        ballots = [register.ballot for register in in_range.values()]
        # The top ballot also covers purged registers.
        assert stats.top >= max([*ballots, stats.floor])
    expiries = {key for key, _ in device.index.scan(rows.EXPIRY_TABLE, b"F")}
    assert expiries == {
        rows.expiry_key(register.expires_s, *key)
        for key, register in state.registers.items()
        if register.expires_s and register.flags & wire.LIVE
    }
    check_tallies(device)
    live_bytes: dict[int, int] = defaultdict(int)
    for _, value in device.index.scan(rows.REGISTER_TABLE, b"S"):
        position = rows.unpack_register(value).position
        live_bytes[position.segment] += position.length
    for _, value in device.index.scan(rows.BLOB_TABLE, b"C"):
        position = rows.unpack_blob(value).position
        live_bytes[position.segment] += position.length
    for number in device.log.segments:
        assert device.segment_live(number) == live_bytes[number], f"segment {number}"


def check_tallies(device: Device) -> None:
    """Assert that each partition's tally in the index matches the rows it counts."""
    pieces: dict[bytes, rows.PartitionDigest] = defaultdict(rows.PartitionDigest)
    for key, value in device.index.scan(rows.BLOB_TABLE, b"C"):
        row, partition = rows.unpack_blob(value), int.from_bytes(key[1:5], "big")
        if row.bad:
            continue
        tally_key = rows.piece_tally_key(row.policy, partition, key[-1])
        count, size, digest = pieces[tally_key]
        folded = rows.xor_digests(digest, rows.piece_digest(key[5:-1]))
        pieces[tally_key] = rows.PartitionDigest(count + 1, size + row.body_bytes, folded)
    ranges: dict[bytes, rows.PartitionDigest] = defaultdict(rows.PartitionDigest)
    for range_id in device.ranges():
        stats = device.stats(range_id)
        tally_key = rows.range_tally_key(device.partition_of(range_id))
        count, size, digest = ranges[tally_key]
        folded = rows.xor_digests(digest, rows.range_digest(range_id, stats))
        ranges[tally_key] = rows.PartitionDigest(
            count + (not stats.empty), size + stats.stored_count, folded
        )
    for table, counted in ((rows.PIECE_TALLY_TABLE, pieces), (rows.RANGE_TALLY_TABLE, ranges)):
        entries = device.index.scan(table, rows.after_table(table))
        stored_tallies = {key: rows.unpack_tally(value) for key, value in entries}
        assert stored_tallies == {key: tally for key, tally in counted.items() if tally.members}
