"""Pages of projects: which there are, and how much of its limits one uses."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import Refused, RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.pages.identity.client import SERVICE, directory_of, is_forbidden
from dashboard.pages.identity.project_members import ROWS_MAX, people_url
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, raise_for_status

NEARLY_FULL = 0.8
GB = 1_000_000_000


class Resource(NamedTuple):
    """Something that is limited: its name for its service, for people, and how many of the service's units are one of theirs."""

    name: str
    label: str
    unit: str = ""
    scale: int = 1


RESOURCES = {
    "Servers": (
        Resource("instances", "Servers"),
        Resource("cores", "Processors"),
        Resource("ram", "Memory", "GB", 1024),
    ),
    "Volumes": (
        Resource("gigabytes", "Size of volumes", "GB"),
        Resource("volumes", "Volumes"),
        Resource("snapshots", "Snapshots"),
        Resource("backups", "Backups"),
    ),
    "Networks": (
        Resource("network", "Networks"),
        Resource("router", "Routers"),
        Resource("floatingip", "Floating addresses"),
        Resource("security_group", "Security groups"),
    ),
    "Objects": (Resource("bytes", "Size of objects", "GB", GB),),
}
PAGE_OF = {"Servers": "servers", "Volumes": "volumes", "Networks": "networks", "Objects": "buckets"}


class Limit(NamedTuple):
    """How much of something is used, in the service's units; no limit is -1."""

    resource: Resource
    used: int
    limit: int

    @property
    def share(self) -> float:
        """Of the limit, 0 to 1; what must not be there at all is full."""
        if self.limit < 0:
            return 0.0
        return min(1.0, self.used / self.limit) if self.limit else 1.0

    @property
    def sign(self) -> str:
        """How a bar is coloured: only news has a colour."""
        return (
            "bad"
            if self.share >= 1 and self.limit
            else "warn"
            if NEARLY_FULL <= self.share < 1
            else ""
        )

    def shown(self, count: int) -> str:
        """A count in people's units."""
        return (
            f"{round(count / self.resource.scale, 2):,g}"
            if count < 1e6 * self.resource.scale
            else f"{count // self.resource.scale:,}"
        )

    @property
    def field(self) -> str:
        """The limit as its field has it, "" for none."""
        return "" if self.limit < 0 else f"{self.limit / self.resource.scale:.12g}"


def heading(limits: Sequence[Limit]) -> str:
    """What a person wants to know first. Pure."""
    full = [one.resource.label for one in limits if one.sign == "bad"]
    near = [one.resource.label for one in limits if one.sign == "warn"]
    if full:
        return f"Used up: {', '.join(full).lower()}"
    return f"Nearly used up: {', '.join(near).lower()}" if near else "There is room in everything"


# -- the services, each in its own words ---------------------------------------------------------


def _paths(project_id: str, own_id: str) -> dict[str, tuple[str, str, str]]:
    """Where limits are read and changed, and under which name."""
    one = quote(project_id, safe="")
    return {
        "Servers": (
            f"/compute/v2.1/os-quota-sets/{one}/detail",
            f"/compute/v2.1/os-quota-sets/{one}",
            "quota_set",
        ),
        "Volumes": (
            f"/volume/v3/{own_id}/os-quota-sets/{one}?usage=True",
            f"/volume/v3/{own_id}/os-quota-sets/{one}",
            "quota_set",
        ),
        "Networks": (f"/network/v2.0/quotas/{one}/details", f"/network/v2.0/quotas/{one}", "quota"),
    }


async def _limits(visit: PageRequest, project_id: str, service: str) -> list[Limit] | str:
    """Of one service, or what went wrong there: the others are shown all the same."""
    try:
        if service == "Objects":
            told = (await visit.objects("HEAD", account=f"AUTH_{project_id}")).headers
            quota = told.get("x-account-quota-bytes") or told.get("x-account-meta-quota-bytes")
            found: Mapping[str, Any] = {
                "bytes": {
                    "limit": int(quota or -1),
                    "used": int(told.get("x-account-bytes-used", 0)),
                }
            }
        else:
            path, _, name = _paths(project_id, visit.session.project_id)[service]
            found = raise_for_status(
                f"The service of {service.lower()}", await visit.ask("GET", path)
            ).body[name]
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        return error.message
    return [
        Limit(
            one,
            found[one.name].get("in_use", found[one.name].get("used", 0)),
            found[one.name]["limit"],
        )
        for one in RESOURCES[service]
    ]


