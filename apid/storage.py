"""The API process's object cluster client and volumes, shared by all services."""

from __future__ import annotations

from core.env import Env
from core.installation import Installation
from meterd.service import BUCKETS_MAX, Account
from proxy.access.principal import ACCOUNT_PREFIX
from store.cluster_store import ClusterStore
from store.connect import connect
from store.contract import Store
from store.record import ListQuery
from volume.contract import Volumes
from volume.manager import volumes_on


async def get_account_usage(store: Store, project_id: str) -> Account:
    """Return a project's bucket count, object count and bytes used, with per-bucket figures.

    One bucket listing is enough unless the project has more than `BUCKETS_MAX` buckets. The totals
    then come from a second request, and the per-bucket figures are incomplete.

    Raises:
        Unavailable: The store does not respond.
    """
    account = ACCOUNT_PREFIX + project_id
    page = await store.list_containers(account, ListQuery(limit=BUCKETS_MAX))
    buckets = {name: (stats.object_count, stats.bytes_used) for name, stats in page.rows if stats}
    if page.truncated:
        totals = await store.get_account(account)
        return Account(totals.container_count, totals.object_count, totals.bytes_used, buckets)
    objects, size = (sum(usage[at] for usage in buckets.values()) for at in (0, 1))
    return Account(len(buckets), objects, size, buckets)


class Storage:
    """The API process's connection to the storage cluster.

    It provides the object store client and the volume engine, which share that connection.
    """

    def __init__(self, installation: Installation, env: Env) -> None:
        self.cluster = connect(installation, env)
        self._store = ClusterStore(self.cluster)
        self._volumes = volumes_on(env, self._store, installation.volume_keys)

    def volumes_of(self, service: str) -> Volumes:
        """Return the volume engine interface that manages the named service's volumes."""
        return self._volumes.for_service(service)

    async def account_of(self, project_id: str) -> Account:
        """Return a project's object usage.

        Raises:
            Unavailable: The store does not respond.
        """
        return await get_account_usage(self._store, project_id)

    def close(self) -> None:
        """Close the cluster connections."""
        self.cluster.close()
