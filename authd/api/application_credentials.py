"""Keystone API for a user's application credentials and access rules.

The paths are `/v3/users/{user_id}/application_credentials` and `/v3/users/{user_id}/access_rules`.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Annotated, Literal, Required, TypedDict

from authd.api.attributes import RequiredText, RoleList, RoleReference
from authd.api.resource import Resource
from authd.assignment import grants, roles
from authd.credential import application_credentials
from authd.credential.delegation import reject_for_application_credentials
from authd.identity import users
from authd.implied_roles import implied_closure
from authd.login.known_addresses import login_source_of
from authd.tables.application_credential import AccessRuleRow, ApplicationCredentialRow
from authd.tables.role import RoleRow
from authd.token.tokens import render_access_rule
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, forbidden
from core.api.fields import Identifier, Name
from core.api.listing import collection, select_by_query
from core.api.route import Route
from core.api.validation import check, closed, length, matches, wrapped
from core.auth.random_secret import random_secret
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive, parse_time

SECRET_BYTES = 64
RULES_MAX = 1000


@closed
class _AccessRule(TypedDict, total=False):
    id: Identifier
    path: Annotated[str, length(0, 225), matches(r"/[\s\S]*")]
    method: Literal["DELETE", "GET", "HEAD", "PATCH", "POST", "PUT"]
    service: RequiredText


def _is_complete(rule: _AccessRule) -> bool:
    return "path" in rule and "method" in rule and "service" in rule


def _check_rule(rule: _AccessRule) -> None:
    if "id" not in rule and not _is_complete(rule):
        raise ValueError("needs either 'id', or 'path', 'method' and 'service'")


@closed
class _NewCredential(TypedDict, total=False):
    id: Identifier
    name: Required[Name]
    secret: Annotated[str, length(0, 4096)] | None
    description: str | None
    expires_at: str | None
    project_id: Identifier | None
    roles: RoleList
    unrestricted: bool | None
    access_rules: Annotated[list[Annotated[_AccessRule, check(_check_rule)]], length(0, RULES_MAX)]
    system: str | None


CREATE_BODY = wrapped("application_credential", _NewCredential)


def render_rule(call: ApiRequest, row: AccessRuleRow) -> JsonObject:
    """Render an access rule for a response."""
    self_url = call.url("v3", "users", row["user_id"], "access_rules", row["id"])
    return {**render_access_rule(row), "links": {"self": self_url}}


def parse_expiry(text: str | None, now_us: int) -> int | None:
    """Parse an expiry time to microseconds, or return None if there is none.

    Raises:
        Fault: The time is malformed or in the past (400).
    """
    if text is None:
        return None
    us = parse_time(text)
    if us is None:
        raise bad_request(
            "Timestamp not in expected format. The server could not comply with the request "
            "since it is either malformed or otherwise incorrect."
        )
    if us <= now_us:
        raise bad_request("The 'expires_at' must not be before now.")
    return us


class ApplicationCredentials(Resource):
    """Operations on application credentials."""

    def routes(self) -> list[Route]:
        collection_path = "/v3/users/{user_id}/application_credentials"
        item_path = collection_path + "/{application_credential_id}"
        policy_rule = "identity:{}_application_credential"
        return [
            Route("GET", collection_path, policy_rule.format("list") + "s", self.list),
            Route(
                "POST", collection_path, policy_rule.format("create"), self.create, 201, CREATE_BODY
            ),
            Route("GET", item_path, policy_rule.format("get"), self.show),
            Route("DELETE", item_path, policy_rule.format("delete"), self.delete, 204),
        ]

    async def _render(
        self, db: Connection, call: ApiRequest, row: ApplicationCredentialRow
    ) -> JsonObject:
        """Render an application credential without its secret."""
        self_url = call.url("v3", "users", row["user_id"], "application_credentials", row["id"])
        body: JsonObject = {
            "id": row["id"],
            "name": row["name"],
            "description": row["description"],
            "user_id": row["user_id"],
            "project_id": row["project_id"],
            "expires_at": format_naive(row["expires_us"]),
            "unrestricted": row["unrestricted"],
            "system": None,
            "roles": [
                {"id": role["id"], "name": role["name"], "domain_id": role["domain_id"] or None}
                for role in await application_credentials.get_roles(db, row["id"])
            ],
            "links": {"self": self_url},
        }
        if row["limited"]:
            rule_rows = await application_credentials.get_rules(db, row["id"])
            body["access_rules"] = [render_access_rule(rule) for rule in rule_rows]
        return body

    async def _check_delegation(self, db: Connection, call: ApiRequest, *, change: bool) -> None:
        """Reject delegated callers other than application credentials.

        If `change` is true, the caller's application credential must also be unrestricted.
        """
        caller_credential_id = call.identity.application_credential_id
        if caller_credential_id and change:
            credential = await application_credentials.get(db, caller_credential_id)
            change = not credential["unrestricted"]
        reject_for_application_credentials(call.identity, change=change)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a user's application credentials."""
        call.allow()
        async with self._database.read() as db:
            await self._check_delegation(db, call, change=False)
            table, user_id = application_credentials.TABLE, call.variables["user_id"]
            statement = select_by_query(table, call.query, "name", user_id=user_id)
            credential_rows = await rows.fetch_all(db, statement.order_by(table.c.id))
            rendered = {row["id"]: await self._render(db, call, row) for row in credential_rows}
        return collection(
            call,
            "application_credentials",
            credential_rows,
            lambda _, row: rendered[row["id"]],
            "name",
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an application credential for the caller, in their token's project.

        Only this response contains the secret.
        """
        call.allow()
        attributes = call.body_as(_NewCredential)
        identity = call.identity
        if identity.user_id != call.variables["user_id"]:
            raise forbidden("Cannot create an application credential for another user.")
        if attributes.get("project_id") not in {None, identity.project_id}:
            raise forbidden(
                "An application credential must be for the project that the token is scoped to."
            )
        now_us = self._service.now_us()
        secret = attributes.get("secret") or random_secret(
            self._service.env.random_bytes, SECRET_BYTES
        )
        row: ApplicationCredentialRow = {
            "id": self._service.new_id(),
            "user_id": identity.user_id,
            "project_id": identity.project_id,
            "name": attributes["name"],
            "hash": await self._service.hasher.hash(
                secret, login_source_of(call.request.peer, identity.user_id)
            ),
            "description": attributes.get("description"),
            "unrestricted": attributes.get("unrestricted") or False,
            "limited": bool(attributes.get("access_rules")),
            "created_us": now_us,
            "expires_us": parse_expiry(attributes.get("expires_at"), now_us),
        }
        rules: Sequence[AccessRuleRow | str] = [
            {
                "id": self._service.new_id(),
                "user_id": identity.user_id,
                "service": rule["service"],
                "method": rule["method"],
                "path": rule["path"],
            }
            if _is_complete(rule)
            else rule["id"]
            for rule in attributes.get("access_rules", [])
        ]
        async with self._database.write() as db:
            await self._check_delegation(db, call, change=True)
            role_ids = await self._role_ids(db, call, attributes.get("roles", []))
            caller_credential_id = identity.application_credential_id
            parent = (
                await application_credentials.get(db, caller_credential_id)
                if caller_credential_id
                else None
            )
            await application_credentials.create(db, row, role_ids, rules, parent)
            body = await self._render(db, call, row)
        return {"application_credential": {**body, "secret": secret}}

    async def _role_ids(
        self, db: Connection, call: ApiRequest, requested_roles: Sequence[RoleReference]
    ) -> Sequence[str]:
        """Return the role IDs for a new application credential.

        These are the requested roles and the roles that they imply. If no roles are requested, they
        are all of the caller's roles on the project.

        Raises:
            Fault: A role is unknown (400 or 404), or the caller does not have it (400).
        """
        identity = call.identity
        caller_roles = await grants.effective_roles(
            db,
            identity.user_id,
            "project",
            identity.project_id,
            group_ids=identity.federation[2] if identity.federation else (),
        )
        if identity.application_credential_id:
            caller_roles = [role for role in caller_roles if role["name"] in identity.roles]
        allowed = {role["id"] for role in caller_roles}
        if not requested_roles:
            return sorted(allowed)
        requested_ids: set[str] = set()
        for role_ref in requested_roles:
            requested_ids |= await implied_closure(db, (await get_role(db, role_ref))["id"])
        if not requested_ids <= allowed:
            raise bad_request("Cannot create an application credential with unassigned role.")
        return sorted(requested_ids)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an application credential."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            await self._check_delegation(db, call, change=False)
            return {"application_credential": await self._render(db, call, row)}

    async def _get(self, db: Connection, call: ApiRequest) -> ApplicationCredentialRow:
        """Return the application credential whose ID is in the URL, after enforcing policy.

        The policy is checked against the credential's owner, not the user ID in the URL.
        """
        try:
            row = await application_credentials.get(db, call.variables["application_credential_id"])
        except Fault:
            call.allow()
            raise
        call.variables["user_id"] = row["user_id"]
        call.allow()
        return row

    async def delete(self, call: ApiRequest) -> None:
        """Delete an application credential."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._check_delegation(db, call, change=True)
            await application_credentials.delete(db, row, self._service.now_us())


async def get_role(db: Connection, role_ref: RoleReference) -> RoleRow:
    """Return a role by ID, or a global role by name.

    Raises:
        Fault: No role has the name (400) or the ID (404).
    """
    if "id" in role_ref:
        return await roles.get(db, role_ref["id"])
    row = await roles.get_by_name(db, "", role_ref["name"])
    if row is None:
        raise bad_request(f"Could not find a role named {role_ref['name']}.")
    return row


class AccessRules(Resource):
    """Operations on the access rules of a user."""

    def routes(self) -> list[Route]:
        collection_path = "/v3/users/{user_id}/access_rules"
        item_path = collection_path + "/{access_rule_id}"
        return [
            Route("GET", collection_path, "identity:list_access_rules", self.list),
            Route("GET", item_path, "identity:get_access_rule", self.show),
            Route("DELETE", item_path, "identity:delete_access_rule", self.delete, 204),
        ]

    async def _user_id(self, db: Connection, call: ApiRequest) -> str:
        user_id = call.variables["user_id"]
        call.allow(user={"id": user_id})
        reject_for_application_credentials(call.identity, change=False)
        return (await users.get(db, user_id))["id"]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a user's access rules."""
        async with self._database.read() as db:
            user_id = await self._user_id(db, call)
            table = application_credentials.RULES
            statement = select_by_query(
                table, call.query, "service", "path", "method", user_id=user_id
            )
            rule_rows = await rows.fetch_all(db, statement)
        is_paged = "limit" in call.query or "marker" in call.query  # Markers are compared by ID.
        rule_rows.sort(key=itemgetter("id") if is_paged else application_credentials.RULE_SORT_KEY)
        return collection(call, "access_rules", rule_rows, render_rule, "service", "path", "method")

    async def _get(self, db: Connection, call: ApiRequest) -> AccessRuleRow:
        user_id = await self._user_id(db, call)
        return await application_credentials.get_rule(db, user_id, call.variables["access_rule_id"])

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an access rule."""
        async with self._database.read() as db:
            return {"access_rule": render_rule(call, await self._get(db, call))}

    async def delete(self, call: ApiRequest) -> None:
        """Delete an access rule that no application credential uses."""
        async with self._database.write() as db:
            await application_credentials.delete_rule(db, await self._get(db, call))