async def _set(visit: PageRequest, project_id: str, service: str, wanted: dict[str, int]) -> None:
    if service == "Objects":
        headers = {"X-Account-Quota-Bytes": str(max(0, wanted["bytes"]))}
        await visit.objects("POST", headers=headers, account=f"AUTH_{project_id}")
        return
    _, path, name = _paths(project_id, visit.session.project_id)[service]
    reply = await visit.ask("PUT", path, {name: wanted})
    raise_for_status(f"The service of {service.lower()}", reply)


# -- pages ---------------------------------------------------------------------------------------


async def limits(visit: PageRequest, message: str = "") -> Response:
    """What a project uses of its limits, the visitor's own project unless the path names one; administrators change them here."""
    session = visit.session
    project_id = visit.place.get("project", session.project_id)
    is_own = project_id == session.project_id
    project = {"id": project_id, "name": session.project_name}
    shown: dict[str, Any] = {}
    if not is_own:
        reply = await visit.ask("GET", f"/identity/v3/projects/{quote(project_id, safe='')}")
        project = raise_for_status(SERVICE, reply).body["project"]
        shown = {"projects": []}  # no choice at the foot: a page asks six times at most
    there = [service for service in RESOURCES if session.offers(PAGE_OF[service])]
    found = await asyncio.gather(*(_limits(visit, project["id"], service) for service in there))
    sections = dict(zip(there, found, strict=True))
    return await show(
        visit,
        "limits.html",
        400 if message else 200,
        project=project,
        is_own=is_own,
        sections=sections,
        heading=heading([one for some in found if isinstance(some, list) for one in some]),
        message=message,
        people=people_url(visit, project["id"]),
        place=f"{PREFIX}/project/{quote(project['id'], safe='')}/limits",
        **shown,
    )


async def change_limits(visit: PageRequest) -> Response:
    """Set the limits that differ from what they are; an empty field is no limit."""
    project_id = visit.place["project"]
    try:
        for service, resources in RESOURCES.items():
            if not any(f"{service}.{one.name}" in visit.form for one in resources):
                continue
            now = await _limits(visit, project_id, service)
            if isinstance(now, str):
                raise Refused("NotRead", now)
            wanted = {
                one.resource.name: _count(text, one.resource)
                for one in now
                if (text := visit.field(f"{service}.{one.resource.name}").strip()) != one.field
            }
            if wanted:
                await _set(visit, project_id, service, wanted)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await limits(visit, error.message)
    return login.led(f"{PREFIX}/project/{quote(project_id, safe='')}/limits")


def _count(text: str, resource: Resource) -> int:
    """A field in the service's units. Raises Refused."""
    try:
        count = round(float(text) * resource.scale) if text else -1
    except (ValueError, OverflowError):
        count = -2
    if count < -1:
        raise Refused("BadLimit", f"{resource.label}: a number, or nothing for no limit.")
    return count


async def projects(visit: PageRequest, message: str = "") -> Response:
    """All projects that the visitor may see: everybody's own, and more for who looks after them."""
    directory = await directory_of(visit)
    wanted = {"limit": str(ROWS_MAX), "marker": visit.query.get("after", "")}
    query = urlencode({name: value for name, value in wanted.items() if value})
    try:
        listed, may_make = await directory.ask("GET", f"/projects?{query}"), True
    except Refused as error:
        if not is_forbidden(error):
            raise
        listed, may_make = await directory.ask("GET", "/auth/projects"), False
    rows = listed["projects"]
    return await show(
        visit,
        "projects.html",
        400 if message else 200,
        rows=sorted(rows, key=lambda one: str(one["name"]).casefold()),
        more=rows[-1]["id"] if listed["links"]["next"] else "",
        may_make=may_make,
        message=message,
        name=visit.field("name"),
    )


async def make_project(visit: PageRequest) -> Response:
    """A new project; next its people are chosen."""
    wanted = {"name": visit.field("name"), "description": visit.field("description")}
    wanted["domain_id"] = visit.session.domain_id
    try:
        made = await (await directory_of(visit)).ask("POST", "/projects", {"project": wanted})
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await projects(visit, error.message)
    return login.led(people_url(visit, made["project"]["id"]))
