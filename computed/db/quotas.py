"""Compute quotas of projects and users."""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import servers
from computed.tables import host as tables
from computed.tables.server_json import EmbeddedFlavor
from core.errors import OverQuota
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import Quota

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
COUNT_MESSAGES = {
    "key_pairs": "Quota exceeded, too many key pairs.",
    "server_groups": "Quota exceeded, too many server groups.",
    "server_group_members": "Quota exceeded, too many servers in group",
}


async def _count_usage(db: Connection, project_id: str, user_id: str) -> dict[str, int]:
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
        "cores": sum(max(flavor["vcpus"] for flavor in flavors) for flavors in server_flavors),
        "ram": sum(max(flavor["ram_mb"] for flavor in flavors) for flavors in server_flavors),
        "server_groups": await rows.count(db, groups, groups.c.project_id == project_id),
    }


def _with_nova_wording(error: OverQuota) -> OverQuota:
    """Return the error with Nova's message in place of the generic one."""
    if error.resource in {"instances", "cores", "ram"}:
        exceeded = [(e.resource, e.requested, e.used, e.limit) for e in (error, *error.others)]
        names, requested, used, limits = (
            ", ".join(map(str, values)) for values in zip(*exceeded, strict=True)
        )
        error.message = (
            f"Quota exceeded for {names}: Requested {requested}, but already used {used} of "
            f"{limits} {names}"
        )
    else:
        default = f"Maximum number of {error.resource.replace('_', ' ')} exceeded"
        error.message = COUNT_MESSAGES.get(error.resource, default)
    error.args = (error.message,)
    return error


QUOTA = Quota(
    tables.project_limits,
    DEFAULTS | LEGACY_DEFAULTS,
    _count_usage,
    tables.class_limits,
    _with_nova_wording,
)
