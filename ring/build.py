"""Ring builder: computes the next epoch and its moves from a draft. Pure.

Guarantees for each table:

- A partition's replicas are on distinct devices, as far apart as possible (region, zone, node).
- When nothing is pending, every device holds its share, rounded down or up.
- At most one replica of a partition moves per epoch. `pending` counts the partitions that need more
  moves.
- Only as many replicas move as the change needs. Only removed and zero-weight devices are emptied.
- Equal input gives byte-identical output.

A change that moves replicas takes a joint epoch and a stable epoch (`ring.epoch`). If the draft
raises the replica count, each partition gains one replica at a time, and its existing replicas
stay.

Only this module and the modules marked accordingly import numpy. Building is array work over
millions of replicas, but idle servers and the data path must not pay numpy's memory cost.
"""

from __future__ import annotations

import dataclasses
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import numpy as np

from core.errors import Refused
from ring.device import Device, check_devices
from ring.draft import Draft
from ring.epoch import Epoch, Sources
from ring.exact_rebalance import rebalance_exactly
from ring.exchange import Exchange
from ring.grid import Grid, Table, build_grid
from ring.initial_placement import initial_table
from ring.moves import Moves
from ring.policy import Policy
from ring.seeded_random import SeededRandom
from ring.step import add_replica, take_step
from ring.target import device_shares, partition_goal
from ring.tree import build_tree

Numbers = np.ndarray[tuple[int, ...], np.dtype[Any]]


@dataclass(frozen=True, slots=True)
class Change:
    """Result of one build step.

    Attributes:
        epoch: The next stable epoch.
        moves: The replica moves needed to reach it.
        pending: The number of partitions that need a further epoch.
        joint: The preceding joint epoch, if any replica moves.
    """

    epoch: Epoch
    moves: Moves
    pending: int
    joint: Epoch | None = None


def build(draft: Draft, previous: Epoch | None) -> Change:
    """Build the next epoch after `previous` towards the state in `draft`.

    Raises:
        Refused: "TooFewDevices" if a table is wider than the number of devices with positive
            weight, or "FixedSetting" if the draft changes an immutable setting.
    """
    _check(draft, previous)
    target_draft = draft
    if previous is not None:
        draft = _limit_replica_growth(draft, previous)
    number = 1 if previous is None else previous.number + 1
    devices = _all_devices(draft, previous)
    tables: dict[int, Table] = {}
    pending = 0 if draft is target_draft else draft.settings.part_count
    for width in draft.widths:
        before = None if previous is None else _table_before(draft, previous, width, devices)
        rng = SeededRandom(draft.settings.seed, number, width)
        tables[width], table_pending = _next_table(draft, devices, width, before=before, rng=rng)
        pending += table_pending
    if previous is None:
        return Change(_create_epoch(draft, number, devices, tables), Moves(), pending)
    previous_tables = {
        width: _table_before(draft, previous, width, devices) for width in draft.widths
    }
    joint = _create_epoch(draft, number, devices, tables, _Before(previous, previous_tables))
    moves = _moves_of(joint)
    if joint.joint:
        return Change(joint.settled(), moves, pending, joint)
    return Change(joint, moves, pending)


def _moves_of(joint: Epoch) -> Moves:
    """Return the moves that begin in a newly built epoch."""
    ids = np.array([device.id for device in joint.devices])
    moves = Moves()
    for width, rows in sorted(joint.sources.items()):
        table = np.asarray(joint.tables[width]).reshape(-1, width)
        partitions, replicas, positions = map(np.asarray, rows)
        columns = (partitions, replicas, ids[positions], ids[table[partitions, replicas]])
        moves.extend([width] * len(partitions), *(column.tolist() for column in columns))
    return moves


def build_all(draft: Draft, previous: Epoch | None) -> list[Change]:
    """Return the changes from `previous` to the draft's final state.

    Building stops when nothing is pending or an epoch moves nothing. The list is empty if the ring
    already matches the draft.
    """
    changes = [build(draft, previous)]
    if previous is not None and _changes_nothing(changes[0], draft, previous):
        return []
    while changes[-1].pending and (len(changes) == 1 or len(changes[-1].moves)):
        changes.append(build(draft, changes[-1].epoch))
    if len(changes[-1].moves) and not _is_described_by(draft, changes[-1].epoch):
        # One more build drops the devices that are now empty.
        changes.append(build(draft, changes[-1].epoch))
    return changes


def next_epoch(draft: Draft, previous: Epoch) -> Epoch | None:
    """Return the next ring epoch to publish, or None if `previous` already matches `draft`.

    `previous` must be a stable epoch, which means that no replica move is in progress.
    """
    change = build(draft, previous)
    return None if _changes_nothing(change, draft, previous) else change.joint or change.epoch


def _changes_nothing(change: Change, draft: Draft, previous: Epoch) -> bool:
    return not change.moves and _is_described_by(draft, previous)


