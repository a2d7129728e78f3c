"""The quota API for a service that has no upstream quota API to follow."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypedDict

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import Identifier, QuotaLimit
from core.api.route import Route
from core.api.validation import closed, validate
from core.json_types import JsonObject
from core.sql.database import Database
from core.sql.quota import Quota


@closed
class QuotaBody(TypedDict):
    """A request that changes some limits of a project."""

    quota: dict[str, QuotaLimit]


@dataclass(frozen=True)
class QuotaRoutes:
    """Handlers that show, change and reset a project's limits.

    As in Nova and Cinder, the project need not exist: limits are stored for any well-formed ID.
    """

    database: Database
    quota: Quota

    def routes(self, path: str, show_rule: str, update_rule: str) -> list[Route]:
        """Return GET, PUT and DELETE for `path/{project_id}`. Rules can read `%(project_id)s`."""
        path += "/{project_id}"
        return [
            Route("GET", path, show_rule, self.show),
            Route("PUT", path, update_rule, self.update, 200, QuotaBody),
            Route("DELETE", path, update_rule, self.reset, 204),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return `{"quota": {resource: limit}, "usage": {resource: amount}}`."""
        project_id = authorized_project_id(call)
        async with self.database.read() as db:
            limits = await self.quota.get_limits(db, project_id)
            return {"quota": limits, "usage": await self.quota.get_usage(db, project_id)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Change the given limits, or raise Fault 400 for an unknown resource."""
        project_id, limits = authorized_project_id(call), call.body_as(QuotaBody)["quota"]
        async with self.database.write() as db:
            current = await self.quota.get_limits(db, project_id)
            if unknown := limits.keys() - current.keys():
                names = ", ".join(current)
                raise bad_request(f"Unknown quota '{min(unknown)[:80]}'. Use one of: {names}.")
            await self.quota.set_limits(db, project_id, limits)
        return {"quota": current | limits}

    async def reset(self, call: ApiRequest) -> None:
        """Reset a project's limits to the defaults."""
        project_id = authorized_project_id(call)
        async with self.database.write() as db:
            await self.quota.reset(db, project_id)


def authorized_project_id(call: ApiRequest) -> str:
    """Enforce the route's policy rule, and return the validated project ID of the path."""
    call.allow()
    project_id: str = validate(call.variables["project_id"], Identifier, "project_id")
    return project_id
