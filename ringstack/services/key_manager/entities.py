"""The operations that secrets and containers share: list, show, delete and ACLs."""

from __future__ import annotations

import operator
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.paging import Dialect, by_name, page_url
from core.api.route import Route
from core.api.validation import closed, length
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Column, fetch_page
from core.sql.quota import check_limits
from core.timestamps import format_naive_short, parse_query_time
from ringstack.services.key_manager.service import EntityAcl, Service, is_private
from ringstack.services.key_manager.tables import Acl, EntityRow, Kind, entity

ENTITIES_MAX = 1000  # Of each kind, per project.
DIALECT = Dialect(10, 100, has_offset=True, default_sort_keys=("created",), default_direction="asc")
TIMES = by_name(
    created=entity.c.created_us, updated=entity.c.updated_us, expiration=entity.c.expires_us
)
SORTS = TIMES | by_name(entity.c.name, entity.c.mode, secret_type=entity.c.type)
COMPARISONS = {"": "eq", "gt": "gt", "gte": "ge", "lt": "lt", "lte": "le"}

Label = Annotated[str, length(0, 255)]
Users = Annotated[list[Annotated[str, length(1, 64)]], length(0, 100)]
ReadAcl = TypedDict("ReadAcl", {"users": Users, "project-access": bool}, total=False)
closed(ReadAcl)


@closed
class AclBody(TypedDict):
    """The body that sets or changes an ACL."""

    read: ReadAcl


