"""Orphan checks of version pages, which race with the mutations that write those pages."""

from __future__ import annotations

import asyncio
import contextlib

from core.errors import RingstackError
from sim.cluster import SimCluster
from sim.versioning_clients import CONTAINER, OPERATIONS
from sim.workload import ACCOUNT, OPERATION_TIMEOUT_S
from store.cluster_store import ClusterStore
from store.record import VERSIONS, ListQuery

PAGE_ENTRIES = 2
CHECKS = 8 * OPERATIONS
FAR_FUTURE_US = 1 << 62


async def check_pages(store: ClusterStore, account: str, container: str) -> None:
    """Check every page of a container as the expirer does, regardless of the page's age."""
    handle = await store._containers.cached(account, container)
    for row in (await store.list_objects(account, container, ListQuery(), space=VERSIONS)).rows:
        if "\0" not in row.name:  # Only its age protects a new overflow record.
            register = handle.register(row.name.encode(), VERSIONS)
            await store.purge.check_part(register, FAR_FUTURE_US)


async def run_page_checks(cluster: SimCluster) -> None:
    """Check the pages of the versioned container repeatedly, in processes that may crash."""
    rng = cluster.fork_rng()

    async def check(store: ClusterStore) -> None:
        with contextlib.suppress(RingstackError, TimeoutError):
            await asyncio.wait_for(check_pages(store, ACCOUNT, CONTAINER), OPERATION_TIMEOUT_S)

    for _ in range(CHECKS):
        await asyncio.sleep(rng.random() * 0.03)
        proxy = rng.choice(cluster.proxies)
        if proxy.store is not None:
            work = check(proxy.store)
            task = cluster.loop.run_as(
                proxy.name,
                lambda work=work: asyncio.ensure_future(work),  # type: ignore[misc]
            )
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()
