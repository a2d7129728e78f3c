"""Tests for the repair plan, which selects and orders partitions from tables alone."""

from __future__ import annotations

from objectd import maintenance_wire
from store.repair.missing import count_assigned, count_unavailable, lacking_pieces
from store.repair.plan import DeviceSummary, Release, plan_piece_repair, plan_range_repair
from tests.support.local_cluster import ring_of

EPOCH = ring_of([f"unix:/s{number}" for number in range(6)])
REPLICATED, CODED = 0, 1
EMPTY = bytes(16)


def primaries_of(policy: int, partition: int) -> list[int]:
    width = next(candidate.width for candidate in EPOCH.policies if candidate.id == policy)
    return [device.id for device in EPOCH.primaries(partition, width)]


def handoff_of(policy: int, partition: int) -> int:
    return next(n for n in range(6) if n not in primaries_of(policy, partition))


class DeviceTables:
    """Builder for the piece and range tables of six devices."""

    def __init__(self) -> None:
        self.tables = {device: DeviceSummary({}, {}) for device in range(6)}

    def piece(self, device: int, key: tuple[int, int, int], count: int = 10) -> DeviceTables:
        row = maintenance_wire.PiecesRow(*key, count, 100 * count, bytes([count]) * 16)
        self.tables[device].pieces[key] = row
        return self

    def full(self, policy: int, partition: int) -> DeviceTables:
        for position, device in enumerate(primaries_of(policy, partition)):
            self.piece(device, (policy, partition, position if policy else 0))
        return self

    def lose(self, device: int, key: tuple[int, int, int]) -> DeviceTables:
        del self.tables[device].pieces[key]
        return self


def test_partitions_in_sync_need_no_repair() -> None:
    """Replicas and fragments of the same blobs produce equal table rows."""
    state = DeviceTables().full(REPLICATED, 3).full(CODED, 4)
    assert plan_piece_repair(EPOCH, state.tables, range(6)) == ([], [])


def test_only_a_replica_with_fewer_pieces_counts_as_incomplete() -> None:
    state = DeviceTables().full(REPLICATED, 1).full(CODED, 3)
    replica, fragment = primaries_of(REPLICATED, 1)[0], primaries_of(CODED, 3)[2]
    state.piece(replica, (REPLICATED, 1, 0), 9).lose(fragment, (CODED, 3, 2))
    fills, _ = plan_piece_repair(EPOCH, state.tables, range(6))
    lacking = [(row[0], row[2]) for row in lacking_pieces(EPOCH, state.tables, fills)]
    assert sorted(lacking) == sorted([(replica, 1), (fragment, 3)])


def test_each_unavailable_replica_is_counted_by_exactly_one_node() -> None:
    for silent in (set(), {0}, {1, 2, 3}, set(range(6))):
        expected = sum(
            device.id in silent
            for width in EPOCH.tables
            for partition in range(EPOCH.part_count)
            for device in EPOCH.primaries(partition, width)
        )
        nodes = ({0, 1}, {2}, {3, 4, 5})
        assert sum(count_unavailable(EPOCH, local, silent) for local in nodes) == expected
        assert count_assigned(EPOCH, silent) == expected


def test_partitions_with_least_redundancy_come_first() -> None:
    """Partitions with no spare replica or fragment precede one with two replicas left."""
    state = DeviceTables().full(REPLICATED, 1).full(REPLICATED, 2).full(CODED, 3)
    first, second, _ = primaries_of(REPLICATED, 2)
    state.lose(primaries_of(REPLICATED, 1)[0], (REPLICATED, 1, 0))
    state.lose(first, (REPLICATED, 2, 0)).lose(second, (REPLICATED, 2, 0))
    state.lose(primaries_of(CODED, 3)[2], (CODED, 3, 2))
    fills, releases = plan_piece_repair(EPOCH, state.tables, range(6))
    assert releases == []
    urgent = [(fill.policy, fill.partition, fill.device) for fill in fills if fill.spare < 1]
    assert (REPLICATED, 1) not in {row[:2] for row in urgent}
    assert {row[:2] for row in urgent} == {(REPLICATED, 2), (CODED, 3)}
    assert [fill.spare for fill in fills] == sorted(fill.spare for fill in fills)


