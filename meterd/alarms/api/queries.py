"""`/v2/query/alarms` and `…/history`: what fits a filter of JSON within a text."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.schema import any_object
from core.sql.rows import Row
from meterd.alarms import alarms
from meterd.alarms.api.view import limited, told
from meterd.alarms.attribute import Attribute, integer, parse_attributes, text
from meterd.alarms.page import ROWS_MAX, page
from meterd.alarms.query import ALARM_MORE, CHANGE_FIELDS, Field, filtered, order, read_json
from meterd.service import Service

TOP = "/v2/query/alarms"
GIVEN = {
    "filter": Attribute(text(65_536), None),
    "orderby": Attribute(text(4096), None),
    "limit": Attribute(integer(1, ROWS_MAX), None),
}


class Queries:
    """Questions to alarms and to their history."""

    def __init__(self, service: Service) -> None:
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("POST", TOP, "telemetry:query_alarm", self.alarms, 200, any_object),
            Route(
                *("POST", f"{TOP}/history", "telemetry:query_alarm_history"),
                *(self.history, 200, any_object),
            ),
        ]

    async def _found(
        self, call: ApiRequest, table: sa.Table, fields: Mapping[str, Field], own: str
    ) -> list[Row]:
        call.allow(of={"project_id": call.identity.project_id})
        given, project_id = parse_attributes(GIVEN, call.body), limited(call)
        conditions = [] if project_id is None else [table.c[own] == project_id]
        if given["filter"]:
            tree = read_json("Filter", given["filter"])
            conditions.append(filtered(tree, fields, own, project_id))
        by = order(read_json("Order-by", given["orderby"] or "[]"), fields)
        async with self._database.read() as db:
            return await page(db, table, conditions, by, fields, limit=given["limit"])

    async def alarms(self, call: ApiRequest) -> list[Any]:
        """Alarms that fit."""
        found = await self._found(call, alarms.TABLE, ALARM_MORE, "project_id")
        return [told(call, row["project_id"], alarms.shown(row)) for row in found]

    async def history(self, call: ApiRequest) -> list[Any]:
        """Changes that fit."""
        found = await self._found(call, alarms.CHANGES, CHANGE_FIELDS, "on_behalf_of")
        return [told(call, row["on_behalf_of"], alarms.shown_change(row)) for row in found]
