"""Keystone API for `/v3/groups`, group members and `/v3/users/{user_id}/groups`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypedDict

from authd.accounts.members import invalidate_permissions
from authd.api import users as user_api
from authd.api.attributes import extra_attributes
from authd.api.projects import default_domain_id
from authd.api.resource import Resource, crud_routes
from authd.assignment import escalation
from authd.credential import application_credentials
from authd.identity import groups, users
from authd.resource import domains
from authd.tables.group import GroupRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, not_found
from core.api.fields import NOT_EMPTY, Identifier, Name, ShortName
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.table import Partial

RESERVED = frozenset({"name", "description", "domain_id"})


class _Optional(TypedDict, total=False):
    description: str | None
    domain_id: Identifier


class _NewGroup(_Optional):
    name: ShortName


class _GroupChanges(_Optional, total=False):
    name: Name


CREATE_BODY = wrapped("group", _NewGroup)
UPDATE_BODY = wrapped("group", _GroupChanges, NOT_EMPTY)


def render(call: ApiRequest, row: GroupRow) -> JsonObject:
    """Render a group for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "domain_id": row["domain_id"],
        "description": row["description"],
        "links": {"self": call.url("v3", "groups", row["id"])},
    }


def render_membership(call: ApiRequest, row: GroupRow) -> JsonObject:
    """Render a group in a user's group list. Memberships created through the API do not expire."""
    return {**render(call, row), "membership_expires_at": None}


def policy_target(row: GroupRow) -> JsonObject:
    """Return a group's attributes for policy checks."""
    return {"id": row["id"], "name": row["name"], "domain_id": row["domain_id"]}


