"""The routes of quotas."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.table import ID_CHARS
from ringstack.services.load_balancer.api.bodies import QuotaUpdate
from ringstack.services.load_balancer.api.faults import invalid
from ringstack.services.load_balancer.api.kinds import QUOTA
from ringstack.services.load_balancer.api.resources import ROOT, listed_project
from ringstack.services.load_balancer.api.views import select_fields
from ringstack.services.load_balancer.rules import PREFIX
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import limits

DEPRECATED = {"load_balancer": "loadbalancer", "health_monitor": "healthmonitor"}


class Quotas(Component[Service]):
    """The handlers for quotas."""

    def routes(self) -> list[Route]:
        """Return the routes of quotas."""
        path, item, rule = f"{ROOT}/quotas", f"{ROOT}/quotas/{{project_id}}", f"{PREFIX}:quota"
        return [
            Route("GET", path, f"{rule}:get_all", self._list),
            Route("GET", f"{path}/defaults", f"{rule}:get_defaults", self._defaults),
            Route("GET", f"{item}/default", f"{rule}:get_defaults", self._defaults),
            Route("GET", item, f"{rule}:get_one", self._show),
            Route("PUT", item, f"{rule}:put", self._update, 202, wrapped("quota", QuotaUpdate)),
            Route("DELETE", item, f"{rule}:delete", self._reset, 202),
        ]

    async def _list(self, call: ApiRequest) -> JsonObject:
        statement = sa.select(limits.owner).distinct().order_by(limits.owner)
        if (project_id := listed_project(call)) is not None:
            statement = statement.where(limits.owner == project_id)
        call.query.reject_unknown("project_id", "tenant_id", "fields")
        async with self._database.read() as db:
            quotas = [
                _view(await QUOTA.get_limits(db, owner)) | {"project_id": owner}
                for owner in await rows.fetch_values(db, statement)
            ]
        return {"quotas": [select_fields(call.query, view) for view in quotas], "quotas_links": []}

    async def _defaults(self, call: ApiRequest) -> JsonObject:
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            return {"quota": _view(await QUOTA.get_defaults(db))}

    async def _show(self, call: ApiRequest) -> JsonObject:
        call.allow()
        async with self._database.read() as db:
            view = _view(await QUOTA.get_limits(db, call.variables["project_id"]))
        return {"quota": select_fields(call.query, view)}

    async def _update(self, call: ApiRequest) -> JsonObject:
        call.allow()
        if len(project_id := call.variables["project_id"]) > ID_CHARS:
            raise invalid(f"A project ID has at most {ID_CHARS} characters.")
        values: JsonObject = dict(call.body_as(QuotaUpdate))
        async with self._database.write() as db:
            defaults = await QUOTA.get_defaults(db)
            for key, limit in values.items():
                name = DEPRECATED.get(key, key)
                await QUOTA.set_limits(
                    db, project_id, {name: defaults[name] if limit is None else limit}
                )
            return {"quota": _view(await QUOTA.get_limits(db, project_id))}

    async def _reset(self, call: ApiRequest) -> None:
        call.allow()
        async with self._database.write() as db:
            await QUOTA.reset(db, call.variables["project_id"])


def _view(amounts: dict[str, int]) -> JsonObject:
    return amounts | {old: amounts[name] for old, name in DEPRECATED.items()}
