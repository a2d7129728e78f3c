"""Version discovery (`/` and `/v2.1`) and the legacy version 2 extension list."""

from __future__ import annotations

from computed.api.extension_list import EXTENSIONS
from computed.version import MICROVERSIONS
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.microversion import version_text
from core.api.route import OWN, PUBLIC, Route
from core.json_types import JsonObject

UPDATED = "2013-07-23T11:33:21Z"


def version(call: ApiRequest) -> JsonObject:
    """Return the discovery entry for version 2.1."""
    return {
        "id": "v2.1",
        "status": "CURRENT",
        "version": version_text(MICROVERSIONS.highest),
        "min_version": version_text(MICROVERSIONS.lowest),
        "updated": UPDATED,
        "links": [{"rel": "self", "href": call.url("v2.1", "")}],
    }


def legacy_version(call: ApiRequest) -> JsonObject:
    """Return the discovery entry for version 2, which is 2.1 without microversions."""
    return {
        "id": "v2.0",
        "status": "SUPPORTED",
        "version": "",
        "min_version": "",
        "updated": "2011-01-21T11:33:21Z",
        "links": [{"rel": "self", "href": call.url("v2", "")}],
    }


class Discovery:
    """Handlers for version and extension discovery."""

    def routes(self) -> list[Route]:
        route_list = [
            Route("GET", "/", PUBLIC, self.all_versions),
            Route("GET", "/v2.1", PUBLIC, self.show_version),
        ]
        for base_path in ("/v2.1", "/v2.1/{url_project}"):
            route_list.append(Route("GET", f"{base_path}/extensions", OWN, self.extensions))
            route_list.append(
                Route("GET", f"{base_path}/extensions/{{alias}}", OWN, self.extension)
            )
        return route_list

    async def all_versions(self, call: ApiRequest) -> JsonObject:
        return {"versions": [legacy_version(call), version(call)]}

    async def show_version(self, call: ApiRequest) -> JsonObject:
        """Return the discovery document for version 2.1, or for 2.0 on the legacy path."""
        body = legacy_version(call) if "old" in call.request.context else version(call)
        body["links"].append(
            {"rel": "describedby", "type": "text/html", "href": "https://docs.openstack.org/"}
        )
        body["media-types"] = [
            {
                "base": "application/json",
                "type": "application/vnd.openstack.compute+json;version=2.1",
            }
        ]
        return {"version": body}

    async def extensions(self, call: ApiRequest) -> JsonObject:
        """List the version 2 extensions, all of which are built into 2.1."""
        del call
        return {"extensions": [render_extension(alias, name) for alias, name in EXTENSIONS.items()]}

    async def extension(self, call: ApiRequest) -> JsonObject:
        """Show one extension by alias."""
        alias = call.variables["alias"]
        if alias not in EXTENSIONS:
            raise Fault(404, f"There is no extension {alias[:80]}.")
        return {"extension": render_extension(alias, EXTENSIONS[alias])}


def render_extension(alias: str, name: str) -> JsonObject:
    """Return the API representation of an extension."""
    return {
        "alias": alias,
        "name": name,
        "description": f"{name} support.",
        "namespace": "http://docs.openstack.org/compute/ext/fake_xml",
        "updated": "2014-12-03T00:00:00Z",
        "links": [],
    }
