"""Notification of hosts about changes to their desired state.

Only hosts whose state depends on a changed resource are woken (see
`networkd.hostsync.hosts.build_snapshot`).
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.sql.database import Connection
from networkd.service import Service
from networkd.tables import network, port, router, security_group

PORTS = port.port
MEMBERS = port.port_group
SUBNETS = network.subnet
FLOATING = router.floatingip
FORWARDINGS = router.forwarding
NAMES: sa.BindParameter[Any] = sa.bindparam("names", expanding=True)
Column = sa.Column[Any]
Query = sa.Select[Any]


def _select_columns(*columns: Column, by: Column | None = None) -> Iterable[Query]:
    """Return one SELECT per column, for the rows whose ID is in the `names` parameter.

    If `by` is given, that column is matched against `names` instead of the ID.
    """
    return [
        sa.select(column).where((column.table.c.id if by is None else by).in_(NAMES))
        for column in columns
    ]


def _groups_on(networks: Query) -> Query:
    """Return a query for the security groups of all ports on the given networks."""
    members = MEMBERS.join(PORTS, PORTS.c.id == MEMBERS.c.port_id)
    groups = sa.select(MEMBERS.c.group_id).select_from(members)
    return groups.where(PORTS.c.network_id.in_(networks))


SUBNET_NETWORKS = sa.select(SUBNETS.c.network_id).where(SUBNETS.c.id.in_(NAMES))
PARENTS = sa.select(FORWARDINGS.c.floatingip_id).where(FORWARDINGS.c.id.in_(NAMES))
# Queries for the dependency IDs that a change affects, by API resource type. They are built once,
# because building takes longer than executing them.
AFFECTED_QUERIES: Mapping[str, sa.CompoundSelect[Any]] = {
    kind: sa.union(*queries)
    for kind, queries in {
        "network": _select_columns(network.network.c.id),
        # Ports may get automatic addresses in the subnet, which changes their groups' member
        # addresses.
        "subnet": [SUBNET_NETWORKS, _groups_on(SUBNET_NETWORKS)],
        # A port's addresses affect its network and every rule that references one of its groups.
        "port": [
            *_select_columns(PORTS.c.network_id, PORTS.c.host, PORTS.c.migrating_to),
            *_select_columns(MEMBERS.c.group_id, by=MEMBERS.c.port_id),
        ],
        # The other hosts on a router's networks need to know where its ports are.
        "router": [
            *_select_columns(router.router.c.id, router.router.c.host),
            *_select_columns(PORTS.c.network_id, by=PORTS.c.device_id),
        ],
        "floatingip": _select_columns(FLOATING.c.floating_network_id, FLOATING.c.router_id),
        "port_forwarding": [sa.select(FLOATING.c.router_id).where(FLOATING.c.id.in_(PARENTS))],
        "security_group": _select_columns(security_group.security_group.c.id),
        "security_group_rule": _select_columns(
            security_group.security_group_rule.c.security_group_id
        ),
        "address_group": _select_columns(security_group.address_group.c.id),
    }.items()
}
TYPES_NOT_SENT = frozenset({"subnetpool"})


async def _affected_ids(db: Connection, kind: str, names: Sequence[str]) -> set[str]:
    if kind in TYPES_NOT_SENT:
        return set()
    result = await db.execute(AFFECTED_QUERIES[kind], {"names": list(names)})
    return {str(affected_id) for affected_id in result.scalars() if affected_id}


@contextlib.asynccontextmanager
async def changing(db: Connection, service: Service, kind: str, *names: str) -> AsyncIterator[None]:
    """Wrap an update or deletion of resources, and then notify the affected hosts.

    A host is affected if its desired state depends on the resources either before or after the
    change. The block runs in the caller's transaction.
    """
    before = await _affected_ids(db, kind, names)
    yield
    await notify_hosts(db, service, kind, *names, before=before)


async def notify_hosts(
    db: Connection, service: Service, kind: str, *names: str, before: set[str] | None = None
) -> None:
    """Notify hosts that resources were created or changed.

    `before` holds the dependency IDs that the resources affected before the change.
    """
    affected = (before or set()) | await _affected_ids(db, kind, names)
    if affected:
        await service.changes.add(db, affected)
