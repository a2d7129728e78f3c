"""Flavors page: the server sizes, which administrators create and delete."""

from __future__ import annotations

from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.servers import ROWS_MAX, call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

DEFAULTS = {"name": "", "vcpus": "1", "ram": "1024", "disk": "10"}


def _flavor_path(flavor_id: str) -> str:
    return f"/flavors/{quote(flavor_id, safe='')}"


async def flavors(context: PageRequest, message: str = "") -> Response:
    """Render the flavors by memory size. Administrators also see all private flavors."""
    after = context.query.get("after", "")
    query = {"limit": str(ROWS_MAX), "sort_key": "memory_mb", "is_public": "none"}
    query |= {"marker": after} if after else {}
    listing = await call_api(context, "GET", f"/flavors/detail?{urlencode(query)}")
    rows = listing["flavors"]
    return await show(
        context,
        "flavors.html",
        400 if message else 200,
        rows=rows,
        more=rows[-1]["id"] if "flavors_links" in listing else "",
        form={name: context.field(name) or default for name, default in DEFAULTS.items()},
        message=message,
    )


async def create_flavor(context: PageRequest) -> Response:
    """Create a public flavor."""
    spec = {name: context.field(name).strip() for name in DEFAULTS}
    try:
        await call_api(context, "POST", "/flavors", {"flavor": spec})
    except Refused as error:
        return await flavors(context, page_message(error))
    return login.redirect(f"{PREFIX}/flavors")


async def delete(context: PageRequest) -> Response:
    """Delete the selected flavors after a confirmation."""
    selected = context.form.get("flavor", [])
    if selected and context.field("sure") != "yes":
        bodies = [await call_api(context, "GET", _flavor_path(flavor_id)) for flavor_id in selected]
        return await show(
            context,
            "confirm-delete.html",
            kind="flavor",
            plural="flavors",
            items=[(body["flavor"]["id"], body["flavor"]["name"]) for body in bodies],
            dependents=dict.fromkeys(selected, ("Existing servers keep their size.",)),
        )
    await delete_each(
        selected, lambda flavor_id: call_api(context, "DELETE", _flavor_path(flavor_id))
    )
    return login.redirect(f"{PREFIX}/flavors")
