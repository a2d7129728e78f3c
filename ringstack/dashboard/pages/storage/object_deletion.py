"""Deletion of objects and folders, in batches."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote, unquote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import breadcrumbs, bucket_url
from ringstack.dashboard.pages.storage.folders import next_batch
from ringstack.dashboard.pages.storage.s3_client import bucket_of
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

# Objects per request, so that the store replies in time and the page can show progress.
DELETE_BATCH_SIZE = 1000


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
    names, folders, after = await next_batch(context, DELETE_BATCH_SIZE)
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
