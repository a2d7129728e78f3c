"""The volume protocol, implemented on the object store and by an in-memory model.

Guarantees (G6): after a crash, a volume equals some point in its write order at or after the last
completed `flush`. A replaced attachment can never write again. An attach, revert or delete with
`after` (a writer from `describe`) raises Overtaken rather than affect a later writer. A snapshot is
a log position and a clone starts at one, so neither copies data.

Offsets, lengths and sizes are in bytes. The caller chooses IDs, of at most 64 characters from
[A-Za-z0-9_-]. Every operation with an ID is idempotent and can be repeated after an unknown
outcome. The errors are NotFound (NoSuchVolume, NoSuchSnapshot), Conflict (VolumeExists with another
size or source, HasSnapshots, SnapshotExists, Shrink), Refused (BadId, BadSize, OutOfRange,
ReadOnly), Fenced, Full and Unavailable.

A volume belongs to the service that created it (`for_service`) and is invisible to others. The
exception is `of`, which lets a service describe, read or clone a *snapshot* of another service's
volume.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from enum import IntEnum
from typing import NamedTuple, Protocol

import msgspec

from core.errors import Refused, Unavailable

SIZE_MAX = 16 << 40  # 16 TiB
BLOCK_BYTES = 4096  # Smaller writes are possible but cost a read.
BLOCK_STORAGE, IMAGES = "block-storage", "images"  # Services that store volumes.


class Fenced(Refused):
    """Error raised once another attachment has taken over and writes are rejected."""

    def __init__(self, volume_id: str) -> None:
        super().__init__("Fenced", f"volume {volume_id} has since been attached elsewhere")


class Overtaken(Unavailable):
    """Error raised when the volume has a later writer than the caller expected.

    Another attachment, revert or deletion intervened, so the caller must check the state again.
    """

    def __init__(self, volume_id: str) -> None:
        super().__init__(
            "Overtaken", f"volume {volume_id} has since been taken over by another writer"
        )


class Extent(NamedTuple):
    """A byte range of a volume. `data` is False for a hole, which reads as zeros."""

    offset: int
    length: int
    data: bool


class SnapshotInfo(msgspec.Struct, frozen=True):
    """A snapshot: a saved log position and the volume's `size` at that time."""

    id: str
    position: int
    size: int
    created_us: int


class VolumeInfo(msgspec.Struct, frozen=True):
    """Description of a volume.

    Attributes:
        position: The end of the log as known when the state was last written.
        stored_bytes: Size of its own log objects, excluding data shared with its parent.
        owner: The owner of the last attach or revert.
        history_bytes: The part of `stored_bytes` that is overwritten but within the history.
        history_start_us: No earlier time can be read, even within the retention window.
        history_limit_bytes: The limit from `Volumes.limit_history`, if any.
    """

    id: str
    size: int
    created_us: int
    position: int
    stored_bytes: int = 0
    policy: str = ""
    parent: str | None = None  # Source volume ID of a clone that has not been flattened.
    encrypted: bool = False
    retention_s: int = 0  # How far back in time `view` can read.
    snapshots: tuple[SnapshotInfo, ...] = ()
    owner: str = ""
    writer: str = ""  # Changes with each attach and revert.
    service: str = ""  # The service that created the volume, if known.
    history_bytes: int = 0
    history_start_us: int = 0
    history_limit_bytes: int | None = None


class WriteAcceptance(IntEnum):
    """Result of a non-blocking write."""

    NO = 0  # Not accepted. The caller must use `write`.
    YES = 1
    DEFERRED = 2  # Accepted. The callback will signal when to reply to the client.


WriteCallback = Callable[[bool], None]
Mark = int  # A position in a journal, in the journal's own units.


class Journal(Protocol):
    """Observer of an attachment's changes, in order, and of their log entries."""

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """Record a write, or zeroing if `data` is None; return the new journal position."""
        ...

    def sent(self, entry: str, mark: Mark) -> None:
        """Record that a log entry is about to be stored under the name `entry`.

        The entry covers the changes up to journal position `mark`, as returned by `change`.
        """
        ...


class Disk(Protocol):
    """An attached volume, or a read-only view of one at a log position.

    Reads see every write that returned before they began. Overlapping concurrent writes take effect
    in either order.
    """

    @property
    def size(self) -> int:
        """Size in bytes."""
        ...

    @property
    def read_only(self) -> bool:
        """Whether writes are rejected."""
        ...

    async def read(self, offset: int, length: int) -> bytes | memoryview:
        """Read exactly `length` bytes at `offset`.

        Raises:
            Refused: The range is outside the volume (OutOfRange).
            Unavailable: The store does not respond.
            Corrupt: The stored data is damaged.
        """
        ...

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        """Write bytes, which become durable at the next `flush` or, if `durable`, on return.

        The call waits while too much data is buffered. `data` may be retained, so the caller must
        not modify it afterwards. The possible errors are Refused, Fenced, Full and Unavailable.
        """
        ...

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        """Accept a small write without blocking, if possible.

        The result is NO if the caller must use `write` instead, and YES or DEFERRED if the write
        was accepted. The errors are those of `write`.

        DEFERRED is for clients that flush after every write. The caller then acknowledges the write
        only when `on_done` is called, so that the flush need not wait. The argument of `on_done` is
        True if this write and all earlier ones are durable, and False after a failure. `check`
        shows whether that failure is permanent.
        """
        ...

    def check(self) -> None:
        """Raise the error that permanently ended this attachment, such as Fenced, if any."""
        ...

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """Zero a range and release its space, unless `allocate` is set."""
        ...

    async def flush(self) -> int:
        """Make all earlier writes durable and return the log position.

        Raises:
            Fenced: Another attachment has taken over.
        """
        ...

    def flushed(self) -> bool:
        """Return True if `flush` has nothing to wait for. The errors are those of `flush`."""
        ...

    def is_hole(self, offset: int, length: int) -> bool:
        """Return True if the range is known, without waiting, to be a hole.

        Raises:
            Refused: The range is outside the volume (OutOfRange).
        """
        ...

    async def extents(self, offset: int, length: int) -> list[Extent]:
        """Return the data and hole extents that cover a range, in order."""
        ...

    async def changed(self, since: int, offset: int, length: int) -> list[Extent]:
        """Return a range's extents, with `data` set where changed after position `since`.

        Zeroing counts as a change.
        """
        ...

    async def resize(self, size: int) -> None:
        """Grow the attached volume. A smaller size raises Conflict("Shrink")."""
        ...

    async def close(self) -> None:
        """Flush and release the volume. A read-only view has nothing to flush."""
        ...


