"""Status reports from the devices of a cluster."""

from __future__ import annotations

import asyncio

from objectd import wire
from store.cluster import Cluster, Target

TIMEOUT_S = 2.0


async def statuses_of(cluster: Cluster) -> list[wire.DeviceStatus]:
    """Return the status of every device that responds promptly, in any order."""
    by_process = await asyncio.gather(*map(_fetch_statuses, cluster.placement.processes))
    return [status for statuses in by_process for status in statuses]


async def _fetch_statuses(target: Target) -> list[wire.DeviceStatus]:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            frame = await target.link.request(wire.STATUS, target.device, b"")
    except TimeoutError:
        return []
    return wire.decode_status(frame.body) if frame.status == wire.OK else []
