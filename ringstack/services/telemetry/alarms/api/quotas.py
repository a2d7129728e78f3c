"""Per-project alarm quotas at `/v2/quotas`."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.validation import between, length
from core.json_types import JsonObject
from ringstack.services.telemetry.alarms.alarms import QUOTA
from ringstack.services.telemetry.alarms.attribute import WholeNumber, one_of, parse_attributes
from ringstack.services.telemetry.service import Component

COLLECTION_PATH = "/v2/quotas"


class QuotaLimit(TypedDict):
    """The limit on one resource; -1 means unlimited."""

    resource: Annotated[str, one_of("alarms")]
    limit: Annotated[WholeNumber, between(-1)]


class QuotasBody(TypedDict):
    """The body that sets a project's quota. Each item of `quotas` must be a `QuotaLimit`."""

    project_id: Annotated[str, length(1, 64)]
    quotas: list[object]


class Quotas(Component):
    """Handlers for quotas."""

    def routes(self) -> list[Route]:
        project_path = COLLECTION_PATH + "/{project_id}"
        return [
            Route("GET", COLLECTION_PATH, "telemetry:get_quotas", self.show),
            Route(
                "POST", COLLECTION_PATH, "telemetry:update_quotas", self.replace, 201, JsonObject
            ),
            Route("DELETE", project_path, "telemetry:delete_quotas", self.delete, 204),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return the quota of the project in the query, or of the caller's project."""
        project_id = call.query.get("project_id") or call.identity.project_id
        call.allow(of={"project_id": project_id})
        async with self._database.read() as db:
            return _render_quota(project_id, (await QUOTA.get_limits(db, project_id))["alarms"])

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Set a project's quota."""
        call.allow()
        params = parse_attributes(QuotasBody, call.body, quotas=[])
        if len(params["quotas"]) != 1:
            raise bad_request("quotas must contain exactly one item, for the alarms resource")
        project_id = params["project_id"]
        limit = parse_attributes(QuotaLimit, params["quotas"][0], "quotas")["limit"]
        async with self._database.write() as db:
            await QUOTA.set_limits(db, project_id, {"alarms": limit})
        return _render_quota(project_id, limit)

    async def delete(self, call: ApiRequest) -> None:
        """Reset a project's quota to the default."""
        call.allow()
        async with self._database.write() as db:
            await QUOTA.reset(db, call.variables["project_id"])


def _render_quota(project_id: str, limit: int) -> JsonObject:
    return {"project_id": project_id, "quotas": [{"resource": "alarms", "limit": limit}]}
