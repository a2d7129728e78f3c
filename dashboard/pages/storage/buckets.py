"""Bucket and object pages: browse, upload, download, share and delete.

Except for text previews, object data never passes through this process. Browsers transfer it
directly to and from the object store, using URLs presigned with the user's own access key.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import re
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlencode

import msgspec

from core.auth.s3_signature import FOR_ORIGIN, Account, path_of, signed_url
from core.errors import NotFound, Refused, Unavailable
from core.http.message import Response
from dashboard import login
from dashboard.pages.storage.s3_client import Bucket, bucket_of, get_or_create_account
from dashboard.pages.storage.version_listing import VersionPage, object_versions
from dashboard.render import is_reachable, show
from dashboard.request_context import PREFIX, PageRequest

ROWS_MAX = 100
FOLDERS_MAX = 20  # Breadcrumb limit, because a name can consist entirely of slashes.
# Objects per request, so that the store replies in time and the page can show progress.
DELETE_BATCH_SIZE = 1000
# Bucket names that every S3 client accepts.
NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
COUNTED_MAX = 1000
DOWNLOAD_URL_TTL_S = 900
# Long lifetime is safe: these URLs are useless once the multipart upload ends.
PART_URL_TTL_S = 86_400
LIFETIMES_S = {"an hour": 3600, "a day": 86_400, "a week": 604_800}
SIGNED_MAX = 100
# Upload requests that may be presigned, as (method, query parameter names).
UPLOAD_REQUESTS = frozenset(
    {
        ("PUT", ""),
        # HEAD checks whether an object uploaded before a page reload still exists.
        ("HEAD", ""),
        ("POST", "uploads"),
        ("PUT", "partNumber uploadId"),
        ("GET", "uploadId"),
        ("POST", "uploadId"),
        ("DELETE", "uploadId"),
    }
)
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


# -- Buckets --------------------------------------------------------------------------------------


async def buckets(context: PageRequest, message: str = "", name: str = "") -> Response:
    """Render the buckets and their sizes, using one listing request."""
    after = context.query.get("after", "")
    query = {"format": "json", "limit": str(ROWS_MAX + 1), "marker": after}
    reply = await context.objects("GET", query=query)
    rows = reply.body or []
    totals = {
        "objects": int(reply.headers.get("x-account-object-count", 0)),
        "bytes": int(reply.headers.get("x-account-bytes-used", 0)),
        "buckets": int(reply.headers.get("x-account-container-count", 0)),
    }
    more = rows[ROWS_MAX - 1]["name"] if len(rows) > ROWS_MAX else ""
    return await show(
        context,
        "buckets.html",
        400 if message else 200,
        rows=rows[:ROWS_MAX],
        totals=totals,
        more=more,
        message=message,
        name=name,
    )


async def create_bucket(context: PageRequest) -> Response:
    """Create a bucket through the S3 API, or show the form again with the error message."""
    name = context.field("name").strip()
    if NAME.fullmatch(name) is None:
        message = "Bucket names must be 3 to 63 lowercase letters, digits, dots and hyphens."
        return await buckets(context, message, name)
    try:
        await Bucket(context, await get_or_create_account(context), name).request("PUT")
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await buckets(context, error.message, name)
    return login.redirect(bucket_url(name))


def bucket_url(bucket: str, prefix: str = "") -> str:
    """Return the URL of the page for a bucket or one of its folders."""
    query = "?" + urlencode({"prefix": prefix}) if prefix else ""
    return f"{PREFIX}/bucket/{quote(bucket, safe='')}{query}"


async def delete_bucket(context: PageRequest) -> Response:
    """Delete an empty bucket without confirmation, or raise Refused if not empty."""
    bucket = context.path_params["bucket"]
    try:
        await context.objects("DELETE", bucket)
    except Refused as error:
        if error.code != "409":
            raise
        message = (
            f"{bucket} is not empty. Delete its objects first. "
            "If the bucket is versioned, also delete the remaining versions on the Versions tab."
        )
        raise Refused("NotEmpty", message) from None
    return login.redirect(f"{PREFIX}/buckets")


# -- Objects --------------------------------------------------------------------------------------


class Row(NamedTuple):
    """Object or folder in a listing. A folder's name ends with "/" and it has no size or date."""

    name: str
    label: str
    size: int = 0
    changed: str = ""


