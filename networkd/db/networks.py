"""Networks in SQL: look up, numbers of tunnels, and what stands in the way of a removal."""

from __future__ import annotations

import itertools
from collections.abc import Mapping

import sqlalchemy as sa

from core.api.context import RequestContext
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.fault import NetworkFault, absent, in_use
from networkd.service import VXLAN_NUMBERS
from networkd.tables import host, network, port, router

TABLE = network.network
VXLAN, FLAT, LOCAL = "vxlan", "flat", "local"
# ports that nobody made and that go with their network
OWN_PORTS = ("network:dhcp",)


async def get(db: Connection, network_id: str) -> Row:
    """A network, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, network_id)
    if row is None:
        raise absent("Network", network_id)
    return row


def may_see(context: RequestContext, row: Row) -> bool:
    """Whether a caller may see a network."""
    return context.may("get_network", of={**row, "router:external": row["external"]})


async def carried(db: Connection) -> dict[str, int]:
    """How large packets may be that all hosts carry, by physical network; in tunnels under the empty name."""
    found: dict[str, int] = {}
    for told in (await db.execute(sa.select(host.host.c.mtus))).scalars():
        for name, mtu in told.items():
            found[name] = min(mtu, found.get(name, mtu))
    return found


def mtu_of(row: Row, carried: Mapping[str, int]) -> int:
    """A network's MTU: what it was given, or what fits between the hosts if that is less."""
    fits = None if row["kind"] == LOCAL else carried.get(row["physical"])
    return int(row["mtu"] if fits is None else min(row["mtu"], fits))


async def free_numbers(db: Connection, count: int) -> list[int]:
    """The lowest numbers that no VXLAN has. Raises Fault 503 when there are too few."""
    taken = set((await db.execute(sa.select(TABLE.c.number))).scalars())
    for kept in (await db.execute(sa.select(host.host.c.kept))).scalars():
        taken |= {one["number"] for one in kept.values()}
    first, last = VXLAN_NUMBERS
    free = (number for number in range(first, last + 1) if number not in taken)
    found = list(itertools.islice(free, count))
    if len(found) < count:
        raise NetworkFault(
            503, "NoNetworkAvailable", "Unable to create the network. No tunnel number is left."
        )
    return found


async def check_number(db: Connection, number: int) -> None:
    """Raise Fault 409 when another network has a number."""
    if await rows.count(db, TABLE, TABLE.c.number == number):
        raise in_use(
            "TunnelIdInUse",
            f"Unable to create the network. The tunnel ID {number} is in use.",
        )


async def check_physical(db: Connection, physical: str) -> None:
    """Raise Fault 409 when another flat network lies on a physical one."""
    if await rows.count(db, TABLE, TABLE.c.kind == FLAT, TABLE.c.physical == physical):
        raise in_use(
            "FlatNetworkInUse",
            f"Unable to create the flat network. Physical network {physical} is in use.",
        )


async def check_unused(db: Connection, network_id: str) -> None:
    """Raise Fault 409 when ports that somebody uses are on a network.

    Floating addresses that point nowhere do not count: they go with the network.
    """
    table = port.port
    idle = sa.select(router.floatingip.c.floating_port_id).where(
        router.floatingip.c.floating_network_id == network_id,
        router.floatingip.c.port_id.is_(None),
    )
    statement = (
        sa.select(table.c.id)
        .where(
            table.c.network_id == network_id,
            table.c.device_owner.not_in(OWN_PORTS),
            table.c.id.not_in(idle),
        )
        .order_by(table.c.id)
        .limit(10)
    )
    found = [str(name) for name in (await db.execute(statement)).scalars()]
    if found:
        raise in_use(
            "NetworkInUse",
            f"Unable to complete operation on network {network_id}. There are one or more ports still in use"
            f" on the network, id for these ports is {', '.join(found)}.",
        )
