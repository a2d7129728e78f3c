"""Tombstone reclamation: the floor of each range and removal of names below it.

No ballot at or below a range's floor is promised or accepted. Once every replica has the floor and
holds the same tombstone at or below it, no older value can return. Each replica may then remove the
name.

A floor applies as soon as its write is queued, and earlier accepts precede it in the log. The only
value accepted below a floor is a tombstone that a majority is known to hold.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from core.ballot import ZERO, stage_of
from objectd import maintenance_wire, wire
from objectd.damage import DamageTracker
from objectd.generation import Generation
from objectd.in_flight import track_in_flight
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.record import LogPosition
from objectd.log.segment_scanner import ScannedRecord

Done = Callable[[OSError | None], None]
Name = tuple[bytes, bytes]  # A name and its ballot.
SCANNED_MAX = 5000  # Maximum rows scanned per page of tombstones.


class Reclaim:
    """The range floors and tombstone removal of one device."""

    def __init__(self, device: IndexedLog, generation: Generation, damage: DamageTracker) -> None:
        self._device = device
        self._generation = generation
        self._damage = damage
        self._pending_floors: dict[bytes, bytes] = {}
        self._forgetting: Counter[bytes] = Counter()  # Keyed by range ID plus name.

    # -- Applying log records ---------------------------------------------------------------------

    def apply_floor(self, scanned: ScannedRecord) -> None:
        """Apply a FLOOR record, which raises a range's tombstone floor.

        The floor is a ballot, and the range's stage is raised to that ballot's stage. Calls at
        older stages are then rejected, as they are after a fence.
        """
        floor = scanned.head
        stats = self._device.stats(scanned.key)
        self._device.put_stats(
            scanned.key,
            stats._replace(
                floor=max(stats.floor, floor),
                top=max(stats.top, floor),
                stage=max(stats.stage, stage_of(floor)),
            ),
        )

    def apply_forget(self, scanned: ScannedRecord) -> None:
        """Apply a FORGET record by removing its names from the index.

        A name is kept if its row has a higher ballot than the listed one, or was written after the
        record's limit (a log position). Rows with lower ballots are removed too, because a rebuild
        may find an older record of the name instead of the tombstone.
        """
        range_id = scanned.key[: wire.RANGE_BYTES]
        limit = records.drop_limit(scanned.key[wire.RANGE_BYTES :]) or scanned.position
        for name, ballot in records.decode_forget_head(scanned.head).rows:
            row = self._device.register(range_id, name)
            if row is not None and row.ballot <= ballot and row.position < limit:
                self._remove(range_id, name, row)

    def _remove(self, range_id: bytes, name: bytes, row: RegisterRow) -> None:
        """Remove a row from the index as if the name had never existed."""
        device = self._device
        key = rows.register_key(range_id, name)
        if device.snapshot is not None:
            device.snapshot.preserve(key, row)
        device.index.delete(key)
        if row.expires_s:
            device.index.delete(rows.expiry_key(row.expires_s, range_id, name))
        if row.flags & wire.PENDING:
            device.index.delete(rows.pending_key(range_id, name))
        self._generation.save_replaced(row)
        device.register_count -= 1
        device.account_segment(row.position, -1)
        device.count_register(range_id, name, row, None)
        self._damage.clear_register(key)

    # -- Writing ----------------------------------------------------------------------------------

    def floor(self, range_id: bytes) -> bytes:
        """Return a range's tombstone floor, counting a higher floor that is still being written.

        No ballot at or below the floor is promised or accepted.
        """
        stored = self._device.stats(range_id).floor
        pending = self._pending_floors.get(range_id)
        return stored if pending is None else max(stored, pending)

    def write_floor(self, range_id: bytes, floor: bytes, done: Done) -> None:
        """Write a floor durably. It takes effect immediately."""
        self._pending_floors[range_id] = max(floor, self._pending_floors.get(range_id, ZERO))

        def written(error: OSError | None) -> None:
            if self._pending_floors.get(range_id) == floor:
                del self._pending_floors[range_id]
            done(error)

        self._device.write(records.FLOOR, range_id, floor, (), written)

    def write_forget(
        self,
        range_id: bytes,
        names: Sequence[Name],
        done: Done,
        *,
        limit: LogPosition | None = None,
    ) -> None:
        """Write a FORGET record that removes the given (name, ballot) pairs from a range.

        The record removes rows that have the given ballot or a lower one, and that precede the log
        position `limit`. The default limit is the new record's own position. Compaction passes the
        original limit when it rewrites a FORGET record.
        """
        head = records.encode_head(records.ForgetHead(list(names)))
        key = range_id + (b"" if limit is None else records.encode_drop_limit(limit))
        # A rewritten record does not affect records that are appended now.
        keys = [range_id + name for name, _ in names] if limit is None else []
        self._device.write(
            records.FORGET, key, head, (), track_in_flight(self._forgetting, keys, done)
        )

    def is_forgetting(self, key: bytes) -> bool:
        """Return True if a FORGET record for `key` (range ID plus name) is being written.

        Compaction must not copy that register now. The copy would follow the FORGET record in the
        log and so restore the name.
        """
        return key in self._forgetting

    # -- Calls ------------------------------------------------------------------------------------

    def reclaimable(self, range_id: bytes, names: Sequence[Name]) -> list[Name]:
        """Return the (name, ballot) pairs whose tombstones this device may remove.

        The device must hold a tombstone at exactly that ballot, and the ballot must be at or below
        the range's tombstone floor.
        """
        floor = self._device.stats(range_id).floor
        tombstone_flags = self.holds_tombstones(range_id, names)
        return [
            name
            for name, is_tombstone in zip(names, tombstone_flags, strict=True)
            if is_tombstone and name[1] <= floor
        ]

    def holds_tombstones(self, range_id: bytes, names: Sequence[Name]) -> list[bool]:
        """Return, for each name, whether it is a tombstone at exactly that ballot."""
        tombstone_flags = []
        for name, ballot in names:
            row = self._device.register(range_id, name)
            is_tombstone = row is not None and row.ballot == ballot and row.flags & wire.TOMBSTONE
            tombstone_flags.append(bool(is_tombstone))
        return tombstone_flags

    def tombstones(self, message: maintenance_wire.TombstonesCall) -> maintenance_wire.Tombstones:
        """Return a page of tombstones.

        `after` is an index key, so paging is stable under concurrent changes.
        """
        base = rows.REGISTER_TABLE + message.range_id
        start = base + message.after + (b"\0" if message.after else b"")
        page: list[Name] = []
        last = b""
        scan = self._device.index.scan(start, base + b"\xff" * 24)
        for scanned_count, (key, value) in enumerate(scan):
            if scanned_count == SCANNED_MAX:
                return maintenance_wire.Tombstones(page, last)
            last = key[len(base) :]
            if rows.peek_flags(value) & wire.TOMBSTONE and rows.peek_ballot(value) <= message.upto:
                page.append((rows.peek_name(value) or last, rows.peek_ballot(value)))
        return maintenance_wire.Tombstones(page, b"")
