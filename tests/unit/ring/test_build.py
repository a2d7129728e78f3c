from __future__ import annotations

import dataclasses
from collections import Counter

import pytest
import xxhash

from core.errors import Refused
from ring.build import build, build_all, next_epoch
from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.report import report_table
from ring.settings import Settings
from tests.model import rings


def with_devices(draft: Draft, *devices: Device) -> Draft:
    return dataclasses.replace(draft, devices=devices)


def minimum_moves(before: Epoch, after: Epoch, width: int) -> int:
    counts_before, counts_after = (
        rings.partition_counts(before, width),
        rings.partition_counts(after, width),
    )
    return sum(
        max(0, count - counts_before[device_id]) for device_id, count in counts_after.items()
    )


def test_build_rejects_fewer_devices_than_replicas() -> None:
    """The error states the shortfall and the fix. Devices of weight 0 do not count."""
    devices = (*rings.devices(1, 2, 1), rings.device(9, weight=0.0))
    with pytest.raises(Refused, match=r"3 replicas need 3 devices.*there are 2.*Add devices"):
        build(rings.draft(devices), None)


def test_returned_lost_devices_do_not_count_towards_width() -> None:
    """A lost device that returns must first be emptied onto other devices, as the error says."""
    draft = rings.draft(rings.devices(1, 3, 1))
    epoch = build(draft, None).epoch
    degraded = epoch.with_lost_devices({device.id for device in draft.devices[1:]})
    with pytest.raises(Refused, match=r"there are 1\..*have returned.*ring replace"):
        build(draft, degraded)


@pytest.mark.parametrize("field", ["part_power", "seed", "index_replicas"])
def test_settings_that_would_move_all_data_cannot_change(field: str) -> None:
    """The first epoch fixes part power and seed, and index replicas never decrease."""
    draft = rings.draft(rings.devices(1, 4, 1))
    epoch = build(draft, None).epoch
    settings = dataclasses.replace(draft.settings, **{field: 2})
    with pytest.raises(Refused, match=field):
        build(dataclasses.replace(draft, settings=settings), epoch)


def test_added_device_is_the_only_move_target() -> None:
    """The number of moves is exactly the minimum."""
    draft = rings.draft(rings.devices(4, 4, 4), part_power=12)
    epoch = build(draft, None).epoch
    change = build(with_devices(draft, *draft.devices, rings.device(500, zone=0, node=9)), epoch)
    assert {move.target for move in change.moves} == {500}
    assert len(change.moves) == minimum_moves(epoch, change.epoch, 3)
    assert change.pending == 0


def test_removed_device_is_the_only_move_source() -> None:
    """The device is emptied first, and the following epoch drops it from the list."""
    draft = rings.draft(rings.devices(4, 4, 4), part_power=12)
    epoch = build(draft, None).epoch
    change = build(draft.without_device(7), epoch)
    assert {move.source for move in change.moves} == {7}
    assert len(change.moves) == rings.partition_counts(epoch, 3)[7]
    assert change.epoch.device(7).weight == 0
    last = build(draft.without_device(7), change.epoch)
    assert not last.moves
    assert last.joint is None
    assert last.epoch.devices == draft.without_device(7).devices
    assert not last.epoch.sources


def test_joint_epoch_has_both_replica_sets_and_stable_only_the_new() -> None:
    """Moving partitions get a new config in both epochs, and others keep theirs."""
    draft = rings.draft(rings.devices(2, 2, 2), part_power=6)
    first = build(draft, None).epoch
    change = build(draft.without_device(3), first)
    joint, stable = change.joint, change.epoch
    assert joint is not None
    assert (joint.number, stable.number) == (2, 3)
    moved = {move.partition: move for move in change.moves}
    assert moved
    for partition in range(first.part_count):
        old = first.index_sets(partition)
        sets = joint.index_sets(partition)
        assert stable.index_sets(partition) == sets[:1]
        if partition not in moved:
            assert [device.id for device in sets[0]] == [device.id for device in old[0]]
            assert len(sets) == 1
            assert joint.since[partition] == stable.since[partition] == 1
            continue
        move = moved[partition]
        assert [[device.id for device in row] for row in sets[1:]] == [
            [device.id for device in old[0]]
        ]
        assert {device.id for device in sets[0]} - {device.id for device in sets[1]} == {
            move.target
        }
        assert (joint.since[partition], stable.since[partition]) == (2, 3)
        assert next(stable.handoffs(partition, 3)).id == move.source
    reverted = joint.reverted()
    assert (reverted.number, reverted.joint, reverted.aborted) == (3, False, True)
    for partition in range(first.part_count):
        assert [device.id for device in reverted.primaries(partition, 3)] == [
            device.id for device in first.primaries(partition, 3)
        ]
        assert reverted.since[partition] == (3 if partition in moved else 1)
        if partition in moved:
            assert next(reverted.handoffs(partition, 3)).id == moved[partition].target
    for epoch in (stable, reverted):
        with pytest.raises(Refused):
            epoch.settled()
        with pytest.raises(Refused):
            epoch.reverted()


