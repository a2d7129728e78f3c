"""`/v2/alarms`: alarms, their states and their history."""

from __future__ import annotations

from typing import Any

from core.api.body import decoded
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.api.schema import any_object
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd.alarms import action, alarms
from meterd.alarms.api.view import asker, check_rights, limited, told
from meterd.alarms.definition import STATES, alarm
from meterd.alarms.fault import invalid, not_authorized
from meterd.alarms.page import page
from meterd.alarms.query import (
    ALARM_FIELDS,
    CHANGE_FIELDS,
    COMPARISONS,
    OTHER_NAMES,
    Condition,
    QueryFilter,
    asked,
    sorts,
)
from meterd.alarms.statistics import check_rule
from meterd.collection.settings import file_in
from meterd.service import Service

TOP = "/v2/alarms"
ONE = TOP + "/{alarm_id}"
ALL_PROJECTS = "all_projects"
ALARM_BYTES_MAX = 32 << 10
FILTERS = frozenset(ALARM_FIELDS) - {"alarm_id", "state_timestamp"}
CHANGE_FILTERS = frozenset({"project_id", "severity", "timestamp", "type", "user_id"})
ORDERS = {"lt": "<", "le": "<=", "gt": ">", "ge": ">="}


class Alarms:
    """Operations on alarms."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("GET", TOP, "telemetry:get_alarms", self.index),
            Route(
                *("POST", TOP, "telemetry:create_alarm", self.create, 201, any_object),
                body_bytes_max=ALARM_BYTES_MAX,
            ),
            Route("GET", ONE, "telemetry:get_alarm", self.show),
            Route(
                *("PUT", ONE, "telemetry:change_alarm", self.replace, 200, any_object),
                body_bytes_max=ALARM_BYTES_MAX,
            ),
            Route("DELETE", ONE, "telemetry:delete_alarm", self.delete, 204),
            Route("GET", f"{ONE}/state", "telemetry:get_alarm_state", self.state),
            Route("PUT", f"{ONE}/state", "telemetry:change_alarm_state", self.set_state),
            Route("GET", f"{ONE}/history", "telemetry:alarm_history", self.history),
        ]

    async def _one(self, db: Connection, call: ApiRequest) -> Row:
        """The alarm that a path names. Raises Fault 404 for those of other projects, too."""
        name, own = call.variables["alarm_id"], limited(call)
        row = await rows.by_id(db, alarms.TABLE, name)
        if row is None or own not in {None, row["project_id"]}:
            call.absence_is_open = True
            raise Fault(404, f"Alarm {name[:80]} not found")
        call.allow(of={"project_id": row["project_id"], "user_id": row["user_id"]})
        return row

    async def index(self, call: ApiRequest) -> list[Row]:
        """Those of the project that fit; of all projects for administrators who ask for them."""
        own = call.identity.project_id
        call.allow(of={"project_id": own})
        conditions, project_id = self._conditions(call, asked(call.query))
        if project_id is not None:
            conditions.append(alarms.TABLE.c.project_id == project_id)
        order = sorts(call.query, ALARM_FIELDS)
        async with self._database.read() as db:
            found = await page(db, alarms.TABLE, conditions, order, ALARM_FIELDS, **_paging(call))
        return [told(call, row["project_id"], alarms.shown(row)) for row in found]

    def _conditions(
        self, call: ApiRequest, given: list[QueryFilter]
    ) -> tuple[list[Condition], str | None]:
        """What the rows are to have, and of which project they are to be."""
        own = call.identity.project_id
        conditions, project_id, is_all = list[Condition](), own, False
        for field, op, value in given:
            if field not in FILTERS | {ALL_PROJECTS}:
                known = ", ".join(sorted(FILTERS | {ALL_PROJECTS}))
                raise invalid("field", field, f"only fields {known} are allowed")
            if op != "eq":
                raise invalid("op", op, "only operations eq are allowed")
            if field == ALL_PROJECTS:
                is_all = ALARM_FIELDS["enabled"].read(field, value)
            elif field == "project_id":
                project_id = value
            else:
                column, read = ALARM_FIELDS[field]
                conditions.append(column == read(field, value))
        if is_all:
            call.allow("telemetry:get_alarms:all_projects", {"project_id": own})
            return conditions, None if project_id == own else project_id
        if project_id != own and limited(call) is not None:
            raise not_authorized("project", project_id)
        return conditions, project_id

    async def _defined(self, call: ApiRequest) -> Row:
        """What a body says, with addresses that can be told. Raises Fault."""
        check_rights(call)
        given, webhooks = alarm(call.body), file_in(self._service.choices).now().webhooks
        for urls in given["actions"].values():
            for url in urls:
                is_admin = limited(call) is None
                action.check(url, webhooks.allow, webhooks.ports, is_admin=is_admin)
        return given

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Keep one."""
        own = asker(call)
        call.allow(of={"project_id": own.project_id})
        given = await self._defined(call)
        for aspect in ("user", "project"):
            name, caller = f"{aspect}_id", getattr(own, f"{aspect}_id")
            given[name] = given[name] or caller
            if given[name] != caller and limited(call) is not None:
                raise not_authorized(aspect, given[name])
            if not given[name]:  # a token of a domain, or of the whole system
                raise bad_request(f"{name} must be set")
        await check_rule(self._service, given)
        async with self._database.write() as db:
            row = await alarms.create(db, self._service, given, own)
        where = (("Location", call.url("v2", "alarms", row["id"])),)
        return ApiResponse(alarms.shown(row), headers=where)

    async def show(self, call: ApiRequest) -> Row:
        """One."""
        async with self._database.read() as db:
            row = await self._one(db, call)
        shown: Row = told(call, row["project_id"], alarms.shown(row))
        return shown

    async def replace(self, call: ApiRequest) -> Row:
        """Another definition. It is his who gives it, unless he administers all."""
        async with self._database.read() as db:
            row = await self._one(db, call)
        given, own = await self._defined(call), asker(call)
        for name in ("project_id", "user_id"):
            if limited(call) is None:
                given[name] = given[name] or row[name]
            else:
                given[name] = getattr(own, name)
        await check_rule(self._service, given)
        async with self._database.write() as db:
            row = await self._one(db, call)
            if given["project_id"] != row["project_id"]:
                await alarms.check_quota(db, given)
            return alarms.shown(await alarms.replace(db, self._service, row, given, own))

    async def delete(self, call: ApiRequest) -> None:
        """Forget it, its history, and what was still to be said of it."""
        async with self._database.write() as db:
            row = await self._one(db, call)
            await alarms.remove(db, row["id"])

    async def state(self, call: ApiRequest) -> str:
        """In which state it is."""
        async with self._database.read() as db:
            return str((await self._one(db, call))["state"])

    async def set_state(self, call: ApiRequest) -> str:
        """Say in which state it is: one word as JSON."""
        try:
            state = decoded(call.raw)
        except ValueError:
            raise bad_request("state invalid") from None
        async with self._database.write() as db:
            row = await self._one(db, call)
            if not isinstance(state, str) or state not in STATES:
                raise bad_request("state invalid")
            await alarms.set_state(db, self._service, row, state, asker(call))
        return state

    async def history(self, call: ApiRequest) -> list[Row]:
        """What has happened to it, the newest first."""
        order = sorts(call.query, CHANGE_FIELDS)
        async with self._database.read() as db:
            row = await self._one(db, call)
            conditions = [alarms.CHANGES.c.alarm_id == row["id"], *_changes(asked(call.query))]
            found = await page(
                db, alarms.CHANGES, conditions, order, CHANGE_FIELDS, **_paging(call)
            )
        shown: list[Row] = told(
            call, row["project_id"], [alarms.shown_change(one) for one in found]
        )
        return shown


def _paging(call: ApiRequest) -> dict[str, Any]:
    limit = call.query.limit()
    if limit == 0:
        raise invalid("limit", limit, "it should be a positive integer.")
    return {"limit": limit, "marker": call.query.marker()}


def _changes(given: list[QueryFilter]) -> list[Condition]:
    """What the changes are to have: times in ranges, all else exactly."""
    found = list[Condition]()
    for name, op, value in given:
        field = OTHER_NAMES.get(name, name)
        if field not in CHANGE_FILTERS:
            known = ", ".join(sorted(CHANGE_FILTERS))
            raise bad_request(
                f'Unknown argument: "{name[:80]}": unrecognized field in query, valid keys: {known}'
            )
        if op not in (ORDERS if field == "timestamp" else ("eq",)):
            raise invalid("op", op, f"unimplemented operator for {field}")
        column, read = CHANGE_FIELDS[field]
        found.append(COMPARISONS[ORDERS.get(op, "=")](column, read(field, value)))
    return found
