"""The `/agents` API, including the scheduling of routers and networks to hosts.

A single process does all the work on a host. The API presents it as Neutron's separate agents,
because tools expect those.
"""

from __future__ import annotations

from typing import ClassVar

from core.api.call import ApiRequest, ApiResponse
from core.api.fields import Flag, ShortText, Uuid
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from core.timestamps import format_with_space
from networkd.api.attributes import parse_value
from networkd.api.listing import View, list_response, page, parse_list_query, select_fields
from networkd.api.networks import Networks
from networkd.api.routers import Routers
from networkd.db import networks, ports, routers
from networkd.fault import NetworkFault, bad_request, in_use, malformed, resource_not_found
from networkd.hostsync import agent_scheduler, hosts
from networkd.hostsync.agent_scheduler import DHCP_AGENT, L2_AGENT, L3_AGENT, METADATA_AGENT
from networkd.hostsync.invalidation import changing
from networkd.service import ZONE, Service
from networkd.tables import host, port
from networkd.tables.host import AgentRow

BINARY = {
    L2_AGENT: "neutron-linuxbridge-agent",
    L3_AGENT: "neutron-l3-agent",
    DHCP_AGENT: "neutron-dhcp-agent",
    METADATA_AGENT: "neutron-metadata-agent",
}
Views = list[View]
NULL = ApiResponse(b"null")  # Neutron's response body for operations without a result.
ATTRIBUTES = frozenset(
    {
        "id",
        "agent_type",
        "binary",
        "host",
        "topic",
        "admin_state_up",
        "alive",
        "availability_zone",
        "description",
    }
)


def view_of(row: hosts.AgentWithHost) -> View:
    """Return the API representation of an agent."""
    reported = row["_host"]
    settings: JsonObject = {"tunneling_ip": reported["tunnel_address"]}
    if row["kind"] == L2_AGENT:
        settings |= {
            "tunnel_types": ["vxlan"],
            "bridge_mappings": reported["physical"],
            "devices": len(reported["ports"]),
            "faults": reported["faults"],
        }
    if row["kind"] == L3_AGENT:
        settings = {"agent_mode": "legacy", "routers": len(reported["routers"])}
    has_zone = row["kind"] in {L3_AGENT, DHCP_AGENT}
    return {
        "id": row["id"],
        "agent_type": row["kind"],
        "binary": BINARY[row["kind"]],
        "topic": "N/A",
        "host": row["host"],
        "admin_state_up": row["admin_state_up"],
        "alive": row["_alive"],
        "availability_zone": ZONE if has_zone else None,
        "description": row["description"],
        "created_at": format_with_space(row["created_us"]),
        "started_at": format_with_space(reported["started_us"]),
        "heartbeat_timestamp": format_with_space(reported["heartbeat_us"]),
        "resources_synced": True,
        "configurations": settings,
    }


