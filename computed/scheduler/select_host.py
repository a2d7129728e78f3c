"""Host selection and resource claims for a server, in the caller's transaction."""

from __future__ import annotations

import sqlalchemy as sa

from computed.bare_metal import is_bare_metal
from computed.db import claims, hosts, live_migrations, servers
from computed.scheduler import filters
from computed.scheduler.filters import HostView, Inventory, RequestSpec, SchedulingResult
from computed.service import DEFAULT_ZONE, Service
from computed.tables import host as host_tables
from computed.tables import provider as provider_tables
from computed.tables import server as tables
from computed.tables.server import SchedulingResultRow, ServerRow
from core.sql import rows
from core.sql.database import Connection


async def build_request_spec(
    db: Connection, server: ServerRow, *, host: str = "", excluded: frozenset[str] = frozenset()
) -> RequestSpec:
    """Return a server's scheduling requirements, including hints and group policy."""
    flavor, properties = server["flavor"], server["image"].get("properties", {})
    requirements = filters.parse_requirements(flavor["extra_specs"], properties)
    spec = requirements._replace(
        resources=filters.resources_of(flavor, local_disk=bool(server["image_id"])),
        zone=server["pinned_zone"] or "",
        host=host,
        excluded=excluded,
    )
    spec = spec._replace(
        same_host=await _hinted_hosts(db, server, server["hints"].get("same_host")),
        different_host=await _hinted_hosts(db, server, server["hints"].get("different_host")),
    )
    return await _with_group(db, server, spec)


async def _hinted_hosts(
    db: Connection, server: ServerRow, hint: str | list[str] | None
) -> frozenset[str]:
    """Return the hosts of the servers whose IDs are in a scheduler hint."""
    if not hint:
        return frozenset()
    # Ignore other projects' servers, so that a user cannot choose to share a host with another
    # tenant.
    table, ids = servers.TABLE, [hint] if isinstance(hint, str) else hint
    where = (table.c.id.in_(ids), table.c.project_id == server["project_id"])
    host_names = await rows.fetch_values(db, sa.select(table.c.host).where(*where))
    return frozenset(name for name in host_names if name)


async def _with_group(db: Connection, server: ServerRow, spec: RequestSpec) -> RequestSpec:
    group_id = server["group_id"]
    group = await rows.by_id(db, host_tables.server_group, group_id) if group_id else None
    if group is None:
        return spec
    table = servers.TABLE
    conditions = (
        table.c.group_id == group["id"],
        table.c.deleted_us == 0,
        table.c.id != server["id"],
    )
    members_by_host: dict[str, int] = {}
    # A member that is being live-migrated may end on either host.
    migrations = host_tables.migration
    targets = (
        sa.select(migrations.c.target)
        .join(table, table.c.id == migrations.c.server_id)
        .where(*conditions, live_migrations.IN_PROGRESS, migrations.c.target != table.c.host)
    )
    current_hosts = await rows.fetch_values(db, sa.select(table.c.host).where(*conditions))
    for host in (*current_hosts, *await rows.fetch_values(db, targets)):
        if host:
            members_by_host[host] = members_by_host.get(host, 0) + 1
    max_per_host = group["rules"].get("max_server_per_host", 1)
    return spec._replace(
        policy=group["policy"], group_hosts=members_by_host, group_max_per_host=max_per_host
    )


async def _choose(db: Connection, views: list[HostView], spec: RequestSpec) -> SchedulingResult:
    """Choose among hosts or nodes, after adding their inventories of custom resource classes."""
    if classes := filters.custom_classes(spec):
        custom: dict[str, dict[str, Inventory]] = {}
        for row in await rows.filter_in(db, provider_tables.inventory, "resource_class", classes):
            custom.setdefault(row["provider_id"], {})[row["resource_class"]] = Inventory(
                row["total"], row["used"], row["reserved"], row["allocation_ratio"], row["max_unit"]
            )
        views = [
            view._replace(inventories={**view.inventories, **custom.get(view.id, {})})
            for view in views
        ]
    return filters.choose_host(views, spec)


async def _choose_node(
    db: Connection, service: Service, project_id: str, spec: RequestSpec
) -> SchedulingResult:
    resource_class = filters.custom_classes(spec)[0]
    if extra_classes := sorted(spec.resources.keys() - {resource_class}):
        reason = f"the flavor must set resources:{extra_classes[0]}=0"
    elif not service.bare_metal:
        reason = "the service is disabled"
    elif nodes := await service.bare_metal[0].candidates(db, project_id, resource_class):
        views = [
            HostView(
                node.id, node.id, DEFAULT_ZONE, True, not node.obstacle, {}, node.traits
            )._replace(hypervisor_type="ironic", disabled_reason=node.obstacle)
            for node in nodes
        ]
        return await _choose(db, views, spec)
    else:
        reason = f"no node has the resource class {resource_class}"
    return SchedulingResult(None, (("bare metal", "room", reason),))


async def select_and_claim(
    db: Connection, service: Service, server: ServerRow, spec: RequestSpec
) -> SchedulingResult:
    """Select a host, claim the server's resources on it and store the result."""
    if is_bare_metal(server["flavor"]):
        result = await _choose_node(db, service, server["project_id"], spec)
    else:
        result = await _choose(db, await hosts.load_host_views(db, service, spec), spec)
    await record_result(db, service, server["id"], result)
    if result.host is not None:
        owner: claims.Owner = {"project_id": server["project_id"], "user_id": server["user_id"]}
        amounts = {result.host.id: dict(spec.resources)}
        await claims.set_allocations(
            db, service, server["id"], amounts, owner={**owner, "kind": "INSTANCE"}
        )
    return result


STORED_REASONS_MAX = 200


async def record_result(
    db: Connection, service: Service, server_id: str, result: SchedulingResult
) -> None:
    """Store the scheduler's result and reasons for a server."""
    table = tables.scheduling_result
    await rows.delete(db, table, table.c.id == server_id)
    rejections = [reason for reason in result.reasons if reason[1] != "weight"]
    weights = [reason for reason in result.reasons if reason[1] == "weight"]
    row: SchedulingResultRow = {
        "id": server_id,
        "reasons": [list(reason) for reason in (weights + rejections)[:STORED_REASONS_MAX]],
        "host": result.host.name if result.host else None,
        "created_us": service.now_us(),
    }
    await rows.insert(db, table, row)


async def get_result(db: Connection, server_id: str) -> SchedulingResultRow | None:
    """Return the latest scheduling result for a server, if any."""
    return await rows.by_id(db, tables.scheduling_result, server_id)
