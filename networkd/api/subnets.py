"""The `/subnets` API: the address ranges of networks."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import Annotated, Final, Literal, NotRequired, cast

import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.fields import Flag, Integer, Uuid
from core.api.paging import by_name
from core.api.validation import between
from core.api.visibility import is_visible
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    Attributes,
    Default,
    NamedValues,
)
from networkd.api.listing import View
from networkd.api.resource import Conditions, Resource, standard_view, touch
from networkd.db import networks, ports, routers, subnets
from networkd.fault import bad_request, invalid, resource_not_found
from networkd.fields import Address, Cidr, OnlyNull, ShortLine, UniqueArray
from networkd.hostsync import agent_scheduler
from networkd.ipam.addresses import check_pools, default_gateway, default_pools
from networkd.tables import network
from networkd.tables.network import AllocationPool, NetworkRow, StaticRoute, SubnetRow

Ipv6Mode = Literal["slaac", "dhcpv6-stateful", "dhcpv6-stateless"]


class SubnetValues(NamedValues):
    """The values of a new subnet."""

    network_id: Annotated[Uuid, CREATE_ONLY]
    ip_version: Annotated[Integer, between(4, 6), CREATE_ONLY]
    cidr: Annotated[Cidr | None, Default(None), CREATE_ONLY]
    gateway_ip: NotRequired[Address | None]
    allocation_pools: NotRequired[UniqueArray[AllocationPool]]
    enable_dhcp: Annotated[Flag, Default(True)]
    dns_nameservers: Annotated[UniqueArray[Address], Default([])]
    host_routes: Annotated[UniqueArray[StaticRoute], Default([])]
    ipv6_ra_mode: Annotated[Ipv6Mode | None, Default(None), CREATE_ONLY]
    ipv6_address_mode: Annotated[Ipv6Mode | None, Default(None), CREATE_ONLY]
    subnetpool_id: Annotated[ShortLine | None, Default(None), CREATE_ONLY]
    prefixlen: Annotated[Annotated[Integer, between(0, 128)] | None, Default(None), CREATE_ONLY]
    use_default_subnetpool: Annotated[Flag, Default(False), CREATE_ONLY]
    service_types: Annotated[UniqueArray[ShortLine], Default([])]
    segment_id: Annotated[OnlyNull, Default(None)]


class Subnets(Resource[SubnetRow, SubnetValues]):
    """Request handlers for subnets."""

    singular = "subnet"
    plural = "subnets"
    path = "/v2.0/subnets"
    display_name = "Subnet"
    table = network.subnet
    sql_columns = by_name(table.c.name, table.c.network_id, table.c.cidr, table.c.subnetpool_id)
    quota = "subnet"
    attributes = Attributes(SubnetValues, *STANDARD_READ_ONLY, "router:external", "shared")

    def filterable_attributes(self) -> set[str]:
        """Return the filterable attributes.

        They include `shared`, although sharing is a property of the network.
        """
        return super().filterable_attributes() - {"prefixlen", "use_default_subnetpool"}

    def sharing_conditions(self, context: RequestContext) -> Conditions:
        """Return the condition for subnets on the caller's, shared or external networks."""
        table = network.network
        is_owned = table.c.project_id == context.identity.project_id
        visible_networks = sa.select(table.c.id).where(
            sa.or_(is_owned, table.c.shared, table.c.external)
        )
        return [self.table.c.network_id.in_(visible_networks)]

    async def render_views(self, db: Connection, subnet_rows: list[SubnetRow]) -> list[View]:
        """Render subnets with the policy attributes of their networks."""
        networks_by_id: dict[str, NetworkRow] = {}
        for part in ports.chunk_ids({row["network_id"] for row in subnet_rows}):
            networks_by_id |= {
                row["id"]: row for row in await rows.filter_in(db, networks.TABLE, "id", part)
            }
        return [self._view(row, networks_by_id[row["network_id"]]) for row in subnet_rows]

    def _view(self, row: SubnetRow, network_row: NetworkRow) -> View:
        columns: Final = (
            "name",
            "network_id",
            "ip_version",
            "cidr",
            "gateway_ip",
            "enable_dhcp",
            "allocation_pools",
            "dns_nameservers",
            "host_routes",
            "ipv6_ra_mode",
            "ipv6_address_mode",
            "subnetpool_id",
            "service_types",
            "tags",
        )
        return {
            **standard_view(row),
            **{name: row[name] for name in columns},
            "segment_id": None,
            "router:external": network_row["external"],
            "_shared": network_row["shared"],
            "_target": {"network:project_id": network_row["project_id"]},
        }

    async def policy_attributes(
        self, db: Connection, context: RequestContext, values: SubnetValues
    ) -> JsonObject:
        """Check that the network is visible, and return its policy attributes."""
        network_row = await visible_network(db, context, values["network_id"])
        return {"network:project_id": network_row["project_id"], "shared": network_row["shared"]}

    async def create_all(
        self, db: Connection, context: RequestContext, items: Sequence[SubnetValues]
    ) -> Sequence[str]:
        """Create subnets in sequence, then refresh each affected network once.

        The order is sequential because each allocation restricts the next.
        """
        subnet_ids = [await self.create(db, context, item) for item in items]
        for network_id in {item["network_id"] for item in items}:
            await self._update_network(db, network_id)
        return subnet_ids

    async def create(self, db: Connection, context: RequestContext, values: SubnetValues) -> str:
        """Create a subnet with the given CIDR, or allocate one from a subnet pool."""
        if values["ip_version"] == 5:
            raise invalid("ip_version must be 4 or 6")
        pool = await subnets.get_pool(db, values, values["ip_version"])
        if pool is not None and not (pool["shared"] or is_visible(context, pool["project_id"])):
            raise resource_not_found("Subnet pool", pool["id"])
        text = (
            values["cidr"] if pool is None else await subnets.allocate_from_pool(db, pool, values)
        )
        if text is None:
            raise bad_request("A cidr must be specified in the absence of a subnet pool")
        net = ipaddress.ip_network(text)
        subnets.check_cidr(net, values["ip_version"])
        network_row = await visible_network(db, context, values["network_id"])
        subnets.check_mtu(network_row["mtu"], values["ip_version"])
        subnets.check_modes(
            net, values["ipv6_ra_mode"], values["ipv6_address_mode"], dhcp=values["enable_dhcp"]
        )
        subnets.check_dns_and_routes(net, values["dns_nameservers"], values["host_routes"])
        await subnets.check_no_overlap(db, values["network_id"], net)
        gateway = values["gateway_ip"] if "gateway_ip" in values else default_gateway(net)
        subnets.check_gateway(net, gateway)
        pools = values.get("allocation_pools")
        row: SubnetRow = {
            **self.new_named_row(values),
            "network_id": values["network_id"],
            "ip_version": values["ip_version"],
            "enable_dhcp": values["enable_dhcp"],
            "ipv6_ra_mode": values["ipv6_ra_mode"],
            "ipv6_address_mode": values["ipv6_address_mode"],
            "dns_nameservers": values["dns_nameservers"],
            "host_routes": values["host_routes"],
            "service_types": values["service_types"],
            "cidr": str(net),
            "gateway_ip": gateway,
            "subnetpool_id": None if pool is None else pool["id"],
            "allocation_pools": check_pools(net, pools, gateway)
            if pools
            else default_pools(net, gateway),
        }
        await rows.insert(db, self.table, row)
        await subnets.add_automatic_addresses(db, self.service, row)
        if network_row["external"]:
            await routers.add_gateway_addresses(db, row)
        return row["id"]

    async def _update_network(self, db: Connection, network_id: str) -> None:
        await agent_scheduler.refresh_dhcp(db, self.service, network_id)
        await touch(db, self.service, network.network, network_id)

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: SubnetRow,
        changes: Partial[SubnetValues],
    ) -> None:
        """Update a subnet.

        A gateway address that a router uses cannot change, and the allocation pools must be
        consistent with the gateway.
        """
        del context
        net = ipaddress.ip_network(row["cidr"])
        columns: Partial[SubnetRow] = self.changed_columns(changes)
        subnets.check_dns_and_routes(
            net, changes.get("dns_nameservers", []), changes.get("host_routes", [])
        )
        after: SubnetRow = {**row, **columns}
        if "enable_dhcp" in changes:
            subnets.check_modes(
                net, row["ipv6_ra_mode"], row["ipv6_address_mode"], dhcp=after["enable_dhcp"]
            )
        if "gateway_ip" in changes and changes["gateway_ip"] != row["gateway_ip"]:
            subnets.check_gateway(net, changes["gateway_ip"])
            await subnets.check_gateway_free(db, row)
        if "gateway_ip" in changes or "allocation_pools" in changes:
            pools = after["allocation_pools"]
            columns["allocation_pools"] = check_pools(net, pools, after["gateway_ip"])
        await rows.update(db, self.table, row["id"], columns)
        if after["enable_dhcp"] != row["enable_dhcp"]:
            await agent_scheduler.refresh_dhcp(db, self.service, row["network_id"])
        await touch(db, self.service, network.network, row["network_id"])

    async def delete(self, db: Connection, context: RequestContext, row: SubnetRow) -> None:
        """Delete a subnet, unless ports have addresses in it."""
        del context
        await subnets.remove(db, self.service, row)
        await self._update_network(db, row["network_id"])


async def visible_network(db: Connection, context: RequestContext, network_id: str) -> NetworkRow:
    """Return a network that the caller may see, cached for the whole request.

    Raises:
        Fault: 404 if the network does not exist or is not visible.
    """
    cache_key = ("network", network_id)
    if cache_key not in context.row_cache:
        row = await networks.get(db, network_id)
        if not networks.is_visible(context, row):
            raise resource_not_found("Network", network_id)
        context.row_cache[cache_key] = row
    return cast("NetworkRow", context.row_cache[cache_key])
