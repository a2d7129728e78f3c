"""The `/auto-allocated-topology` API: a routed project network created on demand."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from networkd.api.attributes import V
from networkd.api.networks import Networks
from networkd.api.resource import PROJECT, Resource
from networkd.api.routers import Routers
from networkd.api.subnets import Subnets
from networkd.db import networks, ports, routers, subnets
from networkd.db.ports import INTERFACE
from networkd.db.subnets import POOLS
from networkd.fault import NetworkFault, bad_request
from networkd.service import Service
from networkd.tables import topology
from networkd.tables.network import NetworkRow, SubnetpoolRow
from networkd.tables.topology import TopologyRow

TABLE = topology.topology
NAME = "auto_allocated_network"


class Topology:
    """Request handlers for a project's auto-allocated topology."""

    def __init__(
        self, service: Service, network_api: Networks, subnet_api: Subnets, router_api: Routers
    ) -> None:
        self._service = service
        self._networks, self._subnets = network_api, subnet_api
        self._routers = router_api

    def routes(self) -> list[Route]:
        """Return the routes for auto-allocated topologies."""
        path = "/v2.0/auto-allocated-topology/{project_id}"
        return [
            Route("GET", path, "get_auto_allocated_topology", self.show),
            Route("DELETE", path, "delete_auto_allocated_topology", self.remove, 204),
        ]

    def _project(self, call: ApiRequest) -> str:
        name = call.variables["project_id"]
        if name in {"null", "None", "none"}:
            name = call.identity.project_id
        if not name or not PROJECT.fullmatch(name):
            raise bad_request("Invalid project ID.")
        call.allow(of={"project_id": name, "tenant_id": name})
        return name

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return the ID of the project's network, creating the topology if needed.

        With `fields=dry-run`, only check that it could be created. A reader can only
        get an existing topology.
        """
        name = self._project(call)
        dry_run = any(pair == ("fields", "dry-run") for pair in call.query.fields)
        async with self._service.database.write() as db:
            topology_row = await rows.first_by(db, TABLE, project_id=name)
            if not topology_row or not await rows.by_id(
                db, networks.TABLE, topology_row["network_id"]
            ):
                external, pools = await self._requirements(db)
                if dry_run:
                    return self._render(name, "dry-run=pass")
                call.allow("create_network", of={"project_id": name, "tenant_id": name})
                if topology_row is not None:
                    await self._remove_stale(db, call, topology_row)
                topology_row = await self._create(db, call, name, external, pools)
            return self._render(name, "dry-run=pass" if dry_run else topology_row["network_id"])

    async def _remove_stale(
        self, db: Connection, call: ApiRequest, topology_row: TopologyRow
    ) -> None:
        """Remove a topology whose network has been deleted, so that a new one can be created."""
        router = await rows.by_id(db, routers.TABLE, topology_row["router_id"])
        if router is not None and not await routers.get_interfaces(db, router["id"], INTERFACE):
            await self._routers.delete(db, call, router)
            await self._service.changes.add(db)
        await rows.delete(db, TABLE, TABLE.c.project_id == topology_row["project_id"])

    def _render(self, name: str, topology_id: str) -> JsonObject:
        return {
            "auto_allocated_topology": {"id": topology_id, "project_id": name, "tenant_id": name}
        }

    async def _requirements(self, db: Connection) -> tuple[NetworkRow, list[SubnetpoolRow]]:
        external = await rows.filter_by(db, networks.TABLE, is_default=True, external=True)
        pools = await rows.filter_by(db, POOLS, is_default=True, shared=True)
        if not external:
            raise self._allocation_failure("No default router:external network")
        if not pools:
            raise self._allocation_failure("No default subnetpools defined")
        return external[0], pools

    def _allocation_failure(self, reason: str) -> NetworkFault:
        return NetworkFault(409, "AutoAllocationFailure", f"Deployment error: {reason}.")

    async def _create(
        self,
        db: Connection,
        call: ApiRequest,
        name: str,
        external: NetworkRow,
        pools: list[SubnetpoolRow],
    ) -> TopologyRow:

        def body(resource: Resource[Any, V], **attributes: object) -> V:
            return resource.attributes.decode_new(attributes, name)

        network_id = await self._networks.create(db, call, body(self._networks, name=NAME))
        info = {"network_id": external["id"]}
        router_values = body(
            self._routers, name="auto_allocated_router", external_gateway_info=info
        )
        router_id = await self._routers.create(db, call, router_values)
        for pool in pools:
            version = pool["ip_version"]
            subnet_values = body(
                self._subnets,
                name=f"auto_allocated_subnet_v{version}",
                network_id=network_id,
                ip_version=version,
                subnetpool_id=pool["id"],
            )
            (subnet_id,) = await self._subnets.create_all(db, call, [subnet_values])
            subnet = await subnets.get(db, subnet_id)
            router = await routers.get(db, router_id)
            await routers.add_subnet(db, self._service, router, subnet)
        row: TopologyRow = {"project_id": name, "network_id": network_id, "router_id": router_id}
        await rows.insert(db, TABLE, row)
        await self._service.changes.add(db)
        return row

    async def remove(self, call: ApiRequest) -> None:
        """Delete the whole topology, raising a 409 fault while it is in use."""
        name = self._project(call)
        async with self._service.database.write() as db:
            topology_row = await rows.first_by(db, TABLE, project_id=name)
            if topology_row is None:
                raise NetworkFault(
                    404,
                    "AutoAllocatedTopologyNotFound",
                    f"No auto-allocated topology of project {name} could be found.",
                )
            router = await rows.by_id(db, routers.TABLE, topology_row["router_id"])
            if router is not None:
                for leg in await routers.get_interfaces(db, router["id"], INTERFACE):
                    await routers.check_removable(
                        db, router, leg, {fixed_ip.subnet_id for fixed_ip in leg.addresses}
                    )
                    await ports.delete_port(db, leg.port["id"])
                await self._routers.delete(db, call, router)
            row = await rows.by_id(db, networks.TABLE, topology_row["network_id"])
            if row is not None:
                await self._networks.delete(db, call, row)
            await rows.delete(db, TABLE, TABLE.c.project_id == name)
            await self._service.changes.add(db)
