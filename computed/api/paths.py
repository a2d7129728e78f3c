"""Path helpers for the Compute API.

Every operation is served both directly below `/v2.1` and with the project ID in the path, as was
required before microversion 2.18.
"""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.project_paths import ProjectPaths

ROOT = "/v2.1"
MISMATCH = "Malformed request URL: URL's project_id doesn't match the token's"
with_project_variants = ProjectPaths(ROOT, "url_project", MISMATCH, ("project_id", "user_id")).mount


def links(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return a resource's versioned `self` link and unversioned `bookmark` link."""
    return [
        {"rel": "self", "href": call.url(ROOT[1:], *segments)},
        {"rel": "bookmark", "href": call.url(*segments)},
    ]


def bookmark(call: ApiRequest, *segments: str) -> list[dict[str, str]]:
    """Return only a resource's `bookmark` link."""
    return [{"rel": "bookmark", "href": call.url(*segments)}]
