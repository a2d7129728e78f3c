"""Bucket list, and the creation and deletion of buckets."""

from __future__ import annotations

import asyncio
import re

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.s3_client import Bucket, element, get_or_create_account
from ringstack.dashboard.pages.storage.storage_policies import list_storage_policies
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest

ROWS_MAX = 100
# Bucket names that every S3 client accepts.
NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")


async def buckets(context: PageRequest, message: str = "", name: str = "") -> Response:
    """Render the buckets and their sizes, and the form that creates a bucket."""
    after = context.query.get("after", "")
    query = {"format": "json", "limit": str(ROWS_MAX + 1), "marker": after}
    reply, policies = await asyncio.gather(
        context.objects("GET", query=query), list_storage_policies(context)
    )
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
        policies=policies,
        selected_policy=context.field("policy") or next(iter(policies)),
    )


async def create_bucket(context: PageRequest) -> Response:
    """Create a bucket through the S3 API, or show the form again with the error message."""
    name = context.field("name").strip()
    if NAME.fullmatch(name) is None:
        message = "Bucket names must be 3 to 63 lowercase letters, digits, dots and hyphens."
        return await buckets(context, message, name)
    body = b""
    if policy := context.field("policy"):
        constraint = element("LocationConstraint", f":{policy}")
        body = element("CreateBucketConfiguration", constraint).render().encode()
    try:
        await Bucket(context, await get_or_create_account(context), name).request("PUT", body=body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        is_duplicate = error.code == "BucketAlreadyOwnedByYou"
        message = f"This project already has a bucket named {name}." if is_duplicate else ""
        return await buckets(context, message or error.message, name)
    return login.redirect(bucket_url(name))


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
