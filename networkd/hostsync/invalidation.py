"""Which hosts hear of a change: those whose state is made of something that it touches (`networkd.hostsync.hosts.look`). Others are not woken."""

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


def _of(*columns: Column, by: Column | None = None) -> Iterable[Query]:
    """These columns of rows that are found by their id, or by another column."""
    return [
        sa.select(one).where((one.table.c.id if by is None else by).in_(NAMES)) for one in columns
    ]


def _groups_on(networks: Query) -> Query:
    """Security groups of all ports of some networks."""
    members = MEMBERS.join(PORTS, PORTS.c.id == MEMBERS.c.port_id)
    groups = sa.select(MEMBERS.c.group_id).select_from(members)
    return groups.where(PORTS.c.network_id.in_(networks))


HOMES = sa.select(SUBNETS.c.network_id).where(SUBNETS.c.id.in_(NAMES))
PARENTS = sa.select(FORWARDINGS.c.floatingip_id).where(FORWARDINGS.c.id.in_(NAMES))
# ids of what hosts know, by what the API calls a thing. Statements are made once, because making them takes longer than finding rows
KNOWN: Mapping[str, sa.CompoundSelect[Any]] = {
    kind: sa.union(*queries)
    for kind, queries in {
        "network": _of(network.network.c.id),
        # ports may make addresses of it by themselves, which are in their groups
        "subnet": [HOMES, _groups_on(HOMES)],
        # its addresses count for its network, and wherever a rule names one of its groups
        "port": [
            *_of(PORTS.c.network_id, PORTS.c.host),
            *_of(MEMBERS.c.group_id, by=MEMBERS.c.port_id),
        ],
        # the other hosts of its networks know where its legs are
        "router": [
            *_of(router.router.c.id, router.router.c.host),
            *_of(PORTS.c.network_id, by=PORTS.c.device_id),
        ],
        "floatingip": _of(FLOATING.c.floating_network_id, FLOATING.c.router_id),
        "port_forwarding": [sa.select(FLOATING.c.router_id).where(FLOATING.c.id.in_(PARENTS))],
        "security_group": _of(security_group.security_group.c.id),
        "security_group_rule": _of(security_group.security_group_rule.c.security_group_id),
        "address_group": _of(security_group.address_group.c.id),
    }.items()
}
UNKNOWN = frozenset({"subnetpool"})


async def _known(db: Connection, kind: str, names: Sequence[str]) -> set[str]:
    if kind in UNKNOWN:
        return set()
    found = await db.execute(KNOWN[kind], {"names": list(names)})
    return {str(one) for one in found.scalars() if one}


@contextlib.asynccontextmanager
async def changing(db: Connection, service: Service, kind: str, *names: str) -> AsyncIterator[None]:
    """Things are changed or removed in this block, in the caller's transaction: hosts that know or knew of them hear of it."""
    before = await _known(db, kind, names)
    yield
    await tell(db, service, kind, *names, before=before)


async def tell(
    db: Connection, service: Service, kind: str, *names: str, before: set[str] | None = None
) -> None:
    """Things are new, or as they are now (`before`: what hosts knew them by)."""
    found = (before or set()) | await _known(db, kind, names)
    if found:
        await service.changes.add(db, found)
