"""`/v2/alarms`: alarms, their states and their history."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Literal

import sqlalchemy as sa

from core.api.body import decode_json
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.paging import Dialect
from core.api.route import Route
from core.api.visibility import get_visible
from core.errors import Refused
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.paging import Column, PageRequest, fetch_page
from ringstack.services.telemetry.alarms import action, alarms, queue_action, topic_action
from ringstack.services.telemetry.alarms.alarms import CHANGES
from ringstack.services.telemetry.alarms.api import view
from ringstack.services.telemetry.alarms.definition import STATES, AlarmDefinition, parse_alarm
from ringstack.services.telemetry.alarms.fault import invalid, not_authorized, not_implemented
from ringstack.services.telemetry.alarms.query import (
    ALARM_FIELDS,
    CHANGE_FIELDS,
    COMPARISONS,
    FIELD_ALIASES,
    ROWS_MAX,
    Condition,
    Field,
    QueryFilter,
    parse_filters,
    parse_sorts,
    sort_order,
)
from ringstack.services.telemetry.alarms.statistics import check_rule
from ringstack.services.telemetry.mailer import check_recipient
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.settings import settings_of
from ringstack.services.telemetry.tables.alarm import AlarmRow

COLLECTION_PATH = "/v2/alarms"
ITEM_PATH = COLLECTION_PATH + "/{alarm_id}"
ALL_PROJECTS = "all_projects"
ALARM_BYTES_MAX = 32 << 10
FILTERS = frozenset(ALARM_FIELDS) - {"alarm_id", "state_timestamp"}
CHANGE_FILTERS = frozenset({"project_id", "severity", "timestamp", "type", "user_id"})
RANGE_OPERATORS = {"lt": "<", "le": "<=", "gt": ">", "ge": ">="}
DIALECT = Dialect(
    limit_default=ROWS_MAX,
    limit_max=ROWS_MAX,
    unset=[("marker", "")],
    unknown_marker=lambda marker: bad_request(f"Marker {marker} not found."),
    invalid_number="Invalid input for field '{name}': '{value}' is not a number",
)


class Alarms(Component):
    """Handlers for alarms."""

    def routes(self) -> list[Route]:
        with_alarm = partial(Route, body=JsonObject, body_bytes_max=ALARM_BYTES_MAX)
        return [
            Route("GET", COLLECTION_PATH, "telemetry:get_alarms", self.index),
            with_alarm("POST", COLLECTION_PATH, "telemetry:create_alarm", self.create, 201),
            Route("GET", ITEM_PATH, "telemetry:get_alarm", self.show),
            with_alarm("PUT", ITEM_PATH, "telemetry:change_alarm", self.replace),
            Route("DELETE", ITEM_PATH, "telemetry:delete_alarm", self.delete, 204),
            Route("GET", f"{ITEM_PATH}/state", "telemetry:get_alarm_state", self.state),
            Route("PUT", f"{ITEM_PATH}/state", "telemetry:change_alarm_state", self.set_state),
            Route("GET", f"{ITEM_PATH}/history", "telemetry:alarm_history", self.history),
        ]

    async def _load_addressed(self, db: Connection, call: ApiRequest) -> AlarmRow:
        """Return the alarm in the path; raise Fault 404 if missing or another project's."""
        row = await get_visible(
            db,
            call,
            alarms.TABLE,
            call.variables["alarm_id"],
            lambda name: Fault(404, f"Alarm {name[:80]} not found"),
            admin_rule=view.ALL_PROJECTS_RULE,
        )
        call.allow(of={"project_id": row["project_id"], "user_id": row["user_id"]})
        return row

    async def index(self, call: ApiRequest) -> list[JsonObject]:
        """List the project's matching alarms. Administrators can request all projects."""
        project = call.identity.project_id
        call.allow(of={"project_id": project})
        conditions, project_id = self._conditions(call, parse_filters(call.query))
        if project_id is not None:
            conditions.append(alarms.TABLE.c.project_id == project_id)
        request = _page_request(call, ALARM_FIELDS, alarms.TABLE.c.id)
        page = await fetch_page(self._database, sa.select(alarms.TABLE).where(*conditions), request)
        return [view.alarm_view(call, row) for row in page.rows]

    def _conditions(
        self, call: ApiRequest, filters: list[QueryFilter]
    ) -> tuple[list[Condition], str | None]:
        """Return the filters' SQL conditions and the project to list. None means all projects."""
        caller_project = call.identity.project_id
        conditions, project_id, all_projects = list[Condition](), caller_project, False
        for field, op, value in filters:
            if field not in FILTERS | {ALL_PROJECTS}:
                allowed_fields = ", ".join(sorted(FILTERS | {ALL_PROJECTS}))
                raise invalid("field", field, f"only fields {allowed_fields} are allowed")
            if op != "eq":
                raise invalid("op", op, "only operations eq are allowed")
            if field == ALL_PROJECTS:
                all_projects = ALARM_FIELDS["enabled"].read(field, value)
            elif field == "project_id":
                project_id = value
            else:
                column, read = ALARM_FIELDS[field]
                conditions.append(column == read(field, value))
        if all_projects:
            call.allow("telemetry:get_alarms:all_projects", {"project_id": caller_project})
            return conditions, None if project_id == caller_project else project_id
        if project_id != caller_project and view.restricted_project(call) is not None:
            raise not_authorized("project", project_id)
        return conditions, project_id

    async def _parse_definition(
        self, call: ApiRequest, stored: AlarmRow | None = None
    ) -> AlarmDefinition:
        """Parse the alarm in the body and validate its new action URLs, or raise Fault.

        The actions of `stored` are accepted, so that an alarm can be disabled after the operator
        has forbidden one of them. Every delivery checks its destination again.
        """
        view.reject_restricted_token(call)
        definition = parse_alarm(call.body)
        for state, urls in definition["actions"].items():
            accepted = set(map(action.render_action, stored["actions"][state] if stored else ()))
            for url in urls:
                if action.render_action(url) not in accepted:
                    self._check_action(call, url)
        return definition

    def _check_action(self, call: ApiRequest, url: str) -> None:
        if queue_action.is_queue_action(url):
            self._check_queue_action(url)
            return
        if topic_action.ARN.fullmatch(url):
            if self._service.queues is None:
                raise not_implemented("SNS actions are not supported: message queues are disabled.")
            return
        if (recipient := action.recipient_of(url)) is None:
            webhooks = settings_of(self._service).webhooks
            is_admin = view.restricted_project(call) is None
            action.check(url, webhooks.allow, webhooks.ports, is_admin=is_admin)
            return
        try:
            check_recipient(self._service.mailer.settings, recipient)
        except Refused as error:
            raise bad_request(f"Unsupported action {url[:80]}: {error.message}.") from None

    def _check_queue_action(self, url: str) -> None:
        if self._service.queues is None:
            raise not_implemented("Zaqar actions are not supported: message queues are disabled.")
        try:
            queue_action.document_of(url, "", "", {})
        except Refused as error:
            raise bad_request(f"Unsupported action {url[:80]}: {error.message}.") from None

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create an alarm."""
        actor = view.caller_actor(call)
        call.allow(of={"project_id": actor.project_id})
        definition = await self._parse_definition(call)
        for name, caller in _owner_columns(actor):
            definition[name] = definition[name] or caller
            if definition[name] != caller and view.restricted_project(call) is not None:
                raise not_authorized(name.removesuffix("_id"), definition[name])
            if not definition[name]:  # The token has domain or system scope.
                raise bad_request(f"{name} must be set")
        await check_rule(self._service, definition)
        async with self._database.write() as db:
            row = await alarms.create(db, self._service, definition, actor)
        headers = (("Location", call.url("v2", "alarms", row["id"])),)
        return ApiResponse(alarms.render_alarm(row), headers=headers)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return one alarm."""
        async with self._database.read() as db:
            return view.alarm_view(call, await self._load_addressed(db, call))

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Replace an alarm's definition. A non-administrator caller becomes its owner."""
        async with self._database.read() as db:
            row = await self._load_addressed(db, call)
        definition, actor = await self._parse_definition(call, row), view.caller_actor(call)
        for name, caller in _owner_columns(actor):
            if view.restricted_project(call) is None:
                definition[name] = definition[name] or row[name]
            else:
                definition[name] = caller
        await check_rule(self._service, definition)
        async with self._database.write() as db:
            row = await self._load_addressed(db, call)
            if definition["project_id"] != row["project_id"]:
                await alarms.check_quota(db, definition)
            row = await alarms.replace(db, self._service, row, definition, actor)
        return alarms.render_alarm(row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an alarm with its history and pending notifications."""
        async with self._database.write() as db:
            row = await self._load_addressed(db, call)
            await alarms.remove(db, row["id"])

    async def state(self, call: ApiRequest) -> str:
        """Return an alarm's state."""
        async with self._database.read() as db:
            return (await self._load_addressed(db, call))["state"]

    async def set_state(self, call: ApiRequest) -> str:
        """Set an alarm's state from a JSON string in the body."""
        try:
            state = decode_json(call.raw)
        except ValueError:
            raise bad_request("state invalid") from None
        async with self._database.write() as db:
            row = await self._load_addressed(db, call)
            if not isinstance(state, str) or state not in STATES:
                raise bad_request("state invalid")
            await alarms.set_state(db, self._service, row, state, view.caller_actor(call))
        return state

    async def history(self, call: ApiRequest) -> list[JsonObject]:
        """List an alarm's history, newest first by default."""
        async with self._database.read() as db:
            row = await self._load_addressed(db, call)
            filters = _history_conditions(parse_filters(call.query))
            statement = sa.select(CHANGES).where(CHANGES.c.alarm_id == row["id"], *filters)
            page = await fetch_page(db, statement, _page_request(call, CHANGE_FIELDS, CHANGES.c.id))
        return view.redact_secrets(
            call, row["project_id"], list(map(alarms.render_change, page.rows))
        )


def _owner_columns(actor: alarms.Actor) -> list[tuple[Literal["user_id", "project_id"], str]]:
    return [("user_id", actor.user_id), ("project_id", actor.project_id)]


def _page_request(call: ApiRequest, fields: Mapping[str, Field], unique: Column) -> PageRequest:
    request = DIALECT.page(call.query, *sort_order(parse_sorts(call.query, fields), fields, unique))
    if request.limit == 0:
        raise invalid("limit", 0, "it should be a positive integer.")
    return request


def _history_conditions(filters: list[QueryFilter]) -> list[Condition]:
    """Return SQL conditions for history filters: ranges for time, equality otherwise."""
    conditions = list[Condition]()
    for name, op, value in filters:
        field = FIELD_ALIASES.get(name, name)
        if field not in CHANGE_FILTERS:
            valid_keys = ", ".join(sorted(CHANGE_FILTERS))
            hint = f"unrecognized field in query, valid keys: {valid_keys}"
            raise bad_request(f'Unknown argument: "{name[:80]}": {hint}')
        if op not in (RANGE_OPERATORS if field == "timestamp" else ("eq",)):
            raise invalid("op", op, f"unimplemented operator for {field}")
        column, read = CHANGE_FIELDS[field]
        conditions.append(COMPARISONS[RANGE_OPERATORS.get(op, "=")](column, read(field, value)))
    return conditions
