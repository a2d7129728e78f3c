"""Assembly of the compute service: schema migration, routes and the HTTP app."""

from __future__ import annotations

from computed.api.discovery import Discovery
from computed.api.resources import RESOURCES
from computed.fault import error_response
from computed.migrations import SCHEMA
from computed.service import Service
from computed.version import MICROVERSIONS
from computed.worker import create_worker
from core.api.app import ApiConventions, App, Authenticate
from core.api.fault import Fault
from core.api.microversion import HEADER, version_text
from core.api.route import Route, RouteTable
from core.http.server import Request, Response
from core.sql.schema_upgrade import migrate

__all__ = ["PREFIX", "create_app", "create_worker", "prepare", "routes_of"]

PREFIX = "/compute"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v2.1/", f"{PREFIX}/v2/"})
LEGACY_VERSION_HEADER = "x-openstack-nova-api-version"
NOT_IMPLEMENTED = (
    "v2.1/os-assisted-volume-snapshots",
)  # See docs/reference/conformance-compute.md.


async def prepare(service: Service) -> None:
    """Migrate the compute tables to the current schema."""
    await migrate(service.database, SCHEMA)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Compute API."""
    resource_routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return resource_routes + Discovery().routes()


class ComputeApp(App):
    """The Compute API application.

    It also supports Nova's legacy microversion header. A path that ends in a slash where a name is
    expected returns 404.
    """

    async def handle(self, request: Request) -> Response:
        """Handle a request, translating legacy `/v2` paths and microversion headers."""
        path = request.path
        if path.endswith("/") and path not in ROOTS and not path.startswith(f"{PREFIX}/metadata/"):
            return error_response(Fault(404, "The resource could not be found."))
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


def create_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the Compute API application for a service.

    `address` (`http://host:port`) is the base URL used when a request does not indicate one.
    """
    return ComputeApp(
        service.env,
        RouteTable(routes_of(service), unimplemented=NOT_IMPLEMENTED),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response, MICROVERSIONS),
    )
