"""Deletes objects whose time has come (X-Delete-At).

Reads already treat them as gone; this makes listings and statistics agree and gives their space back. It
works on registers, so it needs no names: devices tell what has expired, and each is replaced by a
tombstone on the condition that it is still the expired version. So it also ends the waiting of replaced blobs that a
proxy has written down (`store.reaper`), finishes the deletion of containers and removes parts without an upload (`store.purge`).
"""

from __future__ import annotations

import asyncio
import logging

from core.errors import PreconditionFailed, RingstackError, Stale, Unavailable
from core.jump_safe_clock import SECOND_US
from objectd import wire
from store import names
from store.cluster import Cluster, Target
from store.cluster_store import ClusterStore
from store.purge import DELETED_RANGE
from store.reaper import RETIRED_RANGE
from store.registers import Register

log = logging.getLogger("ringstack.expirer")

CHECK_S = 5.0
BATCH_MAX = 500
ASK_TIMEOUT_S = 5.0


async def run_for_ever(cluster: Cluster, store: ClusterStore) -> None:
    """Look for expired objects now and then. Every proxy may do so: the work is idempotent."""
    while True:
        await asyncio.sleep(CHECK_S * (0.75 + 0.5 * cluster.env.random()))
        early_s = int(await store.reaper.early_s())
        for target in cluster.targets:
            try:
                now_s = await store.time.now_us() // SECOND_US
                while await expire_device(cluster, store, target, now_s) == BATCH_MAX:
                    pass
                if early_s:
                    await expire_device(cluster, store, target, now_s + early_s, early=True)
            except RingstackError as error:
                log.warning("expiry will be tried again: %s", error.message)
            except Exception:  # nobody would begin it again
                log.exception("expiry will be tried again")


async def expire_device(
    cluster: Cluster, store: ClusterStore, target: Target, now_s: int, *, early: bool = False
) -> int:
    """Delete what one device knows to be expired; returns how many were deleted.

    `early`: only replaced blobs, some of which go before their time.
    """
    head = wire.encode(wire.ExpiredCall(now_s + 1, BATCH_MAX))
    try:
        async with asyncio.timeout(ASK_TIMEOUT_S):
            frame = await target.link.ask(wire.EXPIRED, target.device, head)
    except TimeoutError:
        raise Unavailable("NoAnswer", "a device does not answer") from None
    if frame.status != wire.OK:
        return 0
    deleted = 0
    stuck: set[int] = set()  # partitions, of which others are not kept waiting
    for row in wire.decode_expired(frame.body):
        partition = cluster.epoch.partition(row.range_id)
        if partition in stuck or (early and row.range_id != RETIRED_RANGE):
            continue
        try:
            deleted += await _expire_fenced(store, row, now_s * SECOND_US)
        except RingstackError as error:
            log.warning("expiry in partition %d will be tried again: %s", partition, error.message)
            stuck.add(partition)
    return deleted


async def _expire_fenced(store: ClusterStore, row: wire.ExpiredRow, now_us: int) -> bool:
    """A device that has missed a fence tells an older stage than the others know."""
    try:
        return await _expire(store, row, row.stage, now_us)
    except Stale as stale:
        return await _expire(store, row, stale.stage, now_us)


async def _expire(store: ClusterStore, row: wire.ExpiredRow, stage: int, now_us: int) -> bool:
    if row.range_id == DELETED_RANGE:
        await store.purge.go_on(row.name)
        return True

    register = Register(row.range_id, row.name, stage)
    try:
        outcome, left = await store.expire(register, now_us)
    except PreconditionFailed:
        return await store.purge.see_to_part(register, now_us)
    if row.range_id != RETIRED_RANGE:
        store.reaper.replaced(outcome, left)
    elif outcome.new is not None and outcome.certain:
        store.reaper.release(names.decode_object(outcome.before.record))
    return outcome.new is not None
