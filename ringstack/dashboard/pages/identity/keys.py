"""Page for S3 access keys and application credentials, with client settings."""

from __future__ import annotations

import asyncio
import datetime as dt
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.identity.key_client import (
    SERVICE,
    keys_path,
    list_keys,
    list_own_keys,
)
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    delete_each,
    page_message,
    raise_for_status,
)

LIFETIMES_DAYS = {"a week": 7, "a month": 30, "a year": 365, "unlimited": 0}


def _credentials_path(context: PageRequest) -> str:
    return f"/identity/v3/users/{context.session.user_id}/application_credentials"


def _time_after(context: PageRequest, days: int) -> str:
    """Return the UTC time `days` from now in ISO 8601 format."""
    now = dt.datetime.fromtimestamp(context.console.env.wall_us() / 1e6, dt.UTC)
    return f"{now + dt.timedelta(days=days):%Y-%m-%dT%H:%M:%S}"


async def keys(
    context: PageRequest,
    new_key: dict[str, Any] | None = None,
    credential: dict[str, Any] | None = None,
    message: str = "",
) -> Response:
    """Render the user's S3 keys and application credentials for this project.

    The secret of a newly created one is shown only once.
    """
    rows, reply = await asyncio.gather(
        list_own_keys(context), context.call_api("GET", _credentials_path(context))
    )
    credentials, project_id = raise_for_status(SERVICE, reply).body, context.session.project_id
    project_credentials = [
        entry
        for entry in credentials["application_credentials"]
        if entry["project_id"] == project_id
    ]
    return await show(
        context,
        "keys.html",
        400 if message else 200,
        rows=rows,
        credentials=sorted(project_credentials, key=lambda entry: str(entry["name"])),
        new_secret=new_key,
        credential=credential,
        lifetimes=list(LIFETIMES_DAYS),
        message=message,
        name=context.field("name") if message else "",
        api_url=context.request.site + keys_path(context.session.user_id),
        site=context.object_site,
        region=context.console.region,
    )


async def delete_key(context: PageRequest) -> Response:
    """Delete access keys after a confirmation. Administrators can name another `user`."""
    selected, user_id = context.form.get("key", []), context.field("user")
    back = f"{PREFIX}/user/{quote(user_id, safe='')}" if user_id else f"{PREFIX}/keys"
    user_id = user_id or context.session.user_id
    if selected and context.field("sure") != "yes":
        return await _confirm_delete(context, user_id, selected, back)

    async def delete(key_id: str) -> None:
        path = f"{keys_path(user_id)}/{quote(key_id, safe='')}"
        raise_for_status(SERVICE, await context.call_api("DELETE", path))

    await delete_each(selected, delete)
    return login.redirect(back)


async def _confirm_delete(
    context: PageRequest, user_id: str, selected: list[str], back: str
) -> Response:
    session = context.session
    by_id = {key["id"]: key for key in await list_keys(context, user_id)}
    deleted = [by_id.pop(key_id) for key_id in dict.fromkeys(selected) if key_id in by_id]
    if not deleted:
        return login.redirect(back)
    names = ", ".join(key["name"] or key["id"] for key in deleted)
    warning = f"Applications lose access immediately: {names}."
    if any(key["console"] for key in deleted):
        warning += " Links shared from the console stop working. The console creates a new key."
    has_other = any(key["project_id"] == session.project_id for key in by_id.values())
    if user_id == session.user_id and not has_other:
        warning += f" You have no other access key for {session.project_name}."
        if session.is_admin:
            warning += " For administrators, the next ringstack env creates a new key."
    count = len(deleted)
    title = "Delete this access key?" if count == 1 else f"Delete these {count} access keys?"
    return await confirm(context, title, warning, "Delete", back)


async def create_credential(context: PageRequest) -> Response:
    """Create an application credential with the selected roles and optional expiry."""
    days = LIFETIMES_DAYS.get(context.field("life"), 0)
    credential_spec: dict[str, Any] = {
        "name": context.field("name"),
        "roles": [{"name": role_name} for role_name in context.form.get("role", [])],
    }
    try:
        if not credential_spec["roles"]:
            raise Refused("NoRole", "Select at least one role.")
        if days:
            credential_spec["expires_at"] = f"{_time_after(context, days)}Z"
        reply = await context.call_api(
            "POST", _credentials_path(context), {"application_credential": credential_spec}
        )
        created = raise_for_status(SERVICE, reply).body["application_credential"]
    except Refused as error:
        return await keys(context, message=page_message(error))
    return await keys(context, credential=created)


async def delete_credential(context: PageRequest) -> Response:
    """Delete the selected application credentials."""

    async def end(credential_id: str) -> None:
        path = f"{_credentials_path(context)}/{quote(credential_id, safe='')}"
        raise_for_status(SERVICE, await context.call_api("DELETE", path))

    await delete_each(context.form.get("credential", []), end)
    return login.redirect(f"{PREFIX}/keys")
