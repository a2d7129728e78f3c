"""APIs for quotas, quota classes, limits and project usage reports."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from computed import states
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.db import quotas, servers
from computed.db.quotas import QUOTA
from computed.rules import API
from computed.schemas import IntegerOrMinusOne
from computed.tables.server_json import EmbeddedFlavor
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import Flag
from core.api.route import Route
from core.api.validation import closed, validate
from core.json_types import JsonObject
from core.sql import rows
from core.sql.paging import Page, SortKey, fetch_page
from core.timestamps import format_naive, parse_query_time

FILE_QUOTAS = ("injected_files", "injected_file_content_bytes", "injected_file_path_bytes")
DAY_US = 86_400 * 1_000_000
HOUR_US = 3_600 * 1_000_000
AMOUNT_MAX = 2**31 - 1


@closed
class QuotaSetBody(TypedDict):
    """The body that sets limits. The resource names depend on the microversion."""

    quota_set: JsonObject


@closed
class QuotaClassBody(TypedDict):
    """The body that sets the limits of a quota class."""

    quota_class_set: JsonObject


class ServerUsage(TypedDict):
    """The server columns that usage reports read."""

    id: str
    project_id: str
    name: str
    flavor: EmbeddedFlavor
    vm_state: str
    created_us: int
    launched_us: int | None
    deleted_us: int


def quota_resource_names(call: ApiRequest) -> list[str]:
    """Return the quota resource names that exist in the request's microversion."""
    resource_names = list(quotas.DEFAULTS)
    if call.microversion < (2, 36):
        resource_names += ["fixed_ips", "floating_ips", "security_groups", "security_group_rules"]
    if call.microversion >= (2, 57):
        resource_names = [name for name in resource_names if name not in FILE_QUOTAS]
    return resource_names


def _visible_limits(call: ApiRequest, limits: dict[str, int]) -> dict[str, int]:
    return {name: limits[name] for name in quota_resource_names(call)}


