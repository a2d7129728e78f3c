"""Metric API discovery: versions, links, aggregation methods and status."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from ringstack.services.telemetry.metrics.archive_policy import METHODS
from ringstack.services.telemetry.metrics.arguments import flag

GNOCCHI_VERSION = "4.7.1"  # Gnocchi version reported to clients. Ceilometer requires 4.2 or later.
COLLECTIONS = (
    *("aggregates", "aggregation", "archive_policy", "archive_policy_rule", "batch"),
    *("capabilities", "metric", "resource", "resource_type", "search", "status"),
)


def routes() -> list[Route]:
    """Return the routes that describe the API itself."""
    return [
        Route("GET", "/", PUBLIC, versions),
        Route("GET", "/v1", OWN, parts),
        Route("GET", "/v1/capabilities", OWN, capabilities),
        Route("GET", "/v1/status", "get status", status),
    ]


async def versions(call: ApiRequest) -> dict[str, Any]:
    """Return the API version and the build number."""
    links = [{"rel": "self", "href": call.url("v1", "")}]
    version = {"id": "v1.0", "status": "CURRENT", "updated": "2015-03-19", "links": links}
    return {"build": GNOCCHI_VERSION, "versions": [version]}


async def parts(call: ApiRequest) -> dict[str, Any]:
    """Return links to the API's collections."""
    links = [{"rel": "self", "href": call.url("v1")}]
    links += [{"rel": name, "href": call.url("v1", name)} for name in COLLECTIONS]
    return {"version": "1.0", "links": links}


async def capabilities(call: ApiRequest) -> dict[str, list[str]]:
    """List all aggregation methods."""
    del call
    return {"aggregation_methods": sorted(METHODS)}


async def status(call: ApiRequest) -> dict[str, Any]:
    """Report an empty backlog, since measures are readable once they are acknowledged."""
    call.allow()
    storage: dict[str, Any] = {"summary": {"metrics": 0, "measures": 0}}
    if flag(call, "details", default=True):
        storage["measures_to_process"] = {}
    return {"storage": storage, "metricd": {"processors": [], "statistics": {}}}
