"""Client that moves objects and versions between storage policies during use.

The moves must be invisible to other clients.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

from core.errors import RingstackError
from sim import versioning_clients
from sim.cluster import SimCluster
from sim.workload import ACCOUNT, OPERATION_TIMEOUT_S
from store.cluster_store import ClusterStore
from store.record import STORAGE_CLASS, ListQuery, ObjectName

MOVES = 60


class Mover:
    """Client that moves random objects, or random versions of versioned objects."""

    def __init__(self, cluster: SimCluster, keys: list[ObjectName], *, kept: bool) -> None:
        self._cluster = cluster
        self._keys = [*keys, *(versioning_clients.KEYS * 2 if kept else ())]
        self._rng = cluster.fork_rng()

    async def run(self) -> None:
        """Perform moves sequentially. The proxy may crash during any of them."""
        for _ in range(MOVES):
            await asyncio.sleep(self._rng.random() * 0.03)
            proxies = [proxy for proxy in self._cluster.proxies if proxy.store is not None]
            if not proxies:
                continue
            proxy = self._rng.choice(proxies)
            assert proxy.store is not None
            move = self._move(proxy.store, self._rng.choice(self._keys))
            await self._run_on(proxy.name, move)

    async def _run_on(self, name: str, move: Coroutine[Any, Any, None]) -> None:
        task = self._cluster.loop.run_as(
            name, lambda: asyncio.ensure_future(asyncio.wait_for(move, OPERATION_TIMEOUT_S))
        )
        await asyncio.wait([task])
        if task.cancelled():
            return
        with contextlib.suppress(RingstackError, TimeoutError):
            task.result()

    async def _move(self, store: ClusterStore, key: ObjectName) -> None:
        policy = self._rng.choice(self._cluster.epoch.policies).name
        version_id = None
        if key.container == versioning_clients.CONTAINER:
            page = await store.list_versions(
                ACCOUNT, versioning_clients.CONTAINER, ListQuery(prefix=key.name)
            )
            version_ids = [row.summary.version_id for row in page.rows if row.summary is not None]
            version_id = self._rng.choice(version_ids) if version_ids else None
        change = {STORAGE_CLASS: policy}
        await store.move_object(key, policy, change, version_id=version_id)
