"""The `/routers` API, including router interfaces and extra routes."""

from __future__ import annotations

import ipaddress
from typing import Annotated, NotRequired

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.fields import Flag, Uuid
from core.api.paging import by_name
from core.api.route import Handler
from core.api.validation import length
from core.api.visibility import is_visible
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    UPDATE_ONLY,
    Attributes,
    Default,
    NamedValues,
    parse_value,
)
from networkd.api.listing import View
from networkd.api.networks import ZoneHints
from networkd.api.resource import Resource, check_revision, standard_view, touch
from networkd.api.subnets import visible_network
from networkd.db import networks, ports, routers, subnets
from networkd.db.ports import INTERFACE
from networkd.fault import NetworkFault, bad_request, in_use, malformed, resource_not_found
from networkd.fields import Array, GatewayInfo, OnlyFalse, OnlyNull
from networkd.hostsync import agent_scheduler, hosts
from networkd.ipam.addresses import Net
from networkd.service import ZONE
from networkd.states import ACTIVE, ERROR
from networkd.tables import router
from networkd.tables.network import StaticRoute, SubnetRow
from networkd.tables.port import PortRow
from networkd.tables.router import RouterRow

ExtraRoutes = Annotated[Array[StaticRoute], length(0, 100)]


class RouterValues(NamedValues):
    """The values of a new router."""

    admin_state_up: Annotated[Flag, Default(True)]
    external_gateway_info: NotRequired[GatewayInfo | None]
    routes: NotRequired[Annotated[ExtraRoutes, UPDATE_ONLY]]
    availability_zone_hints: ZoneHints
    distributed: Annotated[OnlyFalse, Default(False)]
    ha: Annotated[OnlyFalse, Default(False)]
    flavor_id: Annotated[OnlyNull, Default(None), CREATE_ONLY]


