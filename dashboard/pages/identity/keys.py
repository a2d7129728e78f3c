"""Page for S3 access keys and application credentials, with client settings."""

from __future__ import annotations

import asyncio
import datetime as dt
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.render import confirm, show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The identity service"
LIFETIMES_DAYS = {"a week": 7, "a month": 30, "a year": 365, "unlimited": 0}


def _access_keys_path(context: PageRequest) -> str:
    return f"/identity/v3/users/{context.session.user_id}/credentials/OS-EC2"


def _credentials_path(context: PageRequest) -> str:
    return f"/identity/v3/users/{context.session.user_id}/application_credentials"


def _time_after(context: PageRequest, days: int) -> str:
    """Return the UTC time `days` from now in ISO 8601 format."""
    now = dt.datetime.fromtimestamp(context.console.env.wall_us() / 1e6, dt.UTC)
    return f"{now + dt.timedelta(days=days):%Y-%m-%dT%H:%M:%S}"


async def _list_access_keys(context: PageRequest) -> list[str]:
    """Return the user's access keys for the current project."""
    listed = raise_for_status(
        SERVICE, await context.call_api("GET", _access_keys_path(context))
    ).body["credentials"]
    return [
        credential["access"]
        for credential in listed
        if credential["tenant_id"] == context.session.project_id
    ]


async def keys(
    context: PageRequest,
    new_key: dict[str, str] | None = None,
    credential: dict[str, Any] | None = None,
    message: str = "",
) -> Response:
    """Render the user's S3 keys and application credentials for this project.

    The secret of a newly created one is shown only once.
    """
    rows, reply = await asyncio.gather(
        _list_access_keys(context), context.call_api("GET", _credentials_path(context))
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
        rows=sorted(rows),
        credentials=sorted(project_credentials, key=lambda entry: str(entry["name"])),
        new_secret=new_key,
        credential=credential,
        lifetimes=list(LIFETIMES_DAYS),
        soonest=_time_after(context, min(filter(None, LIFETIMES_DAYS.values()))),
        message=message,
        name=context.field("name") if message else "",
        site=context.object_site,
        region=context.console.region,
    )


async def create_key(context: PageRequest) -> Response:
    """Create an S3 access key and show its secret."""
    reply = await context.call_api(
        "POST", _access_keys_path(context), {"tenant_id": context.session.project_id}
    )
    return await keys(context, raise_for_status(SERVICE, reply).body["credential"])


async def delete_key(context: PageRequest) -> Response:
    """Delete access keys after a confirmation. Clients using them are then rejected."""
    names = [name for name in context.form.get("key", []) if name.isalnum()]
    if names and context.field("sure") != "yes":
        return await _confirm_delete(context, names)
    for name in names:
        raise_for_status(
            SERVICE, await context.call_api("DELETE", f"{_access_keys_path(context)}/{name}")
        )
    return login.redirect(f"{PREFIX}/keys")


async def _confirm_delete(context: PageRequest, names: list[str]) -> Response:
    warning = f"Applications lose access immediately: {', '.join(names)}."
    if not set(await _list_access_keys(context)) - set(names):
        warning += f" You have no other access key for {context.session.project_name}."
        if context.session.is_admin:
            warning += " For administrators, the next ringstack env creates a new key."
    title = (
        "Delete this access key?" if len(names) == 1 else f"Delete these {len(names)} access keys?"
    )
    return await confirm(context, title, warning, "Delete", f"{PREFIX}/keys")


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
        if error.code == "LogIn":
            raise
        return await keys(context, message=error.message)
    return await keys(context, credential=created)


async def delete_credential(context: PageRequest) -> Response:
    """Delete the selected application credentials."""

    async def end(credential_id: str) -> None:
        path = f"{_credentials_path(context)}/{quote(credential_id, safe='')}"
        raise_for_status(SERVICE, await context.call_api("DELETE", path))

    await delete_each(context.form.get("credential", []), end)
    return login.redirect(f"{PREFIX}/keys")