async def bucket(context: PageRequest) -> Response:
    """Render a folder, 100 rows per page. The `name_filter` parameter filters by prefix."""
    name = context.path_params["bucket"]
    prefix = context.query.get("prefix") or unquote(context.query.get("in", ""))
    name_filter, after = context.query.get("begins", ""), context.query.get("after", "")
    query = {"format": "json", "delimiter": "/", "limit": str(ROWS_MAX + 1)}
    query |= {"prefix": prefix + name_filter, "marker": after}
    reply = await context.objects("GET", name, query=query)
    rows = [_row(entry, prefix) for entry in reply.body or []]
    return await show(
        context,
        "bucket.html",
        bucket=name,
        keeps_versions=reply.headers.get("x-versions-enabled") == "True",
        prefix_in=prefix,
        begins=name_filter,
        site=context.object_site,
        rows=rows[:ROWS_MAX],
        more=rows[ROWS_MAX - 1].name if len(rows) > ROWS_MAX else "",
        path=breadcrumbs(name, prefix),
        resource_url=bucket_url(name),
    )


def _row(entry: dict[str, Any], prefix: str) -> Row:
    if "subdir" in entry:
        return Row(entry["subdir"], entry["subdir"].removeprefix(prefix))
    # A folder marker object is labelled with its full name.
    label = entry["name"].removeprefix(prefix) or entry["name"]
    return Row(entry["name"], label, entry["bytes"], entry["last_modified"])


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


async def object_detail(context: PageRequest, link: str = "", lifetime: str = "") -> Response:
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
    folder = name[: name.rstrip("/").rfind("/") + 1]
    return await show(
        context,
        "object.html",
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
        lifetimes=LIFETIMES_S,
        link=link,
        life=lifetime,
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
            _presigned_get_url(context, account, bucket, name, DOWNLOAD_URL_TTL_S, type_override),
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
        _presigned_get_url(
            context, account, context.path_params["bucket"], name, DOWNLOAD_URL_TTL_S, query
        )
    )


async def share(context: PageRequest) -> Response:
    """Create and show a presigned URL that grants temporary read access."""
    lifetime = context.field("life")
    if lifetime not in LIFETIMES_S:
        raise Refused("BadLife", "A link must be valid for an hour, a day or a week.")
    account, name = await get_or_create_account(context), requested_object_name(context)
    link = _presigned_get_url(
        context, account, context.path_params["bucket"], name, LIFETIMES_S[lifetime]
    )
    return await object_detail(context, link, lifetime)


async def delete(context: PageRequest) -> Response:
    """Delete the selected objects and folders recursively, after a confirmation.

    Each request deletes about 1,000 objects. If more remain, the response is a progress page whose
    form requests the next batch.
    """
    bucket, objects, folders = (
        context.path_params["bucket"],
        context.names("object"),
        context.names("folder"),
    )
    prefix = "".join(context.names("prefix"))
    selected = [("object", name) for name in objects] + [("folder", name) for name in folders]
    if not selected:
        return login.redirect(bucket_url(bucket, prefix))
    template_vars: dict[str, Any] = {
        "bucket": bucket,
        "prefix_in": prefix,
        "path": breadcrumbs(bucket, prefix),
        "resource_url": bucket_url(bucket),
    }
    if context.field("sure") != "yes":
        versioning = await (await bucket_of(context)).configuration("versioning")
        keeps_versions = versioning is not None and versioning.text_at("Status") == "Enabled"
        return await show(
            context,
            "delete.html",
            keeps_versions=keeps_versions,
            chosen=selected,
            done=0,
            after="",
            **template_vars,
        )
    names, after = list(objects), "".join(context.names("after"))
    while folders and (limit := DELETE_BATCH_SIZE - len(names)) > 0:
        query = {"format": "json", "prefix": folders[0], "limit": str(limit), "marker": after}
        listed = (await context.objects("GET", bucket, query=query)).body or []
        names += [entry["name"] for entry in listed]
        folders, after = (folders, names[-1]) if len(listed) == limit else (folders[1:], "")
    if names:
        await _delete_all(context, bucket, names)
    if not folders:
        return login.redirect(bucket_url(bucket, prefix))
    before = context.field("done")
    done = len(names) + (int(before) if re.fullmatch(r"[0-9]{1,12}", before) else 0)
    remaining = [("folder", name) for name in folders]
    return await show(
        context,
        "delete.html",
        keeps_versions=False,
        chosen=remaining,
        done=done,
        after=after,
        **template_vars,
    )


