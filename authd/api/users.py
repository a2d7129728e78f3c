"""Keystone API for `/v3/users`."""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Annotated, TypedDict, cast

from authd.accounts import members, policies
from authd.accounts.members import invalidate_permissions
from authd.api import projects as project_api
from authd.api.attributes import extra_attributes
from authd.api.projects import default_domain_id
from authd.api.resource import Resource, crud_routes
from authd.assignment import escalation
from authd.assignment.available_scopes import list_available
from authd.credential import trusts
from authd.credential.delegation import reject_delegated
from authd.identity import password_rules, users
from authd.login import logins
from authd.login.known_addresses import LoginSource, login_source_of
from authd.resource import domains, projects, tags
from authd.tables.account import MemberRow
from authd.tables.user import UserOptions, UserRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, unauthorized
from core.api.fields import NOT_EMPTY, Identifier, Name
from core.api.listing import collection, select_by_query, stored_collection
from core.api.query import Query
from core.api.route import PUBLIC, Route
from core.api.validation import closed, length, wrapped
from core.json_types import JsonObject
from core.observability.request_scope import ACTOR, LOGIN, Actor
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import RowFilter
from core.sql.table import Partial
from core.timestamps import format_microseconds, parse_time

PASSWORD_CHARS_MAX = 4096
IAM_USER = "ringstack:iam_user"  # An attribute that only IAM users have.
RESERVED = frozenset(
    {
        "name",
        "enabled",
        "default_project_id",
        "options",
        "password",
        "domain_id",
        "password_expires_at",
        "federated",
    }
)

Password = Annotated[str, length(0, PASSWORD_CHARS_MAX)]


class _Optional(TypedDict, total=False):
    domain_id: Identifier
    default_project_id: Identifier | None
    description: str | None
    enabled: bool
    password: Password | None
    federated: list[JsonObject]
    options: UserOptions


class _NewUser(_Optional):
    name: Name


class _UserChanges(_Optional, total=False):
    name: Name


CREATE_BODY = wrapped("user", _NewUser)
UPDATE_BODY = wrapped("user", _UserChanges, NOT_EMPTY)


@closed
class _PasswordCheck(TypedDict):
    password: Password


CHECK_PASSWORD_BODY = wrapped("user", _PasswordCheck, is_closed=False)


class _PasswordChange(TypedDict):
    original_password: Password
    password: Password


CHANGE_PASSWORD_BODY = wrapped("user", _PasswordChange)


def render(
    call: ApiRequest, row: users.UserWithExpiry, iam_user: MemberRow | None = None
) -> JsonObject:
    """Render a user for a response. The only password data included is its expiry."""
    body = {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "domain_id": row["domain_id"],
        "enabled": row["enabled"],
        "password_expires_at": format_microseconds(row["expires_us"]),
        "options": row["options"],
        "links": {"self": call.url("v3", "users", row["id"])},
    }
    if row["default_project_id"]:
        body["default_project_id"] = row["default_project_id"]
    body.pop(IAM_USER, None)  # An extra attribute must not disguise a user as an IAM user.
    if iam_user is not None:
        body[IAM_USER] = {"name": iam_user["name"], "project_id": iam_user["project_id"]}
    return body


