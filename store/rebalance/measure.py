"""Progress of a ring change, measured from the contents that devices report. Pure.

The processes that move data report and remember nothing. Misplaced pieces and ranges must still
move, and primaries that differ must still be synchronised. The figures therefore stay correct after
a crash.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from ring.epoch import Epoch
from ring.policy import Policy
from store.layout import FULL_COPY, Layout, layout_of_piece, layouts_of
from store.repair.plan import FULL_SHARE, DeviceSummary

Copies = frozenset[tuple[int, int]]  # Pairs of partition and device ID.

SLACK_PIECES = 8  # Tolerance for leftovers of crashed writers, which can never be completed.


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

    An old device deletes a piece only once all primary devices hold it, so the data left on the old
    device is the data to move. While one of these devices does not respond, nothing is deleted, so
    the data that the new device lacks is counted instead. Because clients keep writing, a new
    device counts as complete once it has FULL_SHARE of the pieces.

    `goal_devices` are the devices that hold data in the goal ring. A move is ignored if its
    destination is not among them and does not respond, because the next change redirects it.
    """
    parts = pieces = size = registers = 0
    abandoned = {
        device.id
        for device in epoch.devices
        if goal_devices is not None and device.id not in goal_devices
    }
    abandoned -= tables.keys()
    for policy in epoch.policies:
        rows = epoch.sources.get(policy.width)
        for partition in () if rows is None else rows.partitions:
            if abandoned and _new_primary(epoch, policy, partition) in abandoned:
                continue
            by_layout = [
                _remaining(epoch, policy, partition, layout, tables)
                for layout in layouts_of(policy)
            ]
            remaining = [amount for amount in by_layout if amount is not None]
            parts += bool(remaining)
            pieces += sum(amount[0] for amount in remaining)
            size += sum(amount[1] for amount in remaining)
    rows = epoch.sources.get(epoch.index_replicas)
    for partition in () if rows is None else rows.partitions:
        source = epoch.source(partition, epoch.index_replicas)
        assert source is not None
        if source.stays:
            continue
        table = tables.get(source.device.id)
        row = None if table is None else table.ranges.get(partition)
        registers += 0 if row is None or epoch.joint else row.registers
    return Movement(parts, pieces, size, registers)


def _new_primary(epoch: Epoch, policy: Policy, partition: int) -> int:
    source = epoch.source(partition, policy.width)
    assert source is not None
    return epoch.primaries(partition, policy.width)[source.replica].id


def pending_copies(epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> Copies:
    """Return the copies that the last change assigned but that have not arrived."""
    copies = set()
    for policy in epoch.policies:
        rows = epoch.sources.get(policy.width)
        for partition in () if rows is None else rows.partitions:
            if any(
                _remaining(epoch, policy, partition, layout, tables)
                for layout in layouts_of(policy)
            ):
                copies.add((partition, _new_primary(epoch, policy, partition)))
    return frozenset(copies)


def _remaining(
    epoch: Epoch,
    policy: Policy,
    partition: int,
    layout: Layout,
    tables: Mapping[int, DeviceSummary],
) -> tuple[int, int] | None:
    """Return the (pieces, bytes) of one layout that must still move to a partition's new device.

    Return None if there is nothing to wait for.
    """
    source = epoch.source(partition, policy.width)
    assert source is not None
    if source.replica >= len(layout.pieces):
        return None
    key = (policy.id, partition, layout.pieces[source.replica])
    primaries = [device.id for device in epoch.primaries(partition, policy.width)]
    new_primary = primaries[source.replica]
    old = tables.get(source.device.id)
    row = None if old is None else old.pieces.get(key)
    if row is not None and not source.stays and all(device in tables for device in primaries):
        return row.pieces, row.size_bytes
    if row is None and old is not None:
        return None  # The old device has released everything.
    if source.stays and new_primary not in tables:
        return None  # This is an extra copy, which repair creates once the device is back.
    fullest = max(
        (
            (other.pieces, other.size_bytes)
            for table in tables.values()
            for other_key, other in table.pieces.items()
            if _group(other_key) == _group(key)
        ),
        default=(0, 0),
    )
    new = tables[new_primary].pieces.get(key) if new_primary in tables else None
    arrived = (0, 0) if new is None else (new.pieces, new.size_bytes)
    if arrived[0] >= min(fullest[0] * FULL_SHARE, fullest[0] - SLACK_PIECES):
        return None
    return fullest[0] - arrived[0], max(0, fullest[1] - arrived[1])


def _group(key: tuple[int, int, int]) -> tuple[int, int, bool]:
    """Return the key of comparable pieces: policy, partition and full-copy flag."""
    policy, partition, piece = key
    return policy, partition, piece == FULL_COPY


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
    stray_pieces = stray_bytes = 0
    touched: set[tuple[int, int, int]] = set()
    for device, table in tables.items():
        for key, row in table.pieces.items():
            policy_id, partition, piece = key
            policy = policies[policy_id]
            layout = layout_of_piece(policy, piece)
            touched.add((policy_id, partition, layouts_of(policy).index(layout)))
            assigned = zip(epoch.primaries(partition, policy.width), layout.pieces, strict=False)
            if not any((primary.id, number) == (device, piece) for primary, number in assigned):
                stray_pieces += row.pieces
                stray_bytes += row.size_bytes
    lagging: list[Lagging] = []
    for policy_id, partition, number in sorted(touched):
        policy = policies[policy_id]
        layout = layouts_of(policy)[number]
        assigned = zip(epoch.primaries(partition, policy.width), layout.pieces, strict=False)
        pieces = {primary.id: piece for primary, piece in assigned if primary.id in tables}
        lagging += _lagging(policy_id, partition, pieces, tables)
    return stray_pieces, stray_bytes, lagging


def _lagging(
    policy: int,
    partition: int,
    piece_by_device: Mapping[int, int],
    tables: Mapping[int, DeviceSummary],
) -> list[Lagging]:
    """Return the primaries whose digest differs from that of the fullest device."""
    rows = {
        device: tables[device].pieces.get((policy, partition, fragment))
        for device, fragment in piece_by_device.items()
    }
    present_rows = [row for row in rows.values() if row is not None]
    groups = {_group((policy, partition, piece)) for piece in piece_by_device.values()}
    if len({row.digest for row in present_rows}) <= 1 and len(present_rows) == len(rows):
        return []
    everywhere = [
        row
        for table in tables.values()
        for key, row in table.pieces.items()
        if _group(key) in groups
    ]
    fullest = max(everywhere, key=lambda row: (row.pieces, row.size_bytes))
    lagging = []
    for device, row in rows.items():
        if row is None or row.digest != fullest.digest:
            missing = fullest.pieces - (0 if row is None else row.pieces)
            size = fullest.size_bytes - (0 if row is None else row.size_bytes)
            lagging.append(Lagging(policy, partition, device, max(1, missing), max(0, size)))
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
