"""`/v3/users`."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any

from authd.api import projects as project_api
from authd.api.projects import own_domain
from authd.assignment import escalation
from authd.assignment.available_scopes import reachable
from authd.credential import trusts
from authd.credential.delegation import refuse_any
from authd.identity import password_rules, users
from authd.login import logins
from authd.login.known_addresses import LoginSource, asker_of
from authd.resource import domains, projects, tags
from authd.service import Service
from authd.times import instant_or_none, parsed
from core.api.call import ApiRequest
from core.api.fault import bad_request, unauthorized
from core.api.listing import collection
from core.api.query import Query
from core.api.route import PUBLIC, Route
from core.api.schema import (
    ID,
    NAME,
    Attributes,
    ObjectSchema,
    any_object,
    array,
    boolean,
    nullable,
    text,
)
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

PASSWORD_CHARS_MAX = 4096
OPTIONS = ObjectSchema(
    {
        "ignore_change_password_upon_first_use": nullable(boolean),
        "ignore_password_expiry": nullable(boolean),
        "ignore_lockout_failure_attempts": nullable(boolean),
        "ignore_user_inactivity": nullable(boolean),
        "lock_password": nullable(boolean),
        "multi_factor_auth_enabled": nullable(boolean),
        "multi_factor_auth_rules": nullable(array(array(text(1, 64), least=1, unique=True))),
    },
    more=False,
)
ATTRIBUTES: Attributes = {
    "name": NAME,
    "domain_id": ID,
    "default_project_id": nullable(ID),
    "description": nullable(text()),
    "enabled": boolean,
    "password": nullable(text(0, PASSWORD_CHARS_MAX)),
    "federated": array(any_object),
    "options": OPTIONS,
}
CREATE = ObjectSchema({"user": ObjectSchema(ATTRIBUTES, ["name"])}, ["user"], more=False)
UPDATE = ObjectSchema({"user": ObjectSchema(ATTRIBUTES, least=1)}, ["user"], more=False)
CHECK = ObjectSchema(
    {"user": ObjectSchema({"password": text(0, PASSWORD_CHARS_MAX)}, ["password"], more=False)},
    ["user"],
)
CHANGE = ObjectSchema(
    {
        "user": ObjectSchema(
            {
                "original_password": text(0, PASSWORD_CHARS_MAX),
                "password": text(0, PASSWORD_CHARS_MAX),
            },
            ["original_password", "password"],
        )
    },
    ["user"],
    more=False,
)
COLUMNS = frozenset({"name", "enabled", "default_project_id", "options"})
UNSETTABLE = frozenset({"id", "links", "password", "domain_id", "password_expires_at", "federated"})


def shown(call: ApiRequest, row: Row) -> dict[str, Any]:
    """A user as clients see it; never with anything of a password but its expiry."""
    body = {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "domain_id": row["domain_id"],
        "enabled": row["enabled"],
        "password_expires_at": instant_or_none(row.get("expires_us")),
        "options": row["options"],
        "links": {"self": call.url("v3", "users", row["id"])},
    }
    if row["default_project_id"]:
        body["default_project_id"] = row["default_project_id"]
    return body


class Users:
    """Operations on users."""

    def __init__(self, authority: Service) -> None:
        self._authority = authority
        self._database = authority.database

    def routes(self) -> list[Route]:
        """What is served."""
        one = "/v3/users/{user_id}"
        return [
            Route("GET", "/v3/users", "identity:list_users", self.list),
            Route("POST", "/v3/users", "identity:create_user", self.create, 201, CREATE),
            Route("GET", one, "identity:get_user", self.show),
            Route("PATCH", one, "identity:update_user", self.update, 200, UPDATE),
            Route("DELETE", one, "identity:delete_user", self.delete, 204),
            Route("POST", f"{one}/password", PUBLIC, self.change_password, 204, CHANGE),
            Route(
                "POST",
                f"{one}/password/check",
                "identity:check_password",
                self.check_password,
                200,
                CHECK,
            ),
            Route("DELETE", f"{one}/tokens", "identity:revoke_tokens_for_user", self.revoke, 204),
            Route("GET", f"{one}/projects", "identity:list_user_projects", self.projects),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List users; a domain's reader sees those of their domain."""
        own = call.identity.domain_id
        call.allow(domain_id=own or None)
        wanted: Row = dict(call.query.exact("name", "domain_id"))
        if "enabled" in call.query:
            wanted["enabled"] = call.query.flag("enabled")
        if own:
            wanted["domain_id"] = own
        async with self._database.read() as db:
            found = await rows.filter_by(db, users.TABLE, **wanted)
            found = await users.with_expiry(db, found)
        expiry = expiry_filter(call.query)
        found = [row for row in found if expiry(row["expires_us"])]
        return collection(call, "users", found, shown, "name")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Add a user."""
        given = call.part("user")
        domain_id = given.get("domain_id") or own_domain(call.identity)
        known, extra = rows.split_extra(given, COLUMNS)
        now_us = self._authority.now_us()
        row: Row = {
            "id": self._authority.new_id(),
            "domain_id": domain_id,
            "name": known["name"],
            "enabled": known.get("enabled", True),
            "default_project_id": known.get("default_project_id"),
            "options": without_nulls(known.get("options", {})),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
            "created_us": now_us,
            "active_us": now_us,
            "failed_count": 0,
            "failed_us": 0,
        }
        # by the rule a domain's manager says where: what is left out counts as no domain
        call.allow(user={"id": row["id"], "domain_id": given.get("domain_id")})
        hashed = await self._hash(call, given)
        async with self._database.write() as db:
            await domains.get(db, domain_id)
            await users.create(db, row)
            await check_default_project(db, row["default_project_id"])
            if hashed is not None:
                await self._set_password(db, row, hashed)
        return {"user": shown(call, row)}

    async def _hash(self, call: ApiRequest, given: dict[str, Any]) -> str | None:
        password = given.get("password")
        if password is None:
            return None
        password_rules.check_strength(self._authority.settings, password)
        asker = asker_of(call.request.peer, call.identity.user_id)
        return await self._authority.hasher.hash(password, asker)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a user."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        call.allow(user=policy_target(row))
        return {"user": shown(call, row)}

    async def _get(self, db: Connection, call: ApiRequest) -> Row:
        row = await users.get(db, call.variables["user_id"])
        password = await users.current_password(db, row["id"])
        return {**row, "expires_us": password["expires_us"] if password else None}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Change a user."""
        given = call.part("user")
        known, extra = rows.split_extra(given, COLUMNS)
        async with self._database.read() as db:
            row = await self._get(db, call)
            call.allow(user=policy_target(row))
            await escalation.check_user(db, call, row)
        hashed = await self._hash(call, given)
        async with self._database.write() as db:
            row = await self._get(db, call)
            await escalation.check_user(db, call, row)  # again: somebody may have given them more
            if "domain_id" in given and given["domain_id"] != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            if "options" in known:
                known["options"] = without_nulls({**row["options"], **known["options"]})
            more = {name: extra[name] for name in extra if name not in UNSETTABLE}
            known["extra"] = {**row["extra"], **more}
            await check_default_project(db, known.get("default_project_id"))
            await users.update(db, row, known, self._authority.now_us())
            row |= known
            if hashed is not None:
                await self._set_password(db, row, hashed)
        return {"user": shown(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Remove a user."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            call.allow(user=policy_target(row))
            await escalation.check_user(db, call, row)
            await users.delete(db, row, self._authority.now_us())

    async def change_password(self, call: ApiRequest) -> None:
        """A user's own change of password, with the old one as proof; no token is needed."""
        given = call.part("user")
        user_id = call.variables["user_id"]
        asker = asker_of(call.request.peer, user_id)
        self._authority.hasher.check_room(asker)
        async with self._database.read() as db:
            row = await rows.by_id(db, users.TABLE, user_id)
            domain = await rows.by_id(db, domains.TABLE, row["domain_id"]) if row else None
        usable = row if row and row["enabled"] and domain and domain["enabled"] else None
        current = await logins.check(
            self._authority, usable, given["original_password"], asker, expired_too=True
        )
        assert row is not None
        settings, now_us = self._authority.settings, self._authority.now_us()
        password_rules.check_changeable(row["options"])
        password_rules.check_age(settings, current, now_us)
        password_rules.check_strength(settings, given["password"])
        await self._check_history(asker, given["password"])
        hashed = await self._authority.hasher.hash(given["password"], asker)
        async with self._database.write() as db:
            newest = await users.current_password(db, user_id)
            if newest is None or newest["id"] != current["id"]:
                raise unauthorized()  # somebody was quicker: what was proved counts no more
            await self._set_password(db, await users.get(db, user_id), hashed, self_service=True)

    async def check_password(self, call: ApiRequest) -> dict[str, Any]:
        """Whether a password that a machine of the cloud has kept would log in: "right", "wrong", "expired" or "disabled". Nothing is counted."""
        call.allow()
        async with self._database.read() as db:
            row = await users.get(db, call.variables["user_id"])
            stored = await users.current_password(db, row["id"])
        given = call.part("user")["password"]
        asker = asker_of(call.request.peer, call.identity.user_id)
        if stored is None or not await self._authority.hasher.verify(given, stored["hash"], asker):
            return {"password": "wrong"}
        now_us = self._authority.now_us()
        if not row["enabled"] or password_rules.inactive(self._authority.settings, row, now_us):
            return {"password": "disabled"}
        is_over = password_rules.expired(row["options"], stored["expires_us"], now_us)
        return {"password": "expired" if is_over else "right"}

    async def _set_password(
        self, db: Connection, row: Row, hashed: str, *, self_service: bool = False
    ) -> None:
        """Store a new password by the rules; `row` learns when it expires."""
        settings, now_us = self._authority.settings, self._authority.now_us()
        row["expires_us"] = password_rules.expires_us(
            settings, row["options"], now_us, self_service=self_service
        )
        await users.set_password(
            db,
            row["id"],
            hashed,
            now_us=now_us,
            self_service=self_service,
            expires_us=row["expires_us"],
            kept=settings.unique_last_password_count,
        )

    async def _check_history(self, asker: LoginSource, password: str) -> None:
        """Refuse one of the last passwords. Raises Fault 400."""
        settings = self._authority.settings
        async with self._database.read() as db:
            kept = await users.passwords(db, asker.name)
        for old in kept[: settings.unique_last_password_count]:
            if await self._authority.hasher.verify(password, old["hash"], asker):
                raise password_rules.used_before(settings)

    async def revoke(self, call: ApiRequest) -> None:
        """Revoke every token of a user."""
        async with self._database.write() as db:
            row = await users.get(db, call.variables["user_id"])
            call.allow()
            if not call.may("admin_required"):
                refuse_any(call.identity)  # who acts for a user ends no session of theirs
            await trusts.revoke_of_user(db, row["id"], self._authority.now_us())

    async def projects(self, call: ApiRequest) -> dict[str, Any]:
        """List the projects on which a user has a role."""
        wanted: Row = dict(call.query.exact("name", "domain_id"))
        if "enabled" in call.query:
            wanted["enabled"] = call.query.flag("enabled")
        async with self._database.read() as db:
            row = await users.get(db, call.variables["user_id"])
            call.allow(user=policy_target(row))
            found = await tags.joined(db, await reachable(db, row["id"], "project"))
        found = [one for one in found if all(one[name] == wanted[name] for name in wanted)]
        return collection(call, "projects", found, project_api.shown, "name")


async def check_default_project(db: Connection, project_id: str | None) -> None:
    """Refuse a domain as somebody's default project. Raises Fault 400."""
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
    """The filter `password_expires_at=lt:2026-01-31T12:00:00Z`. Raises Fault 400."""
    given = query.get("password_expires_at")
    if given is None:
        return lambda _: True
    name, _, text = given.partition(":")
    compare, wanted = COMPARATORS.get(name), parsed(text)
    if compare is None or wanted is None:
        raise bad_request(
            "Expecting password_expires_at as an operator (lt, lte, gt, gte, eq, neq), a colon and a time."
        )
    return lambda us: us is not None and compare(us, wanted)


def policy_target(row: Row) -> dict[str, Any]:
    """A user as policy rules see it."""
    return {"id": row["id"], "name": row["name"], "domain_id": row["domain_id"]}


def without_nulls(options: dict[str, Any]) -> dict[str, Any]:
    """Options after a change: null takes one away."""
    return {name: value for name, value in options.items() if value is not None}
