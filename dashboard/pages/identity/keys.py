"""The page of keys: what other programs log in with, and the lines that each of them wants."""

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
LIVES_DAYS = {"a week": 7, "a month": 30, "a year": 365, "ever": 0}


def _top(visit: PageRequest) -> str:
    return f"/identity/v3/users/{visit.session.user_id}/credentials/OS-EC2"


def _credentials(visit: PageRequest) -> str:
    return f"/identity/v3/users/{visit.session.user_id}/application_credentials"


def _after(visit: PageRequest, days: int) -> str:
    """The time (UTC) in so many days."""
    now = dt.datetime.fromtimestamp(visit.site.env.wall_us() / 1e6, dt.UTC)
    return f"{now + dt.timedelta(days=days):%Y-%m-%dT%H:%M:%S}"


async def _own(visit: PageRequest) -> list[str]:
    """The visitor's access keys for this project."""
    listed = raise_for_status(SERVICE, await visit.ask("GET", _top(visit))).body["credentials"]
    return [one["access"] for one in listed if one["tenant_id"] == visit.session.project_id]


async def keys(
    visit: PageRequest,
    made: dict[str, str] | None = None,
    credential: dict[str, Any] | None = None,
    message: str = "",
) -> Response:
    """The visitor's keys for this project, for S3 and for OpenStack; the secret of one that has just been made is shown this once."""
    rows, reply = await asyncio.gather(_own(visit), visit.ask("GET", _credentials(visit)))
    credentials, own_id = raise_for_status(SERVICE, reply).body, visit.session.project_id
    known = [one for one in credentials["application_credentials"] if one["project_id"] == own_id]
    return await show(
        visit,
        "keys.html",
        400 if message else 200,
        rows=sorted(rows),
        credentials=sorted(known, key=lambda one: str(one["name"])),
        made=made,
        credential=credential,
        lives=list(LIVES_DAYS),
        soonest=_after(visit, min(filter(None, LIVES_DAYS.values()))),
        message=message,
        name=visit.field("name") if message else "",
        site=visit.object_site,
        region=visit.site.region,
    )


async def make_key(visit: PageRequest) -> Response:
    """A new key for S3."""
    reply = await visit.ask("POST", _top(visit), {"tenant_id": visit.session.project_id})
    return await keys(visit, raise_for_status(SERVICE, reply).body["credential"])


async def delete_key(visit: PageRequest) -> Response:
    """End keys: programs that use them are refused from now on."""
    names = [name for name in visit.form.get("key", []) if name.isalnum()]
    if names and visit.field("sure") != "yes":
        return await _ask_delete(visit, names)
    for name in names:
        raise_for_status(SERVICE, await visit.ask("DELETE", f"{_top(visit)}/{name}"))
    return login.led(f"{PREFIX}/keys")


async def _ask_delete(visit: PageRequest, names: list[str]) -> Response:
    warning = f"Programs that use it are refused at once: {', '.join(names)}."
    if not set(await _own(visit)) - set(names):
        warning += f" You have no other key to {visit.session.project_name}."
        if visit.session.is_admin:
            warning += " For an administrator, ringstack env makes one when it is called again."
    title = "Delete this key?" if len(names) == 1 else f"Delete these {len(names)} keys?"
    return await confirm(visit, title, warning, "Delete", f"{PREFIX}/keys")


async def make_credential(visit: PageRequest) -> Response:
    """A new application credential with some of the visitor's roles; it ends by itself if asked."""
    days = LIVES_DAYS.get(visit.field("life"), 0)
    wanted: dict[str, Any] = {
        "name": visit.field("name"),
        "roles": [{"name": one} for one in visit.form.get("role", [])],
    }
    try:
        if not wanted["roles"]:
            raise Refused("NoRole", "Choose what it may do: without a role it would open nothing.")
        if days:
            wanted["expires_at"] = f"{_after(visit, days)}Z"
        reply = await visit.ask("POST", _credentials(visit), {"application_credential": wanted})
        made = raise_for_status(SERVICE, reply).body["application_credential"]
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await keys(visit, message=error.message)
    return await keys(visit, credential=made)


async def delete_credential(visit: PageRequest) -> Response:
    """End application credentials."""

    async def end(one: str) -> None:
        path = f"{_credentials(visit)}/{quote(one, safe='')}"
        raise_for_status(SERVICE, await visit.ask("DELETE", path))

    await delete_each(visit.form.get("credential", []), end)
    return login.led(f"{PREFIX}/keys")
