"""The definition of the key manager."""

from __future__ import annotations

from authd.identity_api import IdentityAPI, on_project_deleted
from core.api.app import ApiConventions
from core.api.call import ApiRequest
from core.api.error_formats import json_error
from core.api.fault import Fault
from core.api.route import PUBLIC, Route
from core.http.server import Response
from core.json_types import JsonObject
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.key_manager.container_routes import Containers
from ringstack.services.key_manager.migrations import SCHEMA
from ringstack.services.key_manager.rules import POLICY
from ringstack.services.key_manager.secret_api import SecretAPI
from ringstack.services.key_manager.secret_routes import Secrets
from ringstack.services.key_manager.service import Service
from ringstack.services.key_manager.tables import entity

UNIMPLEMENTED = ("orders", "cas", "quotas", "project-quotas", "secret-stores", "transport_keys")


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state, and provide `SecretAPI`."""
    on_project_deleted(context.database, _delete_project_data)
    service = context.create(Service, POLICY, context.require(IdentityAPI).vault)
    context.provide(SecretAPI, SecretAPI(service))
    return service


async def _delete_project_data(db: Connection, project_id: str) -> None:
    await rows.delete(db, entity, entity.c.project_id == project_id)


async def _version(call: ApiRequest) -> JsonObject:
    # Barbican's clients take the status `stable` to mean that there are no microversions.
    links = [{"rel": "self", "href": call.url("v1/")}]
    version = {"id": "v1", "status": "stable", "links": links}
    return {"versions": {"values": [version]}} if call.route.path == "/" else {"version": version}


def _format_error(fault: Fault) -> Response:
    body = {"code": fault.status, "title": fault.title, "description": fault.message}
    return json_error(fault, body)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Key Manager API."""
    discovery = [Route("GET", "/", PUBLIC, _version, 300), Route("GET", "/v1", PUBLIC, _version)]
    return discovery + Secrets(service).routes() + Containers(service).routes()


API = ApiDefinition(
    "/key-manager",
    POLICY,
    routes_of,
    [CatalogEntry("key-manager", "barbican")],
    ApiConventions(_format_error),
    tuple(f"/v1/{name}" for name in UNIMPLEMENTED),
)
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA)
