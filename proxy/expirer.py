"""Background deletion of expired objects (X-Delete-At).

Reads already treat expired objects as deleted. Expiry updates listings and statistics, and releases
the space. It works on registers, so it needs no object names. Devices report expired registers, and
each is replaced by a tombstone if it is still the expired version.

The same mechanism releases replaced blobs that a proxy has queued (`store.objects.reaper`). It also
finishes container deletions and removes parts without an upload (`store.purge`), and cleans up
after abandoned splits (`store.split`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

from core.errors import PreconditionFailed, RingstackError, Stale, Unavailable
from core.jump_safe_clock import SECOND_US
from objectd import wire
from store import names
from store.cluster import Cluster, Target
from store.cluster_store import ClusterStore
from store.objects.reaper import RETIRED_RANGE
from store.purge import DELETED_RANGE
from store.register.register_types import Register
from store.split.splitter import CLEANUP_RANGE

log = logging.getLogger("ringstack.expirer")

CHECK_S = 5.0
BATCH_MAX = 500
QUERY_TIMEOUT_S = 5.0


async def run_forever(cluster: Cluster, store: ClusterStore, node: str | None = None) -> None:
    """Periodically delete the expired objects that the devices of `node` (default all) report.

    This is idempotent, so the nodes of all replicas of a record may run it.
    """
    while True:
        await asyncio.sleep(CHECK_S * (0.75 + 0.5 * cluster.env.random()))
        early_s = int(await store.reaper.early_s())
        targets, devices = cluster.placement.targets, cluster.epoch.devices
        for target in [targets[device.id] for device in devices if node in {None, device.node}]:
            try:
                now_s = await store.time.now_us() // SECOND_US
                await expire_device(cluster, store, target, now_s)
                if early_s:
                    await expire_device(cluster, store, target, now_s + early_s, early=True)
            except RingstackError as error:
                log.warning("object expiry failed and will be retried: %s", error.message)
            except Exception:  # Nothing would restart this task.
                log.exception("object expiry failed and will be retried")


async def expire_device(
    cluster: Cluster, store: ClusterStore, target: Target, now_s: int, *, early: bool = False
) -> int:
    """Delete the registers that one device reports as expired at `now_s`, and return the count.

    With `early`, process only the queue of replaced blobs (`store.objects.reaper`). When space is
    low, the caller sets `early` and passes a future `now_s` to release those blobs sooner.
    """
    deleted = 0
    # Failing partitions, which are skipped so that they do not delay the others.
    failing_partitions: set[int] = set()
    async for row in _expired_rows(target, now_s):
        partition = cluster.epoch.partition(row.range_id)
        if partition in failing_partitions or (early and row.range_id != RETIRED_RANGE):
            continue
        try:
            deleted += await _expire_fenced(store, row, now_s * SECOND_US)
        except RingstackError as error:
            log.warning(
                "object expiry in partition %d failed and will be retried: %s",
                partition,
                error.message,
            )
            failing_partitions.add(partition)
    return deleted


async def _expired_rows(target: Target, now_s: int) -> AsyncIterator[wire.ExpiredRow]:
    """Yield all expired registers of a device.

    The cursor passes rows that cannot be deleted yet, such as the copies of an unfinished split.
    They would otherwise hide every later row, including that split's own cleanup record.
    """
    cursor = b""
    while True:
        head = wire.encode(wire.ExpiredCall(now_s + 1, BATCH_MAX, cursor))
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                frame = await target.link.request(wire.EXPIRED, target.device, head)
        except TimeoutError:
            raise Unavailable("NoAnswer", "a device did not respond") from None
        if frame.status != wire.OK:
            return
        for row in wire.decode_expired(frame.body):
            yield row
        cursor = bytes(frame.head)
        if not cursor:
            return


async def _expire_fenced(store: ClusterStore, row: wire.ExpiredRow, now_us: int) -> bool:
    """Delete the expired record that a device reported in `row`.

    If the write is rejected as Stale, retry once with the current stage of the record's range
    instead of `row.stage`.
    """
    try:
        return await _expire(store, row, row.stage, now_us)
    except Stale as stale:
        return await _expire(store, row, stale.stage, now_us)


async def _expire(store: ClusterStore, row: wire.ExpiredRow, stage: int, now_us: int) -> bool:
    if stage == wire.RETIRED_STAGE:  # The devices are removing the range.
        return False
    if row.range_id == DELETED_RANGE:
        await store.purge.resume(row.name)
        return True
    if row.range_id == CLEANUP_RANGE:
        await store.splitter.resume_cleanup(row.name)
        return True

    register = Register(row.range_id, row.name, stage)
    try:
        outcome, left = await store.expire(register, now_us)
    except PreconditionFailed:
        return await store.purge.check_part(register, now_us)
    if row.range_id != RETIRED_RANGE:
        store.reaper.retire_replaced(outcome, left)
    elif outcome.new is not None and outcome.certain:
        store.reaper.release(names.decode_object(outcome.before.record))
    return outcome.new is not None
