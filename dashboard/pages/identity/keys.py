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


def _top(visit: PageRequest) -> str:
    return f"/identity/v3/users/{visit.session.user_id}/credentials/OS-EC2"


def _credentials(visit: PageRequest) -> str:
    return f"/identity/v3/users/{visit.session.user_id}/application_credentials"


def _after(visit: PageRequest, days: int) -> str:
    """Return the UTC time `days` from now in ISO 8601 format."""
    now = dt.datetime.fromtimestamp(visit.site.env.wall_us() / 1e6, dt.UTC)
    return f"{now + dt.timedelta(days=days):%Y-%m-%dT%H:%M:%S}"


async def _list_access_keys(visit: PageRequest) -> list[str]:
    """Return the user's access keys for the current project."""
    listed = raise_for_status(SERVICE, await visit.call_api("GET", _top(visit))).body["credentials"]
    return [
        credential["access"]
        for credential in listed
        if credential["tenant_id"] == visit.session.project_id
    ]


async def keys(
    visit: PageRequest,
    new_key: dict[str, str] | None = None,
    credential: dict[str, Any] | None = None,
    message: str = "",
) -> Response:
    """Render the user's S3 keys and application credentials for this project.

    The secret of a newly created one is shown only once.
    """
    rows, reply = await asyncio.gather(
        _list_access_keys(visit), visit.call_api("GET", _credentials(visit))
    )
    credentials, own_id = raise_for_status(SERVICE, reply).body, visit.session.project_id
    project_credentials = [
        entry for entry in credentials["application_credentials"] if entry["project_id"] == own_id
    ]
    return await show(
        visit,
        "keys.html",
        400 if message else 200,
        rows=sorted(rows),
        credentials=sorted(project_credentials, key=lambda entry: str(entry["name"])),
        new_secret=new_key,
        credential=credential,
        lifetimes=list(LIFETIMES_DAYS),
        soonest=_after(visit, min(filter(None, LIFETIMES_DAYS.values()))),
        message=message,
        name=visit.field("name") if message else "",
        site=visit.object_site,
        region=visit.site.region,
    )


async def create_key(visit: PageRequest) -> Response:
    """Create an S3 access key and show its secret."""
    reply = await visit.call_api("POST", _top(visit), {"tenant_id": visit.session.project_id})
    return await keys(visit, raise_for_status(SERVICE, reply).body["credential"])


async def delete_key(visit: PageRequest) -> Response:
    """Delete access keys after a confirmation. Clients using them are then rejected."""
    names = [name for name in visit.form.get("key", []) if name.isalnum()]
    if names and visit.field("sure") != "yes":
        return await _confirm_delete(visit, names)
    for name in names:
        raise_for_status(SERVICE, await visit.call_api("DELETE", f"{_top(visit)}/{name}"))
    return login.redirect(f"{PREFIX}/keys")


async def _confirm_delete(visit: PageRequest, names: list[str]) -> Response:
    warning = f"Applications lose access immediately: {', '.join(names)}."
    if not set(await _list_access_keys(visit)) - set(names):
        warning += f" You have no other access key for {visit.session.project_name}."
        if visit.session.is_admin:
            warning += " For administrators, the next ringstack env creates a new key."
    title = "Delete this key?" if len(names) == 1 else f"Delete these {len(names)} keys?"
    return await confirm(visit, title, warning, "Delete", f"{PREFIX}/keys")


async def create_credential(visit: PageRequest) -> Response:
    """Create an application credential with the selected roles and optional expiry."""
    days = LIFETIMES_DAYS.get(visit.field("life"), 0)
    credential_spec: dict[str, Any] = {
        "name": visit.field("name"),
        "roles": [{"name": role_name} for role_name in visit.form.get("role", [])],
    }
    try:
        if not credential_spec["roles"]:
            raise Refused("NoRole", "Select at least one role.")
        if days:
            credential_spec["expires_at"] = f"{_after(visit, days)}Z"
        reply = await visit.call_api(
            "POST", _credentials(visit), {"application_credential": credential_spec}
        )
        created = raise_for_status(SERVICE, reply).body["application_credential"]
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await keys(visit, message=error.message)
    return await keys(visit, credential=created)


async def delete_credential(visit: PageRequest) -> Response:
    """Delete the selected application credentials."""

    async def end(credential_id: str) -> None:
        path = f"{_credentials(visit)}/{quote(credential_id, safe='')}"
        raise_for_status(SERVICE, await visit.call_api("DELETE", path))

    await delete_each(visit.form.get("credential", []), end)
    return login.redirect(f"{PREFIX}/keys")