def test_ring_without_lost_devices_keeps_pending_move_sources() -> None:
    """The only remaining copy may be on a device that is being emptied."""
    draft = rings.draft(rings.devices(1, 5, 1))
    change = build(draft.without_device(0), build(draft, None).epoch)
    assert change.joint is not None
    for epoch in (change.epoch, change.joint.reverted()):
        degraded = decode_epoch(encode_epoch(epoch.with_lost_devices({1, 2})), "a ring")
        for partition in range(epoch.part_count):
            source = epoch.source(partition, 3)
            if source is None or source.device.id in {1, 2}:
                assert degraded.source(partition, 3) is None
            else:
                assert next(degraded.handoffs(partition, 3)) == source.device


def test_weight_zero_empties_a_device_but_keeps_it_listed() -> None:
    """The device stays listed so that it can be given weight again."""
    draft = rings.draft(rings.devices(4, 4, 4), part_power=10)
    epoch = build(draft, None).epoch
    change = build(draft.with_weight(7, 0), epoch)
    assert rings.partition_counts(change.epoch, 3)[7] == 0
    assert change.epoch.device(7).weight == 0
    assert {move.source for move in change.moves} == {7}


def test_draining_a_region_moves_one_replica_per_epoch() -> None:
    """A partition with two replicas in the region needs two epochs."""
    devices = tuple(
        dataclasses.replace(device, region=1 + device.id % 2) for device in rings.devices(1, 8, 1)
    )
    draft = rings.draft(devices, part_power=8)
    epoch = build(draft, None).epoch
    remaining = [device for device in devices if device.region == 1]
    first, second, last = build_all(with_devices(draft, *remaining), epoch)
    assert first.pending == len(second.moves) > 0
    assert max(Counter(move.partition for move in first.moves).values()) == 1
    assert {device.weight for device in first.epoch.devices if device.region == 2} == {0.0}
    assert {device.region for device in second.epoch.devices if device.weight} == {1}
    assert second.pending == 0
    assert {device.region for device in last.epoch.devices} == {1}


def test_a_third_node_takes_one_replica_of_every_partition() -> None:
    """Growing from two nodes to three needs at most 2% more moves than the minimum."""
    draft = rings.draft(rings.devices(1, 2, 4), part_power=10)
    epoch = build(draft, None).epoch
    third = tuple(rings.device(n, node=77) for n in range(100, 104))
    changes = build_all(with_devices(draft, *draft.devices, *third), epoch)
    last = changes[-1].epoch
    node_of = {device.id: device.node for device in last.devices}
    assert all(len({node_of[n] for n in row}) == 3 for row in rings.rows(last, 3))
    moved = sum(len(change.moves) for change in changes)
    assert moved <= 1.02 * minimum_moves(epoch, last, 3)


def test_fragments_keep_their_position() -> None:
    """In an erasure-coded table, a remaining device keeps its fragment number."""
    draft = rings.draft(rings.devices(1, 9, 1), widths=(3, 6), part_power=8)
    epoch = build(draft, None).epoch
    after = build(draft.without_device(4), epoch).epoch
    for before_row, after_row in zip(rings.rows(epoch, 6), rings.rows(after, 6), strict=True):
        for fragment, device_id in enumerate(before_row):
            if device_id in after_row:
                assert after_row[fragment] == device_id


def test_policy_with_new_width_adds_a_table_without_moves() -> None:
    """Policies of the same width share a table, and other tables are unchanged."""
    draft = rings.draft(rings.devices(1, 6, 1))
    epoch = build(draft, None).epoch
    wider = dataclasses.replace(draft, policies=rings.policies(3, 5, 5))
    change = build(wider, epoch)
    assert sorted(change.epoch.tables) == [3, 5]
    assert change.epoch.tables[3] == epoch.tables[3]
    assert len(change.moves) == 0


