"""Repair planning: which partitions need work and in which order. Pure.

The plan uses only the devices' tables. Primaries with equal rows hold pieces of the same blobs. A
partition is therefore scanned only if its rows differ or a device holds misplaced pieces of it.

Partitions with the fewest good copies come first. Each fully held replica or fragment number counts
as one copy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from objectd import maintenance_wire
from ring.epoch import Epoch
from ring.policy import Policy
from store.layout import FULL_COPY, layout_for, layout_of_piece
from store.repair.sharing import sharers

PieceSlot = tuple[int, int]  # Device ID and piece number.
# A row counts as a copy if it has this fraction of the largest row's pieces.
FULL_SHARE = 0.99


class DeviceSummary(NamedTuple):
    """One device's summary of its pieces and of its index ranges by partition."""

    pieces: dict[tuple[int, int, int], maintenance_wire.PiecesRow]
    ranges: dict[int, maintenance_wire.RangeTallyRow]


class Fill(NamedTuple):
    """A task to copy a partition's pieces from `sources` to a device lacking them.

    `spare` is the number of copies beyond the minimum needed to read.
    """

    policy: int
    partition: int
    device: int
    piece: int
    sources: tuple[int, ...]  # Devices whose pieces must be scanned.
    # Fragment numbers whose primaries match this device, and so lack the same blobs.
    lacking: tuple[int, ...]
    spare: int


class Release(NamedTuple):
    """A task to remove a partition's misplaced pieces from a device."""

    policy: int
    partition: int
    device: int
    piece: int


def moving_pieces(epoch: Epoch) -> set[tuple[int, int]]:
    """Return the (policy, partition) pairs in which the last ring change moves data."""
    return {
        (policy.id, partition)
        for policy in epoch.policies
        if policy.width in epoch.sources
        for partition in epoch.sources[policy.width].partitions
    }


def plan_piece_repair(
    epoch: Epoch, tables: Mapping[int, DeviceSummary], local_devices: Iterable[int]
) -> tuple[list[Fill], list[Release]]:
    """Return the fill and removal tasks for `local_devices`, most urgent first."""
    policies = {policy.id: policy for policy in epoch.policies}
    local = set(local_devices)
    rows_by_partition: dict[tuple[int, int, bool], dict[PieceSlot, maintenance_wire.PiecesRow]] = (
        defaultdict(dict)
    )
    for device, table in tables.items():
        for (policy_id, partition, piece), row in table.pieces.items():
            rows_by_partition[policy_id, partition, piece == FULL_COPY][device, piece] = row
    fills: list[Fill] = []
    releases: list[Release] = []
    for (policy_id, partition, is_full_copy), rows in rows_by_partition.items():
        policy = policies.get(policy_id)
        if policy is None:
            continue
        view = _Partition(
            epoch, policy, partition, full_copy=is_full_copy, rows=rows, tables=tables
        )
        fills += view.fills(local)
        releases += [
            Release(policy_id, partition, device, piece)
            for device, piece in sorted(view.misplaced)
            if device in local
        ]
    fills.sort(key=lambda fill: (fill.spare, fill.policy, fill.partition, fill.device))
    return fills, releases


def plan_pushes(
    epoch: Epoch,
    releases: Iterable[Release],
    tables: Mapping[int, DeviceSummary],
    local_devices: Collection[int],
) -> list[Fill]:
    """Return the fill tasks that copy misplaced local pieces to the primaries of other nodes.

    The agent of a primary device reads only the tables of a partition's sharers. The node of any
    other device must therefore deliver its pieces itself. It leaves out a primary that has fewer
    copies than another, because that primary is about to pull them at its own rate limit.
    """
    policies = {policy.id: policy for policy in epoch.policies}
    pushes = []
    for policy_id, partition, holder, piece in releases:
        policy = policies[policy_id]
        if holder in sharers(epoch, partition, policy.width):
            continue
        numbers = layout_of_piece(policy, piece).pieces
        primaries = zip(epoch.primaries(partition, policy.width), numbers, strict=False)
        rows = {
            primary.id: tables[primary.id].pieces.get((policy_id, partition, piece))
            for primary, number in primaries
            if number == piece and primary.id in tables
        }
        counts = {device: 0 if row is None else row.pieces for device, row in rows.items()}
        pushes += [
            Fill(policy_id, partition, device, piece, (holder,), (), 0)
            for device, count in counts.items()
            if device not in local_devices and count == max(counts.values())
        ]
    return pushes


class _Partition:
    """The pieces that devices report for one partition of one storage policy.

    An instance covers either fragments or full copies.
    """

    def __init__(
        self,
        epoch: Epoch,
        policy: Policy,
        partition: int,
        *,
        full_copy: bool,
        rows: Mapping[PieceSlot, maintenance_wire.PiecesRow],
        tables: Mapping[int, DeviceSummary],
    ) -> None:
        self._policy = policy
        self._partition = partition
        self._rows = rows
        self._layout = layout_for(policy, full_copy=full_copy)
        devices = epoch.primaries(partition, policy.width)
        primary_slots = [
            (device.id, piece) for device, piece in zip(devices, self._layout.pieces, strict=False)
        ]
        self._primaries = [slot for slot in primary_slots if slot[0] in tables]
        self.misplaced = [slot for slot in rows if slot not in primary_slots]

    def fills(self, local: set[int]) -> list[Fill]:
        """Return fill tasks for the local devices that may lack pieces here."""
        strays = {device for device, _ in self.misplaced}
        tasks = []
        for primary_slot in self._primaries:
            device, piece = primary_slot
            if device not in local:
                continue
            content = self._content(primary_slot)
            differing = {slot[0] for slot in self._primaries if self._content(slot) != content}
            sources = strays | differing
            if not sources:
                continue
            lacking = tuple(
                slot[1]
                for slot in self._primaries
                if self._layout.coded and self._content(slot) == content
            )
            tasks.append(
                Fill(
                    self._policy.id,
                    self._partition,
                    device,
                    piece,
                    tuple(sorted(sources)),
                    lacking,
                    self._spare_copies(),
                )
            )
        return tasks

    def _content(self, slot: PieceSlot) -> tuple[int, bytes]:
        row = self._rows.get(slot)
        return (0, bytes(16)) if row is None else (row.pieces, row.digest)

    def _spare_copies(self) -> int:
        largest_count = max(row.pieces for row in self._rows.values())
        full = {
            slot for slot, row in self._rows.items() if row.pieces >= largest_count * FULL_SHARE
        }
        copies = {piece if self._layout.coded else device for device, piece in full}
        return len(copies) - self._layout.enough


def plan_range_repair(
    epoch: Epoch, tables: Mapping[int, DeviceSummary], device: int
) -> dict[int, list[int]]:
    """Return the peers that differ from `device`, keyed by index partition."""
    empty_row = maintenance_wire.RangeTallyRow(0, 0, 0, bytes(16))
    local_rows = tables[device].ranges
    peers_by_partition: dict[int, list[int]] = {}
    partitions = {partition for table in tables.values() for partition in table.ranges}
    for partition in sorted(partitions):
        replicas = {member.id for members in epoch.index_sets(partition) for member in members}
        if device not in replicas:
            continue
        local_row = local_rows.get(partition, empty_row)
        peers = [
            peer
            for peer in sorted(replicas)
            if peer != device
            and peer in tables
            and tables[peer].ranges.get(partition, empty_row).digest != local_row.digest
        ]
        if peers:
            peers_by_partition[partition] = peers
    return peers_by_partition
