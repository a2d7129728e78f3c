"""What the Metric API is and can: versions, addresses, aggregation methods, and how much waits to be worked on (nothing ever does)."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from meterd.metrics.archive_policy import METHODS
from meterd.metrics.arguments import flag

SPOKEN = "4.7.1"  # the Gnocchi whose API this is: Ceilometer asks for 4.2 or later
PARTS = (
    *("aggregates", "aggregation", "archive_policy", "archive_policy_rule", "batch"),
    *("capabilities", "metric", "resource", "resource_type", "search", "status"),
)


class Discovery:
    """What is told of the API itself."""

    @staticmethod
    def routes() -> list[Route]:
        """What is served."""
        return [
            Route("GET", "/", PUBLIC, versions),
            Route("GET", "/v1", OWN, parts),
            Route("GET", "/v1/capabilities", OWN, capabilities),
            Route("GET", "/v1/status", "get status", status),
        ]


async def versions(call: ApiRequest) -> dict[str, Any]:
    """The one version, and the build."""
    links = [{"rel": "self", "href": call.url("v1", "")}]
    version = {"id": "v1.0", "status": "CURRENT", "updated": "2015-03-19", "links": links}
    return {"build": SPOKEN, "versions": [version]}


async def parts(call: ApiRequest) -> dict[str, Any]:
    """Where everything is."""
    links = [{"rel": "self", "href": call.url("v1")}]
    links += [{"rel": name, "href": call.url("v1", name)} for name in PARTS]
    return {"version": "1.0", "links": links}


async def capabilities(call: ApiRequest) -> dict[str, list[str]]:
    """All aggregation methods."""
    del call
    return {"aggregation_methods": sorted(METHODS)}


async def status(call: ApiRequest) -> dict[str, Any]:
    """Whoever writes measures is answered when they can be read, so none wait."""
    call.allow()
    storage: dict[str, Any] = {"summary": {"metrics": 0, "measures": 0}}
    if flag(call, "details", default=True):
        storage["measures_to_process"] = {}
    return {"storage": storage, "metricd": {"processors": [], "statistics": {}}}
