"""Counts of missing partition replicas, for monitoring. Pure.

The counts use only the data that a repair pass has already fetched. Exactly one node counts each
replica, so the sum over all nodes describes the cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import compress
from operator import countOf

from ring.epoch import Epoch
from store.layout import layout_of_piece
from store.repair.plan import DeviceSummary, Fill

Replica = tuple[int, int, int]  # Device ID, width of the ring table, and partition.


def count_unavailable(epoch: Epoch, local: AbstractSet[int], silent: AbstractSet[int]) -> int:
    """Return the number of replicas on `silent` devices that the `local` devices account for.

    The first responding primary of a partition accounts for it. If none responds, the first primary
    does.
    """
    if not silent:
        return 0
    ids = [device.id for device in epoch.devices]
    is_silent = [device in silent for device in ids]
    count = 0
    for width, table in epoch.tables.items():
        slots = compress(range(len(table)), map(is_silent.__getitem__, table))
        for slot in slots:
            start = slot - slot % width
            primaries = [ids[position] for position in table[start : start + width]]
            responding = (device for device in primaries if device not in silent)
            count += next(responding, primaries[0]) in local
    return count


def count_assigned(epoch: Epoch, devices: AbstractSet[int]) -> int:
    """Return the number of replicas that the ring assigns to `devices`."""
    positions = [position for position, device in enumerate(epoch.devices) if device.id in devices]
    return sum(
        countOf(table, position) for table in epoch.tables.values() for position in positions
    )


def lacking_pieces(
    epoch: Epoch, tables: Mapping[int, DeviceSummary], fills: Iterable[Fill]
) -> Iterator[Replica]:
    """Yield the replicas among `fills` that have fewer pieces than one of their sources."""
    policies = {policy.id: policy for policy in epoch.policies}

    def piece_count(device: int, fill: Fill, piece: int) -> int:
        row = tables[device].pieces.get((fill.policy, fill.partition, piece))
        return 0 if row is None else row.pieces

    for fill in fills:
        policy = policies[fill.policy]
        pieces = set(layout_of_piece(policy, fill.piece).pieces)
        own_count = piece_count(fill.device, fill, fill.piece)
        if any(
            piece_count(source, fill, piece) > own_count
            for source in fill.sources
            for piece in pieces
        ):
            yield fill.device, policy.width, fill.partition


def lacking_registers(
    epoch: Epoch,
    tables: Mapping[int, DeviceSummary],
    device: int,
    peers_by_partition: Mapping[int, Iterable[int]],
) -> Iterator[Replica]:
    """Yield the index replicas of `device` that have fewer registers than a differing peer."""

    def register_count(holder: int, partition: int) -> int:
        row = tables[holder].ranges.get(partition)
        return 0 if row is None else row.registers

    for partition, peers in peers_by_partition.items():
        own_count = register_count(device, partition)
        if any(register_count(peer, partition) > own_count for peer in peers):
            yield device, epoch.index_replicas, partition
