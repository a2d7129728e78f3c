"""Volumes as services see them: one protocol, implemented on the object store and by a model in memory.

Promises (design guarantee G6): after any crash a volume equals some point in its write order at or after
the last completed `flush`; an attachment that a later one has replaced can never write again. Whoever attaches, reverts or deletes
`after` a writer that `describe` has named does nothing to what anybody else has written since, however late it is (Overtaken). A
snapshot is a position in a volume's log, a clone begins at one, and neither copies a byte.

Offsets, lengths and sizes are bytes. Ids are opaque text of at most 64 characters from [A-Za-z0-9_-], chosen by
the caller; every verb with an id is idempotent, so a caller that does not know what became of one
repeats it. Errors (core.errors): NotFound("NoSuchVolume" | "NoSuchSnapshot"), Conflict("VolumeExists" with another
size or source, "HasSnapshots", "SnapshotExists", "Shrink"), Refused("BadId" | "BadSize" | "OutOfRange" | "ReadOnly"),
Fenced once another attachment has taken over, Full, Unavailable.

Several services keep volumes here, each through a library of its own name (`for_service`). A volume belongs to the service that
made it; to the others it is not there, whatever they call it, but for one way across: with `of`, a service describes, reads or
clones a *snapshot* of another's volume.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from enum import IntEnum
from typing import NamedTuple, Protocol

import msgspec

from core.errors import Refused, Unavailable

SIZE_MAX = 16 << 40  # 16 TiB
BLOCK_BYTES = 4096  # smaller writes are possible and cost a read
BLOCK_STORAGE, IMAGES = "block-storage", "images"  # services that keep volumes


class Fenced(Refused):
    """Another attachment has taken over; nothing of this one's can be written any more."""

    def __init__(self, volume_id: str) -> None:
        super().__init__("Fenced", f"volume {volume_id} has been attached elsewhere since")


class Overtaken(Unavailable):
    """Another attachment, revert or removal came after the writer that the caller knew of: look again whether that is right."""

    def __init__(self, volume_id: str) -> None:
        super().__init__("Overtaken", f"volume {volume_id} has had another writer since")


class Extent(NamedTuple):
    """A run of a volume. `data` is False where it reads as zeros and nothing is stored."""

    offset: int
    length: int
    data: bool


class SnapshotInfo(msgspec.Struct, frozen=True):
    """A remembered position. `size`: of the volume at that time."""

    id: str
    position: int
    size: int
    created_us: int


class VolumeInfo(msgspec.Struct, frozen=True):
    """A volume. `position`: end of its log, as far as it was known when its state was last written.

    `stored_bytes`: of its own log objects, what it shares with its parent not counted. `owner`: whom it was last attached or reverted for.
    """

    id: str
    size: int
    created_us: int
    position: int
    stored_bytes: int = 0
    policy: str = ""
    parent: str | None = None  # volume id of which it is a clone that has not been flattened
    encrypted: bool = False
    retention_s: int = 0  # how far back `view` can look
    snapshots: tuple[SnapshotInfo, ...] = ()
    owner: str = ""
    writer: str = ""  # another one after each attachment and revert
    service: str = ""  # that made it, if that is known


class Taken(IntEnum):
    """What has become of a write that would not wait."""

    NO = 0  # nothing: `write` is the way
    YES = 1
    TOLD_LATER = 2  # the client is answered by `told`


Told = Callable[[bool], None]
Mark = int  # a journal's own measure of where it is


class Journal(Protocol):
    """What is told of an attachment's changes, in their order, and of the entries of the log that they become."""

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """Bytes, or zeros (None), take effect. Returns where the journal is then."""
        ...

    def sent(self, entry: str, mark: Mark) -> None:
        """An entry of this name will have all changes up to a mark; it may be stored from now on."""
        ...


class Disk(Protocol):
    """An attached volume, or a read-only view of a position of one.

    Reads see every write that returned before they began; writes under way at the same time that overlap take
    effect in either order.
    """

    @property
    def size(self) -> int:
        """Bytes."""
        ...

    @property
    def read_only(self) -> bool:
        """Writes are refused."""
        ...

    async def read(self, offset: int, length: int) -> bytes | memoryview:
        """Exactly these bytes. Raises Refused("OutOfRange"), Unavailable, Corrupt."""
        ...

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        """Take bytes; they survive a crash after the next `flush`, or on return when `durable`.

        Waits while too much is buffered. `data` may be kept for a while, so nobody changes it afterwards.
        Raises Refused, Fenced, Full, Unavailable.
        """
        ...

    def take(self, offset: int, data: bytes | memoryview, told: Told) -> Taken:
        """`write` a little at once, if nobody has to wait for that. Raises as that does.

        When a client flushes after every single write, it had best hear of one when that is durable, so that its flush has
        nothing left to wait for. `told` is called then, or when there is trouble, with whether it is durable, and all that was
        taken before it. If it is not, `check` says whether it ever can be.
        """
        ...

    def check(self) -> None:
        """Raises what has ended this attachment, as soon as it knows: Fenced, or whatever keeps it from writing for good."""
        ...

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """Make a run read as zeros and give back its space (or keep it allocated)."""
        ...

    async def flush(self) -> int:
        """Make everything that was written before durable; returns the position of the log. Raises Fenced."""
        ...

    def flushed(self) -> bool:
        """`flush` has nothing to wait for, and need not be called. Raises as that does."""
        ...

    def is_hole(self, offset: int, length: int) -> bool:
        """It reads as zeros, because nothing is stored there; False also when that cannot be told at once.

        Raises Refused("OutOfRange").
        """
        ...

    async def extents(self, offset: int, length: int) -> list[Extent]:
        """What is data and what is a hole, in order, without gaps."""
        ...

    async def changed(self, since: int, offset: int, length: int) -> list[Extent]:
        """The same cut, `data` where something was written or zeroed after position `since`."""
        ...

    async def resize(self, size: int) -> None:
        """Grow while attached. Raises Conflict("Shrink")."""
        ...

    async def close(self) -> None:
        """Flush and let go; a read-only view just lets go."""
        ...