class Entities(Component[Service]):
    """The base of the handlers for one kind of entity. `filters` are its exact list filters."""

    kind: ClassVar[Kind]
    filters: ClassVar[Mapping[str, Column]]

    def routes(self) -> list[Route]:
        kind, path = self.kind, f"/v1/{self.kind}s/{{id}}"
        acl, change = f"{path}/acl", f"{kind}_acls:put_patch"
        return [
            Route("GET", f"/v1/{kind}s", f"{kind}s:get", self.index),
            Route("GET", path, f"{kind}:get", self.show),
            Route("DELETE", path, f"{kind}:delete", self.delete, 204),
            Route("GET", acl, f"{kind}_acls:get", self.show_acl),
            Route("PUT", acl, change, self.set_acl, body=AclBody),
            Route("PATCH", acl, change, self.set_acl, body=AclBody),
            Route("DELETE", acl, f"{kind}_acls:delete", self.delete_acl),
        ]

    def details(self, call: ApiRequest, row: EntityRow) -> JsonObject:
        """Return the attributes that only this kind has."""
        raise NotImplementedError

    def view(self, call: ApiRequest, row: EntityRow) -> JsonObject:
        return {
            f"{self.kind}_ref": call.url(f"v1/{self.kind}s", row["id"]),
            "name": row["name"],
            "status": "ACTIVE",
            "creator_id": row["creator_id"],
            "created": format_naive_short(row["created_us"]),
            "updated": format_naive_short(row["updated_us"]),
            **self.details(call, row),
        }

    async def authorized(self, db: Connection, call: ApiRequest) -> EntityRow:
        """Return the entity in the path, or raise Fault 403 or 404."""
        call.not_found_is_public = True
        row = await self._service.find(db, call.identity.project_id, call.variables["id"])
        if row is None or row["kind"] != self.kind:
            raise Fault(404, f"{self.kind.title()} not found.")
        is_change = call.route.method != "GET"
        call.allow(of={"private": is_private(row, call.identity.user_id, is_change=is_change)})
        return row

    async def load(self, call: ApiRequest) -> EntityRow:
        async with self._database.read() as db:
            return await self.authorized(db, call)

    async def insert(self, db: Connection, call: ApiRequest, **columns: Any) -> ApiResponse:
        """Store a new entity, and return the response with its reference."""
        project_id, now_us = call.identity.project_id, self._service.now_us()
        in_project = entity.c.project_id == project_id
        await rows.delete(db, entity, in_project, entity.c.expires_us <= now_us)
        name, used = (
            f"{self.kind}s",
            await rows.count(db, entity, in_project, entity.c.kind == self.kind),
        )
        check_limits({name: ENTITIES_MAX}, {name: used}, {name: 1})
        row: Any = dict.fromkeys(EntityRow.__annotations__)
        row |= {"kind": self.kind, "project_id": project_id, "creator_id": call.identity.user_id}
        row |= {"created_us": now_us, "updated_us": now_us, "user_metadata": {}, "secrets": []}
        await rows.insert(db, entity, row | columns)
        url = call.url("v1", name, columns["id"])
        return ApiResponse({f"{self.kind}_ref": url}, headers=(("Location", url),))

    async def index(self, call: ApiRequest) -> JsonObject:
        call.allow()
        query, url = call.query, call.url(f"v1/{self.kind}s")
        query.reject_unknown("limit", "offset", "marker", "sort", *self.filters, *TIMES)
        conditions = [self._service.live_rows(call.identity.project_id), entity.c.kind == self.kind]
        for name, value in query.exact(*self.filters).items():
            operand = DIALECT.integer(query, name) if name == "bits" else value
            conditions.append(self.filters[name] == operand)
        for name, value in query.exact(*TIMES).items():
            conditions += [_time_condition(name, term) for term in value.split(",", 3)]
        request = DIALECT.sorted_page(query, SORTS, entity.c.id)
        async with self._database.read() as db:
            conditions.append(entity.c.id.not_in(await self._hidden_ids(db, call, conditions)))
            page = await fetch_page(db, sa.select(entity).where(*conditions), request)
            total = await rows.count(db, entity, *conditions)
        body: JsonObject = {f"{self.kind}s": [self.view(call, row) for row in page.rows]}
        offset, limit = request.offset, request.limit or 0
        if page.has_more and limit:
            body["next"] = page_url(url, query, query.get("marker"), offset=str(offset + limit))
        if offset:
            body["previous"] = page_url(url, query, offset=str(max(0, offset - limit)))
        return {**body, "total": total}

    async def _hidden_ids(
        self, db: Connection, call: ApiRequest, conditions: list[sa.ColumnElement[bool]]
    ) -> list[str]:
        """Return the IDs of the listed entities whose ACL denies the caller a GET."""
        if call.is_allowed(f"{self.kind}:get", {"private": True}):
            return []
        query = rows.select_as(entity, EntityAcl).where(*conditions)
        acls = await rows.fetch_as(db, EntityAcl, query)
        return [row["id"] for row in acls if is_private(row, call.identity.user_id)]

    async def show(self, call: ApiRequest) -> JsonObject:
        return self.view(call, await self.load(call))

    async def delete(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row = await self.authorized(db, call)
            await rows.delete(db, entity, entity.c.id == row["id"])

    async def show_acl(self, call: ApiRequest) -> JsonObject:
        if (acl := (await self.load(call))["acl"]) is None:
            return {"read": {"project-access": True}}
        created, updated = map(format_naive_short, (acl["created_us"], acl["updated_us"]))
        access = {"users": acl["users"], "project-access": acl["project_access"]}
        return {"read": {**access, "created": created, "updated": updated}}

    async def set_acl(self, call: ApiRequest) -> JsonObject:
        read, now_us = call.body_as(AclBody)["read"], self._service.now_us()
        async with self._database.write() as db:
            row = await self.authorized(db, call)
            default = Acl(users=[], project_access=True, created_us=now_us, updated_us=now_us)
            old = (row["acl"] if call.route.method == "PATCH" else None) or default
            acl = Acl(
                users=read.get("users", old["users"]),
                project_access=read.get("project-access", old["project_access"]),
                created_us=(row["acl"] or default)["created_us"],
                updated_us=now_us,
            )
            await rows.update(db, entity, row["id"], {"acl": acl})
        return {"acl_ref": call.url(f"v1/{self.kind}s", row["id"], "acl")}

    async def delete_acl(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            await rows.update(db, entity, (await self.authorized(db, call))["id"], {"acl": None})


def _time_condition(name: str, term: str) -> rows.Condition:
    """Return the condition for a time with an optional comparison, such as `gte:2026-01-31`."""
    prefix, _, text = term.partition(":") if term[:1].isalpha() else ("", "", term)
    if prefix not in COMPARISONS or (time_us := parse_query_time(text)) is None:
        raise bad_request(f"URI provided invalid query string parameters: {name}.")
    condition: rows.Condition = getattr(operator, COMPARISONS[prefix])(TIMES[name], time_us)
    return condition
