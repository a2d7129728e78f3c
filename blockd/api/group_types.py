"""The `/group_types` API (3.11), including group specs."""

from __future__ import annotations

from functools import partial
from typing import Required, TypedDict

import sqlalchemy as sa

from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_page, list_response, parse_query_boolean
from blockd.db import groups
from blockd.fault import resource_not_found
from blockd.schemas import Specs
from blockd.tables.group import GroupTypeRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Flag, Name, ShortText
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = groups.TYPES
SINCE = (3, 11)


@closed
class NewGroupType(TypedDict, total=False):
    """The attributes of a new group type."""

    name: Required[Name]
    description: ShortText | None
    is_public: Flag
    group_specs: Specs | None


CREATE_BODY = wrapped("group_type", NewGroupType)


@closed
class GroupTypeChanges(TypedDict, total=False):
    """The attributes of a group type that can be updated."""

    name: Name | None
    description: ShortText | None
    is_public: Flag


UPDATE_BODY = wrapped("group_type", GroupTypeChanges)
SPECS_BODY = wrapped("group_specs", Specs)
LISTING = Listing(
    TABLE, by_name(TABLE.c.name), by_name(TABLE.c.id, TABLE.c.name, created_at=TABLE.c.created_us)
)
RULE, SPEC_RULE = "group:group_types", "group:group_types_specs"
READ = "group:get_all"  # Permission to list groups also grants read access to group types.


def format_group_type(call: ApiRequest, row: GroupTypeRow) -> JsonObject:
    """Format a group type for an API response."""
    body: JsonObject = {name: row[name] for name in ("id", "name", "description", "is_public")}
    if call.is_allowed("group:access_group_types_specs"):
        body["group_specs"] = row["group_specs"]
    return body


class GroupTypes(Handlers):
    """Handlers for group types."""

    def routes(self) -> list[Route]:
        route = partial(Route, since=SINCE)
        collection_path, item_path = "/group_types", "/group_types/{group_type_id}"
        specs_path = f"{item_path}/group_specs"
        spec_path = f"{specs_path}/{{key}}"
        return [
            route("GET", collection_path, READ, self.list),
            route("POST", collection_path, f"{RULE}:create", self.create, 202, CREATE_BODY),
            route("GET", f"{collection_path}/default", READ, self.default),
            route("GET", item_path, READ, self.show),
            route("PUT", item_path, f"{RULE}:update", self.update, 200, UPDATE_BODY),
            route("DELETE", item_path, f"{RULE}:delete", self.delete, 202),
            route("GET", specs_path, f"{SPEC_RULE}:get_all", self.specs),
            route("POST", specs_path, f"{SPEC_RULE}:create", self.add, 202, SPECS_BODY),
            route("GET", spec_path, f"{SPEC_RULE}:get", self.show_spec),
            route("PUT", spec_path, f"{SPEC_RULE}:update", self.set, 200, Specs),
            route("DELETE", spec_path, f"{SPEC_RULE}:delete", self.unset, 202),
        ]

    async def _get(self, db: Connection, call: ApiRequest) -> GroupTypeRow:
        call.allow(of={"project_id": call.identity.project_id})
        name = call.variables["group_type_id"]
        row = await rows.by_id(db, TABLE, name)
        if row is None or not (row["is_public"] or call.is_allowed("context_is_admin")):
            raise resource_not_found("Group type", name[:80])
        return row

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the public group types.

        An administrator can use `is_public` to list private types.
        """
        call.allow(of={"project_id": call.identity.project_id})
        public = call.query.get("is_public")
        where: tuple[sa.ColumnElement[bool], ...] = (TABLE.c.is_public.is_(True),)
        if call.is_allowed("context_is_admin") and public is not None:
            public_filter = public.strip().lower()
            where = (
                ()
                if public_filter == "none"
                else (TABLE.c.is_public.is_(parse_query_boolean(public_filter, "is_public")),)
            )
        async with self._database.read() as db:
            page = await fetch_page(db, call, LISTING, *where)
        bodies = [format_group_type(call, row) for row in page.rows]
        return list_response(call, "group_types", page, bodies)

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a group type."""
        call.allow()
        body = call.body_as(NewGroupType)
        row: GroupTypeRow = {
            "id": self._service.new_id(),
            "name": body["name"].strip(),
            "description": body.get("description"),
            "is_public": body.get("is_public", True),
            "group_specs": body.get("group_specs") or {},
            "created_us": self._service.now_us(),
            "updated_us": None,
        }
        async with self._database.write() as db:
            await groups.check_type_name_free(db, row["name"])
            await rows.insert(db, TABLE, row)
        return {"group_type": format_group_type(call, row)}

    async def default(self, call: ApiRequest) -> JsonObject:
        """Show the default group type, which takes consistent group snapshots."""
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            row = await groups.get_type_by_name(db, groups.DEFAULT_TYPE)
        if row is None:
            raise Fault(404, "Default group type can not be found.")
        return {"group_type": format_group_type(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a group type."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        return {"group_type": format_group_type(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name, description or visibility of a group type."""
        body = call.body_as(GroupTypeChanges)
        changes: Partial[GroupTypeRow] = {}
        if (name := body.get("name")) is not None:
            changes["name"] = name.strip()
        if body.get("description") is not None:
            changes["description"] = body["description"]
        if "is_public" in body:
            changes["is_public"] = body["is_public"]
        if not changes:
            raise bad_request("Specify group type name, description or is_public.")
        async with self._database.write() as db:
            row = await self._get(db, call)
            if "name" in changes:
                await groups.check_type_name_free(db, changes["name"], row["id"])
            await self._write(db, row, changes)
        return {"group_type": format_group_type(call, {**row, **changes})}

    async def _write(
        self, db: Connection, row: GroupTypeRow, changes: Partial[GroupTypeRow]
    ) -> None:
        changes = {**changes, "updated_us": self._service.now_us()}
        await rows.update(db, TABLE, row["id"], changes)

    async def delete(self, call: ApiRequest) -> None:
        """Delete a group type that no group uses."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            if await groups.type_in_use(db, row["id"]):
                raise bad_request("Target group type is still in use.")
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def specs(self, call: ApiRequest) -> JsonObject:
        """List the group specs of a type."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        return {"group_specs": row["group_specs"]}

    async def add(self, call: ApiRequest) -> JsonObject:
        """Add or overwrite group specs."""
        new_specs = call.body_as(Specs)
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._write(db, row, {"group_specs": {**row["group_specs"], **new_specs}})
        return {"group_specs": new_specs}

    async def show_spec(self, call: ApiRequest) -> JsonObject:
        """Show one group spec."""
        key = call.variables["key"]
        async with self._database.read() as db:
            row = await self._get(db, call)
        if key not in row["group_specs"]:
            raise Fault(404, f"Group Type {row['id']} has no spec {key[:80]}.")
        return {key: row["group_specs"][key]}

    async def set(self, call: ApiRequest) -> JsonObject:
        """Set one group spec."""
        key = call.variables["key"]
        new_specs = call.body_as(Specs)
        if [*new_specs] != [key]:
            raise bad_request("Request body and URI mismatch")
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._write(db, row, {"group_specs": {**row["group_specs"], **new_specs}})
        return new_specs

    async def unset(self, call: ApiRequest) -> None:
        """Delete one group spec."""
        key = call.variables["key"]
        async with self._database.write() as db:
            row = await self._get(db, call)
            if key not in row["group_specs"]:
                raise Fault(404, f"Group Type {row['id']} has no spec {key[:80]}.")
            remaining = {name: value for name, value in row["group_specs"].items() if name != key}
            await self._write(db, row, {"group_specs": remaining})
