"""Database operations for networks: lookup, VXLAN IDs and checks before deletion."""

from __future__ import annotations

import itertools
from collections.abc import Mapping

import sqlalchemy as sa

from core.api.context import RequestContext
from core.sql import rows
from core.sql.database import Connection
from networkd.fault import NetworkFault, in_use, resource_not_found
from networkd.service import VXLAN_NUMBERS
from networkd.tables import host, network, port, router
from networkd.tables.network import NetworkRow

TABLE = network.network
VXLAN, FLAT, LOCAL = "vxlan", "flat", "local"
# Owners of automatically created ports, which are deleted with their network.
AUTO_DELETE_PORT_OWNERS = ("network:dhcp",)
HOST_MTUS = sa.select(host.host.c.mtus)


async def get(db: Connection, network_id: str) -> NetworkRow:
    """Return a network without checking access, or raise a 404 fault."""
    row = await rows.by_id(db, TABLE, network_id)
    if row is None:
        raise resource_not_found("Network", network_id)
    return row


def is_visible(context: RequestContext, row: NetworkRow) -> bool:
    """Return True if the caller may see a network."""
    return context.is_allowed("get_network", of={**row, "router:external": row["external"]})


async def get_physical_mtus(db: Connection) -> dict[str, int]:
    """Return the lowest MTU that any host reports, by physical network.

    The empty name stands for tunnels.
    """
    lowest: dict[str, int] = {}
    for host_mtus in await rows.fetch_values(db, HOST_MTUS):
        for name, mtu in host_mtus.items():
            lowest[name] = min(mtu, lowest.get(name, mtu))
    return lowest


def mtu_of(row: NetworkRow, physical_mtus: Mapping[str, int]) -> int:
    """Return a network's configured MTU, capped at the MTU between hosts."""
    underlay_mtu = None if row["kind"] == LOCAL else physical_mtus.get(row["physical"])
    return row["mtu"] if underlay_mtu is None else min(row["mtu"], underlay_mtu)


async def free_vxlan_ids(db: Connection, count: int) -> list[int]:
    """Return the `count` lowest unused VXLAN IDs, or raise a 503 fault if too few."""
    used = set((await db.execute(sa.select(TABLE.c.number))).scalars())
    for retained in (await db.execute(sa.select(host.host.c.retained))).scalars():
        used |= {retained_port["number"] for retained_port in retained.values()}
    first, last = VXLAN_NUMBERS
    free = (number for number in range(first, last + 1) if number not in used)
    numbers = list(itertools.islice(free, count))
    if len(numbers) < count:
        raise NetworkFault(
            503, "NoNetworkAvailable", "Unable to create the network. No tunnel ID is available."
        )
    return numbers


async def check_vxlan_id_free(db: Connection, number: int) -> None:
    """Raise a 409 fault if a network already uses a VXLAN ID."""
    if await rows.count(db, TABLE, TABLE.c.number == number):
        raise in_use(
            "TunnelIdInUse", f"Unable to create the network. The tunnel ID {number} is in use."
        )


async def check_physical_free(db: Connection, physical: str) -> None:
    """Raise a 409 fault if a flat network already uses a physical network."""
    if await rows.count(db, TABLE, TABLE.c.kind == FLAT, TABLE.c.physical == physical):
        raise in_use(
            "FlatNetworkInUse",
            f"Unable to create the flat network. Physical network {physical} is in use.",
        )


async def check_unused(db: Connection, network_id: str) -> None:
    """Raise a 409 fault if a network still has ports in use.

    Unassociated floating IPs do not count, because they are deleted with the network.
    """
    table = port.port
    idle = sa.select(router.floatingip.c.floating_port_id).where(
        router.floatingip.c.floating_network_id == network_id, router.floatingip.c.port_id.is_(None)
    )
    statement = (
        sa.select(table.c.id)
        .where(
            table.c.network_id == network_id,
            table.c.device_owner.not_in(AUTO_DELETE_PORT_OWNERS),
            table.c.id.not_in(idle),
        )
        .order_by(table.c.id)
        .limit(10)
    )
    port_ids = await rows.fetch_values(db, statement)
    if port_ids:
        raise in_use(
            "NetworkInUse",
            f"Unable to complete operation on network {network_id}. There are one or more "
            f"ports still in use on the network, id for these ports is {', '.join(port_ids)}.",
        )
