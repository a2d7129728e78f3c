"""The definition of the load balancer service."""

from __future__ import annotations

import re
from functools import partial
from typing import Any

from authd.identity_api import on_project_deleted
from core.api.app import ApiConventions, App
from core.api.route import Match, Route, RouteTable
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from networkd.balancer_api import BalancerPortAPI
from networkd.port_api import PortAPI
from ringstack.services.key_manager.secret_api import SecretAPI
from ringstack.services.load_balancer.api.discovery import discovery_routes
from ringstack.services.load_balancer.api.faults import error_response
from ringstack.services.load_balancer.api.kinds import KINDS, QUOTA
from ringstack.services.load_balancer.api.quotas import Quotas
from ringstack.services.load_balancer.api.resources import Resources
from ringstack.services.load_balancer.db.provisioning import PENDING_DELETE, begin_change
from ringstack.services.load_balancer.hostsync.recovery import recover_forever
from ringstack.services.load_balancer.hostsync.routes import Hosts
from ringstack.services.load_balancer.migrations import SCHEMA
from ringstack.services.load_balancer.rules import POLICY
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import loadbalancer

UNIMPLEMENTED = ("/v2/octavia", "/v2/lbaas/flavorprofiles", "/v2/lbaas/availabilityzoneprofiles")


class _AliasTable(RouteTable):
    def find(self, method: str, path: str) -> Match:
        return super().find(method, re.sub(r"^/v2\.0(?=/|$)", "/v2", path).removesuffix(".json"))


class BalancerApp(App):
    """The Load Balancer API, which also accepts the prefix `/v2.0` and the suffix `.json`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.table = _AliasTable(self.table.routes, unimplemented=UNIMPLEMENTED)


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    apis = context.require(PortAPI), context.require(SecretAPI), context.require(BalancerPortAPI)
    service = context.create(Service, POLICY, *apis)
    on_project_deleted(context.database, partial(delete_project_data, service))
    context.provide(Service, service)
    return service


async def delete_project_data(service: Service, db: Connection, project_id: str) -> None:
    """Delete a project's load balancers and its quota limits."""
    for balancer in await rows.filter_by(db, loadbalancer, project_id=project_id):
        await begin_change(db, service, balancer, PENDING_DELETE)
    await QUOTA.reset(db, project_id)


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason while load balancers exist, because only this service deletes their ports."""
    count = await rows.count(db, loadbalancer)
    return f"{count} load balancers exist: delete them first" if count else None


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Load Balancer API."""
    resources = [route for kind in KINDS for route in Resources(service, kind).routes()]
    return discovery_routes() + resources + Quotas(service).routes() + Hosts(service).routes()


API = ApiDefinition(
    "/load-balancer",
    POLICY,
    routes_of,
    [CatalogEntry("load-balancer", "octavia")],
    ApiConventions(error_response),
    app_class=BalancerApp,
)
DEFINITION = ServiceDefinition(
    open_service, [API], SCHEMA, loops=[recover_forever], disable_blocker=disable_blocker
)
