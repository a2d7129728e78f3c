"""The garbage collection loops, which run at a bounded rate.

Tombstones are reclaimed every ten minutes. Unreferenced blobs are collected once a day, and
continuously while a device is nearly full.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from core.errors import RingstackError
from ring.epoch import Epoch
from store.capacity import CACHE_S, LOW_SPACE_DELAY_S, Capacity, announce_low_space
from store.cluster import Cluster
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep, SweepResult
from store.sweep.tombstones import TombstoneSweep

log = logging.getLogger("ringstack.sweep")

TOMBSTONES_EVERY_S = 600.0
# Interval for checking whether a sweep is due or a postponed one can resume.
CHECK_EVERY_S = 600.0
# An upload that takes longer may be rejected at its commit.
SWEEP_EVERY_US = 24 * 3600 * 1_000_000
URGENT_PAUSE_FACTOR = 3  # Urgent passes spend at most a quarter of the time scanning records.
RATE_BYTES_S = 8 * 1024 * 1024


async def run_forever(cluster: Cluster, is_sweeper: Callable[[], bool]) -> None:
    """Run tombstone reclamation and blob garbage collection until cancelled.

    Passes run only while `is_sweeper` returns True. One node is enough, and passes on two nodes
    would only postpone each other.
    """
    loops = (_tombstone_loop, _orphan_loop, _low_space_loop)
    await asyncio.gather(*(loop(cluster, is_sweeper) for loop in loops))


def sweeping_node(epoch: Epoch, is_reachable: Callable[[str], bool]) -> str | None:
    """Return the node of the ring's first device among the reachable nodes, or None."""
    return next((device.node for device in epoch.devices if is_reachable(device.node)), None)


async def _low_space_loop(cluster: Cluster, is_sweeper: Callable[[], bool]) -> None:
    while True:
        await asyncio.sleep(CACHE_S)
        if is_sweeper():
            await announce_low_space(cluster)


async def _tombstone_loop(cluster: Cluster, is_sweeper: Callable[[], bool]) -> None:
    sweep = TombstoneSweep(cluster, Throttle(RATE_BYTES_S))
    while True:
        await asyncio.sleep(TOMBSTONES_EVERY_S * (0.75 + 0.5 * cluster.env.random()))
        if not is_sweeper():
            continue
        result = await sweep.run_pass()
        if result.names:
            log.info("%d tombstones were reclaimed", result.names)


async def _orphan_loop(cluster: Cluster, is_sweeper: Callable[[], bool]) -> None:
    sweep, capacity = OrphanSweep(cluster, Throttle(RATE_BYTES_S)), Capacity(cluster)
    loop = asyncio.get_running_loop()
    next_check_s = loop.time() + CHECK_EVERY_S * (0.75 + 0.5 * cluster.env.random())
    while True:
        await asyncio.sleep(CACHE_S)
        if not is_sweeper():
            continue
        if await capacity.low_duration_s() is not None:
            await _collect_urgently(sweep, capacity)
        if loop.time() < next_check_s:
            continue
        next_check_s = loop.time() + CHECK_EVERY_S * (0.75 + 0.5 * cluster.env.random())
        try:
            if await sweep.is_due(SWEEP_EVERY_US):
                _log_pass(await sweep.run_pass())
        except RingstackError as error:
            log.debug("the sweep could not run: %s", error.message)


async def _collect_urgently(sweep: OrphanSweep, capacity: Capacity) -> None:
    """Run one pass while a device is nearly full, then pause in proportion to its duration.

    Only a pass can free blobs that a copy has shared, or that a killed proxy had queued for
    deletion. Running uploads and downloads use blobs that no record references. Proxies touch those
    blobs while space is low, so the pass first waits for every proxy to do so.
    """
    loop = asyncio.get_running_loop()
    scan_start_s: float | None = None

    async def wait_for_transfers() -> bool:
        nonlocal scan_start_s
        deadline_s = loop.time() + LOW_SPACE_DELAY_S
        while loop.time() < deadline_s:
            await asyncio.sleep(CACHE_S)
            if await capacity.low_duration_s() is None:
                return False
        scan_start_s = loop.time()
        return True

    result = await sweep.run_pass(wait_for_transfers)
    if result.dropped:
        _log_pass(result)
    if scan_start_s is None:
        await asyncio.sleep(LOW_SPACE_DELAY_S)
    else:
        await asyncio.sleep(URGENT_PAUSE_FACTOR * (loop.time() - scan_start_s))


def _log_pass(result: SweepResult) -> None:
    log.info(
        "sweep %d: %d old blobs checked, %d dropped%s",
        *(result.generation, result.scanned, result.dropped),
        f"; postponed: {result.problem}" if result.problem else "",
    )