async def _delete_all(context: PageRequest, bucket: str, names: list[str]) -> None:
    lines = "\n".join(f"{quote(bucket)}/{quote(name)}" for name in names)
    reply = await context.objects(
        "POST",
        query={"bulk-delete": ""},
        headers={"Content-Type": "text/plain"},
        body=lines.encode(),
    )
    errors = reply.body["Errors"]
    if errors:
        name, reason = errors[0]
        more = f", and {len(errors) - 1} more" if len(errors) > 1 else ""
        raise Refused("NotDeleted", f"{unquote(name)} was not deleted ({reason}){more}.")


async def describe_count(context: PageRequest, bucket: str, prefix: str) -> str:
    """Describe the number of objects under a prefix, counting at most 1,000.

    An empty prefix gives the bucket's full count.
    """
    if not prefix:
        count = int((await context.objects("HEAD", bucket)).headers["x-container-object-count"])
    else:
        query = {"format": "json", "prefix": prefix, "limit": str(COUNTED_MAX)}
        count = len((await context.objects("GET", bucket, query=query)).body or [])
        if count == COUNTED_MAX:
            return f"more than {COUNTED_MAX - 1:,} objects"
    return f"{count:,} object{'s' * (count != 1)}"


# -- Presigning -----------------------------------------------------------------------------------


class PresignRequest(msgspec.Struct):
    """Object store request that a page's script needs presigned."""

    method: str
    name: str
    query: dict[str, str] = {}


async def sign(context: PageRequest) -> Response:
    """Return a JSON list of presigned upload URLs for a list of `PresignRequest`.

    Raises:
        Refused: The list is malformed, too long, or contains a request that is not an upload step.
    """
    try:
        raw = await context.request.body.read_all(256 * 1024)
        presign_requests = msgspec.json.decode(raw, type=list[PresignRequest])
    except msgspec.MsgspecError as error:
        raise Refused("BadRequest", f"Invalid upload list: {error}") from None
    if len(presign_requests) > SIGNED_MAX or any(not _is_upload(item) for item in presign_requests):
        raise Refused("BadRequest", "Only uploads can be signed, at most 100 per request.")
    account, bucket = await get_or_create_account(context), context.path_params["bucket"]
    urls = [
        signed_url(
            account,
            item.method,
            context.object_site,
            path_of(bucket, item.name),
            query=item.query | {FOR_ORIGIN: context.request.site},
            life_s=PART_URL_TTL_S if "uploadId" in item.query else DOWNLOAD_URL_TTL_S,
            now_us=context.console.env.wall_us(),
        )
        for item in presign_requests
    ]
    return Response(200, [("Content-Type", "application/json")], msgspec.json.encode(urls))


def _is_upload(item: PresignRequest) -> bool:
    """Return True if the request names an object and matches one of `UPLOAD_REQUESTS`."""
    return bool(item.name) and (item.method, " ".join(sorted(item.query))) in UPLOAD_REQUESTS


def _presigned_get_url(
    context: PageRequest,
    account: Account,
    bucket: str,
    name: str,
    life_s: int,
    query: dict[str, str] | None = None,
) -> str:
    return signed_url(
        account,
        "GET",
        context.object_site,
        path_of(bucket, name),
        query=query or {},
        life_s=life_s,
        now_us=context.console.env.wall_us(),
    )
