"""Keystone API for `/v3/registered_limits`, `/v3/limits` and `/v3/limits/model`."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from authd.api.attributes import IdText, RequiredText
from authd.api.resource import Resource
from authd.resource import limit_models, limits
from authd.tables.limit import LimitRow, RegisteredLimitRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.fields import NOT_EMPTY, Identifier, ShortText
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import between, closed, length, wrapped
from core.auth.identity import Identity
from core.json_types import JsonObject
from core.sql import rows

LimitValue = Annotated[int, between(-1, 2**31 - 1)]


class _Resource(TypedDict):
    service_id: IdText
    region_id: NotRequired[ShortText | None]
    resource_name: RequiredText
    description: NotRequired[str | None]


@closed
class _NewRegisteredLimit(_Resource):
    default_limit: LimitValue


@closed
class _RegisteredLimitChanges(TypedDict, total=False):
    service_id: IdText
    region_id: ShortText | None
    resource_name: RequiredText
    description: str | None
    default_limit: LimitValue


@closed
class _NewLimit(_Resource):
    resource_limit: LimitValue
    project_id: NotRequired[Identifier | None]
    domain_id: NotRequired[Identifier | None]


@closed
class _LimitChanges(TypedDict, total=False):
    resource_limit: LimitValue
    description: str | None


@closed
class _RegisterBody(TypedDict):
    registered_limits: Annotated[list[_NewRegisteredLimit], length(1, 1000)]


UPDATE_REGISTERED_BODY = wrapped("registered_limit", _RegisteredLimitChanges, NOT_EMPTY)


@closed
class _CreateBody(TypedDict):
    limits: Annotated[list[_NewLimit], length(1, 1000)]


UPDATE_BODY = wrapped("limit", _LimitChanges, NOT_EMPTY)


def render_registered(call: ApiRequest, row: RegisteredLimitRow) -> JsonObject:
    """Render a registered limit for a response."""
    return {
        **row,
        "region_id": row["region_id"] or None,
        "links": {"self": call.url("v3", "registered_limits", row["id"])},
    }


def render(call: ApiRequest, row: limits.LimitDetails) -> JsonObject:
    """Render a limit for a response."""
    hidden = {"registered_limit_id", "project_domain_id"}
    return {
        **{name: value for name, value in row.items() if name not in hidden},
        "region_id": row["region_id"] or None,
        "project_id": row["project_id"] or None,
        "domain_id": row["domain_id"] or None,
        "links": {"self": call.url("v3", "limits", row["id"])},
    }


class RegisteredLimits(Resource):
    """Operations on registered limits."""

    def routes(self) -> list[Route]:
        path = "/v3/registered_limits"
        item_path, rule = path + "/{registered_limit_id}", "identity:{}_registered_limit".format
        return [
            Route("GET", path, rule("list") + "s", self.list),
            Route("POST", path, rule("create") + "s", self.create, 201, _RegisterBody),
            Route("GET", item_path, rule("get"), self.show),
            Route("PATCH", item_path, rule("update"), self.update, 200, UPDATE_REGISTERED_BODY),
            Route("DELETE", item_path, rule("delete"), self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List registered limits."""
        call.allow()
        statement = select_by_query(
            limits.REGISTERED, call.query, "service_id", "region_id", "resource_name"
        )
        return await stored_collection(
            self._database, call, "registered_limits", statement, render_registered, "resource_name"
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create registered limits atomically."""
        call.allow()
        created = []
        async with self._database.write() as db:
            for attributes in call.body_as(_RegisterBody)["registered_limits"]:
                row: RegisteredLimitRow = {
                    "id": self._service.new_id(),
                    "service_id": attributes["service_id"],
                    "region_id": attributes.get("region_id") or "",
                    "resource_name": attributes["resource_name"],
                    "default_limit": attributes["default_limit"],
                    "description": attributes.get("description"),
                }
                await limits.register(db, row)
                created.append(render_registered(call, row))
        return {"registered_limits": created}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a registered limit."""
        call.allow()
        async with self._database.read() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
        return {"registered_limit": render_registered(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a registered limit."""
        call.allow()
        attributes = call.body_as(_RegisteredLimitChanges)
        async with self._database.write() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
            updated: RegisteredLimitRow = {
                "id": row["id"],
                "service_id": attributes.get("service_id", row["service_id"]),
                "region_id": attributes.get("region_id", row["region_id"]) or "",
                "resource_name": attributes.get("resource_name", row["resource_name"]),
                "default_limit": attributes.get("default_limit", row["default_limit"]),
                "description": attributes.get("description", row["description"]),
            }
            await limits.update_registered(db, updated)
        return {"registered_limit": render_registered(call, updated)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a registered limit."""
        call.allow()
        async with self._database.write() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
            await limits.delete_registered(db, row)


class Limits(Resource):
    """Operations on limits."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/limits", "/v3/limits/{limit_id}"
        return [
            Route("GET", collection_path, "identity:list_limits", self.list),
            Route("POST", collection_path, "identity:create_limits", self.create, 201, _CreateBody),
            Route("GET", "/v3/limits/model", "identity:get_limit_model", self.model),
            Route("GET", item_path, "identity:get_limit", self.show),
            Route("PATCH", item_path, "identity:update_limit", self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, "identity:delete_limit", self.delete, 204),
        ]

    async def model(self, call: ApiRequest) -> JsonObject:
        """Show the limit enforcement model."""
        call.allow()
        name = self._service.settings.limit_model
        return {"model": {"name": name, "description": limit_models.DESCRIPTIONS[name]}}

    async def list(self, call: ApiRequest) -> JsonObject:
        """List limits.

        Administrators and services see all; other callers see those in their scope.
        """
        call.allow()
        names = ("service_id", "region_id", "resource_name", "project_id", "domain_id")
        filters = call.query.exact(*names)
        async with self._database.read() as db:
            limit_rows = [
                row
                for row in await limits.list_all(db)
                if is_visible(call.identity, row)
                and all(row.get(name) == value for name, value in filters.items())
            ]
        return collection(call, "limits", limit_rows, render, "resource_name")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create limits atomically."""
        call.allow()
        created = []
        async with self._database.write() as db:
            for attributes in call.body_as(_CreateBody)["limits"]:
                if bool(attributes.get("project_id")) == bool(attributes.get("domain_id")):
                    raise bad_request("A limit must have exactly one of project_id and domain_id.")
                registered = await limits.find_registered(
                    db,
                    attributes["service_id"],
                    attributes.get("region_id") or "",
                    attributes["resource_name"],
                )
                if registered is None:
                    raise forbidden(
                        "Unable to create a limit that has no corresponding registered limit."
                    )
                row: LimitRow = {
                    "id": self._service.new_id(),
                    "registered_limit_id": registered["id"],
                    "resource_limit": attributes["resource_limit"],
                    "description": attributes.get("description"),
                    "project_id": attributes.get("project_id") or "",
                    "domain_id": attributes.get("domain_id") or "",
                }
                await limits.create(db, row, self._service.settings.limit_model)
                created.append(render(call, await limits.get(db, row["id"])))
        return {"limits": created}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a limit."""
        async with self._database.read() as db:
            row = await limits.get(db, call.variables["limit_id"])
        target: JsonObject = {"project_id": row["project_id"] or None}
        if row["domain_id"]:
            target["domain"] = {"id": row["domain_id"]}
        else:
            target["project"] = {"domain_id": row["project_domain_id"]}
        call.allow(limit=target)
        return {"limit": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a limit."""
        call.allow()
        attributes = call.body_as(_LimitChanges)
        async with self._database.write() as db:
            row = await limits.get(db, call.variables["limit_id"])
            row["resource_limit"] = attributes.get("resource_limit", row["resource_limit"])
            row["description"] = attributes.get("description", row["description"])
            await limits.update(db, row, self._service.settings.limit_model)
        return {"limit": render(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a limit."""
        call.allow()
        async with self._database.write() as db:
            row = await limits.get(db, call.variables["limit_id"])
            await rows.delete(db, limits.LIMITS, limits.LIMITS.c.id == row["id"])


def is_visible(identity: Identity, row: limits.LimitDetails) -> bool:
    """Return True if a limit is visible to the caller in a listing."""
    if identity.system or {"admin", "service"} & set(identity.roles):
        return True
    if identity.domain_id:
        return identity.domain_id in {row["domain_id"], row["project_domain_id"]}
    return bool(identity.project_id) and row["project_id"] == identity.project_id
