"""URLs and breadcrumbs of the bucket and object pages."""

from __future__ import annotations

from urllib.parse import quote, urlencode

from core.errors import NotFound
from dashboard.request_context import PREFIX, PageRequest

FOLDERS_MAX = 20  # Breadcrumb limit, because a name can consist entirely of slashes.


def bucket_url(bucket: str, prefix: str = "") -> str:
    """Return the URL of the page for a bucket or one of its folders."""
    query = "?" + urlencode({"prefix": prefix}) if prefix else ""
    return f"{PREFIX}/bucket/{quote(bucket, safe='')}{query}"


def breadcrumbs(bucket: str, prefix: str) -> list[tuple[str, str]]:
    """Return (label, URL) breadcrumbs for the bucket and a prefix's nearest folders."""
    steps: list[tuple[str, str]] = []
    folder = prefix[: prefix.rfind("/") + 1]
    while folder and len(steps) < FOLDERS_MAX:
        parent = folder[: folder[:-1].rfind("/") + 1]
        steps.append((folder[len(parent) : -1] or "/", bucket_url(bucket, folder)))
        folder = parent
    return [(bucket, bucket_url(bucket)), *reversed(steps)]


def requested_object_name(context: PageRequest) -> str:
    """Return the object name in the request, or raise NotFound."""
    names = [*context.names("name"), context.query.get("name", "")]
    if not names[0]:
        raise NotFound("NoPage", "No object was specified.")
    return names[0]
