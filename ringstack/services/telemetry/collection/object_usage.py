"""Measurement of a project's usage of the object store."""

from __future__ import annotations

from core.aws.principal import ACCOUNT_PREFIX
from ringstack.services.telemetry.service import BUCKETS_MAX, Account
from store.contract import Store
from store.record import ListQuery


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


async def list_bucket_names(store: Store, project_id: str) -> frozenset[str]:
    """Return the names of the buckets that are measured individually, or raise Unavailable."""
    query = ListQuery(limit=BUCKETS_MAX)
    page = await store.list_container_records(ACCOUNT_PREFIX + project_id, query)
    return frozenset(page.records)
