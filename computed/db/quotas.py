"""Compute quotas of projects and users.

A quota is checked in the same transaction that consumes it.
"""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import servers
from computed.tables import flavor as flavors
from computed.tables import host as tables
from computed.tables.server_json import EmbeddedFlavor
from core.api.fault import Fault
from core.sql import rows
from core.sql.database import Connection

DEFAULTS = {
    "instances": 10,
    "cores": 20,
    "ram": 50 * 1024,
    "metadata_items": 128,
    "injected_files": 5,
    "injected_file_content_bytes": 10 * 1024,
    "injected_file_path_bytes": 255,
    "key_pairs": 100,
    "server_groups": 10,
    "server_group_members": 10,
}
LEGACY_DEFAULTS = dict.fromkeys(
    ("fixed_ips", "floating_ips", "security_groups", "security_group_rules", "networks"), -1
)
COUNTED = ("instances", "cores", "ram")
DEFAULT_CLASS = "default"
TABLE, CLASSES = tables.quota, tables.quota_class


async def defaults(db: Connection, name: str = DEFAULT_CLASS) -> dict[str, int]:
    """Return the limits of a quota class, which apply to projects without their own."""
    class_rows = await rows.filter_in(db, CLASSES, "name", [name])
    overrides = {row["resource"]: row["hard_limit"] for row in class_rows}
    return {key: overrides.get(key, value) for key, value in (DEFAULTS | LEGACY_DEFAULTS).items()}


async def get_limits(db: Connection, project_id: str, user_id: str = "") -> dict[str, int]:
    """Return the effective limits of a project, or of a user within it."""
    limits = await defaults(db)
    conditions = (TABLE.c.project_id == project_id, TABLE.c.user_id.in_(["", user_id]))
    override_rows = await rows.fetch_all(
        db, sa.select(TABLE).where(*conditions).order_by(TABLE.c.user_id)
    )
    for row in override_rows:
        limits[row["resource"]] = row["hard_limit"]
    return limits


async def get_usage(db: Connection, project_id: str, user_id: str = "") -> dict[str, int]:
    """Return the usage of a project, or of a user within it.

    A resized server counts with the larger flavor until the resize is confirmed or reverted.
    """
    table, jobs = servers.TABLE, servers.JOBS.table
    where = [table.c.project_id == project_id, table.c.deleted_us == 0]
    if user_id:
        where.append(table.c.user_id == user_id)
    resize = (jobs.c.subject_id == table.c.id) & (jobs.c.kind == "server.resize")
    sizes = sa.select(table.c.flavor, table.c.old_flavor, jobs.c.parameters)
    server_rows = await rows.fetch_tuples(
        db, sizes.select_from(table.outerjoin(jobs, resize)).where(*where)
    )
    # Each server has its current flavor, and possibly an old or a pending one.
    server_flavors: list[list[EmbeddedFlavor]] = [
        [flavor for flavor in (current, old, (job or {}).get("flavor")) if flavor]
        for current, old, job in server_rows
    ]
    groups = tables.server_group
    return {
        "instances": len(server_rows),
        "cores": sum(max(flavor["vcpus"] for flavor in held) for held in server_flavors),
        "ram": sum(max(flavor["ram_mb"] for flavor in held) for held in server_flavors),
        "server_groups": await rows.count(db, groups, groups.c.project_id == project_id),
    }


async def count_keypairs(db: Connection, user_id: str) -> int:
    """Return the number of key pairs that a user has."""
    return await rows.count(db, flavors.keypair, flavors.keypair.c.user_id == user_id)


async def _quota_scopes(db: Connection, project_id: str, user_id: str) -> tuple[str, ...]:
    """Return the user IDs whose quotas apply to a request, where "" means the whole project.

    The result is `("", user_id)` if the user has a per-user quota in the project, and `("",)` if
    not.
    """
    has_user_quota = await rows.count(
        db, TABLE, TABLE.c.project_id == project_id, TABLE.c.user_id == user_id
    )
    return ("", user_id) if has_user_quota else ("",)


async def servers_within_quota(
    db: Connection, project_id: str, user_id: str, per_server: dict[str, int], max_count: int
) -> int:
    """Return how many new servers, from 0 to `max_count`, fit the project and user quotas.

    `per_server` maps each quota name to the amount that one server uses.
    """
    count = max_count
    for scope_user_id in await _quota_scopes(db, project_id, user_id):
        limits = await get_limits(db, project_id, scope_user_id)
        used = await get_usage(db, project_id, scope_user_id)
        for name, amount in per_server.items():
            if limits[name] >= 0 and amount > 0:
                count = min(count, (limits[name] - used[name]) // amount)
    return max(count, 0)


async def check(db: Connection, project_id: str, user_id: str, requested: dict[str, int]) -> None:
    """Raise Fault 403 if the requested amounts would exceed a quota.

    The project's quota is always checked, and the user's if one is set in that project.
    """
    for scope_user_id in await _quota_scopes(db, project_id, user_id):
        limits = await get_limits(db, project_id, scope_user_id)
        used = await get_usage(db, project_id, scope_user_id)
        exceeded = [
            name
            for name, amount in requested.items()
            if 0 <= limits[name] < used[name] + amount and amount > 0
        ]
        if exceeded:
            requested_text = ", ".join(str(requested[name]) for name in exceeded)
            used_text = ", ".join(str(used[name]) for name in exceeded)
            limits_text = ", ".join(str(limits[name]) for name in exceeded)
            raise Fault(
                403,
                f"Quota exceeded for {', '.join(exceeded)}: Requested {requested_text}, but "
                f"already used {used_text} of {limits_text} {', '.join(exceeded)}",
            )


async def check_per_server_limit(db: Connection, project_id: str, name: str, count: int) -> None:
    """Raise Fault 403 if `count` exceeds the per-server quota `name`."""
    limit = (await get_limits(db, project_id))[name]
    if 0 <= limit < count:
        raise Fault(403, f"Maximum number of {name.replace('_', ' ')} exceeded")
