"""Renaming of one object by a conditional copy and a conditional deletion.

The copy fails if the new name exists. The deletion fails unless the source still has the ETag, size
and modification time that were copied. An interruption therefore leaves at least one of the two
names. An object is rejected if a copy would lose one of its properties.
"""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Mapping
from urllib.parse import quote

from core import limits
from core.errors import NotFound, Refused, RingstackError
from ringstack.dashboard.pages.storage.object_copy import preserving_parameters
from ringstack.dashboard.pages.storage.s3_client import Bucket
from ringstack.dashboard.pages.storage.version_listing import NULL_VERSION
from ringstack.dashboard.request_context import PageRequest

# Swift response headers of the objects that cannot be renamed, with the reason.
SWIFT_OBSTACLES = {
    "x-symlink-target": "It is a Swift symbolic link.",
    "x-object-manifest": "It is a Swift dynamic large object.",
    "x-manifest-etag": "It is a Swift static large object.",
    "x-delete-at": "It has an expiry time (X-Delete-At), which the new object would not have.",
}


async def rename_object(
    context: PageRequest, bucket: Bucket, source: str, target: str, *, is_suspended: bool
) -> None:
    """Rename an object within its bucket. `is_suspended` is the bucket's versioning state.

    Raises:
        RingstackError: The source still has its name, or the result is unknown. The message states
            the reason, and whether the target was created.
    """
    headers, copy_query = await _inspect(context, bucket, source)
    if is_suspended:
        is_null = headers.get("x-amz-version-id", NULL_VERSION) == NULL_VERSION
        await _check_no_null_version(bucket, [target] if is_null else [target, source])
    etag, modified = headers["etag"], headers["last-modified"]
    copy_query |= {
        "x-amz-copy-source": f"/{quote(bucket.name)}/{quote(source)}",
        "x-amz-copy-source-if-match": etag,
    }
    try:
        await bucket.request("PUT", target, query=copy_query, headers={"If-None-Match": "*"})
    except Refused as error:
        if error.code != "PreconditionFailed":
            raise
        if not await _exists(bucket, target):
            raise Refused("Changed", "It changed during the operation. Try again.") from None
        if not (source.endswith("/") and headers["content-length"] == "0"):
            raise Refused("Exists", f"An object named {target} already exists.") from None
        # The marker of a folder that merges into another folder needs no copy.
    unchanged = {
        "x-amz-if-match-last-modified-time": modified,
        "x-amz-if-match-size": headers["content-length"],
    }
    try:
        await bucket.request("DELETE", source, query=unchanged, headers={"If-Match": etag})
    except NotFound:
        return
    except RingstackError as error:
        reason = "It changed meanwhile." if error.code == "PreconditionFailed" else error.message
        message = f"It was copied to {target}, but the original was not deleted. {reason}"
        raise Refused("NotDeleted", message) from None


async def _inspect(
    context: PageRequest, bucket: Bucket, name: str
) -> tuple[dict[str, str], dict[str, str]]:
    """Return an object's S3 headers, and the copy parameters that preserve its properties.

    Raise Refused or NotFound if the object cannot be renamed.
    """
    try:
        headers = (await bucket.request("HEAD", name)).headers
    except NotFound:
        raise NotFound("NoObject", "It no longer exists.") from None
    except Refused as error:
        if error.code != "400":
            raise
        reason = "It is encrypted with a customer-provided key (SSE-C) or a disabled key."
        raise Refused("Encrypted", reason) from None
    swift, copy_query = await asyncio.gather(
        context.objects("HEAD", bucket.name, name, query={"symlink": "get"}),
        preserving_parameters(bucket, name, headers),
    )
    now = dt.datetime.fromtimestamp(context.console.env.wall_us() / 1e6, dt.UTC)
    if obstacle := find_obstacle(headers | swift.headers, now):
        raise Refused("CannotRename", obstacle)
    return headers, copy_query


def find_obstacle(headers: Mapping[str, str], now: dt.datetime) -> str:
    """Return the reason why an object with these S3 and Swift headers cannot be renamed, or ""."""
    for header, reason in SWIFT_OBSTACLES.items():
        if header in headers:
            return reason
    if int(headers["content-length"]) > limits.PUT_BYTES_MAX:
        return "It is larger than 5 GiB. Use “aws s3 mv”, which copies it in parts."
    if headers.get("x-amz-object-lock-legal-hold") == "ON":
        return "It is on legal hold."
    until = headers.get("x-amz-object-lock-retain-until-date", "")
    if until > now.isoformat():
        return f"Object lock retains it until {until[:10]}."
    return ""


async def _check_no_null_version(bucket: Bucket, names: list[str]) -> None:
    """Raise Refused if one of the names has a `null` version.

    While versioning is suspended, each write and each deletion destroys that version.
    """
    for name in names:
        if await _exists(bucket, name, NULL_VERSION):
            raise Refused(
                "Suspended",
                f"Versioning is suspended, so a version of {name} would be overwritten. "
                "Enable versioning first.",
            )


async def _exists(bucket: Bucket, name: str, version_id: str = "") -> bool:
    """Return True unless the object or version is missing or is a delete marker."""
    try:
        await bucket.request("HEAD", name, query={"versionId": version_id} if version_id else None)
    except NotFound:
        return False
    except Refused as error:  # The status for a delete marker is 405.
        return error.code != "405"
    return True
