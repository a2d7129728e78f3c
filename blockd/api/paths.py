"""Route paths with and without a project ID.

Every operation has both forms. Cinder made the project ID optional in microversion 3.67.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import wraps
from typing import Any

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Handler, Route


def with_project_variants(routes: Iterable[Route]) -> list[Route]:
    """Mount each route under both `/v3` and `/v3/{project_id}`."""
    mounted = []
    for route in routes:
        handler = with_project_check(route.handler)
        mounted.append(route._replace(path=f"/v3{route.path}", handler=handler))
        mounted.append(route._replace(path=f"/v3/{{project_id}}{route.path}", handler=handler))
    return mounted


def with_project_check(handler: Handler) -> Handler:
    """Wrap a handler to reject a path whose project differs from the token's."""

    @wraps(handler)
    async def checked(call: ApiRequest) -> Any:
        token_project_id = call.identity.project_id
        path_project_id = call.variables.setdefault("project_id", token_project_id)
        if (
            path_project_id != token_project_id
            and path_project_id.replace("-", "") != token_project_id
        ):
            raise bad_request("Malformed request url")
        call.variables["project_id"] = token_project_id
        return await handler(call)

    return checked


def links(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return a resource's versioned `self` link and unversioned `bookmark` link."""
    project_id = call.identity.project_id
    path_segments = (project_id, *segments) if project_id else segments
    return [
        {"rel": "self", "href": call.url("v3", *path_segments)},
        {"rel": "bookmark", "href": call.url(*path_segments)},
    ]