class Quotas(Resource):
    """Handlers for project and user quotas and for the default quota class."""

    def routes(self) -> list[Route]:
        item_path, rule = "/os-quota-sets/{target_id}", f"{API}os-quota-sets"
        base_path, classes = "/os-quota-class-sets/{class_name}", f"{API}os-quota-class-sets"
        return with_project_variants(
            [
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("GET", f"{item_path}/detail", f"{rule}:detail", self.detail),
                Route("GET", f"{item_path}/defaults", f"{rule}:defaults", self.defaults),
                Route("PUT", item_path, f"{rule}:update", self.update, 200, QuotaSetBody),
                Route("DELETE", item_path, f"{rule}:delete", self.delete, 202),
                Route("GET", base_path, f"{classes}:show", self.show_class),
                Route(
                    "PUT", base_path, f"{classes}:update", self.update_class, 200, QuotaClassBody
                ),
            ]
        )

    def _authorized_project_id(self, call: ApiRequest) -> str:
        project_id = call.variables["target_id"]
        if (
            not project_id
            or len(project_id) > 64
            or not project_id.replace("-", "").replace("_", "").isalnum()
        ):
            raise bad_request(f"Project ID {project_id[:80]} is not a valid project.")
        call.allow(of={"project_id": project_id})
        return project_id

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the limits of a project, or of a user within the project."""
        project_id = self._authorized_project_id(call)
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, project_id, call.query.get("user_id") or "")
        return {"quota_set": {"id": project_id, **_visible_limits(call, limits)}}

    async def detail(self, call: ApiRequest) -> JsonObject:
        """Show the limits together with current usage."""
        project_id = self._authorized_project_id(call)
        user_id = call.query.get("user_id") or ""
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, project_id, user_id)
            used = await QUOTA.get_usage(db, project_id, user_id)
        details = {
            name: {"limit": limits[name], "in_use": used.get(name, 0), "reserved": 0}
            for name in quota_resource_names(call)
        }
        return {"quota_set": {"id": project_id, **details}}

    async def defaults(self, call: ApiRequest) -> JsonObject:
        """Show the default limits, which apply to projects without their own."""
        project_id = call.variables["target_id"]
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            limits = await QUOTA.get_defaults(db)
        return {"quota_set": {"id": project_id, **_visible_limits(call, limits)}}

    def _parse_limits(self, call: ApiRequest, fields: JsonObject) -> dict[str, int]:
        limits = {}
        allowed_keys = {*quota_resource_names(call), "force", "tenant_id", "id"}
        for name, value in fields.items():
            if name not in allowed_keys:
                raise bad_request(
                    f"Additional properties are not allowed ('{name[:80]}' was unexpected)"
                )
            if name == "force":
                validate(value, Flag, "force")
            elif name not in {"tenant_id", "id"}:
                limits[name] = validate(value, IntegerOrMinusOne, name)
        return limits

    async def update(self, call: ApiRequest) -> JsonObject:
        """Set the limits of a project or user."""
        project_id = self._authorized_project_id(call)
        user_id = call.query.get("user_id") or ""
        fields = call.body_as(QuotaSetBody)["quota_set"]
        new_limits = self._parse_limits(call, fields)
        force = validate(fields.get("force", False), Flag, "force")
        async with self._database.write() as db:
            used = await QUOTA.get_usage(db, project_id, user_id)
            project_limits = await QUOTA.get_limits(db, project_id) if user_id else {}
            for name, limit in new_limits.items():
                if not force and 0 <= limit < used.get(name, 0):
                    raise bad_request(
                        f"Quota limit {limit} for {name} must be greater than or equal to "
                        f"already used and reserved {used[name]}."
                    )
                if user_id and 0 <= project_limits[name] < (limit if limit >= 0 else AMOUNT_MAX):
                    raise bad_request(
                        f"Quota limit {limit} for {name} must be less than or equal to "
                        f"{project_limits[name]}."
                    )
            await QUOTA.set_limits(db, project_id, new_limits, user_id)
            limits = await QUOTA.get_limits(db, project_id, user_id)
        return {"quota_set": _visible_limits(call, limits)}

    async def delete(self, call: ApiRequest) -> None:
        """Reset the limits to the defaults."""
        project_id = self._authorized_project_id(call)
        async with self._database.write() as db:
            await QUOTA.reset(db, project_id, call.query.get("user_id") or "")

    async def show_class(self, call: ApiRequest) -> JsonObject:
        """Show the limits of a quota class; the class `default` applies to all projects."""
        call.allow()
        name = call.variables["class_name"]
        async with self._database.read() as db:
            limits = await QUOTA.get_defaults(db, name)
        return {"quota_class_set": {"id": name, **self._class_limits(call, limits)}}

    def _class_limits(self, call: ApiRequest, limits: dict[str, int]) -> dict[str, int]:
        hidden = ("server_groups", "server_group_members") if call.microversion < (2, 50) else ()
        return {name: limits[name] for name in quota_resource_names(call) if name not in hidden}

    async def update_class(self, call: ApiRequest) -> JsonObject:
        """Set the limits of a quota class."""
        call.allow()
        name = call.variables["class_name"]
        new_limits = self._parse_limits(call, call.body_as(QuotaClassBody)["quota_class_set"])
        async with self._database.write() as db:
            await QUOTA.set_class_limits(db, name, new_limits)
            limits = await QUOTA.get_defaults(db, name)
        return {"quota_class_set": self._class_limits(call, limits)}


class Limits(Resource):
    """Handler for `/limits`, which reports a project's limits and usage."""

    def routes(self) -> list[Route]:
        return with_project_variants([Route("GET", "/limits", f"{API}limits", self.show)])

    async def show(self, call: ApiRequest) -> JsonObject:
        caller_project_id = call.identity.project_id
        call.allow(of={"project_id": caller_project_id})
        project_id = call.query.get("tenant_id")
        if project_id is not None and project_id != caller_project_id:
            call.allow(f"{API}limits:other_project")
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, project_id or caller_project_id)
            used = await QUOTA.get_usage(db, project_id or caller_project_id)
        absolute = {
            "maxTotalInstances": limits["instances"],
            "maxTotalCores": limits["cores"],
            "maxTotalRAMSize": limits["ram"],
            "maxServerMeta": limits["metadata_items"],
            "maxTotalKeypairs": limits["key_pairs"],
            "maxServerGroups": limits["server_groups"],
            "maxServerGroupMembers": limits["server_group_members"],
            "totalInstancesUsed": used["instances"],
            "totalCoresUsed": used["cores"],
            "totalRAMUsed": used["ram"],
            "totalServerGroupsUsed": used["server_groups"],
        }
        version = call.microversion
        if version < (2, 36):
            absolute |= {
                "maxTotalFloatingIps": -1,
                "maxSecurityGroups": -1,
                "maxSecurityGroupRules": -1,
                "totalFloatingIpsUsed": 0,
                "totalSecurityGroupsUsed": 0,
            }
        if version < (2, 39):
            absolute["maxImageMeta"] = limits["metadata_items"]
        if version < (2, 57):
            absolute["maxPersonality"] = limits["injected_files"]
            absolute["maxPersonalitySize"] = limits["injected_file_content_bytes"]
        return {"limits": {"rate": [], "absolute": absolute}}


