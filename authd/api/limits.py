"""Keystone API for `/v3/registered_limits`, `/v3/limits` and `/v3/limits/model`."""

from __future__ import annotations

from typing import Any

from authd.resource import limit_models, limits
from authd.service import Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import ID, Attributes, ObjectSchema, array, integer, nullable, text
from core.auth.identity import Identity
from core.sql import rows
from core.sql.rows import Row

LIMIT = integer(-1, 2**31 - 1)
SCOPE_ATTRIBUTES: Attributes = {
    "service_id": text(1, 64),
    "region_id": nullable(text(0, 255)),
    "resource_name": text(1, 255),
    "description": nullable(text()),
}
REGISTERED: Attributes = {**SCOPE_ATTRIBUTES, "default_limit": LIMIT}
REQUIRED = ["service_id", "resource_name"]
REGISTER = ObjectSchema(
    {
        "registered_limits": array(
            ObjectSchema(REGISTERED, [*REQUIRED, "default_limit"], more=False),
            minimum=1,
            maximum=1000,
        )
    },
    ["registered_limits"],
    more=False,
)
UPDATE_REGISTERED = ObjectSchema(
    {"registered_limit": ObjectSchema(REGISTERED, more=False, min_properties=1)},
    ["registered_limit"],
    more=False,
)
OWNER_ATTRIBUTES: Attributes = {
    **SCOPE_ATTRIBUTES,
    "resource_limit": LIMIT,
    "project_id": nullable(ID),
    "domain_id": nullable(ID),
}
CREATE = ObjectSchema(
    {
        "limits": array(
            ObjectSchema(OWNER_ATTRIBUTES, [*REQUIRED, "resource_limit"], more=False),
            minimum=1,
            maximum=1000,
        )
    },
    ["limits"],
    more=False,
)
UPDATE = ObjectSchema(
    {
        "limit": ObjectSchema(
            {"resource_limit": LIMIT, "description": nullable(text())}, more=False, min_properties=1
        )
    },
    ["limit"],
    more=False,
)


def render_registered(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a registered limit for a response."""
    return {
        **row,
        "region_id": row["region_id"] or None,
        "links": {"self": call.url("v3", "registered_limits", row["id"])},
    }


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a limit for a response."""
    hidden = {"registered_limit_id", "project_domain_id"}
    return {
        **{name: value for name, value in row.items() if name not in hidden},
        "region_id": row["region_id"] or None,
        "project_id": row["project_id"] or None,
        "domain_id": row["domain_id"] or None,
        "links": {"self": call.url("v3", "limits", row["id"])},
    }


class RegisteredLimits:
    """Operations on registered limits."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        collection_path, item_path = (
            "/v3/registered_limits",
            "/v3/registered_limits/{registered_limit_id}",
        )
        rule = "identity:{}_registered_limit"
        return [
            Route("GET", collection_path, rule.format("list") + "s", self.list),
            Route("POST", collection_path, rule.format("create") + "s", self.create, 201, REGISTER),
            Route("GET", item_path, rule.format("get"), self.show),
            Route("PATCH", item_path, rule.format("update"), self.update, 200, UPDATE_REGISTERED),
            Route("DELETE", item_path, rule.format("delete"), self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List registered limits."""
        call.allow()
        filters = call.query.exact("service_id", "region_id", "resource_name")
        async with self._database.read() as db:
            limit_rows = await rows.filter_by(db, limits.REGISTERED, **filters)
        return collection(call, "registered_limits", limit_rows, render_registered, "resource_name")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create registered limits atomically."""
        call.allow()
        created = []
        async with self._database.write() as db:
            for attributes in call.body["registered_limits"]:
                row: Row = {
                    "description": None,
                    **attributes,
                    "id": self._service.new_id(),
                    "region_id": attributes.get("region_id") or "",
                }
                await limits.register(db, row)
                created.append(render_registered(call, row))
        return {"registered_limits": created}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a registered limit."""
        call.allow()
        async with self._database.read() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
        return {"registered_limit": render_registered(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a registered limit."""
        call.allow()
        changes = dict(call.part("registered_limit"))
        if "region_id" in changes:
            changes["region_id"] = changes["region_id"] or ""
        async with self._database.write() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
            await limits.update_registered(db, row, changes)
        return {"registered_limit": render_registered(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a registered limit."""
        call.allow()
        async with self._database.write() as db:
            row = await limits.get_registered(db, call.variables["registered_limit_id"])
            await limits.delete_registered(db, row)


class Limits:
    """Operations on limits."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database
        self._model = service.settings.limit_model

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/limits", "/v3/limits/{limit_id}"
        return [
            Route("GET", collection_path, "identity:list_limits", self.list),
            Route("POST", collection_path, "identity:create_limits", self.create, 201, CREATE),
            Route("GET", "/v3/limits/model", "identity:get_limit_model", self.model),
            Route("GET", item_path, "identity:get_limit", self.show),
            Route("PATCH", item_path, "identity:update_limit", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_limit", self.delete, 204),
        ]

    async def model(self, call: ApiRequest) -> dict[str, Any]:
        """Show the limit enforcement model."""
        call.allow()
        return {
            "model": {
                "name": self._model,
                "description": limit_models.DESCRIPTIONS[self._model],
            }
        }

    async def list(self, call: ApiRequest) -> dict[str, Any]:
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
                and all(row[name] == value for name, value in filters.items())
            ]
        return collection(call, "limits", limit_rows, render, "resource_name")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create limits atomically."""
        call.allow()
        created = []
        async with self._database.write() as db:
            for attributes in call.body["limits"]:
                if bool(attributes.get("project_id")) == bool(attributes.get("domain_id")):
                    raise bad_request("A limit must have exactly one of project_id and domain_id.")
                row: Row = {
                    "description": None,
                    **attributes,
                    "id": self._service.new_id(),
                    "region_id": attributes.get("region_id") or "",
                    "project_id": attributes.get("project_id") or "",
                    "domain_id": attributes.get("domain_id") or "",
                }
                await limits.create(db, row, self._model)
                created.append(render(call, await limits.get(db, row["id"])))
        return {"limits": created}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a limit."""
        async with self._database.read() as db:
            row = await limits.get(db, call.variables["limit_id"])
        target: dict[str, Any] = {"project_id": row["project_id"] or None}
        if row["domain_id"]:
            target["domain"] = {"id": row["domain_id"]}
        else:
            target["project"] = {"domain_id": row["project_domain_id"]}
        call.allow(limit=target)
        return {"limit": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a limit."""
        call.allow()
        changes = call.part("limit")
        async with self._database.write() as db:
            row = await limits.get(db, call.variables["limit_id"])
            await limits.update(db, row, changes, self._model)
        return {"limit": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a limit."""
        call.allow()
        async with self._database.write() as db:
            row = await limits.get(db, call.variables["limit_id"])
            await rows.delete(db, limits.LIMITS, limits.LIMITS.c.id == row["id"])


def is_visible(identity: Identity, row: Row) -> bool:
    """Return True if a limit is visible to the caller in a listing."""
    if identity.system or {"admin", "service"} & set(identity.roles):
        return True
    if identity.domain_id:
        return identity.domain_id in {row["domain_id"], row["project_domain_id"]}
    return bool(identity.project_id) and row["project_id"] == identity.project_id
