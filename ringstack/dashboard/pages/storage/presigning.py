"""Presigned URLs, with which browsers transfer data directly to and from the object store.

The URLs are signed with the user's own access key.
"""

from __future__ import annotations

import msgspec

from core.aws.s3_signature import FOR_ORIGIN, Account, path_of, signed_url
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.pages.storage.s3_client import get_or_create_account
from ringstack.dashboard.request_context import PageRequest

DOWNLOAD_URL_TTL_S = 900
# Long lifetime is safe: these URLs are useless once the multipart upload ends.
PART_URL_TTL_S = 86_400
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
    except DECODE_ERRORS as error:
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


def presigned_get_url(
    context: PageRequest,
    account: Account,
    bucket: str,
    name: str,
    life_s: int,
    query: dict[str, str] | None = None,
) -> str:
    """Return a URL that reads an object for `life_s` seconds, at most seven days."""
    return signed_url(
        account,
        "GET",
        context.object_site,
        path_of(bucket, name),
        query=query or {},
        life_s=life_s,
        now_us=context.console.env.wall_us(),
    )
