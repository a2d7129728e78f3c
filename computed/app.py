"""Definition of the compute service: dependencies, routes and the HTTP application."""

from __future__ import annotations

from functools import partial

from authd.identity_api import IdentityAPI
from blockd.volume_api import VolumeAPI
from computed.api.discovery import Discovery
from computed.api.resources import RESOURCES, with_faults
from computed.console_proxy import ConsoleProxy
from computed.db import consoles, hosts, servers
from computed.evacuation import lost_site
from computed.hostsync.agent_client import AgentClient
from computed.migrations import SCHEMA
from computed.placement import app as placement
from computed.remote import ClusterNodes, HostAgents
from computed.rules import POLICY
from computed.server_api import ServerAPI
from computed.service import Service
from computed.subscriptions import subscribe
from computed.version import MICROVERSIONS
from computed.worker import create_worker
from core.api.app import ApiConventions, App
from core.api.error_formats import nova_error
from core.api.fault import Fault
from core.api.microversion import HEADER, version_text
from core.api.route import Route
from core.http.server import Request, Response
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI

PREFIX = "/compute"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v2.1/", f"{PREFIX}/v2/"})
LEGACY_VERSION_HEADER = "x-openstack-nova-api-version"
NOT_IMPLEMENTED = (
    "v2.1/os-assisted-volume-snapshots",
)  # See docs/reference/conformance-compute.md.


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Compute API."""
    resource_routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return [with_faults(route) for route in resource_routes] + Discovery().routes()


class ComputeApp(App):
    """The Compute API application.

    It also supports Nova's legacy microversion header. A path that ends in a slash where a name is
    expected returns 404.
    """

    async def handle(self, request: Request) -> Response:
        """Handle a request, translating legacy `/v2` paths and microversion headers."""
        path = request.path
        if path.endswith("/") and path not in ROOTS and not path.startswith(f"{PREFIX}/metadata/"):
            return nova_error(Fault(404, "The resource could not be found."))
        if path == f"{PREFIX}/v2" or path.startswith(f"{PREFIX}/v2/"):
            request.path = PREFIX + "/v2.1" + path[len(PREFIX) + 3 :]
            request.context["old"] = "v2"
            request.headers.pop(HEADER.encode(), None)
            request.headers.pop(LEGACY_VERSION_HEADER.encode(), None)
        legacy_version = request.header(LEGACY_VERSION_HEADER)
        if legacy_version is not None and request.header(HEADER) is None:
            request.headers[HEADER.encode()] = f"compute {legacy_version}".encode("latin-1")
        response = await super().handle(request)
        version = request.context.get("microversion")
        if version is not None:
            response.headers.append(("X-OpenStack-Nova-API-Version", version_text(version)))
            response.headers.append(("Vary", "X-OpenStack-Nova-API-Version"))
        response.headers.append(("x-compute-request-id", str(request.context["id"])))
        return response


async def open_service(context: ServiceContext) -> Service:
    """Create the compute service with its `ServerAPI`, subscriptions and guest consoles."""
    identity = context.require(IdentityAPI)
    service = context.create(
        Service,
        POLICY,
        context.require(PortAPI),
        context.require(VolumeAPI),
        context.require(ImageAPI),
        context.find(HostAgents) or AgentClient(context.env, context.installation),
        context.apps,
        identity.vault,
    )
    context.provide(ServerAPI, ServerAPI(service))
    context.provide(Service, service)
    subscribe(service, context.callbacks)
    context.handlers[consoles.PATH] = ConsoleProxy(service, identity.revoked.revoked).handle
    if await lost_site.lost_hosts(service):
        context.loops.append(partial(lost_site.place_servers_forever, service))
    nodes = context.find(ClusterNodes)
    if nodes is not None and context.config.compute.automatic_evacuation:
        from computed.evacuation.monitor import EvacuationMonitor  # Only clusters need it.

        monitor = EvacuationMonitor(service, nodes, context.config.compute)
        context.loops.append(monitor.run_forever)
        context.collectors.append(monitor.collect)
    return service


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason if servers or jobs hold ports, volumes or images."""
    if count := await rows.count(db, servers.TABLE, servers.TABLE.c.deleted_us == 0):
        return f"{count} servers exist, which hold ports and volumes: delete the servers first"
    if count := await rows.count(db, servers.JOBS.table):
        return f"{count} server operations are in progress: start the cloud and let them finish"
    return None


API = ApiDefinition(
    PREFIX,
    POLICY,
    routes_of,
    [CatalogEntry("compute", "nova", "/v2.1")],
    ApiConventions(nova_error, MICROVERSIONS),
    NOT_IMPLEMENTED,
    ComputeApp,
)
DEFINITION = ServiceDefinition(
    open_service,
    [API, placement.API],
    SCHEMA,
    create_worker,
    heartbeat_column=hosts.TABLE.c.heartbeat_us,
    disable_blocker=disable_blocker,
)
