"""The definition of the data processing service."""

from __future__ import annotations

from authd.identity_api import IdentityAPI, on_project_deleted
from core.api.app import ApiConventions, Authenticate
from core.api.signed_query import signed_query_authenticator
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.managed_guests.guest_api import GuestAPI
from ringstack.services.spark import roles, steps
from ringstack.services.spark.api import routes
from ringstack.services.spark.loop import run_forever
from ringstack.services.spark.migrations import SCHEMA
from ringstack.services.spark.rules import POLICY
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import QUOTA, application, job_run, unfinished_runs
from store.contract import Store
from store.upload_journal import UploadCleanup


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    identity, guests = context.require(IdentityAPI), context.require(GuestAPI)
    store, region = context.find(Store), context.config.region
    cleanup = None if store is None else context.require(UploadCleanup)
    service = context.create(Service, POLICY, identity, guests, store, cleanup, region)
    subscribe(service)
    return service


def subscribe(service: Service) -> None:
    """Register the lookup of job runs' keys, and the cleanup of deleted projects."""

    async def delete_project_data(db: Connection, project_id: str) -> None:
        for run in await unfinished_runs(db, project_id):  # The reconciler deletes these rows.
            await steps.cancel(db, run, "The project was deleted.", service.now_us())
        await rows.delete(
            db, job_run, job_run.c.project_id == project_id, job_run.c.phase == "done"
        )
        await rows.delete(db, application, application.c.project_id == project_id)
        await QUOTA.reset(db, project_id)

    service.identity.role_grants[roles.PRINCIPAL] = roles.role_of_grant
    on_project_deleted(service.database, delete_project_data)


def authenticator_of(identity: IdentityAPI, by_token: Authenticate) -> Authenticate:
    """Return an authenticator that accepts signatures as well as tokens."""
    return signed_query_authenticator(
        identity.now_us,
        identity.key_lookup(iam=False),
        scope="emr-serverless",
        form_bytes_max=routes.BODY_BYTES_MAX,
        by_token=by_token,
        is_rest=True,
    )


async def _disable_blocker(db: Connection) -> str | None:
    count = await rows.count(db, job_run, job_run.c.phase != "done")
    return f"{count} job runs have not ended: cancel them first" if count else None


API = ApiDefinition(
    "/emr-serverless",
    POLICY,
    routes.routes_of,
    [CatalogEntry("data-processing", "emr-serverless")],
    conventions=ApiConventions(routes.error_response),
    authenticator=lambda context, by_token: authenticator_of(
        context.require(IdentityAPI), by_token
    ),
)
QUOTA_API = ApiDefinition("/data-processing", POLICY, routes.quota_routes_of)
DEFINITION = ServiceDefinition(
    open_service, [API, QUOTA_API], SCHEMA, loops=[run_forever], disable_blocker=_disable_blocker
)
