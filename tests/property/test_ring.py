"""Ring invariants on random topologies and changes, checked by a naive reference."""

from __future__ import annotations

import dataclasses
from collections import Counter

import pytest
import xxhash
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from core.errors import Corrupt
from ring.build import Change, build, build_all
from ring.device import Device
from ring.draft import Draft, decode_draft, encode_draft
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.moves import moves_between
from ring.report import report_table
from ring.target import device_shares
from ring.tree import build_tree
from tests.model import rings

WEIGHTS = st.sampled_from([0.0, 0.1, 1.0, 1.0, 1.0, 2.0, 5.0])


@st.composite
def device_lists(draw: st.DrawFn, width: int) -> tuple[Device, ...]:
    locations = st.tuples(st.integers(1, 2), st.integers(1, 3), st.integers(1, 4), WEIGHTS)
    drawn = draw(st.lists(locations, min_size=width, max_size=14))
    usable = sum(weight > 0 for *_, weight in drawn)
    devices = []
    for number, (region, zone, node, weight) in enumerate(drawn):
        usable_weight = weight or (1.0 if usable < width else 0.0)
        devices.append(
            rings.device(number, region=region, zone=zone, node=node, weight=usable_weight)
        )
    return tuple(devices)


@st.composite
def drafts(draw: st.DrawFn, overloads: tuple[float | None, ...] = (None,)) -> Draft:
    widths = tuple(draw(st.lists(st.integers(1, 5), min_size=1, max_size=2)))
    return rings.draft(
        draw(device_lists(max(widths))),
        part_power=draw(st.integers(0, 6)),
        widths=widths,
        seed=draw(st.integers(0, 2**64 - 1)),
        overload=draw(st.sampled_from(overloads)),
    )


@st.composite
def changed_drafts(draw: st.DrawFn, before: Draft) -> Draft:
    """Generate a draft in which devices are removed, added or reweighted.

    Enough usable devices always remain.
    """
    devices = [
        dataclasses.replace(device, weight=draw(st.one_of(st.just(device.weight), WEIGHTS)))
        for device in before.devices
        if draw(st.integers(0, 5))
    ]
    joining = draw(st.integers(0, 4))
    for number in range(100, 100 + joining):
        zone, node = draw(st.integers(1, 3)), draw(st.integers(1, 5))
        devices.append(rings.device(number, zone=zone, node=node, weight=1.0))
    missing = max(before.widths) - sum(device.weight > 0 for device in devices)
    devices.extend(rings.device(number, weight=1.0) for number in range(200, 200 + missing))
    return dataclasses.replace(before, devices=tuple(devices))


def assert_balanced(draft: Draft, epoch: Epoch) -> None:
    """Assert distinct replica devices and shares that are met within one partition."""
    weights = [device.weight for device in epoch.devices]
    for width in draft.widths:
        assert all(len(set(row)) == width for row in rings.rows(epoch, width))
        counts = rings.partition_counts(epoch, width)
        shares = device_shares(
            build_tree(epoch.devices), weights, width, overload=draft.settings.overload
        )
        for device, share in zip(epoch.devices, shares, strict=True):
            assert abs(counts[device.id] - share * epoch.part_count) < 1


@given(drafts())
def test_first_ring_is_balanced_and_maximally_dispersed(draft: Draft) -> None:
    """Every device is within one partition of its share, with optimal dispersion."""
    epoch = build(draft, None).epoch
    assert_balanced(draft, epoch)
    for width in draft.widths:
        assert all(
            rings.is_maximally_dispersed(row, epoch.devices) for row in rings.rows(epoch, width)
        )
        assert report_table(epoch, width).dispersion_percent == 0


@given(drafts(overloads=(0.0,)))
def test_zero_overload_distributes_by_weight_only(draft: Draft) -> None:
    """Weight takes priority over dispersion, but no device holds a partition twice."""
    epoch = build(draft, None).epoch
    for width in draft.widths:
        shares = rings.shares_by_weight([device.weight for device in epoch.devices], width)
        counts = rings.partition_counts(epoch, width)
        for device, share in zip(epoch.devices, shares, strict=True):
            assert abs(counts[device.id] - share * epoch.part_count) < 1
        assert all(len(set(row)) == width for row in rings.rows(epoch, width))


