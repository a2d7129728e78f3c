"""A device's log and index, with the lookups and accounting that its components share.

`Device` extends `IndexedLog` with recovery and the write path. Components that `Device` owns, such
as `DamageTracker`, `Generation` and `Reclaim`, depend only on this module.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence

import xxhash

from core.env import Buffer, Disk, Env
from objectd import wire
from objectd.change_counters import ChangeCounters
from objectd.identity import DeviceIdentity
from objectd.in_flight import track_in_flight
from objectd.index import partition_digest, rows
from objectd.index.hidden_counts import HiddenCounts
from objectd.index.interface import Index
from objectd.index.listing_gaps import ListingGaps
from objectd.index.range_stats import RangeStats
from objectd.index.rows import BlobRow, RegisterRow, StatsRow
from objectd.index.snapshot import Snapshot
from objectd.index.tally_changes import TallyChanges
from objectd.log import record as records
from objectd.log.hints import hint_path
from objectd.log.record import LogPosition
from objectd.log.segment_list import PATH as LIST_PATH
from objectd.log.segment_list import write_list
from objectd.log.segment_scanner import ScannedRecord
from objectd.log.writer import Log


class IndexedLog(ABC):
    """A log and the index derived from it. `Device` is the only implementation."""

    register_digest = staticmethod(rows.register_digest)

    def __init__(
        self, env: Env, disk: Disk, index: Index, identity: DeviceIdentity, log_key: bytes
    ) -> None:
        self.env = env
        self.disk = disk
        self.index = index
        self.identity = identity
        self.log = Log(disk, log_key)
        self.changes = ChangeCounters(env)
        # The last written segment list, and the active segment.
        self._listed: tuple[list[int], int] | None = None
        self.tally_changes = TallyChanges(env.wall_us())
        self._ranges = RangeStats(index, self.tally_changes, self.partition_of)
        self.listing_gaps = ListingGaps()
        self.hidden_counts = HiddenCounts(index)
        self._segment_live: dict[int, int] = {}
        self._segments_dirty: set[int] = set()
        self._uncommitted = 0
        self.blob_count = 0
        self.register_count = 0
        self._dropping: Counter[bytes] = Counter()
        self._incoming: Counter[bytes] = Counter()
        self.rebuilding = False
        self.hint_checked: set[int] = set()  # Sealed segments already checked for a hint file.
        # Segments that cannot be compacted, with their live bytes.
        self.stuck_segments: dict[int, int] = {}
        # By segment, the bytes of state that compaction carried into it, and the time before which
        # it is not rechecked.
        self.carried_state: dict[int, tuple[int, float]] = {}
        # Live bytes of each segment when its dead blobs were last punched out.
        self.live_at_last_punch: dict[int, int] = {}
        self.snapshot: Snapshot | None = None

    def set_snapshot(self, snapshot: Snapshot | None) -> None:
        """End the current snapshot, if there is one, and start preserving rows for `snapshot`."""
        if self.snapshot is not None:
            self.snapshot.ended.set()
        self.snapshot = snapshot
        self._ranges.earlier = None if snapshot is None else snapshot.ranges

    @abstractmethod
    def write(
        self,
        kind: int,
        key: bytes,
        head: bytes,
        body: tuple[Buffer, ...],
        done: Callable[[OSError | None], None],
        durable: Callable[[], None] | None = None,
        *,
        alone: bool = False,
    ) -> None:
        """Append a record, call `durable` once it is synced, apply it, then call `done`."""

    def write_drop(
        self,
        blobs: Sequence[bytes],
        done: Callable[[OSError | None], None],
        *,
        limit: LogPosition | None = None,
    ) -> None:
        """Delete blobs by writing a DROP record.

        Only copies before log position `limit` are deleted. The default is the record's own
        position.
        """
        # A rewritten drop has an old limit, so it does not affect new appends.
        written = track_in_flight(self._dropping, blobs, done) if limit is None else done
        key = b"" if limit is None else records.encode_drop_limit(limit)
        self.write(records.DROP, key, b"".join(blobs), (), written)

    def write_drop_pieces(
        self,
        pieces: Sequence[bytes],
        done: Callable[[OSError | None], None],
        *,
        limit: LogPosition | None = None,
    ) -> None:
        """Delete pieces (blob ID and fragment), as `write_drop` deletes blobs."""
        written = track_in_flight(self._dropping, pieces, done) if limit is None else done
        key = b"" if limit is None else records.encode_drop_limit(limit)
        self.write(records.DROP_PIECES, key, b"".join(pieces), (), written)

    def write_ceiling(self, ceiling_us: int, done: Callable[[OSError | None], None]) -> None:
        """Write a promise ceiling durably."""
        self.write(records.CEILING, b"", ceiling_us.to_bytes(8, "big"), (), done)

    # -- Lookups ----------------------------------------------------------------------------------

    def partition_of(self, placement_key: bytes) -> int:
        """Return the ring partition of a blob ID or range ID."""
        value: int = xxhash.xxh3_64_intdigest(placement_key, self.identity.seed)
        return value >> (64 - self.identity.part_power)

    def blob_key(self, blob: bytes, fragment: int) -> bytes:
        """Return the index key of a piece."""
        return rows.blob_key(self.partition_of(blob), blob, fragment)

    def register(self, range_id: bytes, name: bytes) -> RegisterRow | None:
        """Return the index row of a register, or None if it is not stored."""
        value = self.index.get(rows.register_key(range_id, name))
        return None if value is None else rows.unpack_register(value)

    def blob(self, blob: bytes, fragment: int) -> BlobRow | None:
        """Return the index row of a blob fragment, or None if it is not stored."""
        value = self.index.get(self.blob_key(blob, fragment))
        return None if value is None else rows.unpack_blob(value)

    def points_to(self, scanned: ScannedRecord) -> bool:
        """Return True if the index references this log record for its register or blob."""
        key = scanned.key
        row: RegisterRow | BlobRow | None = None
        if scanned.header.kind == records.REGISTER:
            row = self.register(key[: wire.RANGE_BYTES], key[wire.RANGE_BYTES :])
        elif scanned.header.kind == records.BLOB:
            row = self.blob(key[:-1], key[-1])
        return row is not None and row.position == scanned.position

    def pieces(self, blob: bytes) -> list[tuple[bytes, BlobRow]]:
        """Return the index keys and rows of all stored fragments of a blob."""
        prefix = rows.blob_prefix(self.partition_of(blob), blob)
        entries = self.index.scan(prefix, prefix + b"\xff\xff")
        return [(key, rows.unpack_blob(value)) for key, value in entries]

    def is_dropping(self, piece: bytes) -> bool:
        """Return True if a log record that deletes this piece or its blob is being written.

        A copy of the piece appended now would come after the deletion in the log.
        """
        return piece in self._dropping or piece[: wire.BLOB_ID_BYTES] in self._dropping

    def has_intact_piece(self, blob: bytes, fragment: int) -> bool:
        """Return True if a piece is stored and is not marked as corrupt."""
        row = self.blob(blob, fragment)
        return row is not None and not row.bad

    def has_any_piece(self, blob: bytes) -> bool:
        """Return True if any fragment of a blob is stored or being written."""
        return blob in self._incoming or bool(self.pieces(blob))

    def is_incoming(self, blob: bytes) -> bool:
        """Return True if a piece of this blob is being written."""
        return blob in self._incoming

    # -- Accounting -------------------------------------------------------------------------------

    def stats(self, range_id: bytes) -> StatsRow:
        """Return the statistics and ballot stage of a range."""
        return self._ranges.get(range_id)

    def put_stats(self, range_id: bytes, row: StatsRow) -> None:
        """Replace the statistics of a range."""
        self._ranges.put(range_id, row)

    def ranges(self) -> list[bytes]:
        """Return the IDs of all ranges on this device."""
        return self._ranges.range_ids()

    def flush_stats(self) -> None:
        """Write changed statistics and their tallies to the index, so that scans are complete."""
        self._ranges.flush()

    def count_register(
        self, range_id: bytes, name: bytes, old: RegisterRow | None, new: RegisterRow | None
    ) -> None:
        """Update a range's statistics when one of its rows is replaced."""
        self.hidden_counts.update(range_id, name, old, new)
        if new is not None:
            self.listing_gaps.cut(range_id, name, new.flags)
        stats = self.stats(range_id)
        count, size, record_bytes = stats.live_count, stats.size_bytes, stats.record_bytes
        digest = int.from_bytes(stats.digest, "big")
        for row, sign in ((old, -1), (new, 1)):
            if row is not None:
                row_digest = self.register_digest(name, row.ballot, damaged=row.damaged)
                digest ^= int.from_bytes(row_digest, "big")
                count += sign * bool(row.flags & wire.LIVE)
                if row.flags & (wire.LIVE | wire.HIDDEN):
                    size = (size + sign * row.size) % rows.SIZE_MODULUS
                    record_bytes = max(0, record_bytes + sign * row.total_body_bytes)
        top = stats.top if new is None or new.ballot < stats.top else new.ballot
        stored_count = stats.stored_count + (old is None) - (new is None)
        new_stats = StatsRow(
            count,
            size,
            digest.to_bytes(16, "big"),
            top,
            stats.stage,
            stored_count,
            stats.floor,
            record_bytes,
        )
        self._ranges.put(range_id, new_stats)

    def mark_bad(self, key: bytes, row: BlobRow) -> None:
        """Mark a piece as corrupt, so that it counts as missing until it is rewritten."""
        partition = self.partition_of(key[: wire.BLOB_ID_BYTES])
        partition_digest.count_piece(self.index, self.tally_changes, partition, key, row, sign=-1)
        self.index.put(rows.blob_prefix(partition, key), rows.pack_blob(row._replace(bad=True)))
        self._uncommitted += 1

    # -- Segments ---------------------------------------------------------------------------------

    def account_segment(self, position: LogPosition, sign: int) -> None:
        """Add (`sign` 1) or subtract (`sign` -1) a record from its segment's live bytes."""
        live = self._segment_live.get(position.segment, 0) + sign * position.length
        self._segment_live[position.segment] = live
        self._segments_dirty.add(position.segment)

    def segment_live(self, number: int) -> int:
        """Return the number of bytes in a segment that the index still references."""
        return self._segment_live.get(number, 0)

    def remove_segment(self, number: int) -> None:
        """Delete a sealed segment that the index no longer references."""
        self._segment_live.pop(number, None)
        self.live_at_last_punch.pop(number, None)
        self.carried_state.pop(number, None)
        self._segments_dirty.discard(number)
        self.index.delete(rows.segment_key(number))
        self.hint_checked.discard(number)
        self.disk.remove(hint_path(number))
        self.log.remove(number)

    @property
    def live_bytes(self) -> int:
        """The total size of all live records in bytes."""
        return sum(self._segment_live.values())

    def write_segment_list(self, *, without: int = 0) -> None:
        """Write the list of existing segments, or raise OSError.

        `without` names a segment to omit because it is about to be deleted.
        """
        sizes = self.log.sizes
        active = max(sizes)
        listed_sizes = {
            number: size for number, size in sizes.items() if size and number != without
        }
        if (list(listed_sizes), active) == self._listed:
            return
        self._listed = None
        if write_list(self.disk, listed_sizes, active):
            self._listed = (list(listed_sizes), active)
        elif without:  # The segment's space must be freed even if the list cannot be written.
            self.disk.remove(LIST_PATH)