class Routers(Resource[RouterRow, RouterValues]):
    """Request handlers for routers."""

    singular = "router"
    plural = "routers"
    path = "/v2.0/routers"
    display_name = "Router"
    table = router.router
    sql_columns = by_name(table.c.name)
    quota = "router"
    attributes = Attributes(RouterValues, *STANDARD_READ_ONLY, "availability_zones", "status")

    def actions(self) -> dict[str, Handler]:
        return {
            "add_router_interface": self.add_interface,
            "remove_router_interface": self.remove_interface,
            "add_extraroutes": self.add_routes,
            "remove_extraroutes": self.remove_routes,
        }

    async def render_views(self, db: Connection, router_rows: list[RouterRow]) -> list[View]:
        """Render routers with their gateway addresses and the status that hosts report."""
        gateways = [row["gateway_port_id"] for row in router_rows if row["gateway_port_id"]]
        addresses = await ports.get_addresses(db, gateways)
        faults = await hosts.faults(db)
        views = []
        for row in router_rows:
            info = None
            if row["gateway_port_id"] is not None:
                info = {
                    "network_id": row["gateway_network_id"],
                    "enable_snat": row["enable_snat"],
                    "external_fixed_ips": ports.fixed_ips_of(
                        addresses.get(row["gateway_port_id"], [])
                    ),
                }
            views.append(
                {
                    **standard_view(row),
                    "name": row["name"],
                    "admin_state_up": row["admin_state_up"],
                    "status": ERROR if row["id"] in faults else ACTIVE,
                    "external_gateway_info": info,
                    "routes": row["routes"],
                    "availability_zone_hints": row["availability_zone_hints"],
                    "availability_zones": [ZONE] if row["host"] else [],
                    "distributed": False,
                    "ha": False,
                    "flavor_id": None,
                    "tags": row["tags"],
                }
            )
        return views

    async def create(self, db: Connection, context: RequestContext, values: RouterValues) -> str:
        """Create a router, with an external gateway if one is requested."""
        row: RouterRow = {
            **self.new_named_row(values),
            "admin_state_up": values["admin_state_up"],
            "availability_zone_hints": values["availability_zone_hints"],
            "enable_snat": True,
            "gateway_port_id": None,
            "gateway_network_id": None,
            "host": "",
            "up": False,
            "routes": [],
        }
        await rows.insert(db, self.table, row)
        info = values.get("external_gateway_info")
        await self._check_gateway_network(db, context, info)
        await routers.set_gateway(db, self.service, row, info)
        return row["id"]

    async def _check_gateway_network(
        self, db: Connection, context: RequestContext, info: GatewayInfo | None
    ) -> None:
        """Check that the gateway's network is visible to the caller."""
        if info and (network_id := info.get("network_id")):
            await visible_network(db, context, network_id)

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: RouterRow,
        changes: Partial[RouterValues],
    ) -> None:
        """Update a router, validating its gateway and routes against each other."""
        columns: Partial[RouterRow] = self.changed_columns(changes)
        columns.pop("routes", None)
        await rows.update(db, self.table, row["id"], columns)
        if "external_gateway_info" in changes:
            await self._check_gateway_network(db, context, changes["external_gateway_info"])
            await routers.set_gateway(db, self.service, row, changes["external_gateway_info"])
        if "routes" in changes:
            await self._put_routes(db, row, changes["routes"])

    async def _put_routes(
        self, db: Connection, row: RouterRow, requested: list[StaticRoute]
    ) -> None:
        unique = list(
            {(route["destination"], route["nexthop"]): route for route in requested}.values()
        )
        await routers.check_routes(db, row, unique)
        await rows.update(db, self.table, row["id"], {"routes": unique})

    async def delete(self, db: Connection, context: RequestContext, row: RouterRow) -> None:
        """Delete a router, unless it still has interfaces."""
        del context
        if await routers.get_interfaces(db, row["id"], INTERFACE):
            raise in_use("RouterInUse", f"Router {row['id']} still has ports")
        await routers.clear_gateway(db, row)
        await rows.delete(db, self.table, self.table.c.id == row["id"])

    # Interfaces.

    def _parse_interface_ids(self, call: ApiRequest) -> tuple[str | None, str | None]:
        unknown = sorted(set(call.body) - {"subnet_id", "port_id"})
        if unknown:
            raise malformed(f"Unrecognized attribute(s) '{unknown[0][:80]}'")
        ids = [
            parse_value(call.body[name], Uuid, name) if call.body.get(name) is not None else None
            for name in ("subnet_id", "port_id")
        ]
        if ids == [None, None]:
            raise bad_request("Either subnet_id or port_id must be specified")
        return ids[0], ids[1]

    async def _check_network_owner(
        self, db: Connection, context: RequestContext, network_id: str, description: str
    ) -> None:
        """Raise a 400 fault unless the caller owns the network or is an administrator.

        Access to a shared network does not grant the right to route its guests' traffic. Neutron
        has rejected this since bug 1757482. Ringstack also rejects it when the interface is added
        by port.
        """
        network_row = await networks.get(db, network_id)
        if not is_visible(context, network_row["project_id"]):
            raise bad_request(
                f"Cannot add interface to router because {description} is not owned by "
                "project making the request"
            )

    async def _subnet(self, db: Connection, context: RequestContext, name: str) -> SubnetRow:
        row = await subnets.get(db, name)
        try:
            await visible_network(db, context, row["network_id"])
        except NetworkFault:
            raise resource_not_found("Subnet", name) from None
        return row

    async def add_interface(self, call: ApiRequest) -> JsonObject:
        """Add a router interface by port, or by subnet using the subnet's gateway address."""
        subnet_id, port_id = self._parse_interface_ids(call)
        if subnet_id and port_id:
            raise bad_request("Cannot specify both subnet-id and port-id")
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            if subnet_id:
                subnet = await self._subnet(db, call, subnet_id)
                await self._check_network_owner(
                    db, call, subnet["network_id"], f"subnet {subnet_id}"
                )
                interface_port = await routers.add_subnet(db, self.service, row, subnet)
                subnet_ids = [subnet_id]
            else:
                interface_port = await ports.get(db, port_id or "")
                if interface_port["project_id"] != row["project_id"] and not call.is_allowed(
                    "context_is_admin"
                ):
                    raise resource_not_found("Port", interface_port["id"])
                network_id = interface_port["network_id"]
                await self._check_network_owner(db, call, network_id, f"network {network_id}")
                subnet_ids = await routers.add_port(db, self.service, row, interface_port)
                if interface_port["host"]:
                    await agent_scheduler.refresh_dhcp(
                        db, self.service, network_id, interface_port["host"]
                    )
            await touch(db, self.service, self.table, row["id"])
        return _interface_view(row, interface_port, subnet_ids)

    async def remove_interface(self, call: ApiRequest) -> JsonObject:
        """Remove a router interface identified by subnet, port or both."""
        subnet_id, port_id = self._parse_interface_ids(call)
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            for interface in await routers.get_interfaces(db, row["id"], INTERFACE):
                subnet_ids = [choice.subnet_id for choice in interface.addresses]
                if port_id and interface.port["id"] != port_id:
                    continue
                if subnet_id and subnet_id not in subnet_ids:
                    if port_id:
                        raise bad_request(
                            f"Subnet on port {port_id} does not match the requested subnet "
                            f"{subnet_id}.",
                            "SubnetMismatchForPort",
                        )
                    continue
                removed = [subnet_id] if subnet_id else subnet_ids
                if port_id:
                    await routers.check_removable(db, row, interface, set(subnet_ids))
                    await ports.delete_port(db, interface.port["id"])
                else:
                    await routers.remove_subnet(db, row, interface, removed[0])
                await touch(db, self.service, self.table, row["id"])
                return _interface_view(row, interface.port, removed)
            if port_id:
                raise NetworkFault(
                    404,
                    "RouterInterfaceNotFound",
                    f"Router {row['id']} does not have an interface with id {port_id}",
                )
            await self._subnet(db, call, subnet_id or "")
            raise NetworkFault(
                404,
                "RouterInterfaceNotFoundForSubnet",
                f"Router {row['id']} has no interface on subnet {subnet_id}",
            )

    # Atomic changes to extra routes.

    async def add_routes(self, call: ApiRequest) -> JsonObject:
        """Add extra routes. Routes that already exist are not an error."""
        return await self._change_routes(call, add=True)

    async def remove_routes(self, call: ApiRequest) -> JsonObject:
        """Remove extra routes. Routes that do not exist are ignored."""
        return await self._change_routes(call, add=False)

    async def _change_routes(self, call: ApiRequest, *, add: bool) -> JsonObject:
        item = self._unwrap_body(call)
        if not isinstance(item, dict) or set(item) != {"routes"}:
            raise malformed("The body must be a router with its routes.")
        requested = parse_value(item["routes"], ExtraRoutes, "routes")
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            requested_keys = set(map(_route_key, requested))
            after = [route for route in row["routes"] if _route_key(route) not in requested_keys]
            if add:
                await self._put_routes(db, row, after + requested)
            else:
                await rows.update(db, self.table, row["id"], {"routes": after})
            await touch(db, self.service, self.table, row["id"])
            return {"router": await self.render_one(db, call, row["id"])}


def _route_key(route: StaticRoute) -> tuple[Net, str]:
    """Return a comparison key for a route, since a CIDR can have several spellings."""
    return ipaddress.ip_network(route["destination"]), route["nexthop"]


def _interface_view(row: RouterRow, interface: PortRow, subnet_ids: list[str]) -> JsonObject:
    return {
        "id": row["id"],
        "project_id": row["project_id"],
        "tenant_id": row["project_id"],
        "port_id": interface["id"],
        "network_id": interface["network_id"],
        "subnet_id": subnet_ids[0],
        "subnet_ids": subnet_ids,
        "tags": row["tags"],
    }
