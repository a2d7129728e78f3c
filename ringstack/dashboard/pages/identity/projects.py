"""Project pages: the project list and quota usage."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login, request_context
from ringstack.dashboard.pages.identity.client import SERVICE, identity_client, is_forbidden
from ringstack.dashboard.pages.identity.project_members import ROWS_MAX, members_url
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import page_message

NEARLY_FULL = 0.8
GB = 1_000_000_000


class Resource(NamedTuple):
    """Resource with a quota: its API name, label, display unit and scale.

    `scale` is the number of API units per display unit.
    """

    name: str
    label: str
    unit: str = ""
    scale: int = 1


RESOURCES = {
    "Servers": (
        Resource("instances", "Servers"),
        Resource("cores", "vCPUs"),
        Resource("ram", "Memory", "GB", 1024),
    ),
    "Volumes": (
        Resource("gigabytes", "Volume storage", "GB"),
        Resource("volumes", "Volumes"),
        Resource("snapshots", "Snapshots"),
        Resource("backups", "Backups"),
    ),
    "Networks": (
        Resource("network", "Networks"),
        Resource("router", "Routers"),
        Resource("floatingip", "Floating IPs"),
        Resource("security_group", "Security groups"),
    ),
    "Databases": (
        Resource("instances", "Database instances"),
        Resource("volumes", "Database storage", "GB"),
        Resource("history", "Database history", "GB"),
        Resource("ram", "Database memory", "GB", 1024),
        Resource("backups", "Database backups"),
    ),
    "Spark": (
        Resource("applications", "Spark applications"),
        Resource("job_runs", "Unfinished Spark jobs"),
        Resource("vcpus", "Spark vCPUs"),
        Resource("ram_mb", "Spark memory", "GB", 1024),
        Resource("disk_gb", "Spark disks", "GB"),
    ),
    "Objects": (Resource("bytes", "Object storage", "GB", GB),),
}
PAGE_BY_SERVICE = {
    "Servers": "servers",
    "Volumes": "volumes",
    "Networks": "networks",
    "Databases": "databases",
    "Spark": "spark-jobs",
    "Objects": "buckets",
}


class Limit(NamedTuple):
    """Usage and quota of a resource in API units. A limit of -1 means unlimited."""

    resource: Resource
    used: int
    limit: int

    @property
    def share(self) -> float:
        """Used fraction of the quota, from 0 to 1. A quota of zero counts as full."""
        if self.limit < 0:
            return 0.0
        return min(1.0, self.used / self.limit) if self.limit else 1.0

    @property
    def severity(self) -> str:
        """Colour class of the usage bar, which is set only when full or nearly full."""
        return (
            "bad"
            if self.share >= 1 and self.limit
            else "warn"
            if NEARLY_FULL <= self.share < 1
            else ""
        )

    def format_count(self, count: int) -> str:
        """Format a count in display units."""
        return (
            f"{round(count / self.resource.scale, 2):,g}"
            if count < 1e6 * self.resource.scale
            else f"{count // self.resource.scale:,}"
        )

    @property
    def field(self) -> str:
        """The limit as a form value, or "" if unlimited."""
        return "" if self.limit < 0 else f"{self.limit / self.resource.scale:.12g}"


def heading(limits: Sequence[Limit]) -> str:
    """Return a headline naming the quotas that are exhausted or nearly exhausted."""
    full = [limit.resource.label for limit in limits if limit.severity == "bad"]
    near = [limit.resource.label for limit in limits if limit.severity == "warn"]
    if full:
        return f"Quota reached: {', '.join(full)}"
    return f"Quota nearly reached: {', '.join(near)}" if near else "All resources are within quota"


# -- Per-service quota APIs -----------------------------------------------------------------------


def _paths(project_id: str, session_project_id: str) -> dict[str, tuple[str, str, str]]:
    """Return each service's quota read path, update path and JSON body key."""
    quoted_id = quote(project_id, safe="")
    database_path = f"/database/v1.0/{session_project_id}/mgmt/quotas/{quoted_id}"
    spark_path = f"/data-processing/v1/quotas/{quoted_id}"
    return {
        "Databases": (database_path, database_path, "quotas"),
        "Spark": (spark_path, spark_path, "quota"),
        "Servers": (
            f"/compute/v2.1/os-quota-sets/{quoted_id}/detail",
            f"/compute/v2.1/os-quota-sets/{quoted_id}",
            "quota_set",
        ),
        "Volumes": (
            f"/volume/v3/{session_project_id}/os-quota-sets/{quoted_id}?usage=True",
            f"/volume/v3/{session_project_id}/os-quota-sets/{quoted_id}",
            "quota_set",
        ),
        "Networks": (
            f"/network/v2.0/quotas/{quoted_id}/details",
            f"/network/v2.0/quotas/{quoted_id}",
            "quota",
        ),
    }


