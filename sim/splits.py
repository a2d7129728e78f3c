"""Clients that make the simulated containers split and merge, and the checks that follow.

With `LIMITS`, a shard splits at a few rows. The growth clients add names next to the contended
ones and delete them again. The shards of those names therefore split and merge repeatedly while the
other clients use them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Sequence

from core.errors import NotFound, RingstackError, Unavailable
from objectd import wire
from sim import history as h
from sim.cluster import SimCluster
from sim.history import History
from sim.workload import ACCOUNT, OPERATION_TIMEOUT_S, InvariantViolation, draft_of, iter_chunks
from store import shards
from store.cluster_store import ClusterStore
from store.record import ListQuery, ObjectName
from store.shards import ShardLimits
from store.split.splitter import CLEANUP_RANGE

LIMITS = ShardLimits(rows=2, inline_bytes=2000, lease_s=3.0, settle_s=0.1)
WAVES = 2
NAMES = 5  # Per wave and client.
PAUSE_S = 0.3
CLEANUP_RATE = 0.2


async def grow(
    cluster: SimCluster, history: History, neighbors: Sequence[ObjectName], added: list[ObjectName]
) -> None:
    """Add and delete waves of names that sort directly after `neighbors`; record them in `added`.

    The client sometimes also cleans up all unfinished splits, however recent. That is the behaviour
    of an expirer whose clock is far ahead.
    """
    rng, loop = cluster.fork_rng(), cluster.loop
    for wave in range(WAVES):
        keys = [
            neighbor._replace(name=f"{neighbor.name}-{WAVES - wave}{NAMES - number}")
            for number, neighbor in enumerate(rng.choices(neighbors, k=NAMES))
        ]
        added += keys
        deleted = rng.sample(keys, NAMES - 1)  # One name of each wave must survive the merges.
        for kind, key in [*((h.PUT, key) for key in keys), *((h.DELETE, key) for key in deleted)]:
            await asyncio.sleep(rng.random() * PAUSE_S)
            proxies = [proxy for proxy in cluster.proxies if proxy.store is not None]
            if not proxies:
                continue
            proxy = rng.choice(proxies)
            assert proxy.store is not None
            work = _write(proxy.store, history, kind, key, cleans_up=rng.random() < CLEANUP_RATE)
            limited = asyncio.wait_for(work, OPERATION_TIMEOUT_S)
            await asyncio.wait([loop.run_as(proxy.name, lambda: asyncio.ensure_future(limited))])  # noqa: B023


async def _write(
    store: ClusterStore, history: History, kind: str, key: ObjectName, *, cleans_up: bool
) -> None:
    loop, body = asyncio.get_running_loop(), key.name.encode()
    operation = history.call("growth", kind, "/".join(key[1:3]), loop.time())
    with contextlib.suppress(RingstackError, TimeoutError):
        try:
            if kind == h.PUT:
                operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
                await store.put_object(key, iter_chunks(body), draft_of)
            else:
                await store.delete_object(key)
        except NotFound:
            operation.finish(loop.time(), h.REFUSED)
            return
        operation.finish(loop.time(), h.OK)
        if cleans_up:
            await clean_up(store)


async def clean_up(store: ClusterStore) -> None:
    """Clean up after every unfinished split, as the expirer eventually does."""
    page = await store.ranges.page(CLEANUP_RANGE, 0, ListQuery(), object)
    for row in page.rows:
        await store.splitter.resume_cleanup(row.name.encode())


async def verify_no_copies(
    cluster: SimCluster, containers: Sequence[str], keys: Sequence[ObjectName], log: list[str]
) -> None:
    """Check that each of `keys` is stored only in its shard, and log the number of shards.

    Raises:
        Unavailable: A split is unfinished, or a retired range still has rows.
        InvariantViolation: A shard holds a name that it does not cover.
    """
    store = cluster.proxies[0].store
    assert store is not None
    await clean_up(store)
    await cluster.proxies[0].repair()  # Repair passes the fence of a retired range on.
    maps = {name: shards.shards_of(await store.get_container(ACCOUNT, name)) for name in containers}
    in_use = {shard.range_id for shard_map in maps.values() for shard in shard_map}
    for member in cluster.newest.devices:
        device = cluster.nodes[member.id].device()
        for range_id in device.ranges():
            stats = device.stats(range_id)
            is_copy = range_id not in in_use and any(
                device.register(range_id, key.name.encode()) for key in keys
            )
            if is_copy or (stats.stage == wire.RETIRED_STAGE and stats.stored_count):
                raise Unavailable("Unretired", f"{member.name} holds a copy in {range_id.hex()}")
    for container, shard_map in maps.items():
        # An abandoned split leaves its parent fenced until a client's request raises the stage.
        await store.list_objects(ACCOUNT, container, ListQuery())
        stage = (await store.get_container(ACCOUNT, container)).stage
        for position, shard in enumerate(shard_map):
            for row in (await store.ranges.page(shard.range_id, stage, ListQuery(), object)).rows:
                if shards.shard_index(shard_map, row.name.encode()) != position:
                    raise InvariantViolation(f"sharded: {row.name} is in the wrong shard")
    log.append(f"the containers ended with {len(in_use)} shards")