class Users(Resource):
    """Operations on users."""

    def routes(self) -> list[Route]:
        item_path = "/v3/users/{user_id}"
        return [
            *crud_routes(self, "/v3/users", "user", CREATE_BODY, UPDATE_BODY),
            Route(
                "POST",
                f"{item_path}/password",
                PUBLIC,
                self.change_password,
                204,
                CHANGE_PASSWORD_BODY,
            ),
            Route(
                "POST",
                f"{item_path}/password/check",
                "identity:check_password",
                self.check_password,
                200,
                CHECK_PASSWORD_BODY,
                audit="login",
            ),
            Route(
                "DELETE", f"{item_path}/tokens", "identity:revoke_tokens_for_user", self.revoke, 204
            ),
            Route("GET", f"{item_path}/projects", "identity:list_user_projects", self.projects),
            Route(
                "GET", f"{item_path}/iam_policies", "identity:list_iam_policies", self.iam_policies
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List users. A domain-scoped caller sees only those in that domain."""
        scope_domain_id = call.identity.domain_id
        call.allow(domain_id=scope_domain_id or None)
        scope: Partial[UserRow] = {"domain_id": scope_domain_id} if scope_domain_id else {}
        statement = select_by_query(
            users.TABLE, call.query, "name", "domain_id", "enabled", **scope
        )
        expiry, by_id = expiry_filter(call.query), dict[str, users.UserWithExpiry]()
        iam_users: dict[str, MemberRow] = {}

        async def read_details(db: Connection, batch: Sequence[UserRow]) -> None:
            by_id.update({row["id"]: row for row in await users.with_expiry(db, [*batch])})
            entities = await rows.filter_in(db, members.TABLE, "id", [row["id"] for row in batch])
            iam_users.update({entity["id"]: entity for entity in entities})

        row_filter = RowFilter(lambda row: expiry(by_id[row["id"]]["expires_us"]), read_details)
        return await stored_collection(
            self._database,
            call,
            "users",
            statement,
            lambda _, row: render(call, by_id[row["id"]], iam_users.get(row["id"])),
            "name",
            row_filter=row_filter,
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a user."""
        attributes = call.body_as(_NewUser)
        domain_id = attributes.get("domain_id") or default_domain_id(call.identity)
        now_us = self._service.now_us()
        row: UserRow = {
            **users.new_row(self._service.new_id(), domain_id, attributes["name"], now_us),
            "enabled": attributes.get("enabled", True),
            "default_project_id": attributes.get("default_project_id"),
            "options": without_nulls(attributes.get("options", {})),
            "extra": extra_attributes(attributes, RESERVED),
        }
        # The policy requires a domain manager to name the domain. An omitted one counts as no
        # domain.
        call.allow(user={"id": row["id"], "domain_id": attributes.get("domain_id")})
        hashed = await self._hash(call, attributes)
        async with self._database.write() as db:
            await domains.get(db, domain_id)
            await users.create(db, row)
            await check_default_project(db, row["default_project_id"])
            expires_us = None if hashed is None else await self._set_password(db, row, hashed)
        return {"user": render(call, {**row, "expires_us": expires_us})}

    async def _hash(self, call: ApiRequest, attributes: _Optional) -> str | None:
        password = attributes.get("password")
        if password is None:
            return None
        password_rules.check_strength(self._service.settings, password)
        source = login_source_of(call.request.peer, call.identity.user_id)
        return await self._service.hasher.hash(password, source)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a user."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            iam_user = await rows.by_id(db, members.TABLE, row["id"])
        call.allow(user=policy_target(row))
        return {"user": render(call, row, iam_user)}

    async def iam_policies(self, call: ApiRequest) -> JsonObject:
        """List the policy documents of an IAM user and its groups. Other users have none."""
        call.allow()
        async with self._database.read() as db:
            row = await users.get(db, call.variables["user_id"])
            iam_user = await rows.by_id(db, members.TABLE, row["id"])
            documents = () if iam_user is None else await policies.get_documents(db, iam_user)
        return {"iam_policies": documents}

    async def _get(self, db: Connection, call: ApiRequest) -> users.UserWithExpiry:
        row = await users.get(db, call.variables["user_id"])
        password = await users.current_password(db, row["id"])
        return {**row, "expires_us": password["expires_us"] if password else None}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a user."""
        attributes = call.body_as(_UserChanges)
        async with self._database.read() as db:
            row = await self._get(db, call)
            call.allow(user=policy_target(row))
            await escalation.check_user(db, call, row)
        hashed = await self._hash(call, attributes)
        async with self._database.write() as db:
            row = await self._get(db, call)
            # Check again, as the user may have gained roles meanwhile.
            await escalation.check_user(db, call, row)
            if "domain_id" in attributes and attributes["domain_id"] != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            changes: Partial[UserRow] = {
                "options": without_nulls({**row["options"], **attributes.get("options", {})}),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            for name in ("name", "enabled", "default_project_id"):
                if name in attributes:
                    changes[name] = attributes[name]
            await check_default_project(db, changes.get("default_project_id"))
            await users.update(db, row, changes, self._service.now_us())
            row = {**row, **changes}
            await invalidate_permissions(db, row["id"], self._service.now_us())
            if hashed is not None:
                row["expires_us"] = await self._set_password(db, row, hashed)
        return {"user": render(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a user."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            call.allow(user=policy_target(row))
            await escalation.check_user(db, call, row)
            await users.delete(db, row, self._service.now_us())

    async def change_password(self, call: ApiRequest) -> None:
        """Change the user's password, authenticated by the old one instead of a token."""
        attributes = call.body_as(_PasswordChange)
        user_id = call.variables["user_id"]
        source = login_source_of(call.request.peer, user_id)
        self._service.hasher.check_capacity(source)
        async with self._database.read() as db:
            row = await rows.by_id(db, users.TABLE, user_id)
            domain = await rows.by_id(db, domains.TABLE, row["domain_id"]) if row else None
        enabled_user = row if row and row["enabled"] and domain and domain["enabled"] else None
        current = await logins.check_password(
            self._service, enabled_user, attributes["original_password"], source, allow_expired=True
        )
        assert row is not None
        call.request.context[ACTOR] = Actor(LOGIN, row["name"], row["id"])
        settings, now_us = self._service.settings, self._service.now_us()
        password_rules.check_changeable(row["options"])
        password_rules.check_age(settings, current, now_us)
        password_rules.check_strength(settings, attributes["password"])
        await self._check_history(source, attributes["password"])
        hashed = await self._service.hasher.hash(attributes["password"], source)
        async with self._database.write() as db:
            newest = await users.current_password(db, user_id)
            if newest is None or newest["id"] != current["id"]:
                # The password changed concurrently, so the verified one is stale.
                raise unauthorized()
            await self._set_password(db, await users.get(db, user_id), hashed, self_service=True)

    async def check_password(self, call: ApiRequest) -> JsonObject:
        """Report whether a given password is the user's current one, without logging in.

        This lets a node test whether its stored copy of a password is still valid. The result is
        "right", "wrong", "expired" or "disabled". The attempt does not count towards a lockout.
        """
        call.allow()
        async with self._database.read() as db:
            row = await users.get(db, call.variables["user_id"])
            stored = await users.current_password(db, row["id"])
        password = call.body_as(_PasswordCheck)["password"]
        source = login_source_of(call.request.peer, call.identity.user_id)
        if stored is None or not await self._service.hasher.verify(
            password, stored["hash"], source
        ):
            return {"password": "wrong"}
        now_us = self._service.now_us()
        if not row["enabled"] or password_rules.is_inactive(self._service.settings, row, now_us):
            return {"password": "disabled"}
        is_expired = password_rules.is_expired(row["options"], stored["expires_us"], now_us)
        return {"password": "expired" if is_expired else "right"}

    async def _set_password(
        self, db: Connection, row: UserRow, hashed: str, *, self_service: bool = False
    ) -> int | None:
        """Store a new password according to the password rules, and return its expiry."""
        settings, now_us = self._service.settings, self._service.now_us()
        expires_us = password_rules.expires_us(
            settings, row["options"], now_us, self_service=self_service
        )
        await users.set_password(
            db,
            row["id"],
            hashed,
            now_us=now_us,
            self_service=self_service,
            expires_us=expires_us,
            history_size=settings.unique_last_password_count,
        )
        return expires_us

    async def _check_history(self, source: LoginSource, password: str) -> None:
        """Raise a 400 Fault if the password was used recently."""
        settings = self._service.settings
        async with self._database.read() as db:
            history = await users.password_history(db, source.name)
        for old in history[: settings.unique_last_password_count]:
            if await self._service.hasher.verify(password, old["hash"], source):
                raise password_rules.password_reuse_error(settings)

    async def revoke(self, call: ApiRequest) -> None:
        """Revoke every token of a user."""
        async with self._database.write() as db:
            row = await users.get(db, call.variables["user_id"])
            call.allow()
            if not call.is_allowed("admin_required"):
                # A delegated caller may not revoke the user's sessions.
                reject_delegated(call.identity)
            await trusts.revoke_for_user(db, row["id"], self._service.now_us())

    async def projects(self, call: ApiRequest) -> JsonObject:
        """List the projects on which a user has a role."""
        filters: dict[str, str | bool] = dict(call.query.exact("name", "domain_id"))
        if "enabled" in call.query:
            filters["enabled"] = call.query.flag("enabled")
        async with self._database.read() as db:
            row = await users.get(db, call.variables["user_id"])
            call.allow(user=policy_target(row))
            project_rows = await tags.with_tags(db, await list_available(db, row["id"], "project"))
        project_rows = [
            project_row
            for project_row in project_rows
            if all(project_row.get(name) == filters[name] for name in filters)
        ]
        return collection(call, "projects", project_rows, project_api.render_tagged, "name")


async def check_default_project(db: Connection, project_id: str | None) -> None:
    """Raise a 400 Fault if the default project ID refers to a domain."""
    if project_id is None:
        return
    row = await rows.by_id(db, projects.TABLE, project_id)
    if row is not None and row["is_domain"]:
        raise bad_request("User's default project ID cannot be a domain ID.")


COMPARATORS: dict[str, Callable[[int, int], bool]] = {
    "lt": operator.lt,
    "lte": operator.le,
    "gt": operator.gt,
    "gte": operator.ge,
    "eq": operator.eq,
    "neq": operator.ne,
}


def expiry_filter(query: Query) -> Callable[[int | None], bool]:
    """Return a predicate for a filter like `password_expires_at=lt:TIME`.

    An example time is `2026-01-31T12:00:00Z`.

    Raises:
        Fault: The filter is malformed (400).
    """
    expression = query.get("password_expires_at")
    if expression is None:
        return lambda _: True
    name, _, text = expression.partition(":")
    compare, threshold_us = COMPARATORS.get(name), parse_time(text)
    if compare is None or threshold_us is None:
        raise bad_request(
            "Expecting password_expires_at as an operator (lt, lte, gt, gte, eq, neq), a "
            "colon and a time."
        )
    return lambda us: us is not None and compare(us, threshold_us)


def policy_target(row: UserRow) -> JsonObject:
    """Return a user's attributes for policy checks."""
    return {"id": row["id"], "name": row["name"], "domain_id": row["domain_id"]}


def without_nulls(options: UserOptions) -> UserOptions:
    """Return the options without null values, which mark removed options."""
    remaining = {name: value for name, value in options.items() if value is not None}
    return cast("UserOptions", remaining)
