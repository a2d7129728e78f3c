"""Unified limits of projects: the identity service has them, in the same database, so they are asked where room is taken.

Without a registered limit of the image service only the number of images is limited, which share a database with everything else. What the cloud's own services make counts against none.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from authd.resource import limits
from core.api.context import RequestContext
from core.auth.service_token import PROJECT_ID, is_service
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import quota
from imaged.db import images

TYPE = "image"
OF_PROJECT_MAX = 10_000


async def of_project(db: Connection, project_id: str) -> dict[str, int]:
    """Limits of a project by resource, those of `quota.RESOURCES` that there are; -1 is no limit."""
    found = await limits.of_project(db, TYPE, project_id)
    return {name: found[name] for name in quota.RESOURCES if name in found}


async def check(
    db: Connection, context: RequestContext, owner: str | None, wanted: Mapping[str, int]
) -> None:
    """Let a project have so much more of some resources, or raise Fault 413."""
    if not is_service(context.identity):
        await check_room(db, owner, wanted)


async def check_room(db: Connection, owner: str | None, wanted: Mapping[str, int]) -> None:
    """The same whoever asks, as a job has to. Raises Fault 413."""
    if not owner or owner == PROJECT_ID:
        return
    limited = {quota.COUNT: OF_PROJECT_MAX, **await of_project(db, owner)}
    if limited.keys() & wanted.keys():
        used = quota.usage(await images.owned(db, owner))
        for resource, more in wanted.items():
            quota.check(limited, used, resource, more)


async def check_bytes(db: Connection, row: Row, size: int) -> float:
    """Let an image whose bytes do not count yet have so many; how many it could have now. Raises Fault 413."""
    owner, resource = row["owner"], quota.bytes_of(row["status"])
    limited = await of_project(db, owner) if owner and owner != PROJECT_ID else {}
    if limited.get(resource, -1) < 0:
        return math.inf
    used = quota.usage(await images.owned(db, owner))
    quota.check(limited, used, resource, quota.mib(size))
    return (limited[resource] - used[resource]) * quota.MIB
