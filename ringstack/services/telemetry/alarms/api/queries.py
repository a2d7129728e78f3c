"""Complex queries at `/v2/query/alarms` and `…/history`, with JSON string filters."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.validation import between, length
from core.json_types import JsonObject
from core.sql.paging import PageRequest, fetch_page
from core.sql.table import R, Table
from ringstack.services.telemetry.alarms.alarms import CHANGES, TABLE, render_change
from ringstack.services.telemetry.alarms.api.view import (
    alarm_view,
    redact_secrets,
    restricted_project,
)
from ringstack.services.telemetry.alarms.attribute import WholeNumber, parse_attributes
from ringstack.services.telemetry.alarms.query import (
    ALARM_QUERY_FIELDS,
    CHANGE_FIELDS,
    ROWS_MAX,
    Field,
    filter_condition,
    parse_order_by,
    read_json,
    sort_order,
)
from ringstack.services.telemetry.service import Component

COLLECTION_PATH = "/v2/query/alarms"


class QueryBody(TypedDict, total=False):
    """The body of a complex query. `filter` and `orderby` are JSON text."""

    filter: Annotated[str, length(0, 65_536)]
    orderby: Annotated[str, length(0, 4096)]
    limit: Annotated[WholeNumber, between(1, ROWS_MAX)]


class Queries(Component):
    """Handlers for complex queries on alarms and their history."""

    def routes(self) -> list[Route]:
        post = partial(Route, "POST", body=JsonObject, audit="none")
        return [
            post(COLLECTION_PATH, "telemetry:query_alarm", self.alarms),
            post(f"{COLLECTION_PATH}/history", "telemetry:query_alarm_history", self.history),
        ]

    async def _matching_rows(
        self,
        call: ApiRequest,
        table: Table[R],
        fields: Mapping[str, Field],
        project_column: sa.Column[str],
    ) -> list[R]:
        call.allow(of={"project_id": call.identity.project_id})
        params, project_id = parse_attributes(QueryBody, call.body), restricted_project(call)
        conditions = [] if project_id is None else [project_column == project_id]
        if params.get("filter"):
            tree = read_json("Filter", params["filter"])
            conditions.append(filter_condition(tree, fields, project_column.name, project_id))
        sort_keys = parse_order_by(read_json("Order-by", params.get("orderby") or "[]"), fields)
        order = sort_order(sort_keys, fields, table.c.id)
        request = PageRequest(order, params.get("limit", ROWS_MAX))
        return (await fetch_page(self._database, sa.select(table).where(*conditions), request)).rows

    async def alarms(self, call: ApiRequest) -> list[JsonObject]:
        """List the alarms that match the query."""
        alarm_rows = await self._matching_rows(call, TABLE, ALARM_QUERY_FIELDS, TABLE.c.project_id)
        return [alarm_view(call, row) for row in alarm_rows]

    async def history(self, call: ApiRequest) -> list[JsonObject]:
        """List the history entries that match the query."""
        changes = await self._matching_rows(call, CHANGES, CHANGE_FIELDS, CHANGES.c.on_behalf_of)
        return [redact_secrets(call, row["on_behalf_of"], render_change(row)) for row in changes]
