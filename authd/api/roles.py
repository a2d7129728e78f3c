"""Keystone API for `/v3/roles`."""

from __future__ import annotations

from typing import Any

from authd.api import immutable
from authd.assignment import roles
from authd.resource import domains
from authd.service import Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import DESCRIPTION, ID, NAME, Attributes, ObjectSchema, nullable
from core.sql import rows
from core.sql.rows import Row

ATTRIBUTES: Attributes = {
    "name": NAME,
    "description": nullable(DESCRIPTION),
    "domain_id": nullable(ID),
    "options": immutable.OPTIONS,
}
CREATE = ObjectSchema({"role": ObjectSchema(ATTRIBUTES, ["name"])}, ["role"], more=False)
UPDATE = ObjectSchema({"role": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["role"], more=False)
COLUMNS = frozenset({"name", "description", "options"})
UNSETTABLE = frozenset({"id", "links", "domain_id"})


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a role for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "domain_id": row["domain_id"] or None,
        "description": row["description"],
        "options": row["options"],
        "links": {"self": call.url("v3", "roles", row["id"])},
    }


def authorize(call: ApiRequest, row: Row) -> None:
    """Enforce the route's policy rule, or its variant for domain-specific roles."""
    rule = call.route.rule
    if row["domain_id"]:
        rule = rule.replace("_role", "_domain_role")
    call.allow(rule, role={**row, "domain_id": row["domain_id"] or None})


class Roles:
    """Operations on roles."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        item_path = "/v3/roles/{role_id}"
        return [
            Route("GET", "/v3/roles", "identity:list_roles", self.list),
            Route("POST", "/v3/roles", "identity:create_role", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_role", self.show),
            Route("PATCH", item_path, "identity:update_role", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_role", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List the global roles, or a domain's roles if `domain_id` is given."""
        domain_id = call.query.get("domain_id") or ""
        authorize(call, {"domain_id": domain_id})
        filters = call.query.exact("name")
        async with self._database.read() as db:
            role_rows = await rows.filter_by(db, roles.TABLE, domain_id=domain_id, **filters)
        return collection(call, "roles", role_rows, render, "name")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a role."""
        attributes = call.part("role")
        columns, extra = rows.split_extra(attributes, COLUMNS)
        row: Row = {
            "id": self._service.new_id(),
            "domain_id": attributes.get("domain_id") or "",
            "name": columns["name"],
            "description": columns.get("description"),
            "options": immutable.merge_options({}, columns.get("options", {})),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        authorize(call, row)
        async with self._database.write() as db:
            if row["domain_id"]:
                await domains.get(db, row["domain_id"])
            await roles.create(db, row)
        return {"role": render(call, row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a role."""
        call.not_found_is_public = True
        async with self._database.read() as db:
            row = await roles.get(db, call.variables["role_id"])
        authorize(call, row)
        return {"role": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a role."""
        call.not_found_is_public = (
            True  # The policy rule depends on whether the role is global or domain-specific.
        )
        attributes = call.part("role")
        changes, extra = rows.split_extra(attributes, COLUMNS)
        async with self._database.write() as db:
            row = await roles.get(db, call.variables["role_id"])
            authorize(call, row)
            immutable.check_update("role", row, attributes)
            if "domain_id" in attributes and (attributes["domain_id"] or "") != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            if "options" in changes:
                changes["options"] = immutable.merge_options(row["options"], changes["options"])
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await roles.update(db, row, changes, self._service.now_us())
        return {"role": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a role."""
        call.not_found_is_public = True
        async with self._database.write() as db:
            row = await roles.get(db, call.variables["role_id"])
            authorize(call, row)
            immutable.check_delete("role", row)
            await roles.delete(db, row, self._service.now_us())
