"""RPC messages of the block daemon, sent as `core.rpc.link` frames. Pure.

Frame heads are msgpack. Every operation is idempotent. Errors are encoded by `core.rpc.wire_error`.
"""

from __future__ import annotations

import msgspec

from blockd.contract import ExportInfo, ExportRow, Limits

# Operation codes.
OPEN = 80
CLOSE = 81
FLUSH = 82
RESIZE = 83
SNAPSHOT = 84
LIST = 85
HOLD = 86
RELEASE = 87
RELAY = 88
CLOSE_UNUSED = 89
OPERATIONS = frozenset(range(OPEN, CLOSE_UNUSED + 1))

# Reply statuses.
OK = 0
FAILED = 6
BAD = 7  # The call is malformed.


class OpenCall(msgspec.Struct, frozen=True):
    """A request to export a volume, a snapshot or a past state under a name.

    `time_us` is in microseconds since 1970. `after` is the volume's last writer known to the
    caller. If another writer has attached since, no new attachment is started.
    """

    name: str
    volume_id: str
    read_only: bool = False
    snapshot_id: str = ""
    time_us: int = 0
    limits: Limits = Limits()
    after: str = ""


class RelayCall(msgspec.Struct, frozen=True):
    """A request to relay the export that another node serves over TLS at `host:port`."""

    name: str
    host: str
    port: int


class OpenReply(msgspec.Struct, frozen=True):
    """The location of an export."""

    info: ExportInfo


class CloseCall(msgspec.Struct, frozen=True):
    """A request to stop an export."""

    name: str


class FlushCall(msgspec.Struct, frozen=True):
    """A request to flush these volumes. Volumes that this node does not export are ignored."""

    volume_ids: tuple[str, ...]


class HoldCall(msgspec.Struct, frozen=True):
    """A request to block or unblock new writes to these volumes."""

    volume_ids: tuple[str, ...]


class ResizeCall(msgspec.Struct, frozen=True):
    """A request to grow a volume, whether or not it is exported."""

    volume_id: str
    size: int


class SnapshotCall(msgspec.Struct, frozen=True):
    """A request for consistent snapshots, as (volume ID, snapshot ID) pairs."""

    pairs: tuple[tuple[str, str], ...]


class ListReply(msgspec.Struct, frozen=True):
    """All exports of a node."""

    exports: tuple[ExportRow, ...]
