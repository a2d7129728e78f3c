"""Keystone API for `/v3/OS-TRUST/trusts`."""

from __future__ import annotations

from collections.abc import Collection
from typing import NotRequired

from authd.api import roles as role_api
from authd.api.application_credentials import get_role, parse_expiry
from authd.api.attributes import IdText, RoleList, extra_attributes
from authd.api.resource import Resource
from authd.assignment import grants
from authd.credential import redelegation, trusts
from authd.credential.delegation import reject_for_trusts, reject_other_trusts
from authd.identity import users
from authd.resource import projects
from authd.tables.trust import TrustRow
from core.api.call import ApiRequest
from core.api.fault import forbidden, not_found
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql.database import Connection
from core.timestamps import format_microseconds


class _NewTrust(redelegation.TrustTerms):
    trustor_user_id: IdText
    trustee_user_id: IdText
    expires_at: NotRequired[str | None]
    roles: NotRequired[RoleList]


CREATE_BODY = wrapped("trust", _NewTrust)


RESERVED = frozenset(
    {*_NewTrust.__annotations__, "roles_links", "deleted_at", "redelegated_trust_id", "created_at"}
)


def render(call: ApiRequest, row: TrustRow) -> JsonObject:
    """Render a trust without its roles, as in a listing."""
    return {
        **row["extra"],
        "id": row["id"],
        "trustor_user_id": row["trustor_user_id"],
        "trustee_user_id": row["trustee_user_id"],
        "project_id": row["project_id"],
        "impersonation": row["impersonation"],
        "remaining_uses": row["remaining_uses"],
        "expires_at": format_microseconds(row["expires_us"]),
        "deleted_at": None,
        "redelegation_count": row["redelegation_count"],
        "redelegated_trust_id": row["redelegated_trust_id"],
        "links": {"self": call.url("v3", "OS-TRUST", "trusts", row["id"])},
    }