class Usage(Resource):
    """Handlers for reports of projects' server usage over a period."""

    def routes(self) -> list[Route]:
        base_path, rule = "/os-simple-tenant-usage", f"{API}os-simple-tenant-usage"
        audit = f"{API}os-instance-usage-audit-log"
        log = "/os-instance_usage_audit_log"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route("GET", f"{base_path}/{{target_id}}", f"{rule}:show", self.show),
                Route("GET", log, f"{audit}:list", self.audit),
                Route("GET", f"{log}/{{before}}", f"{audit}:show", self.audit_before),
            ]
        )

    def _period(self, call: ApiRequest) -> tuple[int, int]:
        """Return the requested (start, end) in microseconds, by default the last 28 days.

        Raises:
            Fault: 400 if a time is invalid or the start is not before the end.
        """
        now_us = self._service.now_us()
        bounds = []
        for name, default in (("start", now_us - 28 * DAY_US), ("end", now_us)):
            raw = call.query.get(name)
            us = default if raw is None else parse_query_time(raw)
            if us is None:
                raise bad_request(f"datetime is in invalid format: {(raw or '')[:80]}")
            bounds.append(us)
        if bounds[0] >= bounds[1]:
            raise bad_request("Invalid start time. The start time cannot occur after the end time.")
        return bounds[0], bounds[1]

    async def _servers(
        self, call: ApiRequest, start_us: int, end_us: int, project_id: str = ""
    ) -> Page[ServerUsage]:
        """Return the requested page. Pages count servers and not projects."""
        table = servers.TABLE
        where = [
            table.c.created_us < end_us,
            (table.c.deleted_us == 0) | (table.c.deleted_us > start_us),
        ]
        if project_id:
            where.append(table.c.project_id == project_id)
        order = SortKey(table.c.number), SortKey(table.c.id)
        statement = rows.select_as(table, ServerUsage).where(*where)
        request = listing.page_request(call, *order, since=(2, 40))
        return await fetch_page(self._database, statement, request)

    def _server_usage(self, row: ServerUsage, start_us: int, end_us: int) -> JsonObject:
        flavor = row["flavor"]
        started_us = max(start_us, row["launched_us"] or row["created_us"])
        until_us = row["deleted_us"] or self._service.now_us()
        # Future hours are not counted.
        hours = max(0, min(end_us, until_us) - started_us) / HOUR_US
        return {
            "name": row["name"],
            "instance_id": row["id"],
            "tenant_id": row["project_id"],
            "flavor": flavor["name"],
            "hours": hours,
            "memory_mb": flavor["ram_mb"],
            "local_gb": flavor["disk_gb"] + flavor["ephemeral_gb"],
            "vcpus": flavor["vcpus"],
            "started_at": format_naive(row["launched_us"] or row["created_us"]),
            "ended_at": format_naive(row["deleted_us"]) if row["deleted_us"] else None,
            "state": "terminated"
            if row["deleted_us"]
            else states.status_of(row["vm_state"], None).lower(),
            "uptime": max(0, until_us - (row["launched_us"] or row["created_us"])) // 1_000_000,
        }

    def _project_usage(
        self, project_id: str, usages: Sequence[JsonObject], period: tuple[int, int]
    ) -> JsonObject:
        return {
            "tenant_id": project_id,
            "start": format_naive(period[0]),
            "stop": format_naive(period[1]),
            "total_hours": sum(usage["hours"] for usage in usages),
            "total_local_gb_usage": sum(usage["hours"] * usage["local_gb"] for usage in usages),
            "total_memory_mb_usage": sum(usage["hours"] * usage["memory_mb"] for usage in usages),
            "total_vcpus_usage": sum(usage["hours"] * usage["vcpus"] for usage in usages),
        }

    async def list(self, call: ApiRequest) -> JsonObject:
        """Report the usage of all projects."""
        call.allow()
        period = self._period(call)
        page = await self._servers(call, *period)
        by_project: dict[str, list[JsonObject]] = {}
        for row in page.rows:
            by_project.setdefault(row["project_id"], []).append(self._server_usage(row, *period))
        detailed = call.query.get("detailed") == "1"
        tenant_usages = []
        for project_id, usages in by_project.items():
            body = self._project_usage(project_id, usages, period)
            if detailed:
                body["server_usages"] = usages
            tenant_usages.append(body)
        return {"tenant_usages": tenant_usages} | listing.next_link(
            call, "tenant_usages_links", page
        )

    async def show(self, call: ApiRequest) -> JsonObject:
        """Report the usage of one project."""
        project_id = call.variables["target_id"]
        call.allow(of={"project_id": project_id})
        period = self._period(call)
        page = await self._servers(call, *period, project_id)
        if not page.rows:
            return {"tenant_usage": {}}
        usages = [self._server_usage(row, *period) for row in page.rows]
        return {
            "tenant_usage": {
                **self._project_usage(project_id, usages, period),
                "server_usages": usages,
            }
        } | listing.next_link(call, "tenant_usage_links", page)

    async def audit(self, call: ApiRequest) -> JsonObject:
        """Return an empty audit log.

        There is no periodic audit task: usage is computed from the server rows on request.
        """
        call.allow()
        return {"instance_usage_audit_logs": self._empty_audit_log(self._service.now_us())}

    async def audit_before(self, call: ApiRequest) -> JsonObject:
        """Return an empty audit log for the period before a given time."""
        call.allow()
        us = parse_query_time(call.variables["before"])
        if us is None:
            raise bad_request(f"Invalid timestamp for date {call.variables['before'][:80]}")
        return {"instance_usage_audit_log": self._empty_audit_log(us)}

    def _empty_audit_log(self, until_us: int) -> JsonObject:
        return {
            "hosts_not_run": [],
            "log": {},
            "num_hosts": 0,
            "num_hosts_done": 0,
            "num_hosts_not_run": 0,
            "num_hosts_running": 0,
            "overall_status": "ALL hosts done. 0 errors.",
            "period_beginning": format_naive(until_us - 30 * DAY_US),
            "period_ending": format_naive(until_us),
            "total_errors": 0,
            "total_instances": 0,
        }
