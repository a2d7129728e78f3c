"""Progress of a ring change, measured from the contents that devices report. Pure.

The processes that move data report and remember nothing. Misplaced pieces and ranges must still
move, and primaries that differ must still be synchronised. The figures therefore stay correct after
a crash.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from objectd.maintenance_wire import PiecesRow
from ring.epoch import Epoch, Source
from ring.policy import Policy
from store.layout import FULL_COPY, Layout, layout_for
from store.repair.plan import FULL_SHARE, DeviceSummary

Copies = frozenset[tuple[int, int]]  # Pairs of partition and device ID.

SLACK_PIECES = 8  # Tolerance for leftovers of crashed writers, which can never be completed.
# The same tolerance for all partitions together. In a ring with many partitions, most partitions
# hold fewer than SLACK_PIECES pieces.
SLACK_TOTAL_PIECES = 1024

Group = tuple[int, int, bool]  # Comparable pieces: policy ID, partition and full-copy flag.


class Lagging(NamedTuple):
    """A device that lacks data of a partition. `policy` is None for index ranges."""

    policy: int | None
    partition: int
    device: int
    missing: int  # Lower bound on the missing pieces or ranges.
    missing_bytes: int


class PlacementState(NamedTuple):
    """The differences between the devices' contents and the ring.

    `silent` lists devices that did not respond. The `stray_*` fields count misplaced data.
    `lagging` lists partitions in which one primary holds less than another.
    """

    silent: tuple[int, ...]
    stray_pieces: int
    stray_bytes: int
    stray_registers: int
    lagging: tuple[Lagging, ...]

    @property
    def missing_bytes(self) -> int:
        """Total bytes that primary devices lack."""
        return sum(entry.missing_bytes for entry in self.lagging)

    @property
    def settled(self) -> bool:
        """Whether the responding devices have no misplaced or missing data."""
        return not (self.stray_pieces or self.stray_registers or self.lagging)


class Movement(NamedTuple):
    """The data that the last change must still move. `parts` counts (partition, policy) pairs."""

    parts: int
    pieces: int
    size_bytes: int
    registers: int

    @property
    def done(self) -> bool:
        """Whether all data has left its old devices and reached the new ones."""
        return not (self.parts or self.pieces or self.registers)


def movement(
    epoch: Epoch, tables: Mapping[int, DeviceSummary], goal_devices: Collection[int] | None = None
) -> Movement:
    """Measure the data that the last ring change must still move.

    An old device deletes a piece only once all primary devices hold it, so the pieces left on the
    old device are the pieces to move. While one of these devices does not respond, nothing is
    deleted, so the data that the new device lacks is counted instead. Because clients keep writing,
    a new device counts as complete once it has FULL_SHARE of the pieces.

    `size_bytes` excludes the bytes that have arrived, so it can be 0 before the move is `done`.
    Use it only to report progress.

    `goal_devices` are the devices that hold data in the goal ring. A move is ignored if its
    destination is not among them and does not respond, because the next change redirects it.
    """
    abandoned = {
        device.id
        for device in epoch.devices
        if goal_devices is not None and device.id not in goal_devices
    }
    backlog = _backlog(epoch, tables, abandoned - tables.keys())
    registers = 0
    for device, table in () if epoch.joint else tables.items():
        for partition, row in table.ranges.items():
            source = epoch.source(partition, epoch.index_replicas)
            if source is not None and source.device.id == device and not source.stays:
                registers += row.registers
    return Movement(
        len({(entry.policy, entry.partition) for entry in backlog}),
        sum(entry.pieces for entry in backlog),
        sum(entry.size_bytes for entry in backlog),
        registers,
    )


def pending_copies(epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> Copies:
    """Return the copies that the last change assigned but that have not arrived."""
    return frozenset((entry.partition, entry.device) for entry in _backlog(epoch, tables, ()))


class _Backlog(NamedTuple):
    """The pieces of one layout that must still move to a partition's new device.

    `is_slight` means that the shortfall is small enough to consist of leftovers.
    """

    policy: int
    partition: int
    device: int
    pieces: int
    size_bytes: int
    is_slight: bool = False


def _backlog(
    epoch: Epoch, tables: Mapping[int, DeviceSummary], abandoned: Collection[int]
) -> list[_Backlog]:
    """Return the unfinished moves, except those to `abandoned` devices."""
    policies = {policy.id: policy for policy in epoch.policies if policy.width in epoch.sources}
    entries, moving_pieces = [], 0
    for (policy_id, partition, is_full_copy), fullest in _fullest_rows(tables).items():
        policy = policies.get(policy_id)
        source = None if policy is None else epoch.source(partition, policy.width)
        if policy is None or source is None:
            continue
        layout = layout_for(policy, full_copy=is_full_copy)
        entry = _remaining(epoch, policy, source, layout, fullest, tables)
        moving_pieces += fullest.pieces
        if entry is not None and entry.device not in abandoned:
            entries.append(entry)
    slight_pieces = sum(entry.pieces for entry in entries if entry.is_slight)
    if slight_pieces > SLACK_TOTAL_PIECES + (1 - FULL_SHARE) * moving_pieces:
        return entries
    return [entry for entry in entries if not entry.is_slight]


def _remaining(
    epoch: Epoch,
    policy: Policy,
    source: Source,
    layout: Layout,
    fullest: PiecesRow,
    tables: Mapping[int, DeviceSummary],
) -> _Backlog | None:
    """Return the backlog of the partition of `fullest`, or None if there is nothing to wait for."""
    if source.replica >= len(layout.pieces):
        return None
    partition = fullest.partition
    key = (policy.id, partition, layout.pieces[source.replica])
    primaries = [device.id for device in epoch.primaries(partition, policy.width)]
    new_primary = primaries[source.replica]
    old = tables.get(source.device.id)
    row = None if old is None else old.pieces.get(key)
    new = tables[new_primary].pieces.get(key) if new_primary in tables else None
    pieces, size_bytes = (0, 0) if new is None else (new.pieces, new.size_bytes)
    if row is not None and not source.stays and all(device in tables for device in primaries):
        # The old device releases its pieces long after they arrive, so subtract the arrived bytes.
        left_bytes = max(0, row.size_bytes - size_bytes)
        return _Backlog(policy.id, partition, new_primary, row.pieces, left_bytes)
    if row is None and old is not None:
        return None  # The old device has released everything.
    if source.stays and new_primary not in tables:
        return None  # This is an extra copy, which repair creates once the device is back.
    if pieces >= fullest.pieces:
        return None
    is_slight = pieces >= min(fullest.pieces * FULL_SHARE, fullest.pieces - SLACK_PIECES)
    if is_slight and layout.coded and row is None:
        fragment_rows = [
            tables[device].pieces.get((policy.id, partition, piece))
            for device, piece in zip(primaries, layout.pieces, strict=True)
            if device in tables
        ]
        if (
            sum(other is not None and other.pieces > pieces for other in fragment_rows)
            < policy.data
        ):
            return None  # Too few fragments are left, so waiting would never end.
    missing_bytes = max(0, fullest.size_bytes - size_bytes)
    return _Backlog(
        policy.id, partition, new_primary, fullest.pieces - pieces, missing_bytes, is_slight
    )


def _fullest_rows(tables: Mapping[int, DeviceSummary]) -> dict[Group, PiecesRow]:
    """Return the row with the most pieces, and then bytes, for each group of comparable pieces."""
    fullest: dict[Group, PiecesRow] = {}
    for table in tables.values():
        for (policy, partition, piece), row in table.pieces.items():
            group = policy, partition, piece == FULL_COPY
            other = fullest.get(group)
            if other is None or (row.pieces, row.size_bytes) > (other.pieces, other.size_bytes):
                fullest[group] = row
    return fullest


def measure(epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> PlacementState:
    """Compare the tables of the responding devices with the ring."""
    silent = tuple(sorted({device.id for device in epoch.devices} - tables.keys()))
    stray_pieces, stray_bytes, lagging = _compare_pieces(epoch, tables)
    stray_registers, lagging_ranges = _compare_ranges(epoch, tables)
    return PlacementState(
        silent, stray_pieces, stray_bytes, stray_registers, (*lagging, *lagging_ranges)
    )


def _compare_pieces(
    epoch: Epoch, tables: Mapping[int, DeviceSummary]
) -> tuple[int, int, list[Lagging]]:
    policies = {policy.id: policy for policy in epoch.policies}
    # Start with all pieces, and subtract those that are in place.
    all_rows = [row for table in tables.values() for row in table.pieces.values()]
    stray_pieces = sum(row.pieces for row in all_rows)
    stray_bytes = sum(row.size_bytes for row in all_rows)
    lagging: list[Lagging] = []
    for (policy_id, partition, is_full_copy), fullest in sorted(_fullest_rows(tables).items()):
        policy = policies[policy_id]
        layout = layout_for(policy, full_copy=is_full_copy)
        assigned = zip(epoch.primaries(partition, policy.width), layout.pieces, strict=False)
        rows = {
            primary.id: tables[primary.id].pieces.get((policy_id, partition, piece))
            for primary, piece in assigned
            if primary.id in tables
        }
        for row in rows.values():
            if row is not None:
                stray_pieces -= row.pieces
                stray_bytes -= row.size_bytes
        lagging += _lagging(rows, fullest)
    return stray_pieces, stray_bytes, lagging


def _lagging(rows: Mapping[int, PiecesRow | None], fullest: PiecesRow) -> list[Lagging]:
    """Return the primaries whose digest differs from that of the fullest device."""
    digests = {None if row is None else row.digest for row in rows.values()}
    if len(digests) <= 1 and None not in digests:
        return []
    lagging = []
    for device, row in rows.items():
        if row is None or row.digest != fullest.digest:
            missing = fullest.pieces - (0 if row is None else row.pieces)
            size = fullest.size_bytes - (0 if row is None else row.size_bytes)
            lagging.append(
                Lagging(fullest.policy, fullest.partition, device, max(1, missing), max(0, size))
            )
    return lagging


def _compare_ranges(epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> tuple[int, list[Lagging]]:
    stray = 0
    by_partition: dict[int, dict[int, tuple[int, bytes]]] = defaultdict(dict)
    for device, table in tables.items():
        for partition, row in table.ranges.items():
            members = {
                member.id for replica_set in epoch.index_sets(partition) for member in replica_set
            }
            if device not in members:
                stray += row.registers
            by_partition[partition][device] = (row.registers, row.digest)
    lagging = []
    for partition, by_device in sorted(by_partition.items()):
        new = [member.id for member in epoch.index_sets(partition)[0] if member.id in tables]
        contents = {device: by_device.get(device, (0, bytes(16))) for device in new}
        if len({digest for _, digest in contents.values()}) <= 1:
            continue
        fullest = max(contents.values())
        lagging += [
            Lagging(None, partition, device, max(1, fullest[0] - registers), 0)
            for device, (registers, digest) in contents.items()
            if digest != fullest[1]
        ]
    return stray, lagging