def _is_described_by(draft: Draft, epoch: Epoch) -> bool:
    return (draft.settings, draft.policies, draft.devices) == (
        epoch.settings,
        epoch.policies,
        epoch.devices,
    )


def _next_table(
    draft: Draft,
    devices: tuple[Device, ...],
    width: int,
    *,
    before: Table | None,
    rng: SeededRandom,
) -> tuple[Table, int]:
    """Return the next epoch's placement table for `width` replicas per partition.

    Also return the number of partitions that need further moves in later epochs.
    """
    if before is not None and len(before) < width:
        return _add_replica(draft, devices, before, rng)
    tree = build_tree(devices)
    shares = device_shares(
        tree, [device.weight for device in devices], width, overload=draft.settings.overload
    )
    part_count = draft.settings.part_count
    counts = (
        [0] * len(devices)
        if before is None
        else np.bincount(before.ravel(), minlength=len(devices)).tolist()
    )
    grid = build_grid(tree, partition_goal(tree, shares, part_count, counts))
    if before is None:
        return initial_table(grid, part_count, width, rng), 0
    return _rebalance(grid, before, rng)


def _rebalance(grid: Grid, before: Table, rng: SeededRandom) -> tuple[Table, int]:
    return take_step(grid, before, _goal(grid, before, rng))


def _goal(grid: Grid, before: Table, rng: SeededRandom) -> Table:
    exchange = Exchange(grid, before.copy(), rng)
    exchange.run(again=False)
    exchange.run(again=True)
    return rebalance_exactly(grid, exchange.table, exchange.moved, rng)


def _add_replica(
    draft: Draft, devices: tuple[Device, ...], before: Table, rng: SeededRandom
) -> tuple[Table, int]:
    """Add one replica to each partition, where a full rebalance would place it.

    The new replicas start on a zero-weight placeholder device, which the rebalance empties.
    """
    width, part_count = len(before) + 1, before.shape[1]
    placeholder = dataclasses.replace(
        devices[-1], id=devices[-1].id + 1, name="nowhere", node="nowhere", weight=0.0
    )
    with_placeholder = (*devices, placeholder)
    tree = build_tree(with_placeholder)
    weights = [device.weight for device in with_placeholder]
    shares = device_shares(tree, weights, width, overload=draft.settings.overload)
    table: Table = np.vstack([before, np.full((1, part_count), len(devices), dtype=np.int32)])
    counts = np.bincount(table.ravel(), minlength=len(with_placeholder)).tolist()
    grid = build_grid(tree, partition_goal(tree, shares, part_count, counts))
    return add_replica(grid, table, _goal(grid, table, rng))


def _all_devices(draft: Draft, previous: Epoch | None) -> tuple[Device, ...]:
    """Return the draft's devices plus previous devices that must be emptied first."""
    devices_by_id = {device.id: device for device in draft.devices}
    lost = set() if previous is None else _still_lost(previous)
    for device in previous.devices if previous else ():
        if device.id in lost or device.id not in devices_by_id:
            devices_by_id[device.id] = dataclasses.replace(device, weight=0.0)
    devices = tuple(devices_by_id[device_id] for device_id in sorted(devices_by_id))
    check_devices(devices)
    return devices


def _still_lost(previous: Epoch) -> set[int]:
    """Return the IDs of lost devices that still hold partitions.

    These devices are emptied completely, even if they have returned.
    """
    return {
        device.id
        for position, device in enumerate(previous.devices)
        if device.id in previous.lost
        and any(position in table for table in previous.tables.values())
    }


def _limit_replica_growth(draft: Draft, previous: Epoch) -> Draft:
    """Return the draft with each replica count limited to the current count plus one."""
    old_replicas = {policy.id: policy.replicas for policy in previous.policies}

    def step(policy: Policy) -> Policy:
        limit = old_replicas.get(policy.id, 0) + 1
        if limit == 1 or policy.replicas <= limit or policy.width in previous.tables:
            return policy
        return dataclasses.replace(policy, replicas=limit)

    index_replicas = min(draft.settings.index_replicas, previous.index_replicas + 1)
    policies = tuple(step(policy) for policy in draft.policies)
    if (index_replicas, policies) == (draft.settings.index_replicas, draft.policies):
        return draft
    settings = dataclasses.replace(draft.settings, index_replicas=index_replicas)
    return dataclasses.replace(draft, settings=settings, policies=policies)


def _table_before(
    draft: Draft, previous: Epoch, width: int, devices: Sequence[Device]
) -> Table | None:
    """Return the previous table to start from, or None for a new table.

    This is the table of the same width, or the narrower table that gains a replica.
    """
    if width in previous.tables:
        return _read_table(previous, width, devices)
    old_replicas = {policy.id: policy.replicas for policy in previous.policies}
    growing = {
        policy.width
        for policy in draft.policies
        if 0 < old_replicas.get(policy.id, 0) == policy.replicas - 1
    }
    if draft.settings.index_replicas != previous.index_replicas:
        growing.add(draft.settings.index_replicas)
    return _read_table(previous, width - 1, devices) if width in growing else None


