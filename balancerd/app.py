"""The definition of the load balancer service."""

from __future__ import annotations

from balancerd.migrations import SCHEMA
from balancerd.rules import POLICY
from balancerd.service import Service
from core.api.discovery import discovery_routes
from core.api.route import Route
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from networkd.port_api import PortAPI


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state when the API process starts."""
    return context.create(Service, POLICY, context.require(PortAPI))


def routes_of(_service: Service) -> list[Route]:
    """Return all routes of the Load Balancer API."""
    return discovery_routes("v2")


API = ApiDefinition("/load-balancer", POLICY, routes_of, [CatalogEntry("load-balancer", "octavia")])
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA)