class Groups(Resource):
    """Operations on groups."""

    def routes(self) -> list[Route]:
        item_path = "/v3/groups/{group_id}"
        member_path, check_rule = item_path + "/users/{user_id}", "identity:check_user_in_group"
        return [
            *crud_routes(self, "/v3/groups", "group", CREATE_BODY, UPDATE_BODY),
            Route("GET", f"{item_path}/users", "identity:list_users_in_group", self.members),
            Route("PUT", member_path, "identity:add_user_to_group", self.add, 204),
            Route("GET", member_path, check_rule, self.check, 204),
            Route("HEAD", member_path, check_rule, self.check, 204),
            Route("DELETE", member_path, "identity:remove_user_from_group", self.remove, 204),
            Route(
                "GET",
                "/v3/users/{user_id}/groups",
                "identity:list_groups_for_user",
                self.list_for_user,
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List groups. A domain-scoped caller sees only those in that domain."""
        scope_domain_id = call.identity.domain_id
        call.allow(group={"domain_id": scope_domain_id or None})
        scope: Partial[GroupRow] = {"domain_id": scope_domain_id} if scope_domain_id else {}
        statement = select_by_query(groups.TABLE, call.query, "name", "domain_id", **scope)
        return await stored_collection(self._database, call, "groups", statement, render, "name")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a group."""
        attributes = call.body_as(_NewGroup)
        row: GroupRow = {
            "id": self._service.new_id(),
            "domain_id": attributes.get("domain_id") or default_domain_id(call.identity),
            "name": attributes["name"],
            "description": attributes.get("description") or "",
            "extra": extra_attributes(attributes, RESERVED),
        }
        call.allow(group=policy_target(row))
        async with self._database.write() as db:
            await domains.get(db, row["domain_id"])
            await groups.create(db, row)
        return {"group": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a group."""
        async with self._database.read() as db:
            row = await groups.get(db, call.variables["group_id"])
        call.allow(group=policy_target(row))
        return {"group": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a group."""
        attributes = call.body_as(_GroupChanges)
        async with self._database.write() as db:
            row = await groups.get(db, call.variables["group_id"])
            call.allow(group=policy_target(row))
            await escalation.check_group(db, call, row)
            if "domain_id" in attributes and attributes["domain_id"] != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            changes: Partial[GroupRow] = {
                "name": attributes.get("name", row["name"]),
                "description": attributes.get("description", row["description"]) or "",
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            await groups.update(db, row, changes)
        return {"group": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a group."""
        # As in Keystone, this operation returns 404 to any caller.
        call.not_found_is_public = True
        async with self._database.write() as db:
            row = await groups.get(db, call.variables["group_id"])
            call.allow(group=policy_target(row))
            await escalation.check_group(db, call, row)
            members = await groups.member_ids(db, row["id"])
            await groups.delete(db, row, self._service.now_us())
            await self._delete_dependent_credentials(db, members)

    async def members(self, call: ApiRequest) -> JsonObject:
        """List a group's members. A domain-scoped caller sees only the users in that domain."""
        async with self._database.read() as db:
            row = await groups.get(db, call.variables["group_id"])
            call.allow(group=policy_target(row))
            filters = call.query.exact("name")
            if call.identity.domain_id:
                filters["domain_id"] = call.identity.domain_id
            expiry = user_api.expiry_filter(call.query)
            user_rows = [
                user
                for user in await users.with_expiry(db, await groups.members(db, row["id"]))
                if all(user.get(name) == value for name, value in filters.items())
                and expiry(user["expires_us"])
            ]
        return collection(call, "users", user_rows, user_api.render, "name")

    async def _group_and_user_ids(
        self, db: Connection, call: ApiRequest, *, change: bool = False
    ) -> tuple[str, str]:
        """Return the group ID and user ID in the path, after enforcing the policy rule.

        Pass `change` for a request that modifies the membership. The caller must then also be
        allowed to grant every role that the group or the user has (`authd.assignment.escalation`).
        """
        group = await groups.get(db, call.variables["group_id"])
        user = await users.get(db, call.variables["user_id"])
        call.allow(group=policy_target(group), user=user_api.policy_target(user))
        if change:
            await escalation.check_group(db, call, group)
            await escalation.check_user(db, call, user)
        return group["id"], user["id"]

    async def add(self, call: ApiRequest) -> None:
        """Add a user to a group."""
        async with self._database.write() as db:
            group_id, user_id = await self._group_and_user_ids(db, call, change=True)
            await groups.add(db, group_id, user_id)
            await invalidate_permissions(db, user_id, self._service.now_us())

    async def check(self, call: ApiRequest) -> None:
        """Check that a user is in a group."""
        async with self._database.read() as db:
            group_id, user_id = await self._group_and_user_ids(db, call)
            if not await groups.contains(db, group_id, user_id):
                raise not_found("user in group", user_id)

    async def remove(self, call: ApiRequest) -> None:
        """Remove a user from a group."""
        async with self._database.write() as db:
            group_id, user_id = await self._group_and_user_ids(db, call, change=True)
            await groups.remove(db, group_id, user_id, self._service.now_us())
            await self._delete_dependent_credentials(db, [user_id])

    async def _delete_dependent_credentials(self, db: Connection, user_ids: Iterable[str]) -> None:
        """Delete the application credentials that depend on roles these users lost.

        Granting the roles again does not restore the credentials.
        """
        for user_id in user_ids:
            await application_credentials.delete_with_lost_roles(
                db, user_id, self._service.now_us()
            )

    async def list_for_user(self, call: ApiRequest) -> JsonObject:
        """List the groups of a user."""
        async with self._database.read() as db:
            user = await users.get(db, call.variables["user_id"])
            call.allow(user=user_api.policy_target(user))
            filters, scope_domain_id = call.query.exact("name"), call.identity.domain_id
            group_rows = [
                group
                for group in await groups.list_for_user(db, user["id"])
                if filters.get("name", group["name"]) == group["name"]
                and (not scope_domain_id or group["domain_id"] == scope_domain_id)
            ]
        return collection(call, "groups", group_rows, render_membership, "name")
