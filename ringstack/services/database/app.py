"""The definition of the database service."""

from __future__ import annotations

import re
from functools import partial
from typing import Any

from authd.identity_api import IdentityAPI, on_project_deleted
from blockd.volume_api import VolumeAPI
from computed.server_api import ServerAPI
from core.api.app import ApiConventions, App
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.project_paths import ProjectPaths
from core.api.route import PUBLIC, Match, Route, RouteTable
from core.json_types import JsonObject
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from networkd.port_api import PortAPI
from ringstack.services.database import tables
from ringstack.services.database.api.accounts import Accounts
from ringstack.services.database.api.backups import Backups
from ringstack.services.database.api.common import ROOT, error_response, with_trove_statuses
from ringstack.services.database.api.configurations import Configurations
from ringstack.services.database.api.instances import Instances
from ringstack.services.database.api.offerings import Offerings
from ringstack.services.database.api.quotas import Quotas
from ringstack.services.database.lifecycle.history import enforce_forever
from ringstack.services.database.lifecycle.operations import delete_project_data
from ringstack.services.database.lifecycle.reconciler import reconcile_forever
from ringstack.services.database.migrations import SCHEMA
from ringstack.services.database.rules import POLICY
from ringstack.services.database.service import Service
from ringstack.services.managed_guests.guest_api import GuestAPI

MISMATCH = "The project in the URL is not the project of the token."
PATHS = ProjectPaths(f"/{ROOT}", "tenant_id", MISMATCH, mismatch_status=403)
UNSUPPORTED = re.compile(
    r"/v1\.0(?:/[0-9a-f-]{32,36})?(?:/mgmt|/instances/[^/]+)?"
    r"/(clusters|modules|backup_strategies|datastore-versions|log|ssl)(?:/.*)?"
)


class _Table(RouteTable):
    def find(self, method: str, path: str) -> Match:
        if match := UNSUPPORTED.fullmatch(path):
            raise Fault(501, f"The {match[1]} API is not supported.")
        return super().find(method, path)


class DatabaseApp(App):
    """The Database API, which rejects Trove's other features by name."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.table = _Table(self.table.routes)


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    apis = context.require(GuestAPI), context.require(ServerAPI), context.require(VolumeAPI)
    networks, vault = context.require(PortAPI), context.require(IdentityAPI).vault
    service = context.create(Service, POLICY, *apis, networks, vault, context.config.databases)
    on_project_deleted(context.database, partial(delete_project_data, service))
    context.provide(Service, service)
    return service


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason while instances or backups exist, because only this service deletes them."""
    count = await rows.count(db, tables.instance) + await rows.count(db, tables.backup)
    return f"{count} database instances and backups exist: delete them first" if count else None


async def _versions(call: ApiRequest) -> JsonObject:
    version = {"id": ROOT, "status": "CURRENT", "updated": "2012-08-01T00:00:00Z"}
    view = {**version, "links": [{"rel": "self", "href": call.url(ROOT, "")}]}
    return {"versions": [view]} if call.route.path == "/" else {"version": view}


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Database API."""
    components = (Instances, Accounts, Backups, Configurations, Offerings, Quotas)
    routes = [route for component in components for route in component(service).routes()]
    mounted = [with_trove_statuses(route) for route in PATHS.mount(routes)]
    return [Route("GET", path, PUBLIC, _versions) for path in ("/", f"/{ROOT}")] + mounted


API = ApiDefinition(
    "/database",
    POLICY,
    routes_of,
    [CatalogEntry("database", "trove", f"/{ROOT}/$(project_id)s")],
    ApiConventions(error_response),
    app_class=DatabaseApp,
)
DEFINITION = ServiceDefinition(
    open_service,
    [API],
    SCHEMA,
    loops=[reconcile_forever, enforce_forever],
    disable_blocker=disable_blocker,
)
