"""Route paths with and without a project ID.

Every operation has both forms. Cinder made the project ID optional in microversion 3.67.
"""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.project_paths import ProjectPaths

with_project_variants = ProjectPaths("/v3", "project_id", "Malformed request url").mount


def links(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return a resource's versioned `self` link and unversioned `bookmark` link."""
    project_id = call.identity.project_id
    path_segments = (project_id, *segments) if project_id else segments
    return [
        {"rel": "self", "href": call.url("v3", *path_segments)},
        {"rel": "bookmark", "href": call.url(*path_segments)},
    ]