@pytest.mark.parametrize(("few", "devices"), [(1, 3), (1, 7), (2, 3), (2, 7)])
def test_replicas_are_added_one_at_a_time_keeping_existing_ones(few: int, devices: int) -> None:
    """Each joint epoch adds one member to the old set. The final ring is fully dispersed."""
    first = rings.devices(1, few, 1)
    initial_draft = rings.draft(first, widths=(few,))
    all_devices = (
        *first,
        *(rings.device(50 + n, zone=0, node=60 + n) for n in range(devices - few)),
    )
    policies = (dataclasses.replace(initial_draft.policies[0], name=f"replicated-{few}"),)
    initial_draft = dataclasses.replace(initial_draft, policies=policies)
    target_draft = with_devices(initial_draft, *all_devices).with_max_replicas()
    assert target_draft.settings.index_replicas == target_draft.policies[0].replicas == 3
    assert (target_draft.policies[0].name, target_draft.policies[0].aliases) == (
        "replicated-3",
        (f"replicated-{few}",),
    )
    epoch = build(initial_draft, None).epoch
    changes = build_all(target_draft, epoch)
    assert sum(len(change.moves) for change in changes) >= (3 - few) * epoch.part_count
    for width in range(few + 1, 4):
        joint = next_epoch(target_draft, epoch)
        assert joint is not None
        assert (joint.joint, joint.index_replicas) == (True, width)
        for partition in range(epoch.part_count):
            new, old = joint.index_sets(partition)
            assert [device.id for device in new[:-1]] == [device.id for device in old]
            assert [device.id for device in old] == [
                device.id for device in epoch.index_sets(partition)[0]
            ]
        reverted = joint.reverted()
        assert reverted.index_replicas == reverted.policies[0].replicas == width - 1
        assert rings.rows(reverted, width - 1) == rings.rows(epoch, width - 1)
        epoch = joint.settled()
    while (following := next_epoch(target_draft, epoch)) is not None:
        epoch = following.settled() if following.joint else following
    assert epoch.devices == target_draft.devices
    assert all(rings.is_maximally_dispersed(row, all_devices) for row in rings.rows(epoch, 3))


def test_with_max_replicas_raises_replicas_up_to_three() -> None:
    """Policies whose names and widths the operator chose are left unchanged."""
    two = rings.draft(rings.devices(1, 2, 1), widths=(2,))
    assert two.with_max_replicas() == two
    five = rings.draft(rings.devices(1, 6, 1), widths=(5,))
    assert five.with_max_replicas() == five
    grown = with_devices(two, *rings.devices(1, 6, 1)).with_max_replicas()
    assert (grown.settings.index_replicas, grown.policies) == (3, two.policies)
    other = dataclasses.replace(grown, settings=two.settings, policies=rings.policies(3))
    assert other.with_max_replicas() == other


@pytest.mark.parametrize(
    ("sizes", "critical"), [((3, 3), 0), ((4, 2), 0), ((1, 2), 1), ((2, 1), 0)]
)
def test_one_of_two_nodes_can_be_lost(sizes: tuple[int, int], critical: int) -> None:
    """The first node holds a majority of every partition if it has enough devices."""
    devices = tuple(
        rings.device(10 * node + n, node=9 - node) for node in (0, 1) for n in range(sizes[node])
    )
    epoch = build(rings.draft(devices), None).epoch
    lost = [
        epoch.count_without_majority({device.id for device in devices if device.id // 10 == node})
        for node in (0, 1)
    ]
    assert [bool(count) for count in lost] == [node == critical for node in (0, 1)]


def test_unchanged_draft_builds_no_epoch() -> None:
    draft = rings.draft(rings.devices(2, 2, 2))
    epoch = build(draft, None).epoch
    assert build_all(draft, epoch) == []
    assert len(build_all(dataclasses.replace(draft, policies=rings.policies(3, 3)), epoch)) == 1


def test_ring_tables_match_known_hashes() -> None:
    """A changed hash means that the same input now gives a different ring."""
    draft = rings.draft(rings.devices(3, 3, 3), part_power=8, widths=(3, 6))
    first = build(draft, None).epoch
    second = build(with_devices(draft, *draft.devices[2:], rings.device(90, zone=1)), first).epoch
    tables = [
        [xxhash.xxh3_64_hexdigest(epoch.tables[width]) for width in (3, 6)]
        for epoch in (first, second)
    ]
    assert tables == [
        ["67039e34b8971ffb", "e013d800977f2d6c"],
        ["bc2a02830b19919d", "94efdc506d01a1d0"],
    ]


@pytest.mark.slow
def test_thousand_device_ring_is_balanced_and_grows_with_few_moves() -> None:
    """With 2^16 partitions, balance and dispersion are exact.

    Moves are within 1% of the minimum.
    """
    devices = rings.devices(5, 20, 10)
    draft = Draft(Settings(16, 1), rings.policies(3), devices)
    epoch = build(draft, None).epoch
    report = report_table(epoch, 3)
    assert max(abs(row.assigned - row.share) for row in report.rows) < 1
    assert report.dispersion_percent == 0
    one_node = tuple(rings.device(2000 + n, zone=0, node=999) for n in range(10))
    across_zones = tuple(rings.device(2000 + n, zone=n % 5, node=n % 5 * 100) for n in range(10))
    for added in (one_node, across_zones):
        change = build(with_devices(draft, *devices, *added), epoch)
        minimum = 10 * 3 * epoch.part_count / 1010
        assert abs(len(change.moves) - minimum) <= 0.01 * minimum
        assert report_table(change.epoch, 3).dispersion_percent == 0
        assert change.pending == 0