@pytest.mark.long
@given(st.data(), drafts(overloads=(None, None, 0.0, 0.1)))
def test_a_change_reaches_its_goal_one_replica_at_a_time(data: st.DataObject, draft: Draft) -> None:
    """At most one replica of a partition moves per epoch, and the last epoch is stable."""
    epoch = build(draft, None).epoch
    goal = data.draw(changed_drafts(draft))
    for change in build_all(goal, epoch):
        per_partition = Counter((move.width, move.partition) for move in change.moves)
        assert set(per_partition.values()) <= {1}
        assert list(change.moves) == list(moves_between(epoch, change.epoch))
        for width in goal.widths:
            assert all(len(set(row)) == width for row in rings.rows(change.epoch, width))
        assert (change.joint is None) == (not change.moves)
        if change.joint is not None:
            settled = decode_epoch(encode_epoch(change.joint), "ring").settled()
            assert encode_epoch(settled) == encode_epoch(change.epoch)
        epoch = change.epoch
        pending = change.pending
        assert change.moves or not pending
    assert epoch.devices == goal.devices
    assert_balanced(goal, epoch)
    assert build_all(goal, epoch) == []


@settings(max_examples=40)
@given(st.data(), drafts())
def test_intermediate_epochs_never_reduce_dispersion(data: st.DataObject, draft: Draft) -> None:
    """A partition with optimal dispersion on the new devices keeps it in every epoch."""
    epoch = build(draft, None).epoch
    goal = data.draw(changed_drafts(draft))
    for change in build_all(goal, epoch):
        for width in goal.widths:
            before = rings.rows(epoch, width)
            for number, row in enumerate(rings.rows(change.epoch, width)):
                if rings.is_maximally_dispersed(before[number], change.epoch.devices):
                    assert rings.is_maximally_dispersed(row, change.epoch.devices)
        epoch = change.epoch


@given(st.data(), drafts())
def test_removal_moves_mainly_the_removed_devices_partitions(
    data: st.DataObject, draft: Draft
) -> None:
    """All devices are on one node, so dispersion causes no additional moves."""
    flat = tuple(
        dataclasses.replace(device, region=1, zone=1, node="one") for device in draft.devices
    )
    flat = tuple(dataclasses.replace(device, weight=1.0) for device in flat)
    flat += (rings.device(50, weight=1.0),)
    flat = tuple(dataclasses.replace(device, region=1, zone=1, node="one") for device in flat)
    draft = dataclasses.replace(draft, devices=flat)
    epoch = build(draft, None).epoch
    removed = data.draw(st.sampled_from(flat))
    goal = draft.without_device(removed.id)
    changes = build_all(goal, epoch)
    moves = [move for change in changes for move in change.moves]
    lost = sum(rings.partition_counts(epoch, width)[removed.id] for width in goal.widths)
    assert sum(move.source == removed.id for move in moves) == lost
    others = len(moves) - lost
    # A few extra moves occur when no device can take the remaining partitions directly.
    assert others <= 0.1 * lost + 3


@settings(max_examples=60)
@given(st.data(), st.integers(2, 3))
def test_small_changes_move_close_to_the_minimum(data: st.DataObject, width: int) -> None:
    """An exhaustive search over a tiny ring gives the minimum number of moves."""
    locations = st.tuples(st.integers(1, 2), st.integers(1, 2))
    start = data.draw(st.lists(locations, min_size=width, max_size=4))
    extra = data.draw(st.lists(locations, min_size=1, max_size=2))
    all_devices = [
        rings.device(number, zone=zone, node=10 * zone + node, weight=1.0)
        for number, (zone, node) in enumerate((*start, *extra))
    ]
    draft = rings.draft(all_devices[: len(start)], part_power=2, widths=(width,))
    epoch = build(draft, None).epoch
    goal = dataclasses.replace(draft, devices=tuple(all_devices))
    changes = build_all(goal, epoch)
    last = changes[-1].epoch
    moved = sum(len(change.moves) for change in changes)
    minimum = rings.fewest_moves(
        rings.rows(epoch, width), last.devices, rings.partition_counts(last, width)
    )
    assert minimum <= moved <= minimum + 3


