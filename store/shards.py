"""The shard map of a container, and the rules for splitting and merging its shards. Pure.

A container's objects start in one index range. As the container grows, a range is split by name
into *shards*, which the ring spreads over all devices. As it shrinks, adjacent shards are merged.
Uploads, parts and older versions are not sharded. See docs/internals/sharding.md.
"""

from __future__ import annotations

import bisect
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from core.ballot import CLOCK_MAX_US, CONFIG_MAX, PROPOSER_MAX, pack_ballot
from core.limits import MIB, SHARD_ROWS
from objectd.split_wire import Load
from store import envelope, names
from store.record import OBJECTS, ContainerRecord, ListQuery, Shard, Split

MAP_BYTES_MAX = 4 * MIB  # A container whose record is larger is not split further.
CHILDREN_MAX = 64  # Per split.
PARENTS_MAX = 1024  # Per merge.
TOMBSTONES_MAX = 100_000  # Per merge, because requests wait while it scans them.
# A range that is smaller than this is not worth moving off a device that is short of space.
CROWDED_ROWS_MIN = 1000
# A body up to this size is always inline, because a blob's header and index rows would be larger.
TINY_BYTES = 128
AFTER_ALL = b"\xff"  # Sorts after every name, because UTF-8 never contains this byte.

_lower_bound = attrgetter("lower")


class ShardLimits(NamedTuple):
    """Thresholds and timing of splits and merges. Tests and the simulator use smaller values.

    Attributes:
        rows: Keys, including those under a delete marker, at which a range is split.
        record_bytes: Total size of its records at which a range is split.
        inline_bytes: Total size of its records at which a range stops storing bodies inline. A
            range reaches this size only if it cannot be split.
        lease_s: Time without progress after which a split counts as abandoned.
        settle_s: Time in which the writes from before a merge must finish.
    """

    rows: int = SHARD_ROWS
    record_bytes: int = 256 * MIB
    inline_bytes: int = 512 * MIB
    lease_s: float = 60.0
    settle_s: float = 0.5


# -- The map --------------------------------------------------------------------------------------


def shards_of(record: ContainerRecord) -> tuple[Shard, ...]:
    """Return a container's shards in name order. A container that was never split has one."""
    return record.shards or (Shard(b"", names.container_range(record.incarnation, OBJECTS)),)


def shard_index(shards: Sequence[Shard], name: bytes) -> int:
    """Return the position of the shard that covers a UTF-8 name."""
    return bisect.bisect_right(shards, name, key=_lower_bound) - 1


def shards_to_list(shards: Sequence[Shard], query: ListQuery) -> Sequence[int]:
    """Return the positions of the shards that can hold rows of a listing, in listing order."""
    low, high = query.marker, query.end_marker
    if query.reverse:
        low, high = high, low
    prefix = query.prefix.encode()
    first = shard_index(shards, max(prefix, low.encode()))
    last = shard_index(shards, min(prefix + AFTER_ALL, high.encode() or AFTER_ALL))
    positions = range(first, last + 1)
    return positions[::-1] if query.reverse else positions


def is_within_prefix(shards: Sequence[Shard], position: int, prefix: bytes) -> bool:
    """Return True if every name that the shard at `position` can hold starts with `prefix`."""
    return (
        position + 1 < len(shards)
        and shards[position].lower.startswith(prefix)
        and shards[position + 1].lower.startswith(prefix)
    )


def pending_split(record: ContainerRecord) -> Split | None:
    """Return the split that may still be published. Any change of the stage cancels a split."""
    split = record.split
    return split if split is not None and split.stage == record.stage else None


def is_pending(record: ContainerRecord, split: Split) -> bool:
    """Return True if `split` has been neither published nor cancelled."""
    pending = pending_split(record)
    return pending is not None and pending.children == split.children


def position_of(shards: Sequence[Shard], range_ids: Sequence[bytes]) -> int | None:
    """Return the position at which the map has exactly these adjacent ranges, or None."""
    mapped = [shard.range_id for shard in shards]
    if range_ids[0] not in mapped:
        return None
    position = mapped.index(range_ids[0])
    return position if mapped[position : position + len(range_ids)] == list(range_ids) else None


def with_children(
    record: ContainerRecord, split: Split, bounds: Sequence[bytes], floors: Sequence[bytes]
) -> ContainerRecord:
    """Return the record in which the children of a pending split or merge replace their parents.

    `bounds` has the lower bound of each child after the first. `floors` has the tombstone floor of
    each parent, or b"". The parents are the adjacent shards from `split.parent` on.
    """
    shards = shards_of(record)
    start = [shard.range_id for shard in shards].index(split.parent)
    stop = start + len(floors)
    # No client wrote to a parent at a later stage, and the children's requests must be above it.
    newest_request = pack_ballot(split.stage, CLOCK_MAX_US, PROPOSER_MAX, CONFIG_MAX)
    floor = min(
        _highest_floor(shards[start:stop], floors), newest_request, key=envelope.request_order
    )
    children = (
        Shard(lower, range_id, floor)
        for lower, range_id in zip((shards[start].lower, *bounds), split.children, strict=True)
    )
    new_map = (*shards[:start], *children, *shards[stop:])
    return replace(record, stage=split.stage + 1, shards=new_map, split=None)