def test_agent_repairs_only_its_local_devices() -> None:
    """A device with missing pieces is filled by the agent on its own node."""
    state = DeviceTables().full(REPLICATED, 1)
    lost = primaries_of(REPLICATED, 1)[0]
    state.lose(lost, (REPLICATED, 1, 0))
    [fill], _ = plan_piece_repair(EPOCH, state.tables, [lost])
    assert fill.device == lost
    assert set(fill.sources) == set(primaries_of(REPLICATED, 1)[1:])
    assert plan_piece_repair(EPOCH, state.tables, [handoff_of(REPLICATED, 1)]) == ([], [])


def test_handoffs_are_scanned_and_drained() -> None:
    """A primary scans the handoff even if its peers agree with it.

    All primaries may lack a piece that only the handoff holds.
    """
    handoff = handoff_of(REPLICATED, 1)
    state = DeviceTables().full(REPLICATED, 1).piece(handoff, (REPLICATED, 1, 0), 2)
    fills, releases = plan_piece_repair(EPOCH, state.tables, range(6))
    assert {fill.device for fill in fills} == set(primaries_of(REPLICATED, 1))
    assert all(fill.sources == (handoff,) for fill in fills)
    assert releases == [Release(REPLICATED, 1, handoff, 0)]


def test_fragment_on_wrong_primary_is_misplaced() -> None:
    """Each fragment number has its own row, so equal digests do not hide the error."""
    wrong = primaries_of(CODED, 2)[0]
    state = DeviceTables().full(CODED, 2).piece(wrong, (CODED, 2, 1))
    _, releases = plan_piece_repair(EPOCH, state.tables, range(6))
    assert releases == [Release(CODED, 2, wrong, 1)]


def test_plan_lists_fragments_that_peers_also_lack() -> None:
    """One set of reads can then rebuild all missing fragments."""
    state = DeviceTables().full(CODED, 2)
    a, b, c = primaries_of(CODED, 2)
    state.lose(a, (CODED, 2, 0)).lose(b, (CODED, 2, 1))
    [fill], _ = plan_piece_repair(EPOCH, state.tables, [a])
    assert fill.lacking == (0, 1)
    assert fill.sources == (c,)


def test_unreachable_device_is_no_source_and_triggers_no_repair() -> None:
    """Its copies do not count as redundancy, which raises the priority of other repairs."""
    state = DeviceTables().full(REPLICATED, 1)
    unreachable, lost, _ = primaries_of(REPLICATED, 1)
    del state.tables[unreachable]
    assert plan_piece_repair(EPOCH, state.tables, range(6)) == ([], [])
    state.lose(lost, (REPLICATED, 1, 0))
    [fill], _ = plan_piece_repair(EPOCH, state.tables, [lost])
    assert unreachable not in fill.sources
    assert fill.spare == 0


def test_ranges_are_compared_by_partition() -> None:
    """A device compares only with the partition's replicas whose rows differ."""
    state = DeviceTables()
    a, b, c = (device.id for device in EPOCH.primaries(5, 3))
    for device, digest in ((a, b"1"), (b, b"1"), (c, b"2")):
        state.tables[device].ranges[5] = maintenance_wire.RangeTallyRow(5, 1, 1, digest * 16)
    state.tables[handoff_of(REPLICATED, 5)].ranges[5] = maintenance_wire.RangeTallyRow(
        5, 1, 1, b"3" * 16
    )
    assert plan_range_repair(EPOCH, state.tables, a) == {5: [c]}
    assert plan_range_repair(EPOCH, state.tables, c) == {5: sorted([a, b])}
    assert plan_range_repair(EPOCH, state.tables, handoff_of(REPLICATED, 5)) == {}
    del state.tables[a].ranges[5]
    assert plan_range_repair(EPOCH, state.tables, a) == {5: sorted([b, c])}
