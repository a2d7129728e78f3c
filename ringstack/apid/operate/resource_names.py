"""Lookup of the names of the resources that audit events mention by ID."""

from __future__ import annotations

import importlib
from collections.abc import Collection
from typing import NamedTuple

import sqlalchemy as sa

from core.api.in_process_client import InProcessClient
from core.sql import rows
from core.sql.database import Database
from ringstack.apid.operate.activity_text import Reference


class Source(NamedTuple):
    """A table with names. It is imported on first use, because its service may be disabled.

    Attributes:
        api: The prefix of the service's API.
        table: The module and the variable that hold the table.
        owner: The column with the owning project. Without one, only administrators see the names.
        name: The column with the name.
    """

    api: str
    table: str
    owner: str = "project_id"
    name: str = "name"


SOURCES = {
    "server": Source("/compute", "computed.read_model.server"),
    "flavor": Source("/compute", "computed.read_model.flavor", ""),
    "volume": Source("/volume", "blockd.read_model.volume"),
    "snapshot": Source("/volume", "blockd.read_model.snapshot"),
    "volume backup": Source("/volume", "blockd.read_model.backup"),
    "volume type": Source("/volume", "blockd.read_model.volume_type", ""),
    "image": Source("/image", "imaged.read_model.image", "owner"),
    "network": Source("/network", "networkd.read_model.network"),
    "subnet": Source("/network", "networkd.read_model.subnet"),
    "port": Source("/network", "networkd.read_model.port"),
    "router": Source("/network", "networkd.read_model.router"),
    "floating IP": Source("/network", "networkd.read_model.floatingip", name="floating_ip_address"),
    "security group": Source("/network", "networkd.read_model.security_group"),
    "load balancer": Source(
        "/load-balancer", "ringstack.services.load_balancer.read_model.loadbalancer"
    ),
    "database instance": Source("/database", "ringstack.services.database.read_model.instance"),
    "database backup": Source("/database", "ringstack.services.database.read_model.backup"),
    "database configuration": Source(
        "/database", "ringstack.services.database.read_model.configuration"
    ),
    "stack": Source("/orchestration", "ringstack.services.orchestration.read_model.stack"),
    "alarm": Source("/alarming", "ringstack.services.telemetry.read_model.alarm"),
    "project": Source("/identity", "authd.read_model.project", "id"),
    "user": Source("/identity", "authd.read_model.user", ""),
    "group": Source("/identity", "authd.read_model.group", ""),
    "role": Source("/identity", "authd.read_model.role", ""),
}
# Usage records outlive their resources. These are their kinds, by the kind of a reference.
USAGE_KINDS = {kind: kind for kind in ("server", "volume", "snapshot", "image")}
USAGE_KINDS["floating IP"] = "floating_ip"
USAGE = Source("/metric", "ringstack.services.telemetry.read_model.usage")


async def find_names(
    database: Database,
    apps: InProcessClient,
    references: Collection[Reference],
    project_id: str | None,
) -> dict[Reference, str]:
    """Return the current or last known names of resources, with at most two queries per kind.

    With `project_id`, only that project's resources are named. A member could otherwise learn the
    name of any resource by sending a request with its ID.
    """
    names: dict[Reference, str] = {}
    async with database.read() as db:
        for kind in sorted({reference.kind for reference in references} & SOURCES.keys()):
            # An ID in a path may contain NUL, which PostgreSQL rejects.
            ids = {ref.id for ref in references if ref.kind == kind and ref.id.isprintable()}
            for source in (SOURCES[kind], *[USAGE] * (kind in USAGE_KINDS)):
                if ids and apps.has(source.api) and (project_id is None or source.owner):
                    statement = _select_names(source, kind, ids, project_id)
                    for resource_id, name in await rows.fetch_tuples(db, statement):
                        names[Reference(kind, resource_id)] = name or ""
                        ids.discard(resource_id)
    return names


def _select_names(
    source: Source, kind: str, ids: Collection[str], project_id: str | None
) -> sa.Select[str, str | None]:
    module, _, variable = source.table.rpartition(".")
    columns = getattr(importlib.import_module(module), variable).c
    id_column = columns.resource_id if source is USAGE else columns.id
    statement = sa.select(id_column, columns[source.name]).where(id_column.in_(sorted(ids)))
    if source is USAGE:
        statement = statement.where(columns.kind == USAGE_KINDS[kind]).order_by(columns.start_us)
    if project_id is not None:
        statement = statement.where(columns[source.owner] == project_id)
    return statement
