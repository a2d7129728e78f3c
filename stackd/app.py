"""Assembly of the orchestration service: database migration and routes."""

from __future__ import annotations

from functools import partial

from core.api import query_protocol
from core.api.app import ApiConventions, App, Authenticate
from core.api.route import PUBLIC, Route, RouteTable
from core.sql.schema_upgrade import migrate
from stackd.api.configs import Configs
from stackd.api.deployments import Deployments
from stackd.api.discovery import Discovery
from stackd.api.resources import Resources
from stackd.api.snapshots import Snapshots
from stackd.api.stacks import Stacks
from stackd.api.template_info import TemplateInfo
from stackd.api.view import with_masked_credentials
from stackd.cloudformation.api import NAMESPACE, CloudFormation
from stackd.fault import error_response
from stackd.migrations import SCHEMA
from stackd.service import Service
from stackd.worker import create_worker

__all__ = [
    "PREFIX",
    "QUERY_PREFIX",
    "create_worker",
    "make_app",
    "make_query_app",
    "prepare",
    "routes_of",
]

PREFIX = "/orchestration"
QUERY_PREFIX = "/cloudformation"


async def prepare(service: Service) -> None:
    """Migrate the service's tables to the current schema."""
    await migrate(service.database, SCHEMA)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Orchestration API."""
    controllers = (
        Stacks(service),
        Resources(service),
        Snapshots(service),
        TemplateInfo(service),
        Configs(service),
        Deployments(service),
        Discovery(),
    )
    all_routes = [route for controller in controllers for route in controller.routes()]
    return [
        route._replace(handler=with_masked_credentials(service, route.handler))
        if route.method == "GET" and route.rule != PUBLIC
        else route
        for route in all_routes
    ]


def make_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the Orchestration API application.

    `address` (`http://host:port`) is the base URL to use when the request does not give one.
    """
    return App(
        service.env,
        RouteTable(routes_of(service)),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response),
    )


def make_query_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the CloudFormation API application for the same service.

    `authenticate` must come from `core.api.signed_query.signed_query_authenticator`.
    """
    return App(
        service.env,
        RouteTable(CloudFormation(service).routes()),
        prefix=QUERY_PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(partial(query_protocol.error_response, NAMESPACE)),
    )
