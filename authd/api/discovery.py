"""Version discovery and the JSON Home document that lists every resource."""

from __future__ import annotations

from core.api.call import ApiRequest, ApiResponse
from core.api.route import PUBLIC, Route
from core.json_types import JsonObject

UPDATED = "2020-04-07T00:00:00Z"
RELEASE = "v3.14"
V3_TYPE = "application/vnd.openstack.identity-v3+json"
JSON_HOME_TYPE = "application/json-home"
RELATION = "https://docs.openstack.org/api/openstack-identity/3/rel/"
PARAMETER = "https://docs.openstack.org/api/openstack-identity/3/param/"


def version(call: ApiRequest) -> JsonObject:
    """Return the description of v3, the only API version."""
    return {
        "id": RELEASE,
        "status": "stable",
        "updated": UPDATED,
        "links": [{"rel": "self", "href": call.url("v3") + "/"}],
        "media-types": [{"base": "application/json", "type": V3_TYPE}],
    }


class Discovery:
    """Version discovery endpoints."""

    def __init__(self, routes: list[Route]) -> None:
        self._resources = json_home_resources(routes)

    def routes(self) -> list[Route]:
        return [Route("GET", "/", PUBLIC, self.versions, 300), Route("GET", "/v3", PUBLIC, self.v3)]

    async def versions(self, call: ApiRequest) -> ApiResponse:
        """Return all versions (300 Multiple Choices), or the JSON Home document."""
        if accepts_json_home(call):
            return self._json_home_response("/v3")
        location = (("Location", call.url("v3") + "/"),)
        return ApiResponse({"versions": {"values": [version(call)]}}, 300, location)

    async def v3(self, call: ApiRequest) -> ApiResponse:
        """Return the v3 version document, or the JSON Home document."""
        if accepts_json_home(call):
            return self._json_home_response("")
        return ApiResponse({"version": version(call)})

    def _json_home_response(self, prefix: str) -> ApiResponse:
        resources = {
            relation: {
                key: prefix + value if key.startswith("href") and isinstance(value, str) else value
                for key, value in resource.items()
            }
            for relation, resource in self._resources.items()
        }
        return ApiResponse({"resources": resources}, 200, (("Content-Type", JSON_HOME_TYPE),))


def accepts_json_home(call: ApiRequest) -> bool:
    """Return True if the client accepts JSON Home but not plain JSON."""
    accept = call.request.header("accept") or ""
    media_types = [part.partition(";")[0].strip() for part in accept.split(",")]
    return JSON_HOME_TYPE in media_types and "application/json" not in media_types


def json_home_resources(routes: list[Route]) -> dict[str, JsonObject]:
    """Return the JSON Home resources, one for each path under /v3."""
    resources: dict[str, JsonObject] = {}
    for route in routes:
        path = route.path.removeprefix("/v3")
        segments = path.strip("/").split("/")
        variables = [segment[1:-1] for segment in segments if segment.startswith("{")]
        fixed = [segment for segment in segments if not segment.startswith("{")]
        name = "_".join(fixed).replace("-", "_").lower()
        if segments[-1].startswith("{"):
            name = singular(name)
        if variables:
            resource: JsonObject = {
                "href-template": path,
                "href-vars": {variable: PARAMETER + variable for variable in variables},
            }
        else:
            resource = {"href": path}
        resources.setdefault(RELATION + name, resource)
    return resources


def singular(name: str) -> str:
    """Return the singular of a collection name, such as `policy` for `policies`."""
    return name[:-3] + "y" if name.endswith("ies") else name.removesuffix("s")
