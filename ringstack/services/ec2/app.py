"""The definition of the EC2 service. Reference: Amazon EC2 API Reference, 2016-11-15."""

from __future__ import annotations

import asyncio
import logging
from functools import partial

import sqlalchemy as sa

from authd.identity_api import IdentityAPI, on_project_deleted
from computed.service import Service as ComputeService
from core.api.app import ApiConventions, Authenticate
from core.api.call import ApiRequest, ApiResponse
from core.api.route import OWN, Route
from core.api.signed_query import signed_query_authenticator
from core.errors import Unavailable
from core.service.context import ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.ec2.instance_metadata import InstanceMetadata
from ringstack.services.ec2.mapping import records
from ringstack.services.ec2.migrations import SCHEMA
from ringstack.services.ec2.protocol.response import error_response
from ringstack.services.ec2.rules import POLICY
from ringstack.services.ec2.service import Service
from ringstack.services.ec2.tables import client_token, record

log = logging.getLogger("ringstack.ec2")

CLEANUP_INTERVAL_S = 3600.0
CLIENT_TOKEN_US = 24 * 3600 * 1_000_000


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    on_project_deleted(context.database, delete_project_data)
    identity = context.require(IdentityAPI)
    service = context.create(
        Service, POLICY, context.apps, identity.account_number_of, context.config.region
    )
    InstanceMetadata(service, identity).register(context.require(ComputeService))
    return service


async def delete_project_data(db: Connection, project_id: str) -> None:
    """Delete the records and client tokens of a project."""
    await rows.delete(db, record, record.c.project_id == project_id)
    await rows.delete(db, client_token, client_token.c.project_id == project_id)


async def clean_up(service: Service) -> None:
    """Delete expired client tokens, and the records of resources that OpenStack has deleted."""
    async with service.database.write() as db:
        await records.delete_orphans(db)
        expired = client_token.c.created_us < service.now_us() - CLIENT_TOKEN_US
        await rows.delete(db, client_token, expired)


async def _clean_up_forever(service: Service) -> None:
    while True:
        await asyncio.sleep(CLEANUP_INTERVAL_S)
        try:
            await clean_up(service)
        except (Unavailable, sa.exc.OperationalError) as error:
            log.warning("the cleanup of EC2 records failed and will be retried: %s", error)


async def _handle(service: Service, call: ApiRequest) -> ApiResponse:
    # Imported late, so that a cloud that does not use EC2 does not load its actions.
    from ringstack.services.ec2.dispatch import dispatch

    return await dispatch(service, call)


def routes_of(service: Service) -> list[Route]:
    """Return the routes. All actions share one path and are selected by `Action`."""
    handler = partial(_handle, service)
    return [Route(method, "/", OWN, handler, streams=True) for method in ("GET", "POST")]


def _authenticator(context: ServiceContext, _by_token: Authenticate) -> Authenticate:
    identity = context.require(IdentityAPI)
    return signed_query_authenticator(identity.now_us, identity.key_lookup(iam=False), scope="ec2")


API = ApiDefinition(
    "/ec2",
    POLICY,
    routes_of,
    conventions=ApiConventions(error_response),
    authenticator=_authenticator,
)
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA, loops=[_clean_up_forever])
