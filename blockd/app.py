"""Block Storage application setup: schema migration, default types and routes."""

from __future__ import annotations

from functools import partial

from blockd.api.discovery import Discovery
from blockd.api.resources import RESOURCES
from blockd.db import groups, volume_types
from blockd.fault import error_response
from blockd.jobs import uploads
from blockd.migrations import SCHEMA
from blockd.service import Service
from blockd.version import MICROVERSIONS
from blockd.worker import create_worker
from core.api.app import ApiConventions, App, Authenticate
from core.api.fault import Fault
from core.api.route import Route, RouteTable
from core.http.server import Request, Response
from core.sql.callbacks import Event
from core.sql.schema_upgrade import migrate

__all__ = ["PREFIX", "create_app", "create_worker", "prepare", "routes_of"]

PREFIX = "/volume"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v3/"})
NOT_IMPLEMENTED = (  # See docs/reference/conformance-block.md.
    "v3/consistencygroups",
    "v3/cgsnapshots",
)


async def prepare(service: Service) -> None:
    """Migrate the schema, create the default types and subscribe to image events."""
    image_changed = partial(uploads.on_image_changed, service)
    service.callbacks.subscribe(image_changed, "image", Event.AFTER_UPDATE)
    service.callbacks.subscribe(uploads.check_image_not_in_use, "image", Event.BEFORE_DELETE)
    await migrate(service.database, SCHEMA)
    async with service.database.write() as db:
        await volume_types.ensure_default(db, service)
        await groups.ensure_default(db, service)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Block Storage API."""
    resource_routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return resource_routes + Discovery().routes()


class BlockApp(App):
    """The Block Storage API application.

    It returns 404 for a path with a trailing slash, except for the API roots.
    """

    async def handle(self, request: Request) -> Response:
        if request.path.endswith("/") and request.path not in ROOTS:
            return error_response(Fault(404, "The resource could not be found."))
        return await super().handle(request)


def create_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the Block Storage API application for a service.

    `address` (`http://host:port`) is the base URL used when a request does not supply one.
    """
    return BlockApp(
        service.env,
        RouteTable(routes_of(service), unimplemented=NOT_IMPLEMENTED),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response, MICROVERSIONS),
    )
