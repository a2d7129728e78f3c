"""The object cluster as the API process uses it: one client, and the volumes on it, for all services that keep data."""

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


async def account_in(store: Store, project_id: str) -> Account:
    """What a project keeps in a store; mostly one listing tells it all. Raises Unavailable."""
    account = ACCOUNT_PREFIX + project_id
    page = await store.list_containers(account, ListQuery(limit=BUCKETS_MAX))
    buckets = {name: (one.object_count, one.bytes_used) for name, one in page.rows if one}
    if page.truncated:
        found = await store.get_account(account)
        return Account(found.container_count, found.object_count, found.bytes_used, buckets)
    objects, size = (sum(one[at] for one in buckets.values()) for at in (0, 1))
    return Account(len(buckets), objects, size, buckets)


class Storage:
    """Links that come up by themselves, and what is built on them."""

    def __init__(self, installation: Installation, env: Env) -> None:
        self.cluster = connect(installation, env)
        self._store = ClusterStore(self.cluster)
        self._volumes = volumes_on(env, self._store, installation.volume_keys)

    def volumes_of(self, service: str) -> Volumes:
        """The volumes that a service keeps."""
        return self._volumes.for_service(service)

    async def account_of(self, project_id: str) -> Account:
        """What a project keeps as objects. Raises Unavailable."""
        return await account_in(self._store, project_id)

    def close(self) -> None:
        """Let go of the links."""
        self.cluster.close()
