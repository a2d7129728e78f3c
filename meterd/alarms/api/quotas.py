"""`/v2/quotas`: how many alarms a project may have."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.schema import INTEGER_MAX, any_object
from core.sql import rows
from core.sql.rows import Row
from meterd.alarms import alarms
from meterd.alarms.attribute import Attribute, choice, integer, parse_attributes, several, text
from meterd.service import Service

TOP = "/v2/quotas"
LIMIT = {
    "resource": Attribute(choice("alarms")),
    "limit": Attribute(integer(-1, INTEGER_MAX)),
}
GIVEN = {
    "project_id": Attribute(text(64, 1)),
    "quotas": Attribute(several(lambda name, value: parse_attributes(LIMIT, value, name), 10), []),
}


class Quotas:
    """Operations on quotas."""

    def __init__(self, service: Service) -> None:
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        one = TOP + "/{project_id}"
        return [
            Route("GET", TOP, "telemetry:get_quotas", self.show),
            Route("POST", TOP, "telemetry:update_quotas", self.replace, 201, any_object),
            Route("DELETE", one, "telemetry:delete_quotas", self.delete, 204),
        ]

    async def show(self, call: ApiRequest) -> Row:
        """Of the caller's project, or of the one that he names."""
        project_id = call.query.get("project_id") or call.identity.project_id
        call.allow(of={"project_id": project_id})
        async with self._database.read() as db:
            return _shown(project_id, await alarms.alarms_max(db, project_id))

    async def replace(self, call: ApiRequest) -> Row:
        """Give a project one of its own."""
        call.allow()
        given = parse_attributes(GIVEN, call.body)
        if len(given["quotas"]) != 1:
            raise bad_request("quotas should have one item, that of alarms")
        project_id, most = given["project_id"], given["quotas"][0]["limit"]
        own = alarms.QUOTAS.c.project_id == project_id
        async with self._database.write() as db:
            await rows.delete(db, alarms.QUOTAS, own)
            await rows.insert(db, alarms.QUOTAS, {"project_id": project_id, "alarms_max": most})
        return _shown(project_id, most)

    async def delete(self, call: ApiRequest) -> None:
        """What all others have is enough for it."""
        call.allow()
        own = alarms.QUOTAS.c.project_id == call.variables["project_id"]
        async with self._database.write() as db:
            await rows.delete(db, alarms.QUOTAS, own)


def _shown(project_id: str, most: int) -> Row:
    return {"project_id": project_id, "quotas": [{"resource": "alarms", "limit": most}]}
