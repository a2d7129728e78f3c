"""Form that creates an S3 access key with a name, a scope and an optional expiry."""

from __future__ import annotations

import datetime as dt
import json
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from core.timestamps import format_seconds
from ringstack.dashboard.pages.identity import key_client
from ringstack.dashboard.pages.identity.keys import keys
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message, raise_for_status

BUCKETS_SHOWN_MAX = 100  # The user types the names of further buckets.


async def _owner(context: PageRequest) -> dict[str, Any]:
    """Return the user of the new key. Administrators can name another user."""
    session = context.session
    user_id = context.field("user") or context.query.get("user", session.user_id)
    if user_id == session.user_id:
        return {"id": user_id, "name": session.user_name}
    reply = await context.call_api("GET", f"/identity/v3/users/{quote(user_id, safe='')}")
    user: dict[str, Any] = raise_for_status(key_client.SERVICE, reply).body["user"]
    return user


def _today(context: PageRequest) -> str:
    return format_seconds(context.console.env.wall_us()).partition("T")[0]


async def new_key(context: PageRequest, message: str = "") -> Response:
    """Render the form. The query can preselect a `bucket`, a `permission` and a `user`."""
    api_body = _api_body(context) if context.read_preview() else ""
    session, owner = context.session, await _owner(context)
    query = {"format": "json", "limit": str(BUCKETS_SHOWN_MAX + 1)}
    listed = [row["name"] for row in (await context.objects("GET", query=query)).body or []]
    preselected = [context.query["bucket"]] if "bucket" in context.query else []
    chosen = context.form.get("bucket", preselected)
    is_read_only = not session.writes or context.query.get("permission") == "read"
    defaults = {
        "scope": "chosen" if chosen else "all",
        "permission": "read" if is_read_only else "read-write",
    }
    fields = ("name", "permission", "scope", "more_buckets", "expires")
    form = {name: context.field(name) or defaults.get(name, "") for name in fields}
    return await show(
        context,
        "new-key.html",
        400 if message else 200,
        owner=owner,
        form=form,
        buckets=list(dict.fromkeys([*chosen, *listed[:BUCKETS_SHOWN_MAX]])),
        chosen=chosen,
        has_more_buckets=len(listed) > BUCKETS_SHOWN_MAX,
        today=_today(context),
        api_path=key_client.keys_path(owner["id"]),
        api_body=api_body,
        message=message,
    )


def _api_body(context: PageRequest) -> str:
    """Return the request body that the form would send, or "" while the form is invalid."""
    try:
        attributes = _attributes(context)
    except Refused:
        return ""
    return json.dumps({"access_key": attributes | {"project_id": context.session.project_id}})


def _attributes(context: PageRequest) -> dict[str, Any]:
    """Return the API attributes for the submitted form, or raise Refused."""
    name, scope = context.field("name").strip(), context.field("scope")
    typed = context.field("more_buckets").replace(",", " ").split()
    buckets = sorted({*context.form.get("bucket", []), *typed})
    if not name:
        raise Refused("NoName", "Enter a name for the key.")
    if scope == "all" and buckets:
        message = "Some buckets are selected. Choose “Selected buckets”, or clear the selection."
        raise Refused("UnusedBuckets", message)
    if scope != "all" and not buckets:
        raise Refused("NoBucket", "Select at least one bucket, or choose “All buckets”.")
    attributes = {
        "name": name,
        "permission": context.field("permission"),
        "buckets": buckets or None,
    }
    if not context.field("expires"):
        return attributes
    try:
        last_day = dt.date.fromisoformat(context.field("expires")).isoformat()
    except ValueError:
        raise Refused("BadExpiry", "Enter the expiry date as YYYY-MM-DD.") from None
    if last_day < _today(context):
        raise Refused("BadExpiry", "The expiry date is in the past.")
    return attributes | {"expires_at": f"{last_day}T23:59:59Z"}


async def create_key(context: PageRequest) -> Response:
    """Create the key and show its secret, or show the form again with the reason."""
    owner = await _owner(context)
    try:
        key = await key_client.create_key(context, owner["id"], _attributes(context))
    except Refused as error:
        return await new_key(context, page_message(error))
    return await keys(context, key | {"user_name": owner["name"]})
