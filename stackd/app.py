"""The orchestration service put together: tables brought up to date, routes."""

from __future__ import annotations

from functools import partial

from core.api import query_protocol
from core.api.app import ApiConventions, App, Authenticate
from core.api.route import PUBLIC, Route, RouteTable
from core.sql.database import migrate
from stackd.api.configs import Configs
from stackd.api.deployments import Deployments
from stackd.api.discovery import Discovery
from stackd.api.resources import Resources
from stackd.api.snapshots import Snapshots
from stackd.api.stacks import Stacks
from stackd.api.template_info import Language
from stackd.api.view import for_readers
from stackd.cloudformation.api import NAMESPACE, CloudFormation
from stackd.fault import error_response
from stackd.migrations import SCHEMA
from stackd.service import Service
from stackd.worker import worker_of

__all__ = [
    "PREFIX",
    "QUERY_PREFIX",
    "make_app",
    "make_query_app",
    "prepare",
    "routes_of",
    "worker_of",
]

PREFIX = "/orchestration"
QUERY_PREFIX = "/cloudformation"


async def prepare(service: Service) -> None:
    """Bring the tables up to date."""
    await migrate(service.database, SCHEMA)


def routes_of(service: Service) -> list[Route]:
    """Every operation of the Orchestration API."""
    several = (
        Stacks(service),
        Resources(service),
        Snapshots(service),
        Language(service),
        Configs(service),
        Deployments(service),
        Discovery(),
    )
    found = [route for one in several for route in one.routes()]
    return [
        route._replace(handler=for_readers(service, route.handler))
        if route.method == "GET" and route.rule != PUBLIC
        else route
        for route in found
    ]


def make_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """The API over a service. `address` is where it is when a client does not say (`http://host:port`)."""
    return App(
        service.env,
        RouteTable(routes_of(service)),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        dialect=ApiConventions(error_response),
    )


def make_query_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """CloudFormation's API over the same service; `authenticate` is a `cloudformation.door.signed_door`."""
    return App(
        service.env,
        RouteTable(CloudFormation(service).routes()),
        prefix=QUERY_PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        dialect=ApiConventions(partial(query_protocol.refusal, NAMESPACE)),
    )