class Trusts(Resource):
    """Operations on trusts."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/OS-TRUST/trusts", "/v3/OS-TRUST/trusts/{trust_id}"
        return [
            Route("GET", collection_path, "identity:list_trusts", self.list),
            Route("POST", collection_path, "identity:create_trust", self.create, 201, CREATE_BODY),
            Route("GET", item_path, "identity:get_trust", self.show),
            Route("DELETE", item_path, "identity:delete_trust", self.delete, 204),
            Route("GET", f"{item_path}/roles", "identity:list_roles_for_trust", self.roles),
            Route(
                "GET", f"{item_path}/roles/{{role_id}}", "identity:get_role_for_trust", self.role
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List trusts: all of them, or those of a trustor or trustee."""
        filters = call.query.exact("trustor_user_id", "trustee_user_id")
        if "trustor_user_id" in filters:
            call.allow("identity:list_trusts_for_trustor", trust=filters)
        elif "trustee_user_id" in filters:
            call.allow("identity:list_trusts_for_trustee", trust=filters)
        else:
            call.allow()
        reject_for_trusts(call.identity)
        statement = select_by_query(trusts.TABLE, call.query, "trustor_user_id", "trustee_user_id")
        return await stored_collection(self._database, call, "trusts", statement, render)

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a trust that delegates some of the caller's roles.

        A caller with a trust-scoped token redelegates that trust.
        """
        attributes, identity = call.body_as(_NewTrust), call.identity
        call.allow(trust={"trustor_user_id": attributes["trustor_user_id"]})
        reject_for_trusts(identity)
        if identity.user_id != attributes["trustor_user_id"]:
            raise forbidden("The authenticated user should match the trustor")
        if attributes.get("project_id") and not attributes.get("roles"):
            raise forbidden("At least one role should be specified")
        now_us = self._service.now_us()
        row: TrustRow = {
            "id": self._service.new_id(),
            "trustor_user_id": attributes["trustor_user_id"],
            "trustee_user_id": attributes["trustee_user_id"],
            "project_id": attributes.get("project_id"),
            "impersonation": attributes["impersonation"],
            "remaining_uses": attributes.get("remaining_uses"),
            "redelegation_count": redelegation.depth_of(attributes),
            "redelegated_trust_id": None,
            "created_us": now_us,
            "expires_us": parse_expiry(attributes.get("expires_at"), now_us),
            "extra": extra_attributes(attributes, RESERVED),
        }
        async with self._database.write() as db:
            await users.get(db, row["trustee_user_id"])
            role_ids = {
                (await get_role(db, role_ref))["id"] for role_ref in attributes.get("roles", [])
            }
            root_trust = row
            if identity.trust_id:
                root_trust = await self._link_to_parent(
                    db, identity.trust_id, attributes, row, role_ids
                )
            await self._check_trustor_roles(db, root_trust, row["project_id"], role_ids)
            await trusts.create(db, row, role_ids)
            return {"trust": await self._render_with_roles(db, call, row)}

    async def _link_to_parent(
        self,
        db: Connection,
        parent_id: str,
        attributes: _NewTrust,
        row: TrustRow,
        role_ids: Collection[str],
    ) -> TrustRow:
        """Link a redelegated trust to its parent, and return the root of the chain."""
        parent = await trusts.get(db, parent_id, self._service.now_us())
        parent_role_ids = {role["id"] for role in await trusts.get_roles(db, parent_id)}
        redelegation.check_child(parent, attributes, parent_roles=parent_role_ids, roles=role_ids)
        row["redelegated_trust_id"] = parent_id
        row["redelegation_count"] = redelegation.child_depth(
            parent["redelegation_count"], attributes
        )
        row["expires_us"] = redelegation.child_expiry(parent["expires_us"], row["expires_us"])
        while parent["redelegated_trust_id"]:
            parent = await trusts.get(db, parent["redelegated_trust_id"], self._service.now_us())
        return parent

    async def _check_trustor_roles(
        self,
        db: Connection,
        root_trust: TrustRow,
        project_id: str | None,
        role_ids: Collection[str],
    ) -> None:
        """Raise a 404 Fault for roles that the original trustor lacks on the project."""
        if not project_id:
            return
        await projects.get(db, project_id)
        trustor_roles = await grants.effective_roles(
            db, root_trust["trustor_user_id"], "project", project_id
        )
        missing = set(role_ids) - {role["id"] for role in trustor_roles}
        if missing:
            raise not_found("role", ", ".join(sorted(missing)))

    async def _render_with_roles(
        self, db: Connection, call: ApiRequest, row: TrustRow
    ) -> JsonObject:
        """Render a trust with its roles."""
        role_rows = await trusts.get_roles(db, row["id"])
        roles_url = call.url("v3", "OS-TRUST", "trusts", row["id"], "roles")
        return {
            **render(call, row),
            "roles": [role_api.render(call, role) for role in role_rows],
            "roles_links": {"self": roles_url, "next": None, "previous": None},
        }

    async def _get(self, db: Connection, call: ApiRequest) -> TrustRow:
        call.not_found_is_public = True  # An exhausted trust returns 404 to its trustee.
        row = await trusts.get(db, call.variables["trust_id"], self._service.now_us())
        parties = {
            "trustor_user_id": row["trustor_user_id"],
            "trustee_user_id": row["trustee_user_id"],
        }
        call.allow(trust=parties)
        reject_for_trusts(call.identity)
        return row

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a trust."""
        async with self._database.read() as db:
            return {"trust": await self._render_with_roles(db, call, await self._get(db, call))}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a trust and all trusts redelegated from it."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            reject_other_trusts(call.identity, row["redelegated_trust_id"])
            await trusts.delete(db, row["id"], self._service.now_us())

    async def roles(self, call: ApiRequest) -> JsonObject:
        """List the roles that a trust delegates."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            role_rows = await trusts.get_roles(db, row["id"])
        return collection(call, "roles", role_rows, role_api.render)

    async def role(self, call: ApiRequest) -> JsonObject:
        """Show one role that a trust delegates."""
        role_id = call.variables["role_id"]
        async with self._database.read() as db:
            row = await self._get(db, call)
            for role_row in await trusts.get_roles(db, row["id"]):
                if role_row["id"] == role_id:
                    return {"role": role_api.render(call, role_row)}
        raise not_found("role", role_id)
