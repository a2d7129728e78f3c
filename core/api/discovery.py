"""Version discovery for an API with one major version and no upstream document to follow.

The format is that of the OpenStack API guideline "API Discoverability", which keystoneauth reads.
"""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route
from core.json_types import JsonObject


def discovery_routes(version: str) -> list[Route]:
    """Return public GET routes for the API's root and for the root of `version`, such as `v1`."""

    async def versions(call: ApiRequest) -> JsonObject:
        links = [{"rel": "self", "href": call.url(version)}]
        return {"versions": [{"id": f"{version}.0", "status": "CURRENT", "links": links}]}

    return [Route("GET", path, PUBLIC, versions) for path in ("/", f"/{version}")]
