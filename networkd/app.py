"""Definition of the Networking service and its routes."""

from __future__ import annotations

from typing import Any

from core.api.app import ApiConventions
from core.api.route import Route
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from networkd import purge
from networkd.api.address_groups import AddressGroups
from networkd.api.agents import Agents
from networkd.api.discovery import Discovery
from networkd.api.floatingips import FloatingIps, Forwardings
from networkd.api.hosts import Hosts
from networkd.api.networks import Networks
from networkd.api.overview import Overview
from networkd.api.ports import Ports
from networkd.api.quotas import Quotas
from networkd.api.resource import Resource
from networkd.api.routers import Routers
from networkd.api.security_groups import SecurityGroupRules, SecurityGroups
from networkd.api.subnetpools import SubnetPools
from networkd.api.subnets import Subnets
from networkd.api.tags import Tags
from networkd.api.topology import Topology
from networkd.balancer_api import BalancerPortAPI
from networkd.fault import error_response
from networkd.hostsync.agent_scheduler import HOSTS
from networkd.migrations import SCHEMA
from networkd.port_api import PortAPI
from networkd.rules import POLICY
from networkd.service import Service


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Networking API."""
    networks, subnets, routers = Networks(service), Subnets(service), Routers(service)
    tagged: list[Resource[Any, Any]] = [
        networks,
        subnets,
        routers,
        Ports(service),
        FloatingIps(service),
        SecurityGroups(service),
        SubnetPools(service),
        AddressGroups(service),
    ]
    parts: list[Any] = [
        *tagged,
        SecurityGroupRules(service),
        Forwardings(service),
        *(Tags(service, kind) for kind in tagged),
        Quotas(service),
        Agents(service, networks, routers),
        Overview(service),
        Topology(service, networks, subnets, routers),
        Hosts(service),
        Discovery(),
    ]
    return [route for part in parts for route in part.routes()]


async def open_service(context: ServiceContext) -> Service:
    """Create the Networking service and provide its in-process APIs."""
    service = context.create(Service, POLICY, callbacks=context.callbacks)
    context.provide(PortAPI, PortAPI(service))
    context.provide(BalancerPortAPI, BalancerPortAPI(service))
    return service


API = ApiDefinition(
    "/network",
    POLICY,
    routes_of,
    [CatalogEntry("network", "neutron")],
    ApiConventions(error_response),
)
DEFINITION = ServiceDefinition(
    open_service, [API], SCHEMA, loops=[purge.run_forever], heartbeat_column=HOSTS.c.heartbeat_us
)