class Attachment(Disk, Protocol):
    """The only writer of a volume, until the next one. Once it has ended, reads are refused as writes are."""

    def journal_to(self, journal: Journal) -> None:
        """Tell this of each change at the moment in which it takes effect, so in their order, before its caller goes on."""
        ...

    def holds(self, entry: str) -> bool:
        """An earlier attachment's entry of this name (`Journal.sent`) is part of the volume."""
        ...

    def abandon(self) -> None:
        """Let go at once, as a crash would."""
        ...


class Volumes(Protocol):
    """The volumes of a cluster that one service finds; the operator's library finds all."""

    def for_service(self, service: str) -> Volumes:
        """The same library for a service: what that makes is its own, and what others made is not there for it."""
        ...

    async def create(
        self,
        volume_id: str,
        size: int,
        *,
        policy: str | None = None,
        encrypted: bool = False,
        retention_s: int = 0,
    ) -> VolumeInfo:
        """An empty volume (size 0 is allowed here: it may grow)."""
        ...

    async def clone(
        self,
        volume_id: str,
        source_id: str,
        snapshot_id: str,
        *,
        size: int | None = None,
        policy: str | None = None,
        of: str = "",
    ) -> VolumeInfo:
        """A volume that begins as a snapshot of another (`of` another service); both may go or change afterwards.

        What is written to it is kept under its own `policy`, or else the other's.
        """
        ...

    async def describe(self, volume_id: str, *, of: str = "") -> VolumeInfo:
        """State as last written."""
        ...

    async def everything(self) -> list[VolumeInfo]:
        """All volumes that the service finds, in order of their ids: one read of the store for each."""
        ...

    async def delete(self, volume_id: str, after: str = "") -> None:
        """Remove it, and its data once no clone needs it. Raises Conflict("HasSnapshots"), NotFound, Overtaken."""
        ...

    async def resize(self, volume_id: str, size: int) -> VolumeInfo:
        """Grow one that is not attached (an attached one: `Disk.resize`)."""
        ...

    async def snapshot(
        self, volume_id: str, snapshot_id: str, *, time_us: int | None = None
    ) -> SnapshotInfo:
        """Remember the end of the log, now or at a time inside the retention window. The caller flushes an attached volume first, if it can."""
        ...

    async def drop_snapshot(self, volume_id: str, snapshot_id: str) -> None:
        """Forget a snapshot; clones of it keep what they need. Dropping it twice is no error."""
        ...

    async def revert(
        self, volume_id: str, snapshot_id: str, after: str = "", owner: str = ""
    ) -> None:
        """Make a volume that is not attached read as it did at a snapshot. `owner` as of `attach`. Raises Overtaken."""
        ...

    async def flatten(self, volume_id: str) -> None:
        """Copy what is still shared with the parent, so that nothing of it is needed any more."""
        ...

    async def attach(self, volume_id: str, owner: str, after: str = "") -> Attachment:
        """Open for writing. Once this returns no earlier attachment writes or reads any more. Raises Overtaken.

        `owner` says for whom, and is what `VolumeInfo.owner` shows until another one attaches or reverts it. Who attaches for the
        same owner again says that the earlier process has ended, and does not wait until it would have noticed.
        """
        ...

    async def view(
        self,
        volume_id: str,
        *,
        snapshot_id: str | None = None,
        time_us: int | None = None,
        of: str = "",
    ) -> Disk:
        """Read-only: a snapshot, the log's end at a time inside the retention window, or its end now.

        `of` another service a snapshot alone.
        """
        ...

    def changes(
        self, volume_id: str, from_snapshot: str | None, to_snapshot: str
    ) -> AsyncIterator[Extent]:
        """What differs between two snapshots of one volume (None: before the first write), in order.

        `data` False: it reads as zeros at the later one.
        """
        ...
