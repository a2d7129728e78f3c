"""Messages with which a proxy measures an index range and copies it during a split. Pure.

`config` and `stage` have the same meaning as in `objectd.wire`. See docs/internals/sharding.md.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from objectd.wire import ACCEPTS_MAX, RETIRED_STAGE, Id, Limit, Name, ReplicaState, Word

# These calls fence the range, and only an explicit FENCE may retire one.
Stage = Annotated[int, msgspec.Meta(ge=0, lt=RETIRED_STAGE)]


class LoadCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the size of a range on one device."""

    range_id: Id


class Load(msgspec.Struct, array_like=True, frozen=True):
    """The size of a range on one device, with the device's free space and sweep generation.

    `rows` includes keys under a delete marker, and `tombstones` counts all other deleted names.
    `record_bytes` includes inline bodies but not blobs. `free_bytes` excludes the reserve.
    """

    rows: int
    record_bytes: int
    free_bytes: int
    generation: int = 0
    tombstones: int = 0


class ScanCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the names and ballots that follow the cursor `after`, including tombstones.

    Like a prepare, the call first fences the range at `stage`. The reply's head is a
    `ReplicaState` with only the range's floor, and its body is a `Scan`.
    """

    range_id: Id
    stage: Stage
    config: Word
    after: bytes
    limit: Limit


class ScannedName(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A register in a scan. `cursor` is its name, unless the name is too long for the index."""

    cursor: bytes
    long_name: bytes
    ballot: bytes
    flags: int
    body_bytes: int


class Scan(msgspec.Struct, array_like=True, frozen=True):
    """One page of a scan, in the order of the cursors."""

    names: list[ScannedName]
    truncated: bool


class ReadManyCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for several whole records of a range.

    Like a prepare, the call first fences the range at `stage` and raises the device's sweep
    generation to `generation`. The reply has the head of a scan's reply. Its body lists a `Record`
    for each of the first names, at least one, up to a size limit.
    """

    range_id: Id
    stage: Stage
    config: Word
    generation: Word
    names: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=ACCEPTS_MAX)]


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A replica's state of one register, with the whole body."""

    state: ReplicaState
    body: bytes


decode_load_call = msgspec.msgpack.Decoder(LoadCall).decode
decode_load = msgspec.msgpack.Decoder(Load).decode
decode_scan_call = msgspec.msgpack.Decoder(ScanCall).decode
decode_scan = msgspec.msgpack.Decoder(Scan).decode
decode_read_many_call = msgspec.msgpack.Decoder(ReadManyCall).decode
decode_records = msgspec.msgpack.Decoder(list[Record]).decode
