"""Measurement of an index range and of the free space on its devices."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from core.errors import Unavailable
from objectd import split_wire, wire
from objectd.split_wire import Load
from store.cluster import Cluster, Target
from store.round import Round, preferred_replicas

TIMEOUT_S = 1.0
SIZE_TIMEOUT_S = 5.0
HEDGE_S = 0.5


async def fetch_loads(
    cluster: Cluster, range_id: bytes, targets: Sequence[Target]
) -> dict[int, Load]:
    """Return a range's load on each of the devices that responds in time, by device ID.

    The cluster also learns the sweep generation of those devices.
    """
    head = wire.encode(split_wire.LoadCall(range_id))
    replies = await Round(targets, wire.RANGE_LOAD, lambda _: head, enough=lambda _: False).run(
        timeout_s=TIMEOUT_S
    )
    loads = {
        targets[position].device: split_wire.decode_load(frame.head)
        for position, frame in replies.items()
        if frame.status == wire.OK
    }
    for load in loads.values():
        cluster.observe_generation(load.generation)
    return loads


async def measure_range(cluster: Cluster, range_id: bytes) -> Load | None:
    """Return the largest size and the least free space among a range's replicas.

    Return None if no replica responds.
    """
    targets = cluster.index_replicas(range_id).targets
    loads = (await fetch_loads(cluster, range_id, targets)).values()
    if not loads:
        return None
    return Load(
        max(load.rows for load in loads),
        max(load.record_bytes for load in loads),
        min(load.free_bytes for load in loads),
    )


async def measure_size(cluster: Cluster, range_id: bytes) -> Load:
    """Return the load of the fullest replica in a majority, without waiting for the others.

    Raises:
        Unavailable: No majority responds.
    """
    targets, majority, _ = cluster.index_replicas(range_id)
    head = wire.encode(split_wire.LoadCall(range_id))
    replies = await Round(targets, wire.RANGE_LOAD, lambda _: head, enough=majority.granted).run(
        first=preferred_replicas(targets, majority, 0), hedge_s=HEDGE_S, timeout_s=SIZE_TIMEOUT_S
    )
    if not majority.granted(replies):
        raise Unavailable("NoMajority", "no majority of a shard's replicas reports its size")
    frames = (frame for frame in replies.values() if frame.status == wire.OK)
    return max((split_wire.decode_load(frame.head) for frame in frames), key=attrgetter("rows"))
