"""Ironic's HTTP conventions: version headers, version discovery and the error format."""

from __future__ import annotations

import contextlib
import re
from typing import Any

import msgspec

from core.api.app import ApiConventions, App
from core.api.call import ApiRequest
from core.api.error_formats import json_error
from core.api.fault import Fault
from core.api.microversion import HEADER, Microversions, Version, version_text
from core.api.route import PUBLIC, Match, Route, RouteTable
from core.http.server import Request, Response
from core.json_types import JsonObject

VERSIONS = Microversions("baremetal", (1, 1), (1, 89))
VERSION_HEADER = "X-OpenStack-Ironic-API-Version"
LOWEST, HIGHEST = version_text(VERSIONS.lowest), version_text(VERSIONS.highest)
# The collections in the version document, with the minor version that introduced each.
COLLECTIONS = {
    "chassis": 1,
    "nodes": 1,
    "ports": 1,
    "drivers": 1,
    "volume": 32,
    "conductors": 49,
    "allocations": 52,
}


def error_response(fault: Fault) -> Response:
    """Return the response for a fault. Its `error_message` is a JSON document as text."""
    party = "Client" if fault.status < 500 else "Server"
    error = {"faultcode": party, "faultstring": fault.message, "debuginfo": None}
    return json_error(fault, {"error_message": msgspec.json.encode(error).decode()})


CONVENTIONS = ApiConventions(error_response, VERSIONS)


class _Table(RouteTable):
    def find(self, method: str, path: str) -> Match:
        # Ironic ignores repeated slashes and the suffix `.json`. Bookmark links omit `/v1`.
        path = re.sub("/+", "/", path).removesuffix(".json").strip("/")
        is_complete = path.partition("/")[0] in {"", "v1"}
        return super().find(method, path if is_complete else f"v1/{path}")


class BareMetalApp(App):
    """The Bare Metal API, which has its own version headers beside the standard header."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.table = _Table(self.table.routes)

    async def handle(self, request: Request) -> Response:
        """Handle a request. Clients negotiate from the version range in any response."""
        response = await super().handle(request)
        response.headers += [
            ("X-OpenStack-Ironic-API-Minimum-Version", LOWEST),
            ("X-OpenStack-Ironic-API-Maximum-Version", HIGHEST),
            ("Vary", VERSION_HEADER),
        ]
        with contextlib.suppress(Fault):  # The response to an invalid version names no version.
            response.headers.append((VERSION_HEADER, version_text(self._microversion(request))))
        return response

    def _microversion(self, request: Request) -> Version:
        header = request.header(HEADER) or ""
        if requested := request.header(VERSION_HEADER.lower()):
            header += f",baremetal {requested.lower()}"
        try:
            version = VERSIONS.negotiate(header)
        except Fault as fault:
            raise Fault(406, fault.message) from None
        request.context["microversion"] = version
        return version


def minor(call: ApiRequest) -> int:
    """Return the minor number of the request's microversion."""
    return call.microversion[1]


def require_version(call: ApiRequest, first: int, feature: str) -> None:
    """Raise Fault 406 if the request's microversion is below 1.`first`."""
    if minor(call) < first:
        raise Fault(406, f"Request not acceptable. {feature} requires API version 1.{first}.")


def links(call: ApiRequest, *segments: str) -> list[JsonObject]:
    """Return the `self` and `bookmark` links of a path below `/v1`."""
    return [
        {"href": call.url("v1", *segments), "rel": "self"},
        {"href": call.url(*segments), "rel": "bookmark"},
    ]


async def _versions(call: ApiRequest) -> JsonObject:
    self_links = [{"href": call.url("v1", ""), "rel": "self"}]
    version = {"id": "v1", "links": self_links, "status": "CURRENT"}
    version |= {"min_version": LOWEST, "version": HIGHEST}
    if call.route.path == "/":
        return {
            "name": "OpenStack Ironic API",
            "description": "The Bare Metal API provisions physical machines.",
            "default_version": version,
            "versions": [version],
        }
    media_type = {"base": "application/json", "type": "application/vnd.openstack.ironic.v1+json"}
    return {
        "id": "v1",
        "links": self_links,
        "media_types": media_type,
        "version": version,
        **{name: links(call, name, "") for name in COLLECTIONS if minor(call) >= COLLECTIONS[name]},
    }


DISCOVERY = [Route("GET", path, PUBLIC, _versions) for path in ("/", "/v1")]
