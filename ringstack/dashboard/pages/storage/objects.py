"""Object page with its preview, download and shared link."""

from __future__ import annotations

import asyncio
import datetime as dt
import re
from typing import NamedTuple
from urllib.parse import quote

from core.aws.s3_signature import Account
from core.errors import NotFound, Refused, Unavailable
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import (
    breadcrumbs,
    bucket_url,
    parent_folder,
    requested_object_name,
)
from ringstack.dashboard.pages.storage.presigning import DOWNLOAD_URL_TTL_S, presigned_get_url
from ringstack.dashboard.pages.storage.s3_client import Bucket, get_or_create_account
from ringstack.dashboard.pages.storage.shared_links import UNITS_S, ShareForm, create_link
from ringstack.dashboard.pages.storage.version_listing import VersionPage, object_versions
from ringstack.dashboard.render import is_reachable, show
from ringstack.dashboard.request_context import PageRequest

# Content types that each preview element can show. None of them executes content.
PREVIEW_TYPES = {
    "img": re.compile(r"image/(png|jpeg|gif|webp|avif)"),
    "video": re.compile(r"video/(mp4|webm|ogg)"),
    "audio": re.compile(r"audio/(mpeg|mp4|ogg|webm|(x-)?(wav|flac|m4a))"),
    "pre": re.compile(
        r"text/.*|application/(x-)?(json|xml|yaml|toml|sh|javascript)|.*\+(xml|json)"
    ),
}
TEXT_PREVIEW_BYTES = 8192  # Length of a text preview.


async def object_detail(context: PageRequest, link: ShareForm | None = None) -> Response:
    """Render an object's details and actions, or a deleted object's versions."""
    bucket, name = context.path_params["bucket"], requested_object_name(context)
    account, reachable = await _account(context), is_reachable(name)
    headers, versions = await asyncio.gather(
        _head(context, bucket, name), _versions(context, account, bucket, name)
    )
    if headers is None and not versions.rows:
        raise NotFound("NoObject", f"The object was not found in {bucket}.")
    properties = _object_properties(headers or {})
    if account is not None and headers is not None and versions.is_versioned:
        properties |= await _lock_properties(context, Bucket(context, account, bucket), name)
    meta = "x-object-meta-"
    user_metadata = {
        key.removeprefix(meta): value
        for key, value in (headers or {}).items()
        if key.startswith(meta)
    }
    preview = None
    if account is not None and headers is not None and reachable:
        preview = await _preview(context, account, name, headers)
    folder = parent_folder(name)
    return await show(
        context,
        "object.html",
        400 if link and link.message else 200,
        bucket=bucket,
        name=name,
        label=name.removeprefix(folder),
        path=breadcrumbs(bucket, folder),
        resource_url=bucket_url(bucket),
        object_exists=headers is not None,
        facts=properties,
        own=user_metadata,
        preview=preview,
        reachable=reachable,
        has_key=account is not None,
        units=UNITS_S,
        share=link or ShareForm(),
        versions=versions,
    )


class Preview(NamedTuple):
    """Inline preview of an object, shown in the HTML element `element`.

    For a media element, `content` is a URL. For `<pre>`, it is the start of the object's text. For
    `<p>`, it is an error message.
    """

    element: str
    content: str
    is_truncated: bool = False


async def _preview(
    context: PageRequest, account: Account, name: str, headers: dict[str, str]
) -> Preview | None:
    """Return a preview, or None if the type is unsupported or the read is denied.

    Markup is shown as source text.
    """
    bucket, size = context.path_params["bucket"], int(headers.get("content-length", 0))
    content_type = headers.get("content-type", "").partition(";")[0].strip().lower()
    element = next(
        (tag for tag, pattern in PREVIEW_TYPES.items() if pattern.fullmatch(content_type)), None
    )
    if element is None or not size:
        return None
    if element != "pre":
        # Pin the checked type, in case the stored type has parameters or changes.
        type_override = {"response-content-type": content_type}
        return Preview(
            element,
            presigned_get_url(context, account, bucket, name, DOWNLOAD_URL_TTL_S, type_override),
        )
    if "content-encoding" in headers:
        return None
    range_header = {"Range": f"bytes=0-{TEXT_PREVIEW_BYTES - 1}"}
    try:
        reply = await Bucket(context, account, bucket).request("GET", name, headers=range_header)
    except Refused:
        return None
    # Still render the page, whose details help to diagnose unreadable data.
    except Unavailable as error:
        return Preview("p", f"Could not load the preview: {error.message}")
    return Preview(element, reply.body.decode(errors="replace"), size > TEXT_PREVIEW_BYTES)


async def _account(context: PageRequest) -> Account | None:
    """Return the user's S3 account, creating an access key if necessary.

    Return None if the user has no key and may not create one. Such a user can still browse.
    """
    try:
        return await get_or_create_account(context)
    except Refused as error:
        if error.code != "NoKey":
            raise
        return None


async def _versions(
    context: PageRequest, account: Account | None, bucket: str, name: str
) -> VersionPage:
    if account is None:
        return VersionPage([])
    return await object_versions(
        Bucket(context, account, bucket), name, context.query.get("before", "")
    )


async def _head(context: PageRequest, bucket: str, name: str) -> dict[str, str] | None:
    """Return an object's headers, or None if it does not exist."""
    try:
        return (await context.objects("HEAD", bucket, name)).headers
    except NotFound:
        return None


def _object_properties(headers: dict[str, str]) -> dict[str, str]:
    """Return an object's size, type, modification time and ETag for display."""
    count = int(headers.get("content-length", 0))
    return {
        "Size": f"{count:,} byte{'s' * (count != 1)}",
        "Type": headers.get("content-type", ""),
        "Last modified": headers.get("last-modified", ""),
        "ETag": headers.get("etag", "").strip('"'),
    }


async def _lock_properties(context: PageRequest, bucket: Bucket, name: str) -> dict[str, str]:
    """Return the latest version's retention and legal hold for display.

    The result is empty if the HEAD request is rejected, as it is for an object encrypted with a
    customer-provided key (SSE-C).
    """
    try:
        headers = (await bucket.request("HEAD", name)).headers
    except Refused:
        return {}
    properties = {}
    until = headers.get("x-amz-object-lock-retain-until-date", "")
    if until > dt.datetime.fromtimestamp(context.console.env.wall_us() / 1e6, dt.UTC).isoformat():
        properties["Retained until"] = f"{until[:10]} ({headers['x-amz-object-lock-mode'].lower()})"
    if headers.get("x-amz-object-lock-legal-hold") == "ON":
        properties["Legal hold"] = "on"
    return properties


async def download(context: PageRequest) -> Response:
    """Redirect to a presigned URL that downloads the object or one of its versions."""
    name = requested_object_name(context)
    file = quote(name.rstrip("/").rpartition("/")[2])
    query = {"response-content-disposition": f"attachment; filename*=UTF-8''{file}"}
    if version_id := context.query.get("id"):
        query["versionId"] = version_id
    account = await get_or_create_account(context)
    return login.redirect(
        presigned_get_url(
            context, account, context.path_params["bucket"], name, DOWNLOAD_URL_TTL_S, query
        )
    )


async def share(context: PageRequest) -> Response:
    """Create and show a link that grants temporary read access."""
    account, name = await get_or_create_account(context), requested_object_name(context)
    return await object_detail(context, create_link(context, account, name))
