"""Discovery endpoints: `/`, `/v2.0` and `/extensions`."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from core.json_types import JsonObject
from networkd.api.extensions import EXTENSIONS, extension_view
from networkd.fault import NetworkFault

COLLECTIONS = {
    "address_group": "address-groups",
    "agent": "agents",
    "availability_zone": "availability_zones",
    "extension": "extensions",
    "floatingip": "floatingips",
    "network": "networks",
    "network_ip_availability": "network-ip-availabilities",
    "port": "ports",
    "quota": "quotas",
    "router": "routers",
    "security_group": "security-groups",
    "security_group_rule": "security-group-rules",
    "service_provider": "service-providers",
    "subnet": "subnets",
    "subnetpool": "subnetpools",
}


class Discovery:
    """Request handlers for static discovery documents."""

    def routes(self) -> list[Route]:
        """Return the routes for versions, collections and extensions."""
        return [
            Route("GET", "/", PUBLIC, self.versions),
            Route("GET", "/v2.0", OWN, self.resources),
            Route("GET", "/v2.0/extensions", OWN, self.extensions),
            Route("GET", "/v2.0/extensions/{alias}", OWN, self.extension),
        ]

    async def versions(self, call: ApiRequest) -> JsonObject:
        """List the API versions."""
        link = {"rel": "self", "href": f"{call.base}/v2.0/"}
        return {"versions": [{"id": "v2.0", "status": "CURRENT", "links": [link]}]}

    async def resources(self, call: ApiRequest) -> JsonObject:
        """List the collections of API version 2."""
        return {
            "resources": [
                {
                    "name": name,
                    "collection": path.replace("-", "_"),
                    "links": [{"rel": "self", "href": f"{call.base}/v2.0/{path}"}],
                }
                for name, path in COLLECTIONS.items()
            ]
        }

    async def extensions(self, call: ApiRequest) -> JsonObject:
        """List the implemented extensions."""
        del call
        return {"extensions": [extension_view(alias) for alias in EXTENSIONS]}

    async def extension(self, call: ApiRequest) -> JsonObject:
        """Return one extension by its alias."""
        alias = call.variables["alias"]
        if alias not in EXTENSIONS:
            raise NetworkFault(
                404, "HTTPNotFound", f"Extension with alias {alias[:80]} does not exist"
            )
        return {"extension": extension_view(alias)}