def _read_table(previous: Epoch, width: int, devices: Sequence[Device]) -> Table:
    """Return a table of the previous epoch, renumbered for the new device list."""
    positions = {device.id: position for position, device in enumerate(devices)}
    renumber = np.array([positions[device.id] for device in previous.devices], dtype=np.int32)
    old = np.frombuffer(previous.tables[width], dtype=np.uint16)
    table: Table = np.ascontiguousarray(renumber[old].reshape(-1, width).T)
    return table


@dataclass(frozen=True, slots=True)
class _Before:
    """The previous epoch, with its placement tables converted to index the new device list."""

    epoch: Epoch
    tables: dict[int, Table | None]


def _create_epoch(
    draft: Draft,
    number: int,
    devices: tuple[Device, ...],
    tables: dict[int, Table],
    before: _Before | None = None,
) -> Epoch:
    """Build the Epoch, dropping devices that are neither in the draft nor in use."""
    changed = {} if before is None else _changed(tables, before)
    used = np.zeros(len(devices), dtype=np.bool_)
    for table in tables.values():
        used[table] = True
    for rows in changed.values():
        used[rows.positions] = True
    draft_ids = {device.id for device in draft.devices}
    keep_mask = np.array([device.id in draft_ids for device in devices]) | used
    renumber = (np.cumsum(keep_mask) - 1).astype(np.uint16)
    index = changed.get(draft.settings.index_replicas)
    return Epoch(
        number,
        draft.settings,
        devices=tuple(device for device, keep in zip(devices, keep_mask, strict=True) if keep),
        policies=draft.policies,
        tables={width: _pack(renumber[table].T, "H") for width, table in tables.items()},
        since=None if before is None else _since(before.epoch, number, index),
        sources={
            width: Sources(
                _pack(rows.partitions, "I"),
                _pack(rows.replicas, "H"),
                _pack(renumber[rows.positions], "H"),
            )
            for width, rows in changed.items()
        },
        joint=bool(changed),
        lost=frozenset() if before is None else frozenset(_still_lost(before.epoch)),
    )


class _Rows(NamedTuple):
    """Moved replicas of one table, as numpy columns."""

    partitions: Numbers
    replicas: Numbers
    positions: Numbers


def _changed(tables: dict[int, Table], before: _Before) -> dict[int, _Rows]:
    """Return the moved or added replicas and their sources, by table width."""
    changed: dict[int, _Rows] = {}
    for width, table in tables.items():
        old = before.tables[width]
        if old is None:
            continue
        # Each partition gains a replica, copied from its first replica.
        if len(old) < len(table):
            all_partitions = np.arange(table.shape[1])
            changed[width] = _Rows(all_partitions, np.full_like(all_partitions, len(old)), old[0])
            continue
        partitions, replicas = np.nonzero((table != old).T)
        if len(partitions):
            changed[width] = _Rows(partitions, replicas, old[replicas, partitions])
    return changed


def _since(previous: Epoch, number: int, index: _Rows | None) -> memoryview:
    since = np.frombuffer(previous.since, dtype=np.uint32).copy()
    if index is not None:
        since[index.partitions] = number
    return _pack(since, "I")


def _pack(values: Numbers, code: Literal["H", "I"]) -> memoryview:
    """Pack numbers in the epoch's storage format. Tables are stored partition by partition."""
    packed = array(code)
    packed.frombytes(np.ascontiguousarray(values.astype(f"u{packed.itemsize}")).tobytes())
    return memoryview(packed).toreadonly()


def _check(draft: Draft, previous: Epoch | None) -> None:
    lost = set() if previous is None else _still_lost(previous)
    usable = sum(device.weight > 0 and device.id not in lost for device in draft.devices)
    returned = sorted(device.id for device in draft.devices if device.id in lost)
    for width in draft.widths:
        if width > usable:
            hint = (
                f" Lost devices that have returned ({', '.join(map(str, returned))}) do not "
                "count until their partitions have moved to other devices: replace them "
                "(`ringstack ring replace`)."
            )
            raise Refused(
                "TooFewDevices",
                (
                    f"{width} replicas need {width} devices of positive weight; there are "
                    f"{usable}. Add devices, or choose a narrower policy or fewer index "
                    "replicas."
                )
                + (hint if returned else ""),
            )
    if previous is None:
        return
    for field in ("part_power", "seed", "index_replicas"):
        current, requested = getattr(previous.settings, field), getattr(draft.settings, field)
        grows = (
            field == "index_replicas" and current < requested and current + 1 not in previous.tables
        )
        if current != requested and not grows:
            raise Refused(
                "FixedSetting",
                f"{field} of this ring is {current} and cannot be changed to {requested}",
            )
