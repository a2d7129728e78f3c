"""Definition of the operator API, `/operate/v1`."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from ringstack.apid.operate.activity_api import ActivityApi
from ringstack.apid.operate.backups_api import BackupsApi
from ringstack.apid.operate.cloud_api import CloudApi
from ringstack.apid.operate.ring_api import RingApi
from ringstack.apid.operate.rules import POLICY
from ringstack.apid.operate.service import Service
from ringstack.apid.peers import Peers
from store.cluster import Cluster


async def versions(call: ApiRequest) -> dict[str, Any]:
    """Return the version discovery document."""
    links = [{"rel": "self", "href": call.url("v1")}]
    return {"versions": [{"id": "v1", "status": "CURRENT", "links": links}]}


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the operator API."""
    ring = RingApi(service)
    return [
        Route("GET", "/", PUBLIC, versions),
        *ring.routes(),
        *CloudApi(service, ring).routes(),
        *ActivityApi(service).routes(),
        *BackupsApi(service).routes(),
    ]


async def open_service(context: ServiceContext) -> Service:
    """Create the state of the operator API."""
    cluster = context.require(Cluster)
    return Service(
        context.env,
        context.installation,
        cluster,
        context.policy(POLICY),
        context.apps,
        context.database,
        context.find(Peers),
    )


API = ApiDefinition("/operate", POLICY, routes_of, [CatalogEntry("operate", "ringstack", "/v1")])
DEFINITION = ServiceDefinition(open_service, [API], loops=[Service.record_capacity])