class Agents:
    """Request handlers for agents.

    `network_api` and `router_api` render the resources that agents host.
    """

    TABLE: ClassVar = host.agent

    def __init__(self, service: Service, network_api: Networks, router_api: Routers) -> None:
        self._service = service
        self._networks = network_api
        self._routers = router_api

    def routes(self) -> list[Route]:
        """Return the routes for agents and scheduling."""
        collection_path, item_path = "/v2.0/agents", "/v2.0/agents/{id}"
        routers_path, networks_path = f"{item_path}/l3-routers", f"{item_path}/dhcp-networks"
        router_path = f"{routers_path}/{{router_id}}"
        network_path = f"{networks_path}/{{network_id}}"
        return [
            Route("GET", collection_path, "get_agent", self.list),
            Route("GET", item_path, "get_agent", self.show),
            Route("PUT", item_path, "update_agent", self.update, 200, JsonObject),
            Route("DELETE", item_path, "delete_agent", self.remove, 204),
            Route("GET", routers_path, "get_l3-routers", self.list_routers),
            Route("POST", routers_path, "create_l3-router", self.add_router, 201, JsonObject),
            Route("DELETE", router_path, "delete_l3-router", self.remove_router, 204),
            Route("GET", networks_path, "get_dhcp-networks", self.list_networks),
            Route("POST", networks_path, "create_dhcp-network", self.add_network, 201, JsonObject),
            Route("DELETE", network_path, "delete_dhcp-network", self.remove_network, 204),
            Route("GET", "/v2.0/routers/{id}/l3-agents", "get_l3-agents", self.list_for_router),
            Route(
                "GET", "/v2.0/networks/{id}/dhcp-agents", "get_dhcp-agents", self.list_for_network
            ),
        ]

    async def _load_agent(
        self, db: Connection, call: ApiRequest, kind: str = ""
    ) -> hosts.AgentWithHost:
        name = call.variables["id"]
        if not call.is_allowed("get_agent"):
            call.not_found_is_public = True
            raise resource_not_found("Agent", name)
        call.allow()
        for row in await hosts.agents(db, self._service):
            if row["id"] == name and kind in {"", row["kind"]}:
                return row
        raise resource_not_found("Agent", name)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List agents. The list is empty if the caller may not see agents."""
        call.allowed = True
        query = parse_list_query(call.query, ATTRIBUTES)
        async with self._service.database.read() as db:
            agent_rows = (
                await hosts.agents(db, self._service) if call.is_allowed("get_agent") else []
            )
        views = [view_of(row) for row in agent_rows]
        return list_response(call, "agents", query, page(views, query))

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return one agent."""
        async with self._service.database.read() as db:
            return {"agent": view_of(await self._load_agent(db, call))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update an agent's `admin_state_up` or description."""
        changes = call.body.get("agent")
        if not isinstance(changes, dict) or not set(changes) <= {"admin_state_up", "description"}:
            raise malformed("Only admin_state_up and description of an agent can be changed.")
        columns: Partial[AgentRow] = {}
        if "admin_state_up" in changes:
            columns["admin_state_up"] = parse_value(
                changes["admin_state_up"], Flag, "admin_state_up"
            )
        if "description" in changes:
            columns["description"] = parse_value(
                changes["description"] or "", ShortText, "description"
            )
        async with self._service.database.write() as db:
            row = await self._load_agent(db, call)
            await rows.update(db, self.TABLE, row["id"], columns)
            return {"agent": view_of(await self._load_agent(db, call))}

    async def remove(self, call: ApiRequest) -> None:
        """Delete an agent. It reappears when its host next reports."""
        async with self._service.database.write() as db:
            row = await self._load_agent(db, call)
            await rows.delete(db, self.TABLE, self.TABLE.c.id == row["id"])
            if not await rows.count(db, self.TABLE, self.TABLE.c.host == row["host"]):
                await rows.delete(db, hosts.HOSTS, hosts.HOSTS.c.host == row["host"])
                await self._service.changes.add(db)

    # Router scheduling.

    async def list_routers(self, call: ApiRequest) -> JsonObject:
        """List the routers on an agent's host."""
        async with self._service.database.read() as db:
            agent = await self._load_agent(db, call, L3_AGENT)
            router_rows = await rows.filter_by(db, routers.TABLE, host=agent["host"])
            views = await self._routers.render_views(db, router_rows)
        return {"routers": [select_fields(view) for view in views]}

    def _id_from_body(self, call: ApiRequest, name: str) -> str:
        if set(call.body) != {name}:
            raise malformed(f"Unable to find '{name}' in request body")
        return parse_value(call.body[name], Uuid, name)

    async def add_router(self, call: ApiRequest) -> ApiResponse:
        """Schedule a router to an agent's host. Raises a 409 fault if another host has it."""
        name = self._id_from_body(call, "router_id")
        async with self._service.database.write() as db:
            agent = await self._load_agent(db, call, L3_AGENT)
            row = await routers.get(db, name)
            if row["host"] == agent["host"]:
                return NULL
            if row["host"]:
                raise in_use(
                    "RouterHostedByL3Agent",
                    f"The router {name} has been already hosted by the L3 Agent on {row['host']}.",
                )
            if not (agent["admin_state_up"] and agent["_alive"]):
                raise NetworkFault(404, "InvalidL3Agent", f"Agent {agent['id']} is not usable.")
            async with changing(db, self._service, "router", name):
                await agent_scheduler.assign_router(db, row, agent["host"])
        return NULL

    async def remove_router(self, call: ApiRequest) -> None:
        """Remove a router from an agent, and move it to another live host if there is one."""
        name = call.variables["router_id"]
        async with self._service.database.write() as db:
            agent = await self._load_agent(db, call, L3_AGENT)
            row = await routers.get(db, name)
            if row["host"] != agent["host"]:
                raise in_use(
                    "RouterNotHostedByL3Agent",
                    f"The router {name} is not hosted by L3 agent {agent['id']}.",
                )
            candidates = await agent_scheduler.routing_hosts(db, self._service, row["id"])
            target = next((other for other in candidates if other != row["host"]), "")
            async with changing(db, self._service, "router", name):
                await agent_scheduler.assign_router(db, row, target)

    async def list_for_router(self, call: ApiRequest) -> JsonObject:
        """List the L3 agent that hosts a router."""
        call.allow()
        async with self._service.database.read() as db:
            row = await routers.get(db, call.variables["id"])
            return {"agents": await self._agents_on_hosts(db, {row["host"]}, L3_AGENT)}

    async def _agents_on_hosts(self, db: Connection, names: set[str], kind: str) -> Views:
        return [
            view_of(row)
            for row in await hosts.agents(db, self._service)
            if row["kind"] == kind and row["host"] in names
        ]

    # Network scheduling.

    async def _dhcp_hosts(self, db: Connection, network_id: str) -> set[str]:
        dhcp_ports = await rows.filter_by(
            db, port.port, network_id=network_id, device_owner=ports.DHCP
        )
        assigned = await agent_scheduler.assigned_hosts(db, network_id)
        return {row["host"] for row in dhcp_ports} | assigned

    async def list_networks(self, call: ApiRequest) -> JsonObject:
        """List the networks for which an agent's host serves DHCP."""
        async with self._service.database.read() as db:
            agent = await self._load_agent(db, call, DHCP_AGENT)
            network_rows = [
                row
                for row in await rows.filter_by(db, networks.TABLE)
                if agent["host"] in await self._dhcp_hosts(db, row["id"])
            ]
            views = await self._networks.render_views(db, network_rows)
        return {"networks": [select_fields(view) for view in views]}

    async def add_network(self, call: ApiRequest) -> ApiResponse:
        """Schedule a network to a DHCP agent, even if its host has no guests on the network."""
        name = self._id_from_body(call, "network_id")
        async with self._service.database.write() as db:
            agent = await self._load_agent(db, call, DHCP_AGENT)
            await networks.get(db, name)
            if agent["host"] in await self._dhcp_hosts(db, name):
                raise in_use(
                    "NetworkHostedByDHCPAgent",
                    f"The network {name} has been already hosted by the DHCP Agent {agent['id']}.",
                )
            await rows.insert(
                db, agent_scheduler.DHCP_ASSIGNMENTS, {"network_id": name, "host": agent["host"]}
            )
            await agent_scheduler.refresh_dhcp(db, self._service, name, agent["host"])
            await self._service.changes.add(db, [name, agent["host"]])
        return NULL

    async def remove_network(self, call: ApiRequest) -> None:
        """Remove a network from a DHCP agent.

        Raises:
            Fault: 400 if the host has guests on the network, or 409 if the network is not scheduled
                to the agent.
        """
        name = call.variables["network_id"]
        async with self._service.database.write() as db:
            agent = await self._load_agent(db, call, DHCP_AGENT)
            if agent["host"] in await agent_scheduler.hosts_with_guests(db, name):
                raise bad_request(
                    "The agent cannot be removed: its host serves guests on this network."
                )
            table = agent_scheduler.DHCP_ASSIGNMENTS
            key = (table.c.network_id == name, table.c.host == agent["host"])
            if not await rows.delete(db, table, *key):
                raise in_use(
                    "NetworkNotHostedByDhcpAgent",
                    f"The network {name} is not hosted by the DHCP agent {agent['id']}.",
                )
            await agent_scheduler.refresh_dhcp(db, self._service, name, agent["host"])
            await self._service.changes.add(db, [name, agent["host"]])

    async def list_for_network(self, call: ApiRequest) -> JsonObject:
        """List the DHCP agents that serve a network."""
        call.allow()
        async with self._service.database.read() as db:
            row = await networks.get(db, call.variables["id"])
            names = await self._dhcp_hosts(db, row["id"])
            return {"agents": await self._agents_on_hosts(db, names, DHCP_AGENT)}
