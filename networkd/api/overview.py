"""Read-only APIs for availability zones, service providers and IP availability.

The paths are `/availability_zones`, `/service-providers` and `/network-ip-availabilities`.
"""

from __future__ import annotations

import ipaddress
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.query import Query
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from networkd.api.listing import View, list_response, page, parse_list_query
from networkd.db import networks, ports
from networkd.ipam.addresses import number
from networkd.service import ZONE, Service
from networkd.tables import network
from networkd.tables.network import NetworkRow, SubnetRow

FILTERS = ("network_id", "network_name", "tenant_id", "project_id", "ip_version")


class Overview:
    """Request handlers for derived information that has no stored resource."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        """Return the routes for zones, providers and IP availability."""
        addresses, rule = "/v2.0/network-ip-availabilities", "get_network_ip_availability"
        return [
            Route("GET", "/v2.0/availability_zones", "get_availability_zone", self.zones),
            Route("GET", "/v2.0/service-providers", "get_service_provider", self.providers),
            Route("GET", addresses, rule, self.availabilities),
            Route("GET", f"{addresses}/{{network_id}}", rule, self.availability),
        ]

    async def zones(self, call: ApiRequest) -> JsonObject:
        """List the single availability zone, once for networks and once for routers."""
        call.allow()
        query = parse_list_query(call.query, ("name", "resource", "state"))
        views = [
            {"name": ZONE, "resource": resource, "state": "available"}
            for resource in ("network", "router")
        ]
        return list_response(call, "availability_zones", query, page(views, query))

    async def providers(self, call: ApiRequest) -> JsonObject:
        """List the single service provider, which implements routers."""
        call.allow()
        query = parse_list_query(call.query, ("service_type", "name", "default"))
        views: list[View] = [
            {"service_type": "L3_ROUTER_NAT", "name": "single_node", "default": True}
        ]
        return list_response(call, "service_providers", query, page(views, query))

    async def availabilities(self, call: ApiRequest) -> JsonObject:
        """List the IP availability of all networks, or nothing if the caller lacks access."""
        call.allowed = True
        fields = [pair for pair in call.query.fields if pair[0] != "ip_version"]
        versions = {value for name, value in call.query.fields if name == "ip_version"}
        query = parse_list_query(Query(urlencode(fields)), FILTERS)
        async with self._service.database.read() as db:
            allowed = call.is_allowed("get_network_ip_availability")
            network_rows = await rows.filter_by(db, networks.TABLE) if allowed else []
            views = [await self._view(db, row, versions) for row in network_rows]
        return list_response(call, "network_ip_availabilities", query, page(views, query))

    async def availability(self, call: ApiRequest) -> JsonObject:
        """Return the IP availability of one network."""
        call.allow()
        async with self._service.database.read() as db:
            row = await networks.get(db, call.variables["network_id"])
            return {"network_ip_availability": await self._view(db, row, set())}

    async def _view(self, db: Connection, row: NetworkRow, versions: set[str]) -> View:
        subnets = [
            subnet
            for subnet in await ports.get_subnets(db, row["id"])
            if not versions or str(subnet["ip_version"]) in versions
        ]
        addresses = ports.ADDRESSES
        statement = (
            sa.select(addresses.c.subnet_id, sa.func.count())
            .join(network.subnet, network.subnet.c.id == addresses.c.subnet_id)
            .where(network.subnet.c.network_id == row["id"])
            .group_by(addresses.c.subnet_id)
        )
        used = dict(await rows.fetch_tuples(db, statement))
        details: list[JsonObject] = [
            {
                "subnet_id": subnet["id"],
                "subnet_name": subnet["name"],
                "ip_version": subnet["ip_version"],
                "cidr": subnet["cidr"],
                "total_ips": count_addresses(subnet),
                "used_ips": used.get(subnet["id"], 0),
            }
            for subnet in subnets
        ]
        return {
            "network_id": row["id"],
            "network_name": row["name"],
            "project_id": row["project_id"],
            "tenant_id": row["project_id"],
            "total_ips": sum(detail["total_ips"] for detail in details),
            "used_ips": sum(detail["used_ips"] for detail in details),
            "subnet_ip_availability": details,
        }


def count_addresses(subnet: SubnetRow) -> int:
    """Return the size of a subnet's allocation pools, or of its CIDR if it has none."""
    pools = subnet["allocation_pools"]
    if pools:
        return sum(number(pool["end"]) - number(pool["start"]) + 1 for pool in pools)
    return int(ipaddress.ip_network(subnet["cidr"]).num_addresses)
