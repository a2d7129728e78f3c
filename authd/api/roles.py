"""Keystone API for `/v3/roles`."""

from __future__ import annotations

from typing import TypedDict

from authd.api import immutable
from authd.api.attributes import extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.assignment import roles
from authd.resource import domains
from authd.tables.role import RoleRow
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import NOT_EMPTY, Identifier, Name
from core.api.listing import select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql.table import Partial

RESERVED = frozenset({"name", "description", "options", "domain_id"})


class _Optional(TypedDict, total=False):
    description: str | None
    domain_id: Identifier | None
    options: immutable.OptionChanges


class _NewRole(_Optional):
    name: Name


class _RoleChanges(_Optional, total=False):
    name: Name


CREATE_BODY = wrapped("role", _NewRole)
UPDATE_BODY = wrapped("role", _RoleChanges, NOT_EMPTY)


def render(call: ApiRequest, row: RoleRow) -> JsonObject:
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


def authorize(call: ApiRequest, row: RoleRow | Partial[RoleRow]) -> None:
    """Enforce the route's policy rule, or its variant for domain-specific roles."""
    rule = call.route.rule
    if row["domain_id"]:
        rule = rule.replace("_role", "_domain_role")
    call.allow(rule, role={**row, "domain_id": row["domain_id"] or None})


class Roles(Resource):
    """Operations on roles."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/roles", "role", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the global roles, or a domain's roles if `domain_id` is given."""
        domain_id = call.query.get("domain_id") or ""
        authorize(call, {"domain_id": domain_id})
        statement = select_by_query(roles.TABLE, call.query, "name", domain_id=domain_id)
        return await stored_collection(self._database, call, "roles", statement, render, "name")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a role."""
        attributes = call.body_as(_NewRole)
        row: RoleRow = {
            "id": self._service.new_id(),
            "domain_id": attributes.get("domain_id") or "",
            "name": attributes["name"],
            "description": attributes.get("description"),
            "options": immutable.merge_options({}, attributes.get("options", {})),
            "extra": extra_attributes(attributes, RESERVED),
        }
        authorize(call, row)
        async with self._database.write() as db:
            if row["domain_id"]:
                await domains.get(db, row["domain_id"])
            await roles.create(db, row)
        return {"role": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a role."""
        call.not_found_is_public = True
        async with self._database.read() as db:
            row = await roles.get(db, call.variables["role_id"])
        authorize(call, row)
        return {"role": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a role."""
        # The policy rule depends on whether the role is global or domain-specific.
        call.not_found_is_public = True
        attributes = call.body_as(_RoleChanges)
        async with self._database.write() as db:
            row = await roles.get(db, call.variables["role_id"])
            authorize(call, row)
            immutable.check_update("role", row, attributes)
            if "domain_id" in attributes and (attributes["domain_id"] or "") != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            changes: Partial[RoleRow] = {
                "name": attributes.get("name", row["name"]),
                "description": attributes.get("description", row["description"]),
                "options": immutable.merge_options(row["options"], attributes.get("options", {})),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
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