@settings(max_examples=30)
@given(st.data(), drafts(overloads=(None, 0.1)))
def test_ring_build_is_deterministic(data: st.DataObject, draft: Draft) -> None:
    """Building from the same objects or from their files gives identical bytes."""
    first = build(draft, None).epoch
    bytes_first = encode_epoch(first)
    assert bytes_first == encode_epoch(build(draft, None).epoch)
    goal = data.draw(changed_drafts(draft))
    again = decode_epoch(bytes_first, "ring")
    reread = decode_draft(encode_draft(goal), "draft")
    assert reread == goal
    assert _bytes_of(build(goal, first)) == _bytes_of(build(reread, again))


def _bytes_of(change: Change) -> bytes:
    return encode_epoch(change.epoch)


@given(drafts(overloads=(None, 0.25)))
def test_ring_file_round_trips(draft: Draft) -> None:
    """Settings, devices, policies, tables and lookups are all preserved."""
    epoch = build(draft, None).epoch
    read = decode_epoch(encode_epoch(epoch), "ring")
    assert (read.number, read.settings) == (epoch.number, epoch.settings)
    assert (read.devices, read.policies) == (epoch.devices, epoch.policies)
    assert read.tables == epoch.tables
    for width in draft.widths:
        for partition in range(epoch.part_count):
            assert read.primaries(partition, width) == epoch.primaries(partition, width)


SAMPLE = encode_epoch(build(rings.draft(rings.devices(2, 2, 2), widths=(3, 2)), None).epoch)


@given(st.integers(0, len(SAMPLE) - 1), st.integers(1, 255))
def test_flipped_byte_in_ring_file_is_rejected(position: int, flip: int) -> None:
    """The Corrupt error names the file."""
    damaged = bytearray(SAMPLE)
    damaged[position] ^= flip
    with pytest.raises(Corrupt, match="ring-000001"):
        decode_epoch(bytes(damaged), "ring-000001.epoch")


@given(st.integers(0, len(SAMPLE) - 1), st.binary(max_size=3))
def test_truncated_or_extended_ring_file_is_rejected(length: int, tail: bytes) -> None:
    assume(SAMPLE[:length] + tail != SAMPLE)
    with pytest.raises(Corrupt):
        decode_epoch(SAMPLE[:length] + tail, "ring")
    with pytest.raises(Corrupt):
        decode_epoch(SAMPLE + b"x" + tail, "ring")


@given(st.integers(0, len(SAMPLE) - 17), st.binary(min_size=1, max_size=8))
def test_forged_ring_file_is_rejected_or_usable(position: int, patch: bytes) -> None:
    """With a valid checksum, corrupt fields give Corrupt or a ring with working lookups."""
    body = bytearray(SAMPLE[:-16])
    body[position : position + len(patch)] = patch[: len(body) - position]
    forged = bytes(body) + xxhash.xxh3_128_digest(bytes(body))
    try:
        epoch = decode_epoch(forged, "ring")
    except Corrupt:
        return
    for width in epoch.tables:
        for partition in range(epoch.part_count):
            epoch.primaries(partition, width)


@given(st.binary(max_size=300))
def test_noise_is_rejected_as_ring_or_draft(data: bytes) -> None:
    """Arbitrary bytes always raise Corrupt and no other error."""
    with pytest.raises(Corrupt):
        decode_epoch(data, "ring")
    with pytest.raises(Corrupt):
        decode_draft(data, "draft")


@given(drafts(), st.data())
def test_handoffs_list_all_other_usable_devices_farthest_first(
    draft: Draft, data: st.DataObject
) -> None:
    """Handoffs exclude primaries and zero-weight devices.

    Unused regions come first, then unused zones, then unused nodes.
    """
    epoch = build(draft, None).epoch
    width = data.draw(st.sampled_from(draft.widths))
    partition = data.draw(st.integers(0, epoch.part_count - 1))
    primaries = epoch.primaries(partition, width)
    order = list(epoch.handoffs(partition, width))
    assert order == list(epoch.handoffs(partition, width))
    usable = {device.id for device in epoch.devices if device.weight > 0}
    assert sorted(device.id for device in order) == sorted(
        usable - {device.id for device in primaries}
    )
    used = [{rings.domains(primary)[level] for primary in primaries} for level in range(3)]
    for position, handoff in enumerate(order):
        for level in range(3):
            fresh = rings.domains(handoff)[level] not in used[level]
            unused_remains = any(
                rings.domains(other)[level] not in used[level] for other in order[position:]
            )
            assert fresh or not unused_remains
            if fresh:
                break
        for level in range(3):
            used[level].add(rings.domains(handoff)[level])
