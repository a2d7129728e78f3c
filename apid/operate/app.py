"""Assembly of the operator API, `/operate/v1`."""

from __future__ import annotations

from typing import Any

from apid.operate.cloud_api import CloudApi
from apid.operate.ring_api import RingApi
from apid.operate.service import Service
from core.api.app import App, Authenticate
from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route, RouteTable

PREFIX = "/operate"
TYPE = "operate"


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
    ]


def create_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the operator API application."""
    return App(
        service.env,
        RouteTable(routes_of(service)),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
    )
