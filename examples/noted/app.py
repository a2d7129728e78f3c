"""The definition of the journal service."""

from authd.identity_api import on_project_deleted
from core.api.discovery import discovery_routes
from core.api.route import Route
from core.service.base import BaseService
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.service.quota_routes import QuotaRoutes
from core.sql import rows
from core.sql.database import Connection
from noted.api import Notes
from noted.migrations import SCHEMA
from noted.rules import POLICY
from noted.tables import JOBS, QUOTA, note
from noted.worker import create_worker


async def open_service(context: ServiceContext) -> BaseService:
    """Create the service's state when the API process starts."""
    on_project_deleted(context.database, delete_project_data)
    return context.create(BaseService, POLICY)


async def delete_project_data(db: Connection, project_id: str) -> None:
    """Delete the notes, jobs and quota limits of a project."""
    await rows.delete(db, note, note.c.project_id == project_id)
    await rows.delete(db, JOBS.table, JOBS.table.c.project_id == project_id)
    await QUOTA.reset(db, project_id)


def routes_of(service: BaseService) -> list[Route]:
    """Return all routes of the Journal API."""
    quotas = QuotaRoutes(service.database, QUOTA).routes("/v1/quotas", "quota:get", "quota:update")
    return discovery_routes("v1") + Notes(service).routes() + quotas


API = ApiDefinition("/journal", POLICY, routes_of, [CatalogEntry("journal", "noted", "/v1")])
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA, create_worker)
