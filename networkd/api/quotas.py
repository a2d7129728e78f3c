"""The `/quotas` API for per-project limits."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fields import Flag, QuotaLimit
from core.api.route import Route
from core.json_types import JsonObject
from core.sql.database import Connection
from networkd.api.attributes import parse_value
from networkd.api.resource import PROJECT
from networkd.db import quotas
from networkd.db.quotas import QUOTA
from networkd.fault import NetworkFault, bad_request, malformed
from networkd.service import Service
from networkd.tables import quota


class Quotas:
    """Request handlers for project quotas and usage."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        """Return the quota routes."""
        collection_path, item_path = "/v2.0/quotas", "/v2.0/quotas/{id}"
        return [
            Route("GET", collection_path, "get_quota", self.list),
            Route("GET", item_path, "get_quota", self.show),
            Route("GET", f"{item_path}/default", "get_quota", self.default),
            Route("GET", f"{item_path}/details", "get_quota", self.details),
            Route("GET", f"{item_path}/details.json", "get_quota", self.details),
            Route("PUT", item_path, "update_quota", self.update, 200, JsonObject),
            Route("DELETE", item_path, "delete_quota", self.reset, 204),
        ]

    def _project(self, call: ApiRequest, *, reads: bool = False) -> str:
        """Authorise the request and return the project ID from the path.

        As in Neutron, any caller may read its own project's quotas. The policy rule applies to
        other projects and to changes.
        """
        name = call.variables["id"]
        if name in {"tenant", "project"}:
            name = call.identity.project_id
        if not PROJECT.fullmatch(name):
            raise bad_request("Invalid project ID.")
        if reads and name == call.identity.project_id:
            call.allowed = True
        else:
            call.allow(of={"project_id": name, "tenant_id": name})
        return name

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the quotas of projects that have custom limits."""
        call.allow(of={"project_id": call.identity.project_id})
        async with self._service.database.read() as db:
            statement = sa.select(quota.owner).distinct()
            if not call.is_allowed("context_is_admin"):
                statement = statement.where(quota.owner == call.identity.project_id)
            names = sorted(str(name) for name in (await db.execute(statement)).scalars())
            views = [
                {"project_id": name, "tenant_id": name, **await QUOTA.get_limits(db, name)}
                for name in names
            ]
        return {"quotas": views}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return a project's quotas. The ID `tenant` returns the caller's project ID."""
        if call.variables["id"] in {"tenant", "project"}:
            call.allowed = True
            caller_project = call.identity.project_id
            return {"tenant": {"tenant_id": caller_project, "project_id": caller_project}}
        name = self._project(call, reads=True)
        async with self._service.database.read() as db:
            return {"quota": await QUOTA.get_limits(db, name)}

    async def default(self, call: ApiRequest) -> JsonObject:
        """Return the default quotas."""
        self._project(call, reads=True)
        return {"quota": dict(quotas.DEFAULTS)}

    async def details(self, call: ApiRequest) -> JsonObject:
        """Return a project's quotas with usage.

        `reserved` is always 0, because a request has consumed its quota by the time it returns.
        """
        name = self._project(call, reads=True)
        async with self._service.database.read() as db:
            limits, used = await QUOTA.get_limits(db, name), await QUOTA.get_usage(db, name)
        return {
            "quota": {
                resource: {"limit": limit, "used": used[resource], "reserved": 0}
                for resource, limit in limits.items()
            }
        }

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update quotas. With `check_limit`, reject a limit below the current usage."""
        name = self._project(call)
        changes = call.body.get("quota")
        if not isinstance(changes, dict) or set(call.body) != {"quota"}:
            raise malformed("Unable to find 'quota' in request body")
        changes = dict(changes)
        check = parse_value(changes.pop("check_limit", False), Flag, "check_limit")
        parse_value(changes.pop("force", False), Flag, "force")
        for field in ("project_id", "tenant_id"):
            changes.pop(field, None)
        unknown = sorted(set(changes) - set(quotas.DEFAULTS))
        if unknown:
            raise malformed(f"Unrecognized attribute(s) '{unknown[0][:80]}'")
        limits = {
            resource: parse_value(value, QuotaLimit, resource)
            for resource, value in changes.items()
        }
        async with self._service.database.write() as db:
            if check:
                await self._check(db, name, limits)
            await QUOTA.set_limits(db, name, limits)
            return {"quota": await QUOTA.get_limits(db, name)}

    async def _check(self, db: Connection, name: str, limits: dict[str, int]) -> None:
        used = await QUOTA.get_usage(db, name)
        for resource, limit in limits.items():
            if 0 <= limit < used[resource]:
                raise bad_request(
                    f"Quota limit {limit} for {resource} must be greater than or equal to "
                    f"already used {used[resource]}.",
                    "InvalidQuotaValue",
                )

    async def reset(self, call: ApiRequest) -> None:
        """Reset a project's quotas to the defaults."""
        name = self._project(call)
        async with self._service.database.write() as db:
            if not await QUOTA.reset(db, name):
                raise NetworkFault(
                    404, "ProjectQuotaNotFound", f"Quota for project {name} could not be found."
                )
