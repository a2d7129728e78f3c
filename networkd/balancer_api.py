"""In-process API for the ports of load balancers, and for the hosts that can have them.

The caller has checked that the project may use the subnets and security groups. Every change is
part of the caller's transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from ipaddress import ip_network
from itertools import combinations

import sqlalchemy as sa

from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.ports import HOST_ID, Ports, PortValues
from networkd.api.resource import touch
from networkd.contract import (
    BALANCER_MEMBER_OWNER,
    BALANCER_OWNER,
    BALANCER_OWNERS,
    BALANCER_PREFIX,
)
from networkd.db import networks, ports, quotas
from networkd.fault import in_use
from networkd.hostsync import agent_scheduler
from networkd.hostsync.invalidation import changing
from networkd.service import Service
from networkd.tables import network
from networkd.tables.port import PortRow

MEMBER_SUBNETS_MAX = 16


class BalancerPortAPI:
    """The part of the Networking API that the load balancer service uses to reach hosts."""

    def __init__(self, service: Service) -> None:
        self.service = service
        self._ports = Ports(service)
        self._context = RequestContext(service.policy, SERVICE)

    async def candidate_hosts(self, db: Connection, network_id: str) -> dict[str, tuple[bool, ...]]:
        """Return the live hosts with their rank for a VIP on a network. Lower ranks are better."""
        row = await networks.get(db, network_id)
        ranks = await agent_scheduler.host_ranks(db, self.service, [row["physical"]])
        return ranks if row["kind"] == "flat" else dict.fromkeys(ranks, ())

    async def surviving_hosts(self, db: Connection) -> set[str]:
        """Return the hosts that do not count as dead."""
        return await agent_scheduler.surviving_hosts(db, self.service)

    async def ports_of(self, db: Connection, balancer_id: str) -> list[PortRow]:
        """Return a load balancer's ports, with the VIP port first."""
        table = ports.TABLE
        statement = sa.select(table).where(
            table.c.device_id == BALANCER_PREFIX + balancer_id,
            table.c.device_owner.in_(BALANCER_OWNERS),
        )
        return await rows.fetch_all(db, statement.order_by(table.c.device_owner, table.c.id))

    async def attach(
        self,
        db: Connection,
        balancer_id: str,
        subnet_ids: Collection[str],
        group_ids: Sequence[str],
    ) -> None:
        """Give a load balancer a port in each of `subnet_ids`.

        Member ports in other subnets are deleted. All ports get the security groups `group_ids`.
        Without groups, they have no port security, and the listeners filter the clients.

        Raises:
            Fault: 409 if the subnets overlap or are too many, if one has no free address, or if the
                project's port quota is used up.
        """
        existing = await self.ports_of(db, balancer_id)
        addresses = await ports.get_addresses(db, [row["id"] for row in existing])
        vip, *member_ports = existing
        vip_subnets = {fixed_ip.subnet_id for fixed_ip in addresses.get(vip["id"], ())}
        missing, attached = set(subnet_ids) - vip_subnets, [vip]
        for row in member_ports:
            if used := missing & {fixed_ip.subnet_id for fixed_ip in addresses.get(row["id"], ())}:
                missing -= used
                attached.append(row)
            else:
                await self._delete(db, row)
        if missing:
            attached += await self._create_member_ports(
                db, vip, missing, {*subnet_ids, *vip_subnets}
            )
        groups = await ports.get_group_ids(db, [row["id"] for row in attached])
        for row in attached:
            current = row["port_security_enabled"], groups.get(row["id"], [])
            if current != (bool(group_ids), sorted(group_ids)):
                changes: Partial[PortValues] = {
                    "port_security_enabled": bool(group_ids),
                    "security_groups": list(group_ids),
                    "allowed_address_pairs": [],
                }
                await self._update(db, row, changes)

    async def bind(self, db: Connection, balancer_id: str, host: str) -> None:
        """Bind all ports of a load balancer to a host."""
        for row in await self.ports_of(db, balancer_id):
            if row["host"] != host:
                await self._update(db, row, {HOST_ID: host})

    async def detach(self, db: Connection, balancer_id: str, *, keep_vip_port: bool) -> None:
        """Delete a load balancer's ports. A kept VIP port is unbound and gets port security again.

        The addresses stay quarantined until the host has removed the ports.
        """
        for row in await self.ports_of(db, balancer_id):
            if keep_vip_port and row["device_owner"] == BALANCER_OWNER:
                is_secured = (await networks.get(db, row["network_id"]))["port_security_enabled"]
                changes: Partial[PortValues] = {
                    HOST_ID: "",
                    "device_id": "",
                    "device_owner": "",
                    "port_security_enabled": is_secured or row["port_security_enabled"],
                }
                await self._update(db, row, changes)
            else:
                await self._delete(db, row)

    async def _create_member_ports(
        self, db: Connection, vip: PortRow, missing: set[str], all_ids: set[str]
    ) -> list[PortRow]:
        subnets = await rows.filter_in(db, network.subnet, "id", all_ids, "id")
        if len(subnets) > MEMBER_SUBNETS_MAX:
            message = f"A load balancer can be attached to at most {MEMBER_SUBNETS_MAX} subnets."
            raise in_use("TooManySubnets", message)
        for first, second in combinations(subnets, 2):
            if ip_network(first["cidr"]).overlaps(ip_network(second["cidr"])):
                raise in_use(
                    "SubnetsOverlap",
                    f"A load balancer cannot be attached to both subnet {first['id']} and subnet "
                    f"{second['id']}, because their addresses overlap.",
                )
        requests = [
            ports.PortRequest(
                subnet["network_id"],
                BALANCER_MEMBER_OWNER,
                vip["device_id"],
                vip["project_id"],
                [{"subnet_id": subnet["id"]}],
                name=f"octavia-{vip['device_id']}-member",
            )
            for subnet in subnets
            if subnet["id"] in missing
        ]
        await quotas.check(db, vip["project_id"], "port", len(requests))
        return [(await ports.create(db, self.service, request))[0] for request in requests]

    async def _update(self, db: Connection, row: PortRow, changes: Partial[PortValues]) -> None:
        async with changing(db, self.service, "port", row["id"]):
            await self._ports.update(db, self._context, row, changes)
        await touch(db, self.service, ports.TABLE, row["id"])

    async def _delete(self, db: Connection, row: PortRow) -> None:
        async with changing(db, self.service, "port", row["id"]):
            await self._ports.delete(db, self._context, row)
