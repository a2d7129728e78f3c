"""Object names, and the URLs and breadcrumbs of their pages."""

from __future__ import annotations

import re
from urllib.parse import quote, urlencode

from core.errors import NotFound, Refused
from ringstack.dashboard.request_context import PREFIX, PageRequest

FOLDERS_MAX = 20  # Breadcrumb limit, because a name can consist entirely of slashes.
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f]")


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


def parent_folder(name: str) -> str:
    """Return the folder of an object or subfolder, with its final slash, or "" at the top level."""
    return name[: name.rstrip("/").rfind("/") + 1]


def check_new_name(name: str) -> None:
    """Raise Refused if browsers and sync tools could not use a new name or path."""
    if {"", ".", ".."} & set(name.split("/")):
        reason = "a name between slashes cannot be empty, “.” or “..”"
        raise Refused("BadName", f"“{name}” is not a valid name: {reason}.")
    if CONTROL_CHARACTER.search(name):
        raise Refused("BadName", "A name cannot contain control characters.")


def requested_object_name(context: PageRequest) -> str:
    """Return the object name in the request, or raise NotFound."""
    names = [*context.names("name"), context.query.get("name", "")]
    if not names[0]:
        raise NotFound("NoPage", "No object was specified.")
    return names[0]
