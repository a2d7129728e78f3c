"""Enforcement of projects' unified limits for images.

The identity service stores the limits in the same database, so they are checked in the transaction
that consumes the quota. Without registered limits, only the number of images is limited, to protect
the shared database. Images created by the cloud's services are exempt.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from authd.resource import limits
from core.api.context import RequestContext
from core.api.fault import Fault
from core.auth.service_token import PROJECT_ID, is_service
from core.errors import OverQuota
from core.sql.database import Connection
from core.sql.quota import check_limits
from imaged import quota
from imaged.db import images
from imaged.tables.image import ImageRow

SERVICE_TYPE = "image"
IMAGES_PER_PROJECT_MAX = 10_000


def over_limit(error: OverQuota) -> Fault:
    """Return the Image API's 413 fault for an exceeded limit."""
    return Fault(
        413,
        f"Project is over its limit for {error.resource}: {error.used} used, {error.requested} "
        f"more requested, limit {error.limit}.",
    )


async def get_project_limits(db: Connection, project_id: str) -> dict[str, int]:
    """Return a project's limits for `quota.RESOURCES`, if set. -1 means unlimited."""
    all_limits = await limits.get_project_limits(db, SERVICE_TYPE, project_id)
    return {name: all_limits[name] for name in quota.RESOURCES if name in all_limits}


async def check(
    db: Connection, context: RequestContext, owner: str | None, requested: Mapping[str, int]
) -> None:
    """Raise Fault 413 if the additional usage exceeds a quota. Services are exempt."""
    if not is_service(context.identity):
        await check_quota(db, owner, requested)


async def check_quota(db: Connection, owner: str | None, requested: Mapping[str, int]) -> None:
    """Raise Fault 413 if the additional usage exceeds a quota, for any caller.

    Jobs use this because they have no request context.
    """
    if not owner or owner == PROJECT_ID:
        return
    project_limits = {quota.COUNT: IMAGES_PER_PROJECT_MAX, **await get_project_limits(db, owner)}
    if project_limits.keys() & requested.keys():
        used = quota.usage(await images.list_sizes(db, owner))
        check_limits(project_limits, used, requested, over_limit)


async def check_bytes(db: Connection, row: ImageRow, size: int) -> float:
    """Raise Fault 413 if `size` more bytes would exceed the quota of the image's owner.

    Returns:
        The bytes left in the quota before `size` is added, or infinity if there is no limit.
    """
    owner, resource = row["owner"] or "", quota.quota_resource_for(row["status"])
    project_limits = await get_project_limits(db, owner) if owner and owner != PROJECT_ID else {}
    if project_limits.get(resource, -1) < 0:
        return math.inf
    used = quota.usage(await images.list_sizes(db, owner))
    check_limits(project_limits, used, {resource: quota.mib(size)}, over_limit)
    return (project_limits[resource] - used[resource]) * quota.MIB
