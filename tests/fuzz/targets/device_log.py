"""The recovery of a device from its log.

In the mode FORGE, an input lists records, which get valid checksums. Otherwise, it lists damage to
a valid log. The mode also selects whether the segment is sealed or active.
"""

from __future__ import annotations

import functools
import random
import struct

from core.ballot import pack_ballot
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.index.memory import MemoryIndex
from objectd.log import record as records
from objectd.log.writer import segment_path
from sim.disk import DiskState, SimDisk
from sim.faults import no_faults
from sim.storage import registers_of
from tests.model.device_state import check_tallies
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import IDENTITY, RANGE

FORGE, SEALED = 1, 2
RECORD, FIELD, DIGEST = b"\xc1R", b"\xc1F", b"<digest of body>"
DAMAGE = struct.Struct("<BHB")  # The kind of damage, its offset and its value.
FLIP, OVERWRITE, ZERO, TRUNCATE, UNREADABLE = range(5)
BLOB, BALLOT = b"b" * 16, pack_ballot(0, 5, 1)


def record(kind: int, key: bytes, head: bytes, body: bytes = b"") -> bytes:
    """Encode a record for the mode FORGE."""
    return RECORD + bytes([kind]) + FIELD.join((key, head, body))


def _register(name: bytes) -> bytes:
    head = wire.encode(records.RegisterHead(BALLOT, wire.LIVE, 6, 9, DIGEST, 2, 4))
    return record(records.REGISTER, RANGE + name, head, b"\xa1smetainline")


PUT = record(records.BLOB, BLOB + b"\0", wire.encode(records.BlobHead(RANGE, 4, DIGEST)), b"data")
GROUPS = (
    _register(b"a") + PUT + record(records.DROP, b"", BLOB),
    record(records.FENCE, RANGE, b"\0\0\0\1") + _register(b"second"),
    record(records.CEILING, b"", (9).to_bytes(8)) + PUT + _register(b"third"),
)


def seeds() -> list[bytes]:
    scripts = [
        *GROUPS,
        PUT + record(records.DROP_PIECES, struct.pack("<IQ", 2, 0), BLOB + b"\0"),
        _register(b"a") + record(records.FORGET, RANGE, wire.encode(([(b"a", BALLOT)],))),
        record(records.FLOOR, RANGE, BALLOT),
        PUT + record(records.GENERATION, b"", (1).to_bytes(4)),
        PUT + record(records.TOUCH, (1).to_bytes(4), BLOB),
    ]
    damage = [DAMAGE.pack(kind, 300, 9) for kind in range(5)]
    return [bytes([FORGE]) + script for script in scripts] + [
        bytes([mode]) + edit for mode in (0, SEALED) for edit in damage
    ]


async def _write(world: World, groups: tuple[bytes, ...], mode: int) -> dict[str, bytes]:
    """Return the files of a device whose first segment holds the groups of records."""
    disk = DiskState(world.rng, world.faults)
    device = Device(world.env(), SimDisk(disk), MemoryIndex(), IDENTITY)
    for group in groups:
        for encoded in filter(None, group.split(RECORD)[:16]):
            key, head, body, *_ = *encoded[1:].split(FIELD), b"", b""
            head = head.replace(DIGEST, wire.digest_of(body))
            prefix = records.encode_prefix(encoded[0], key, head, len(body), 0)
            device.log.append(prefix, (body,), lambda _: None)
        await device.log.wait_idle()
    if mode & SEALED:
        device.log.roll()
        device.log.close_group()
        await device.log.wait_idle()
        device.write_segment_list()
    return disk.copy()


@functools.cache
def _intact(mode: int) -> tuple[dict[str, bytes], dict[bytes, bytes]]:
    """Return the files and the registers of the valid log."""
    files = run(lambda world: _write(world, GROUPS, mode))
    return files, registers_of(run(lambda world: _recover(world, files, b"")))


def _damaged_disk(files: dict[str, bytes], damage: bytes) -> DiskState:
    disk = DiskState(random.Random(1), no_faults())
    disk.files = {path: bytearray(contents) for path, contents in files.items()}
    segment = disk.files[segment_path(1)]
    for kind, position, value in DAMAGE.iter_unpack(damage[: min(64, len(damage) & ~3)]):
        offset = position % len(segment)
        if kind == FLIP:
            segment[offset] ^= 1 << value % 8
        elif kind == ZERO:
            segment[offset : offset + value] = bytes(value)
        elif kind == TRUNCATE:
            del segment[offset + 1 :]
        elif kind == UNREADABLE:
            disk.unreadable[segment_path(1)] = range(offset, offset + value)
        else:
            segment[offset] = value
    return disk


async def _recover(world: World, files: dict[str, bytes], damage: bytes) -> Device:
    return Device(world.env(), SimDisk(_damaged_disk(files, damage)), MemoryIndex(), IDENTITY)


def _last_mark_survives(files: dict[str, bytes], damage: bytes) -> bool:
    disk, intact = _damaged_disk(files, damage), files[segment_path(1)]
    start = intact.rindex(records.MAGIC + bytes([records.GROUP]))
    mark = slice(start, start + records.mark_bytes(GROUPS[-1].count(RECORD)))
    return disk.files[segment_path(1)][mark] == intact[mark]


def check(mode: int, data: bytes) -> bool:
    if mode & FORGE:
        forged = run(lambda world: _write(world, (data,), mode))
        try:
            return run(lambda world: _recover(world, forged, b"")).recovered_records > 0
        except Corrupt:
            return False
    files, written = _intact(mode & SEALED)
    device = run(lambda world: _recover(world, files, data))  # Damage never prevents opening.
    registers = registers_of(device)
    check_tallies(device)
    assert registers.items() <= written.items(), "recovery has invented a register"
    # In the active segment, damage that reaches the end looks like a write that a crash has torn.
    if mode & SEALED and not device.state.doubt:
        state = registers, device.stats(RANGE).stage, device.stored_ceiling_us
        assert state == (written, 1, 9), "recovery has lost a record without detecting the loss"
    elif not device.state.doubt and _last_mark_survives(files, data):
        earlier = device.register(RANGE, b"a"), device.register(RANGE, b"second")
        assert all((*earlier, device.stats(RANGE).stage)), "recovery has dropped a synced group"
    return True