async def _limits(
    context: request_context.PageRequest, project_id: str, service: str
) -> list[Limit] | str:
    """Return one service's quotas, or its error message so that others still show."""
    try:
        if service == "Objects":
            headers = (await context.objects("HEAD", account=f"AUTH_{project_id}")).headers
            quotas: Mapping[str, Any] = {
                "bytes": {
                    "limit": request_context.account_quota_bytes(headers),
                    "used": int(headers.get("x-account-bytes-used", 0)),
                }
            }
        else:
            path, _, name = _paths(project_id, context.session.project_id)[service]
            reply = await context.call_api("GET", path)
            body = request_context.raise_for_status(f"The {service.lower()} service", reply).body
            quotas = body[name]
            if service == "Databases":
                quotas = {entry["resource"]: entry for entry in body[name]}
            elif service == "Spark":
                usage = body["usage"]
                quotas = {key: {"limit": quotas[key], "used": usage.get(key, 0)} for key in quotas}
    except RingstackError as error:
        return page_message(error)
    return [
        Limit(
            resource,
            quotas[resource.name].get("in_use", quotas[resource.name].get("used", 0)),
            quotas[resource.name]["limit"],
        )
        for resource in RESOURCES[service]
    ]


async def _set_limits(
    context: request_context.PageRequest, project_id: str, service: str, new_limits: dict[str, int]
) -> None:
    if service == "Objects":
        # An empty value removes a quota. The proxy also enforces the older metadata header.
        headers = {
            "X-Account-Quota-Bytes": str(new_limits["bytes"]) if new_limits["bytes"] >= 0 else "",
            "X-Account-Meta-Quota-Bytes": "",
        }
        await context.objects("POST", headers=headers, account=f"AUTH_{project_id}")
        return
    _, path, name = _paths(project_id, context.session.project_id)[service]
    reply = await context.call_api("PUT", path, {name: new_limits})
    request_context.raise_for_status(f"The {service.lower()} service", reply)


# -- Pages ----------------------------------------------------------------------------------------


async def limits(context: request_context.PageRequest, message: str = "") -> Response:
    """Render the quota usage of the project in the path, or of the current project.

    Administrators can edit the quotas on this page.
    """
    session = context.session
    project_id = context.path_params.get("project", session.project_id)
    is_own = project_id == session.project_id
    project = {"id": project_id, "name": session.project_name}
    template_vars: dict[str, Any] = {}
    if not is_own:
        reply = await context.call_api("GET", f"/identity/v3/projects/{quote(project_id, safe='')}")
        project = request_context.raise_for_status(SERVICE, reply).body["project"]
        # Omit the project switcher, to limit the number of API calls.
        template_vars = {"projects": []}
    offered_services = [
        service for service in RESOURCES if session.offers(PAGE_BY_SERVICE[service])
    ]
    results = await asyncio.gather(
        *(_limits(context, project["id"], service) for service in offered_services)
    )
    sections = dict(zip(offered_services, results, strict=True))
    return await show(
        context,
        "limits.html",
        400 if message else 200,
        project=project,
        is_own=is_own,
        sections=sections,
        heading=heading(
            [
                limit
                for service_limits in results
                if isinstance(service_limits, list)
                for limit in service_limits
            ]
        ),
        message=message,
        people=members_url(context, project["id"]),
        resource_url=f"{request_context.PREFIX}/project/{quote(project['id'], safe='')}/limits",
        **template_vars,
    )


async def change_limits(context: request_context.PageRequest) -> Response:
    """Update the quotas whose fields changed. An empty field means unlimited."""
    project_id = context.path_params["project"]
    try:
        for service, resources in RESOURCES.items():
            field_names = {f"{service}.{resource.name}" for resource in resources}
            if not field_names & context.submitted_fields:
                continue
            current_limits = await _limits(context, project_id, service)
            if isinstance(current_limits, str):
                raise Refused("NotRead", current_limits)
            new_limits = {
                limit.resource.name: _parse_limit(text, limit.resource)
                for limit in current_limits
                if (text := context.field(f"{service}.{limit.resource.name}").strip())
                != limit.field
            }
            if new_limits:
                await _set_limits(context, project_id, service, new_limits)
    except Refused as error:
        return await limits(context, page_message(error))
    return login.redirect(f"{request_context.PREFIX}/project/{quote(project_id, safe='')}/limits")


def _parse_limit(text: str, resource: Resource) -> int:
    """Convert a form value to API units (-1 if empty), or raise Refused."""
    try:
        count = round(float(text) * resource.scale) if text else -1
    except (ValueError, OverflowError):
        count = -2
    if count < -1:
        raise Refused("BadLimit", f"{resource.label}: enter a number, or leave empty for no limit.")
    return count


async def projects(context: request_context.PageRequest, message: str = "") -> Response:
    """Render all projects if the user may list them, otherwise the user's own."""
    identity = await identity_client(context)
    params = {"limit": str(ROWS_MAX), "marker": context.query.get("after", "")}
    query = urlencode({name: value for name, value in params.items() if value})
    try:
        listed, can_create = await identity.request("GET", f"/projects?{query}"), True
    except Refused as error:
        if not is_forbidden(error):
            raise
        listed, can_create = await identity.request("GET", "/auth/projects"), False
    rows = listed["projects"]
    return await show(
        context,
        "projects.html",
        400 if message else 200,
        rows=sorted(rows, key=lambda project: str(project["name"]).casefold()),
        more=rows[-1]["id"] if listed["links"]["next"] else "",
        can_create=can_create,
        message=message,
        name=context.field("name"),
    )


async def create_project(context: request_context.PageRequest) -> Response:
    """Create a project and redirect to its members page."""
    project_spec = {"name": context.field("name"), "description": context.field("description")}
    project_spec["domain_id"] = context.session.domain_id
    try:
        created = await (await identity_client(context)).request(
            "POST", "/projects", {"project": project_spec}
        )
    except Refused as error:
        return await projects(context, page_message(error))
    return login.redirect(members_url(context, created["project"]["id"]))
