"""The definition of the bare-metal service."""

from __future__ import annotations

from functools import partial
from typing import Any

from authd.identity_api import IdentityAPI, on_project_deleted
from blockd.volume_api import VolumeAPI
from computed.service import Service as ComputeService
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.route import Route
from core.errors import Conflict, Forbidden, NotFound
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI
from ringstack.services.baremetal import compute_driver, tables
from ringstack.services.baremetal.api.allocations import Allocations, delete_allocation
from ringstack.services.baremetal.api.drivers import Drivers
from ringstack.services.baremetal.api.node_actions import NodeActions
from ringstack.services.baremetal.api.node_parts import Ports, VolumeConnectors, VolumeTargets
from ringstack.services.baremetal.api.nodes import Chassis, Nodes
from ringstack.services.baremetal.api.protocol import CONVENTIONS, DISCOVERY, BareMetalApp
from ringstack.services.baremetal.boot import server as boot_server
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.conductor.power import sync_power_forever
from ringstack.services.baremetal.conductor.worker import create_worker
from ringstack.services.baremetal.migrations import SCHEMA
from ringstack.services.baremetal.rules import POLICY
from ringstack.services.baremetal.service import Service

STATUSES = {Forbidden: 403, NotFound: 404, Conflict: 409}


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    apis = context.require(PortAPI), context.require(ImageAPI)
    service = context.create(
        Service,
        POLICY,
        *apis,
        context.require(IdentityAPI).vault,
        volumes=context.require(VolumeAPI),
        cluster_key=context.secrets.cluster_key,
        outside_effects=context.outside_effects,
        ipxe_iso_url=boot_server.ipxe_iso_url(context.config),
    )
    compute_driver.register(service, context.require(ComputeService))
    on_project_deleted(context.database, partial(delete_project_data, service))
    return service


async def delete_project_data(service: Service, db: Connection, project_id: str) -> None:
    """Delete a project's allocations, and remove the project as owner and lessee of nodes."""
    for allocation in await rows.filter_by(db, tables.allocation, owner=project_id):
        await delete_allocation(service, db, allocation["id"])
    for node in await rows.filter_by(db, tables.node, owner=project_id):
        await operations.update_node(service, db, node, {"owner": None})
    for node in await rows.filter_by(db, tables.node, lessee=project_id):
        await operations.update_node(service, db, node, {"lessee": None})


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason while nodes exist, because they hold ports, volumes and servers."""
    count = await rows.count(db, tables.node)
    return f"{count} bare-metal nodes exist: delete them first" if count else None


def _with_statuses(route: Route) -> Route:
    async def handle(call: ApiRequest) -> Any:
        try:
            return await route.handler(call)
        except (Forbidden, NotFound, Conflict) as error:
            status = next(code for kind, code in STATUSES.items() if isinstance(error, kind))
            raise Fault(status, error.message) from None

    return route._replace(handler=handle)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Bare Metal API."""
    resources = (Nodes, Chassis, Ports, VolumeConnectors, VolumeTargets, Allocations)
    components = [component(service) for component in (*resources, NodeActions, Drivers)]
    return DISCOVERY + [_with_statuses(route) for part in components for route in part.routes()]


API = ApiDefinition(
    "/baremetal",
    POLICY,
    routes_of,
    [CatalogEntry("baremetal", "ironic", "")],
    CONVENTIONS,
    app_class=BareMetalApp,
)
DEFINITION = ServiceDefinition(
    open_service,
    [API, boot_server.API],
    SCHEMA,
    create_worker,
    loops=[sync_power_forever],
    disable_blocker=disable_blocker,
)
