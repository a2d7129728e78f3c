"""Operations on the store of a simulated cluster, and counts of its contents."""

from __future__ import annotations

from core.errors import RingstackError
from core.limits import STRIPE_BYTES
from proxy import expirer
from store import shards
from store.cluster_store import ClusterStore
from tests.unit.store.cloud import A, C, Cloud, now_s

BODY = bytes(2 * STRIPE_BYTES)


async def result_or_error(operation) -> object:
    """Await an operation and return its result or its RingstackError."""
    try:
        return await operation
    except RingstackError as error:
        return error


def piece_count(cloud: Cloud) -> int:
    """Count the pieces on all devices."""
    return sum(node.device().blob_count for node in cloud.cluster.nodes)


def store_with_real_delays(cloud: Cloud, proxy: int) -> ClusterStore:
    """Return a store with the production reap delays."""
    links = cloud.cluster.proxies[proxy]._links
    assert links is not None
    return ClusterStore(links)


async def expire(cloud: Cloud, later_s: int = 0) -> None:
    links = cloud.cluster.proxies[0]._links
    assert links is not None
    for target in links.targets:
        await expirer.expire_device(links, cloud.store, target, now_s(cloud) + later_s)


async def shard_count(cloud: Cloud) -> int:
    return len(shards.shards_of(await cloud.store.get_container(A, C)))
