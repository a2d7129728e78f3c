"""Tests for measuring moved, lagging and misplaced data from device tallies."""

from __future__ import annotations

import dataclasses

from objectd import maintenance_wire
from ring.build import build
from ring.epoch import Epoch
from sim.cluster import build_draft
from store.rebalance.measure import measure, movement
from store.repair.plan import DeviceSummary
from tests.model import rings

DRAFT = rings.draft(rings.devices(1, 4, 1), part_power=3)
FIRST = build(DRAFT, None).epoch
CHANGE = build(dataclasses.replace(DRAFT, devices=rings.devices(1, 5, 1)), FIRST)
PIECE_BYTES = 1000
FULL, OTHER = b"f" * 16, b"o" * 16


def full_tables(epoch: Epoch) -> dict[int, DeviceSummary]:
    """Return tables in which each primary has ten pieces and two registers per partition."""
    tables = {device.id: DeviceSummary({}, {}) for device in epoch.devices}
    for partition in range(epoch.part_count):
        for device in epoch.primaries(partition, 3):
            set_tallies(tables, device.id, partition)
    return tables


def set_tallies(
    tables: dict[int, DeviceSummary],
    device: int,
    partition: int,
    pieces: int = 10,
    digest: bytes = FULL,
) -> None:
    row = maintenance_wire.PiecesRow(0, partition, 0, pieces, pieces * PIECE_BYTES, digest)
    tables[device].pieces[0, partition, 0] = row
    tables[device].ranges[partition] = maintenance_wire.RangeTallyRow(partition, 1, 2, digest)


def test_cluster_that_matches_the_ring_is_settled() -> None:
    """No data is misplaced or lagging, and every device responds."""
    state = measure(FIRST, full_tables(FIRST))
    assert state.settled
    assert state.silent == ()
    assert (state.stray_pieces, state.stray_registers, state.missing_bytes) == (0, 0, 0)


def test_all_moves_are_pending_before_any_data_has_moved() -> None:
    """Partitions, pieces and bytes are counted. Registers count after the joint epoch."""
    tables = full_tables(FIRST)
    tables[4] = DeviceSummary({}, {})
    move_count = len(CHANGE.moves)
    left = movement(CHANGE.epoch, tables)
    assert (left.parts, left.pieces) == (move_count, 10 * move_count)
    assert left.size_bytes == 10 * move_count * PIECE_BYTES
    assert left.registers == 2 * move_count
    assert not left.done
    assert CHANGE.joint is not None
    assert movement(CHANGE.joint, tables).registers == 0
    state = measure(CHANGE.epoch, tables)
    assert (state.stray_pieces, state.stray_registers) == (10 * move_count, 2 * move_count)
    assert {lag.device for lag in state.lagging} == {4}
    assert state.missing_bytes == 10 * move_count * PIECE_BYTES


def test_arrived_bytes_count_before_the_source_drops_them() -> None:
    tables = full_tables(FIRST)
    tables[4] = DeviceSummary({}, {})
    before = movement(CHANGE.epoch, tables)
    tables[4] = full_tables(CHANGE.epoch)[4]
    left = movement(CHANGE.epoch, tables)
    assert (left.size_bytes, left.parts, left.done) == (0, before.parts, False)


def test_data_dropped_by_the_source_counts_as_moved() -> None:
    """A source drops only data that is already stored on its new device."""
    assert movement(CHANGE.epoch, full_tables(CHANGE.epoch)).done
    assert measure(CHANGE.epoch, full_tables(CHANGE.epoch)).settled


def test_target_must_be_full_if_the_source_is_unresponsive() -> None:
    """A small difference is tolerated, because crashed writers leave orphans."""
    source = CHANGE.moves.__iter__().__next__().source
    tables = full_tables(FIRST)
    tables[4] = DeviceSummary({}, {})
    del tables[source]
    source_moves = [move for move in CHANGE.moves if move.source == source]
    left = movement(CHANGE.epoch, tables)
    assert left.parts == len(CHANGE.moves)
    for move in source_moves:
        set_tallies(tables, 4, move.partition, pieces=9, digest=OTHER)
    assert movement(CHANGE.epoch, tables).parts == len(CHANGE.moves) - len(source_moves)
    assert source in measure(CHANGE.epoch, tables).silent


def test_unresponsive_node_with_third_replicas_does_not_block_change() -> None:
    """Its contents are unknown, and no other device has to drop data for it."""
    grown = build(build_draft(3), build(build_draft(2, 2), None).epoch).epoch
    tables = full_tables(grown)
    assert movement(grown, tables).done
    tables[2] = DeviceSummary({}, {})
    assert not movement(grown, tables).done
    del tables[2]
    assert movement(grown, tables).done


def test_replica_lags_by_the_amount_it_is_missing() -> None:
    """This applies to both pieces and ranges."""
    tables = full_tables(FIRST)
    device = FIRST.primaries(5, 3)[1].id
    set_tallies(tables, device, 5, pieces=4, digest=OTHER)
    state = measure(FIRST, tables)
    assert not state.settled
    pieces = [lag for lag in state.lagging if lag.policy == 0]
    assert [(lag.partition, lag.device, lag.missing) for lag in pieces] == [(5, device, 6)]
    assert state.missing_bytes == 6 * PIECE_BYTES
    assert [lag.partition for lag in state.lagging if lag.policy is None] == [5] * (
        len(state.lagging) - 1
    )


def test_small_partitions_do_not_end_the_replacement_of_a_lost_device_early() -> None:
    """Each partition holds so few pieces that its shortfall alone would count as leftovers."""
    draft = rings.draft(rings.devices(1, 4, 1), part_power=10)
    first = build(draft, None).epoch
    epoch = build(draft.without_device(3), first).epoch
    tables = {device: DeviceSummary({}, {}) for device in range(3)}

    def fill(ring: Epoch) -> None:
        for partition in range(ring.part_count):
            for device in ring.primaries(partition, 3):
                if device.id in tables:
                    set_tallies(tables, device.id, partition, pieces=3)

    fill(first)
    assert movement(epoch, tables).pieces == 3 * 768
    fill(epoch)
    assert movement(epoch, tables).done
