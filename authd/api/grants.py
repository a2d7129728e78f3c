"""Keystone API for direct and inherited (OS-INHERIT) role grants.

A grant gives a user or group a role on a project, a domain or the system.

The paths are `/v3/{projects,domains}/{id}/{users,groups}/{id}/roles[/{role_id}]`,
`/v3/system/{users,groups}/{id}/roles[/…]` and `/v3/OS-INHERIT/…/inherited_to_projects`.
"""

from __future__ import annotations

from typing import NamedTuple

from authd.accounts.members import invalidate_permissions
from authd.api import roles as role_api
from authd.api.resource import Resource
from authd.assignment import grants, roles
from authd.credential import application_credentials
from authd.identity import groups, users
from authd.resource import domains, projects
from authd.tables.assignment import AssignmentRow
from authd.tables.role import RoleRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.listing import collection
from core.api.route import Route
from core.auth.revocation import ALL_ACCOUNTS
from core.json_types import JsonObject
from core.sql.database import Connection

ACTORS = ("user", "group")


class GrantRef(NamedTuple):
    """The actor, target and role that a grant path refers to."""

    actor: grants.Actor
    target: grants.Target
    target_domain_id: str
    role: RoleRow | None
    inherited: bool

    @property
    def role_id(self) -> str:
        """The role's ID."""
        assert self.role is not None
        return self.role["id"]

    @property
    def row(self) -> AssignmentRow:
        """The grant's row, which need not exist."""
        return grants.new_row(self.actor, self.target, self.role_id, inherited=self.inherited)


class Grants(Resource):
    """Operations on grants.

    Each handler serves all actor and target types, which it reads from the path.
    """

    def routes(self) -> list[Route]:
        route_list: list[Route] = []
        for actor in ACTORS:
            actor_path = f"{actor}s/{{{actor}_id}}/roles"
            for target in ("project", "domain"):
                path = f"{target}s/{{{target}_id}}/{actor_path}"
                route_list += self._routes_for(f"/v3/{path}", "", "identity:{}_grant{}")
                route_list += self._routes_for(
                    f"/v3/OS-INHERIT/{path}", "/inherited_to_projects", "identity:{}_grant{}"
                )
            system_rule = "identity:{}_system_grant{}_for_" + actor
            route_list += self._routes_for(f"/v3/system/{actor_path}", "", system_rule)
        return route_list

    def _routes_for(self, roles_path: str, suffix: str, rule: str) -> list[Route]:
        """Return the routes under one path. `rule` has fields for a verb and a plural ending."""
        item_path = f"{roles_path}/{{role_id}}{suffix}"
        return [
            Route("GET", roles_path + suffix, rule.format("list", "s"), self.list),
            Route("PUT", item_path, rule.format("create", ""), self.create, 204),
            Route("GET", item_path, rule.format("check", ""), self.check, 204),
            Route("HEAD", item_path, rule.format("check", ""), self.check, 204),
            Route("DELETE", item_path, rule.format("revoke", ""), self.revoke, 204),
        ]

    async def _resolve_grant(self, db: Connection, call: ApiRequest) -> GrantRef:
        """Resolve the entities in the path and enforce the policy rule.

        Raises:
            Fault: The policy denies access (403) or an entity is missing (404).
        """
        names = call.variables
        policy_targets: JsonObject = {}
        if "user_id" in names:
            actor = ("user", names["user_id"])
            policy_targets["user"] = {"domain_id": (await users.get(db, actor[1]))["domain_id"]}
        else:
            actor = ("group", names["group_id"])
            policy_targets["group"] = {"domain_id": (await groups.get(db, actor[1]))["domain_id"]}
        target, domain_id = grants.SYSTEM, ""
        if "project_id" in names:
            row = await projects.get(db, names["project_id"])
            target, domain_id = ("project", row["id"]), row["domain_id"] or row["id"]
            policy_targets["project"] = {"domain_id": domain_id}
        elif "domain_id" in names:
            row = await domains.get(db, names["domain_id"])
            target, domain_id = ("domain", row["id"]), row["id"]
            policy_targets["domain"] = {"id": domain_id}
        role = await roles.get(db, names["role_id"]) if "role_id" in names else None
        if role is not None:
            policy_targets["role"] = {"name": role["name"], "domain_id": role["domain_id"] or None}
        call.allow(**policy_targets)
        inherited = call.route.path.startswith("/v3/OS-INHERIT/")
        return GrantRef(actor, target, domain_id, role, inherited)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the roles granted directly to the actor on the target."""
        async with self._database.read() as db:
            grant_ref = await self._resolve_grant(db, call)
            role_rows = await grants.direct_roles(
                db, grant_ref.actor, grant_ref.target, inherited=grant_ref.inherited
            )
        return collection(call, "roles", role_rows, role_api.render, "name")

    async def create(self, call: ApiRequest) -> None:
        """Grant a role."""
        async with self._database.write() as db:
            grant_ref = await self._resolve_grant(db, call)
            check_domain(grant_ref)
            actor, target = grant_ref.actor, grant_ref.target
            await grants.grant(db, actor, target, grant_ref.role_id, inherited=grant_ref.inherited)
            actor_kind, actor_id = actor
            owner_id = actor_id if actor_kind == "user" else ALL_ACCOUNTS
            await invalidate_permissions(db, owner_id, self._service.now_us())

    async def check(self, call: ApiRequest) -> None:
        """Check that a role is granted directly to the actor on the target."""
        async with self._database.read() as db:
            grant_ref = await self._resolve_grant(db, call)
            await grants.check(db, grant_ref.row)

    async def revoke(self, call: ApiRequest) -> None:
        """Revoke a role, and delete the application credentials that depended on it."""
        now_us = self._service.now_us()
        async with self._database.write() as db:
            grant_ref = await self._resolve_grant(db, call)
            await grants.revoke(db, grant_ref.row, now_us)
            for user_id in await grants.get_user_ids(db, grant_ref.actor):
                await application_credentials.delete_with_lost_roles(db, user_id, now_us)


def check_domain(grant_ref: GrantRef) -> None:
    """Check that a domain-specific role is not granted outside its domain.

    Raises:
        Fault: The target is the system (400) or a project in another domain (403).
    """
    assert grant_ref.role is not None
    domain_id = grant_ref.role["domain_id"]
    if not domain_id:
        return
    if grant_ref.target == grants.SYSTEM:
        raise bad_request(
            f"Role {grant_ref.role_id} is a domain-specific role. Unable to use a "
            "domain-specific role in a system assignment."
        )
    if grant_ref.target[0] == "project" and domain_id != grant_ref.target_domain_id:
        raise forbidden(
            f"Project {grant_ref.target[1]} must be in the same domain as the role "
            f"{grant_ref.role_id} being assigned."
        )