def _highest_floor(parents: Sequence[Shard], floors: Sequence[bytes]) -> bytes:
    return max(*(parent.floor for parent in parents), *floors, key=envelope.request_order)


def unused_ranges(record: ContainerRecord | None, range_ids: Sequence[bytes]) -> list[bytes]:
    """Return those of a finished split's ranges that the container, or None if deleted, lacks."""
    in_use = set() if record is None else {shard.range_id for shard in shards_of(record)}
    return [range_id for range_id in range_ids if range_id not in in_use]


# -- Decisions ------------------------------------------------------------------------------------


def may_inline(load: Load, limits: ShardLimits) -> bool:
    """Return True if a range is small enough, also for its devices, to store bodies inline."""
    return load.record_bytes < min(limits.inline_bytes, load.free_bytes // 8)


def child_count(load: Load, limits: ShardLimits) -> int:
    """Return the number of ranges into which a range must be split, or 1 if it may stay whole.

    A child gets about half of the limits. A range is also split when it has grown to half of the
    space that is left on its fullest device.
    """
    fill = max(load.rows / limits.rows, load.record_bytes / limits.record_bytes)
    if fill >= 1:
        return max(1, min(math.floor(2 * fill), load.rows, CHILDREN_MAX))
    is_crowded = load.rows >= CROWDED_ROWS_MIN and 2 * load.record_bytes >= load.free_bytes
    return 2 if is_crowded else 1


def merge_run(loads: Mapping[int, Load], position: int, limits: ShardLimits) -> range:
    """Return the adjacent positions around `position` whose shards fit into one.

    `loads` has the measured shards by position. The run takes its smaller neighbor until it would
    exceed half of a limit, which is the size of a new child. A merged shard must therefore double
    before it is split, and two children must halve before they are merged. The run is empty if the
    shard at `position` is too large alone.
    """
    run = range(position, position)
    rows = record_bytes = tombstones = 0
    neighbors = [position]
    while len(run) < PARENTS_MAX:
        fitting = [
            (load.rows, neighbor)
            for neighbor in neighbors
            if (load := loads.get(neighbor)) is not None
            and 2 * (rows + load.rows) <= limits.rows
            and 2 * (record_bytes + load.record_bytes) <= limits.record_bytes
            and tombstones + load.tombstones <= TOMBSTONES_MAX
        ]
        if not fitting:
            break
        _, added = min(fitting)
        rows += loads[added].rows
        record_bytes += loads[added].record_bytes
        tombstones += loads[added].tombstones
        run = range(min(run.start, added), max(run.stop, added + 1))
        neighbors = [run.start - 1, run.stop]
    return run


def choose_bounds(live_names: Sequence[bytes], count: int) -> list[bytes]:
    """Return up to `count` - 1 short, increasing bounds that divide sorted names evenly."""
    cuts = sorted({len(live_names) * part // count for part in range(1, count)} - {0})
    return [_separator(live_names[cut - 1], live_names[cut]) for cut in cuts]


def _separator(lower: bytes, upper: bytes) -> bytes:
    """Return the shortest prefix of `upper` that sorts after `lower`."""
    return next(upper[:end] for end in range(1, len(upper) + 1) if upper[:end] > lower)


def choose_children(
    candidates: Mapping[bytes, Sequence[int]],
    free_bytes: Mapping[int, int],
    occupied: Sequence[int],
    parent_bytes: int,
    count: int,
) -> list[bytes]:
    """Return `count` range IDs on devices with room and few shards, or [] if there are too few.

    `candidates` maps each possible range ID to its devices. `free_bytes` has the free space of each
    device that responded. `occupied` has a device ID for each replica of the other shards.
    """
    shard_counts = Counter(occupied)
    remaining = dict(free_bytes)
    child_bytes = parent_bytes // count
    chosen: list[bytes] = []
    for _ in range(count):
        costs = [
            (sum((shard_counts[device] + 1) / remaining[device] for device in devices), range_id)
            for range_id, devices in candidates.items()
            # A child has twice the room at which it would be split again for lack of space.
            if range_id not in chosen
            and all(remaining.get(device, 0) > 5 * child_bytes for device in devices)
        ]
        if not costs:
            return []
        chosen.append(min(costs)[1])
        for device in candidates[chosen[-1]]:
            shard_counts[device] += 1
            remaining[device] -= child_bytes
    return chosen
