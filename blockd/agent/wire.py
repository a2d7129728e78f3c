"""Calls to the block daemon of a node, over the frames of `core.rpc.link`. Pure.

Heads are msgpack. Every verb may be repeated. Failures are those of `core.rpc.wire_error`.
"""

from __future__ import annotations

import msgspec

from blockd.contract import ExportInfo, ExportRow, Limits

# operations
OPEN = 80
CLOSE = 81
FLUSH = 82
RESIZE = 83
SNAPSHOT = 84
LIST = 85
HOLD = 86
RELEASE = 87
RELAY = 88
OPERATIONS = frozenset(range(OPEN, RELAY + 1))

# statuses of replies
OK = 0
FAILED = 6
BAD = 7  # the call is malformed


class OpenCall(msgspec.Struct, frozen=True):
    """Serve a volume, a snapshot of it, or its state at a time (µs since 1970), under a name.

    `after`: the volume's last writer as far as the caller knew; with another one since, it is not begun anew.
    """

    name: str
    volume_id: str
    read_only: bool = False
    snapshot_id: str = ""
    time_us: int = 0
    limits: Limits = Limits()
    after: str = ""


class RelayCall(msgspec.Struct, frozen=True):
    """Have an export of another node here too; `host` and `port` are where that one serves it over TLS."""

    name: str
    host: str
    port: int


class OpenReply(msgspec.Struct, frozen=True):
    """Where it is served."""

    info: ExportInfo


class CloseCall(msgspec.Struct, frozen=True):
    """Serve it no longer."""

    name: str


class FlushCall(msgspec.Struct, frozen=True):
    """Make durable what the clients of these volumes have written; those not served here are left alone."""

    volume_ids: tuple[str, ...]


class HoldCall(msgspec.Struct, frozen=True):
    """Let no write to these volumes begin, or end that."""

    volume_ids: tuple[str, ...]


class ResizeCall(msgspec.Struct, frozen=True):
    """Grow a volume, served or not."""

    volume_id: str
    size: int


class SnapshotCall(msgspec.Struct, frozen=True):
    """One cut through several volumes: (volume id, snapshot id) pairs."""

    pairs: tuple[tuple[str, str], ...]


class ListReply(msgspec.Struct, frozen=True):
    """All exports of a node."""

    exports: tuple[ExportRow, ...]
