"""Messages with which a backup takes and reads the snapshots of devices. Pure.

A device replies ABSENT if it lacks the snapshot. See docs/internals/backup.md.
"""

from __future__ import annotations

import struct
from typing import Annotated

import msgspec

from objectd.wire import ACCEPTS_MAX, Id, Name

# Operations. The head of each call is a `SnapshotCall`.
PAUSE = 70  # Queue all other calls until TAKE, but for at most `PAUSE_MAX_S`.
TAKE = 71  # Replace any earlier snapshot, and end the pause. This fails if the pause has expired.
RENEW = 72  # Keep the snapshot for another `LEASE_S`.
RELEASE = 73
RANGES = 74  # The reply lists a `RangeState` for the ranges that follow `after`.
SCAN = 75  # The reply is a `Scan` of the keys from `after` on.
READ = 76  # The reply lists a `Body`, or None if it is unreadable, for each of the first `keys`.
OPERATIONS = range(PAUSE, READ + 1)

PAUSE_MAX_S = 2.0
LEASE_S = 120.0
# The state of a register: its ballot, flags, size, expiry time and the digest of its body.
STATE = struct.Struct(">16sBQQ16s")


class SnapshotCall(msgspec.Struct, array_like=True, frozen=True):
    """A request about a snapshot.

    Each of the `keys` comes with the expected ballot, and with True to read its inline data.
    """

    snapshot: Id
    range_id: Name = b""
    after: Name = b""
    keys: Annotated[list[tuple[Name, Id, bool]], msgspec.Meta(max_length=ACCEPTS_MAX)] = []


class RangeState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A range on one device. `digest` covers the name and ballot of each register."""

    range_id: bytes
    digest: bytes
    stage: int
    floor: bytes


class Scan(msgspec.Struct, array_like=True, frozen=True):
    """The `STATE` of registers by index key, in order. `last` is None at the end of the range."""

    states: dict[bytes, bytes]
    last: bytes | None


class Body(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The full name of a register and the three parts of its body."""

    name: bytes
    summary: bytes
    meta: bytes
    inline: bytes


decode_call = msgspec.msgpack.Decoder(SnapshotCall).decode
decode_ranges = msgspec.msgpack.Decoder(list[RangeState]).decode
decode_scan = msgspec.msgpack.Decoder(Scan).decode
decode_bodies = msgspec.msgpack.Decoder(list[Body | None]).decode
