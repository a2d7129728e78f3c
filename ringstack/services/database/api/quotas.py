"""The routes for a project's limits and quotas."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.fields import Identifier
from core.api.route import Route
from core.api.validation import validate
from core.json_types import JsonObject
from core.service.base import Component
from ringstack.services.database.api.bodies import QuotaBody
from ringstack.services.database.service import Service
from ringstack.services.database.tables import QUOTA


class Quotas(Component[Service]):
    """Limits for users, and quotas for administrators."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        return [
            Route("GET", "/limits", "limits:index", self._limits),
            Route("GET", "/mgmt/quotas/{id}", "ringstack:quota:show", self._show),
            Route("PUT", "/mgmt/quotas/{id}", "ringstack:mgmt", self._update, 200, QuotaBody),
        ]

    async def _limits(self, call: ApiRequest) -> JsonObject:
        call.allow()
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, call.identity.project_id)
        absolute = {f"max_{name}": limit for name, limit in limits.items()}
        return {"limits": [{"verb": "ABSOLUTE", **absolute}]}

    async def _show(self, call: ApiRequest) -> JsonObject:
        project_id = _authorized_project(call)
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, project_id)
            usage = await QUOTA.get_usage(db, project_id)
        quotas = [
            {"resource": name, "limit": limit, "in_use": usage[name], "reserved": 0}
            for name, limit in limits.items()
        ]
        return {"quotas": quotas}

    async def _update(self, call: ApiRequest) -> JsonObject:
        project_id, limits = _authorized_project(call), call.body_as(QuotaBody)["quotas"]
        async with self._database.write() as db:
            if unknown := limits.keys() - (await QUOTA.get_defaults(db)).keys():
                raise Fault(404, f"Unknown quota resources {min(unknown)[:80]}.")
            await QUOTA.set_limits(db, project_id, limits)
        return {"quotas": limits}


def _authorized_project(call: ApiRequest) -> str:
    call.allow(of={"project_id": call.variables["id"]})
    project_id: str = validate(call.variables["id"], Identifier, "project")
    return project_id
