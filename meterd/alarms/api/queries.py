"""Complex queries at `/v2/query/alarms` and `…/history`, with JSON string filters."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.schema import any_object
from core.sql.rows import Row
from meterd.alarms import alarms
from meterd.alarms.api.view import redact_secrets, restricted_project
from meterd.alarms.attribute import Attribute, integer, parse_attributes, string
from meterd.alarms.page import ROWS_MAX, page
from meterd.alarms.query import (
    ALARM_QUERY_FIELDS,
    CHANGE_FIELDS,
    Field,
    filter_condition,
    parse_order_by,
    read_json,
)
from meterd.service import Service

COLLECTION_PATH = "/v2/query/alarms"
REQUEST_BODY = {
    "filter": Attribute(string(65_536), None),
    "orderby": Attribute(string(4096), None),
    "limit": Attribute(integer(1, ROWS_MAX), None),
}


class Queries:
    """Handlers for complex queries on alarms and their history."""

    def __init__(self, service: Service) -> None:
        self._database = service.database

    def routes(self) -> list[Route]:
        return [
            Route("POST", COLLECTION_PATH, "telemetry:query_alarm", self.alarms, 200, any_object),
            Route(
                *("POST", f"{COLLECTION_PATH}/history", "telemetry:query_alarm_history"),
                *(self.history, 200, any_object),
            ),
        ]

    async def _matching_rows(
        self, call: ApiRequest, table: sa.Table, fields: Mapping[str, Field], project_column: str
    ) -> list[Row]:
        call.allow(of={"project_id": call.identity.project_id})
        params, project_id = parse_attributes(REQUEST_BODY, call.body), restricted_project(call)
        conditions = [] if project_id is None else [table.c[project_column] == project_id]
        if params["filter"]:
            tree = read_json("Filter", params["filter"])
            conditions.append(filter_condition(tree, fields, project_column, project_id))
        sort_keys = parse_order_by(read_json("Order-by", params["orderby"] or "[]"), fields)
        async with self._database.read() as db:
            return await page(db, table, conditions, sort_keys, fields, limit=params["limit"])

    async def alarms(self, call: ApiRequest) -> list[Any]:
        """List the alarms that match the query."""
        alarm_rows = await self._matching_rows(call, alarms.TABLE, ALARM_QUERY_FIELDS, "project_id")
        return [
            redact_secrets(call, row["project_id"], alarms.render_alarm(row)) for row in alarm_rows
        ]

    async def history(self, call: ApiRequest) -> list[Any]:
        """List the history entries that match the query."""
        change_rows = await self._matching_rows(call, alarms.CHANGES, CHANGE_FIELDS, "on_behalf_of")
        return [
            redact_secrets(call, row["on_behalf_of"], alarms.render_change(row))
            for row in change_rows
        ]
