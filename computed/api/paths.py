"""Path helpers for the Compute API.

Every operation is served both directly below `/v2.1` and with the project ID in the path, as was
required before microversion 2.18.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import wraps
from typing import Any

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.microversion import Version
from core.api.route import Handler, Route

ROOT = "/v2.1"


def with_project_variants(routes: Iterable[Route], *, until: Version | None = None) -> list[Route]:
    """Return each route twice below `/v2.1`, with and without a project ID.

    The routes respond with 404 for microversions after `until`.
    """
    expanded = []
    for route in routes:
        handler = with_project_check(route.handler, until)
        expanded.append(route._replace(path=f"{ROOT}{route.path}", handler=handler))
        expanded.append(route._replace(path=f"{ROOT}/{{url_project}}{route.path}", handler=handler))
    return expanded


def with_project_check(handler: Handler, until: Version | None) -> Handler:
    """Wrap a handler with checks of the path's project and the microversion.

    The wrapper raises Fault 400 if the project differs from the token's, and Fault 404 for
    microversions after `until`.
    """

    @wraps(handler)
    async def checked(call: ApiRequest) -> Any:
        token_project = call.identity.project_id
        url_project = call.variables.pop("url_project", token_project)
        if url_project != token_project and url_project.replace("-", "") != token_project:
            raise bad_request("Malformed request URL: URL's project_id doesn't match the token's")
        call.variables["project_id"] = token_project
        call.variables["user_id"] = call.identity.user_id
        if until is not None and call.microversion > until:
            raise Fault(404, "The resource could not be found.")
        return await handler(call)

    return checked


def links(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return a resource's versioned `self` link and unversioned `bookmark` link."""
    return [
        {"rel": "self", "href": call.url(ROOT[1:], *segments)},
        {"rel": "bookmark", "href": call.url(*segments)},
    ]


def bookmark(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return only a resource's `bookmark` link."""
    return [{"rel": "bookmark", "href": call.url(*segments)}]
