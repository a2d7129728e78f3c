"""Definition of the Placement API, which uses the compute service's tables."""

from __future__ import annotations

from computed.placement.claims_api import Allocations
from computed.placement.fault import error_response
from computed.placement.names import ClassesAndTraits
from computed.placement.providers import Providers
from computed.rules import POLICY
from computed.service import Service
from computed.version import PLACEMENT_MICROVERSIONS
from core.api.app import ApiConventions
from core.api.call import ApiRequest
from core.api.microversion import version_text
from core.api.route import PUBLIC, Route
from core.json_types import JsonObject
from core.service.context import CatalogEntry
from core.service.definition import ApiDefinition


async def versions(call: ApiRequest) -> JsonObject:
    """Return the version discovery document, which lists only v1.0."""
    return {
        "versions": [
            {
                "id": "v1.0",
                "status": "CURRENT",
                "min_version": version_text(PLACEMENT_MICROVERSIONS.lowest),
                "max_version": version_text(PLACEMENT_MICROVERSIONS.highest),
                "links": [{"rel": "self", "href": call.base}],
            }
        ]
    }


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Placement API."""
    route_list = [Route("GET", "/", PUBLIC, versions)]
    for resource in (Providers(service), ClassesAndTraits(service), Allocations(service)):
        route_list += resource.routes()
    return route_list


API = ApiDefinition(
    "/placement",
    POLICY,
    routes_of,
    [CatalogEntry("placement", "placement")],
    ApiConventions(error_response, PLACEMENT_MICROVERSIONS),
)