class Attachment(Disk, Protocol):
    """The only writer of a volume, until the next attachment replaces it.

    Once it has ended, both reads and writes are rejected.
    """

    def journal_to(self, journal: Journal) -> None:
        """Report each change to `journal` as it takes effect, before its caller resumes."""
        ...

    def holds(self, entry: str) -> bool:
        """Return True if a log entry sent by an earlier attachment was committed.

        `entry` is the name that the earlier attachment passed to `Journal.sent`.
        """
        ...

    def abandon(self) -> None:
        """Release the volume immediately without flushing, as a crash would."""
        ...


class Volumes(Protocol):
    """The volumes visible to one service. The operator's instance sees all volumes."""

    def for_service(self, service: str) -> Volumes:
        """Return a view that owns the volumes it creates and hides those of others."""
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
        """Create an empty volume. Size 0 is allowed, because the volume may grow."""
        ...

    async def clone(
        self,
        volume_id: str,
        source_id: str,
        snapshot_id: str,
        *,
        size: int | None = None,
        policy: str | None = None,
        retention_s: int = 0,
        of: str = "",
    ) -> VolumeInfo:
        """Create a volume from a snapshot of another, which may belong to service `of`.

        Both volumes may be changed or deleted independently afterwards. New data uses `policy`,
        which defaults to the source's. With `retention_s`, the clone has a history that starts at
        its creation.
        """
        ...

    async def describe(self, volume_id: str, *, of: str = "") -> VolumeInfo:
        """Return the volume's state as last written."""
        ...

    async def list_all(self) -> list[VolumeInfo]:
        """List the service's volumes in ID order. Each costs one read of the store."""
        ...

    async def delete(self, volume_id: str, after: str = "") -> None:
        """Delete a volume, and its data once no clone needs it.

        Raises:
            Conflict: The volume has snapshots (HasSnapshots).
            NotFound: The volume does not exist.
            Overtaken: The volume has a later writer than `after`.
        """
        ...

    async def resize(self, volume_id: str, size: int) -> VolumeInfo:
        """Grow a detached volume. For an attached one, use `Disk.resize`."""
        ...

    async def limit_history(self, volume_id: str, limit_bytes: int | None) -> VolumeInfo:
        """Limit the size of the history from now on, or remove the limit with None.

        Beyond the limit, the oldest history is deleted before the retention window ends. Writes
        continue, and the current contents, snapshots and clones are unaffected.
        """
        ...

    async def snapshot(
        self, volume_id: str, snapshot_id: str, *, time_us: int | None = None
    ) -> SnapshotInfo:
        """Snapshot the log's end, now or at a time within the retention window.

        If possible, the caller should flush an attached volume first.
        """
        ...

    async def drop_snapshot(self, volume_id: str, snapshot_id: str) -> None:
        """Delete a snapshot, idempotently. Its clones keep the data that they need."""
        ...

    async def revert(
        self, volume_id: str, snapshot_id: str, after: str = "", owner: str = ""
    ) -> None:
        """Revert a detached volume to a snapshot.

        `owner` is as for `attach`.

        Raises:
            Overtaken: The volume has a later writer than `after`.
        """
        ...

    async def flatten(self, volume_id: str) -> None:
        """Copy all data still shared with the parent, making the volume independent."""
        ...

    async def attach(self, volume_id: str, owner: str, after: str = "") -> Attachment:
        """Open a volume for writing.

        Once this returns, no earlier attachment can write or read. `owner` identifies the client,
        and `VolumeInfo.owner` shows it until the next attach or revert.

        If the previous owner differs, the call waits for that owner to detect the takeover. If the
        owner is the same, its earlier process must have ended, and the call does not wait.

        Raises:
            Overtaken: The volume has a later writer than `after`.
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
        """Open a read-only view of a snapshot, a past time or the current log end.

        `time_us` must be within the retention window. With `of`, only a snapshot may be viewed.
        """
        ...

    def changes(
        self, volume_id: str, from_snapshot: str | None, to_snapshot: str
    ) -> AsyncIterator[Extent]:
        """Yield, in order, the extents that differ between two snapshots of a volume.

        A `from_snapshot` of None means the empty volume. `data` is False where the later snapshot
        reads as zeros.
        """
        ...
