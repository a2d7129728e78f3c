"""The routes for an instance's databases, users, grants and root user.

The lists combine the rows with the agent's last report, so they include objects created in SQL.
A report may be incomplete or outdated, so its grants are never stored.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Container, Sequence
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Literal

from core.api.app import decode_body
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.api.validation import validate, wrapped
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from ringstack.services.database import datastores, tables
from ringstack.services.database.api import bodies
from ringstack.services.database.api.bodies import (
    ACCOUNTS_MAX,
    GRANTS_MAX,
    DatabaseList,
    GrantList,
    UserChanges,
    UserList,
)
from ringstack.services.database.api.common import (
    authorized,
    list_by_name,
    rejecting,
    wait_for_agents,
)
from ringstack.services.database.datastores import DATASTORES
from ringstack.services.database.lifecycle import operations, records
from ringstack.services.database.lifecycle.health import observed_state
from ringstack.services.database.service import Service
from ringstack.services.database.tables import DatabaseRow, InstanceRow, UserRow
from ringstack.services.managed_guests.agent.database_state import ANY_HOST, ROOT_USER, Tombstone


def database_rows(engine: str, entries: Sequence[bodies.DatabaseBody]) -> list[DatabaseRow]:
    """Return validated rows without an instance ID, or raise Fault 400."""
    result: dict[str, DatabaseRow] = {}
    for entry in entries:
        name, options = entry["name"], (entry.get("character_set"), entry.get("collate"))
        with rejecting():
            datastores.check_database_name(DATASTORES[engine], name)
            charset, collate = "", ""
            if any(options):
                charset, collate = datastores.check_collation(
                    DATASTORES[engine], options[0] or "", options[1] or ""
                )
        if name in result:
            raise bad_request(f"Two or more databases share the name {name}.")
        result[name] = {
            "instance_id": "",
            "name": name,
            "character_set": charset,
            "collate": collate,
        }
    return list(result.values())


def _grants(
    engine: str, entries: Sequence[bodies.GrantBody], existing: Container[str] | None
) -> list[str]:
    names = sorted({entry["name"] for entry in entries})
    for name in names:
        with rejecting():
            datastores.check_database_name(DATASTORES[engine], name)
        # MariaDB accepts a grant on a database that is created later.
        if engine == "postgresql" and existing is not None and name not in existing:
            raise bad_request(f"Database {name} cannot be found on the instance.")
    return names


def _sealed(service: Service, project_id: str, password: str) -> str:
    with rejecting():
        datastores.check_password(password)
    return service.seal(project_id, password)


def user_rows(
    service: Service,
    project_id: str,
    engine: str,
    entries: Sequence[bodies.UserBody],
    databases: Container[str] | None,
) -> list[UserRow]:
    """Return validated rows without an instance ID, or raise Fault 400.

    `databases` holds the names of the instance's databases, or is None if they are not known.
    """
    result: dict[str, UserRow] = {}
    for entry in entries:
        name, host = entry["name"], entry.get("host") or ANY_HOST
        with rejecting():
            datastores.check_user(DATASTORES[engine], name, host)
        if name in result:
            raise bad_request(f"Two or more users share the name {name}.")
        result[name] = {
            "instance_id": "",
            "name": name,
            "host": host,
            "password": _sealed(service, project_id, entry["password"]),
            "databases": _grants(engine, entry.get("databases") or (), databases),
            "grant_ids": {},
        }
    return list(result.values())


@dataclass
class _Catalog:
    """An instance's databases and users by name, and the deletions of the current request."""

    row: InstanceRow
    databases: dict[str, DatabaseRow] = field(default_factory=dict)
    users: dict[str, UserRow] = field(default_factory=dict)
    reported_grants: dict[str, set[str]] = field(default_factory=dict)  # By user name.
    tombstones: list[Tombstone] = field(default_factory=list)

    def user(self, reference: str) -> UserRow:
        """Return the user for `name` or `name@host`, or raise Fault 404."""
        for user in self.users.values():
            if reference in {user["name"], f"{user['name']}@{user['host']}"}:
                return user
        raise Fault(404, f"User {reference[:80]} cannot be found on the instance.")

    def grants(self, user: UserRow) -> list[str]:
        """Return the databases that the API or SQL has granted to a user."""
        return sorted({*user["databases"], *self.reported_grants.get(user["name"], ())})

    def user_view(self, user: UserRow) -> JsonObject:
        """Return the representation of a user."""
        databases = [{"name": name} for name in self.grants(user)]
        return {"name": user["name"], "host": user["host"], "databases": databases}

    def grant(self, user: UserRow, entries: Sequence[bodies.GrantBody], grant_id: str) -> None:
        """Add or repeat grants of a user, or raise Fault 400 or 413."""
        names = _grants(self.row["engine"], entries, self.databases)
        user["databases"] = sorted({*user["databases"], *names})
        ids = user["grant_ids"] | dict.fromkeys(names, grant_id)
        user["grant_ids"] = {name: ids[name] for name in user["databases"] if name in ids}
        if len(user["databases"]) > ACCOUNTS_MAX:
            raise Fault(413, f"A user can have access to at most {ACCOUNTS_MAX} databases.")


class Accounts(Component[Service]):
    """Databases and users. A change responds once the engine has applied it, or after a limit."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        user, changes = "users/{user}", wrapped("user", UserChanges)
        table = (
            ("GET", "databases", "database:index", self._databases, 200, None),
            ("POST", "databases", "database:create", self._create_databases, 202, DatabaseList),
            ("DELETE", "databases/{name}", "database:delete", self._delete_database, 202, None),
            ("GET", "users", "user:index", self._users, 200, None),
            ("POST", "users", "user:create", self._create_users, 202, UserList),
            ("PUT", "users", "user:update_all", self._change_passwords, 202, UserList),
            ("GET", user, "user:show", self._user, 200, None),
            ("PUT", user, "user:update", self._update_user, 202, changes),
            ("DELETE", user, "user:delete", self._delete_user, 202, None),
            ("GET", f"{user}/databases", "user_access:index", self._access, 200, None),
            ("PUT", f"{user}/databases", "user_access:update", self._grant, 202, GrantList),
            ("DELETE", f"{user}/databases/{{name}}", "user_access:delete", self._revoke, 202, None),
            ("GET", "root", "root:index", self._root, 200, None),
            ("POST", "root", "root:create", self._enable_root, 200, None),
            ("DELETE", "root", "root:delete", self._disable_root, 204, None),
        )
        return [
            Route(method, f"/instances/{{id}}/{path}", f"instance:extension:{rule}", run, ok, body)
            for method, path, rule, run, ok, body in table
        ]

    async def _load(self, db: Connection, call: ApiRequest) -> _Catalog:
        row = await authorized(db, call, tables.instance)
        catalog, datastore, instance_id = _Catalog(row), DATASTORES[row["engine"]], row["id"]
        observed = observed_state(
            (await self._service.guests.get(db, [instance_id])).get(row["id"])
        )
        deleted = {(tombstone["kind"], tombstone["name"]) for tombstone in row["tombstones"]}
        revoked = {(t["name"], t["database"]) for t in row["tombstones"] if t["kind"] == "grant"}
        # The API cannot manage a reported object whose name it would reject, so it omits that.
        for name in observed.get("databases", ()):
            with suppress(Fault):
                if ("database", name) not in deleted:
                    (catalog.databases[name],) = database_rows(row["engine"], [{"name": name}])
        for entry in await rows.filter_by(db, tables.database, instance_id=instance_id):
            catalog.databases[entry["name"]] = entry
        for reported in observed.get("users", ()):
            name, host = reported["name"], reported["host"]
            with suppress(ValueError):
                datastores.check_user(datastore, name, host)
                if ("user", name) not in deleted:
                    catalog.users[name] = {
                        "instance_id": instance_id,
                        "name": name,
                        "host": host,
                        "password": "",
                        "databases": [],
                        "grant_ids": {},
                    }
                    catalog.reported_grants[name] = {
                        database
                        for database in catalog.databases.keys() & reported["databases"]
                        if (name, database) not in revoked and ("database", database) not in deleted
                    }
        for user in await rows.filter_by(db, tables.user, instance_id=instance_id):
            catalog.users[user["name"]] = user
        return catalog

    async def _read(self, call: ApiRequest) -> _Catalog:
        async with self._database.read() as db:
            return await self._load(db, call)

    @asynccontextmanager
    async def _editing(self, call: ApiRequest) -> AsyncIterator[_Catalog]:
        """Yield the catalog, store its changes, and wait for the agent."""
        async with self._database.shared_transaction() as db:
            old = await self._load(db, call)
            operations.check_ready(old.row, "BACKUP")
            new, instance_id = deepcopy(old), old.row["id"]
            yield new
            await _store(db, tables.database, instance_id, old.databases, new.databases)
            await _store(db, tables.user, instance_id, old.users, new.users)
            await check_limits(db, new.row)
            if (password := new.row["root_password"]) != old.row["root_password"]:
                await rows.update(
                    db,
                    tables.instance,
                    instance_id,
                    {"root_password": password, "was_root_enabled": True},
                )
            await operations.catalog_changed(db, self._service, new.row, new.tombstones)
        await wait_for_agents(self._service, call, [instance_id])

    def _tombstone(
        self, kind: Literal["database", "user", "grant"], name: str, host: str = ANY_HOST
    ) -> Tombstone:
        entry_id = self._service.new_id()
        return Tombstone(
            id=entry_id, kind=kind, name=name, host=host, new_name="", new_host="", database=""
        )

    async def _databases(self, call: ApiRequest) -> JsonObject:
        views = [{"name": name} for name in (await self._read(call)).databases]
        return list_by_name(call, "databases", views)

    async def _create_databases(self, call: ApiRequest) -> None:
        async with self._editing(call) as catalog:
            for entry in database_rows(
                catalog.row["engine"], call.body_as(DatabaseList)["databases"]
            ):
                if entry["name"] in catalog.databases:
                    raise bad_request(f'A database with the name "{entry["name"]}" already exists.')
                catalog.databases[entry["name"]] = entry

    async def _delete_database(self, call: ApiRequest) -> None:
        name = call.variables["name"]
        async with self._editing(call) as catalog:
            if catalog.databases.pop(name, None) is None:
                raise Fault(404, f"Database {name[:80]} cannot be found on the instance.")
            catalog.tombstones.append(self._tombstone("database", name))
            for user in catalog.users.values():
                user["databases"] = [other for other in user["databases"] if other != name]

    async def _users(self, call: ApiRequest) -> JsonObject:
        catalog = await self._read(call)
        return list_by_name(call, "users", list(map(catalog.user_view, catalog.users.values())))

    async def _user(self, call: ApiRequest) -> JsonObject:
        catalog = await self._read(call)
        return {"user": catalog.user_view(catalog.user(call.variables["user"]))}

    async def _access(self, call: ApiRequest) -> JsonObject:
        return {"databases": (await self._user(call))["user"]["databases"]}

    async def _create_users(self, call: ApiRequest) -> None:
        entries = call.body_as(UserList)["users"]
        async with self._editing(call) as catalog:
            project_id, engine = catalog.row["project_id"], catalog.row["engine"]
            for user in user_rows(self._service, project_id, engine, entries, catalog.databases):
                _add_user(catalog, user)

    async def _change_passwords(self, call: ApiRequest) -> None:
        async with self._editing(call) as catalog:
            for entry in call.body_as(UserList)["users"]:
                host = entry.get("host")
                user = catalog.user(f"{entry['name']}@{host}" if host else entry["name"])
                project_id = catalog.row["project_id"]
                user["password"] = _sealed(self._service, project_id, entry["password"])
                catalog.grant(user, entry.get("databases") or (), self._service.new_id())

    async def _update_user(self, call: ApiRequest) -> None:
        changes = call.body_as(UserChanges)
        async with self._editing(call) as catalog:
            user, project_id = catalog.user(call.variables["user"]), catalog.row["project_id"]
            if "password" in changes:
                user["password"] = _sealed(self._service, project_id, changes["password"])
            name, host = changes.get("name", user["name"]), changes.get("host") or user["host"]
            if (name, host) != (user["name"], user["host"]):
                with rejecting():
                    datastores.check_user(DATASTORES[catalog.row["engine"]], name, host)
                renaming = self._tombstone("user", user["name"], user["host"])
                catalog.tombstones.append({**renaming, "new_name": name, "new_host": host})
                del catalog.users[user["name"]]
                _add_user(catalog, {**user, "name": name, "host": host})

    async def _delete_user(self, call: ApiRequest) -> None:
        async with self._editing(call) as catalog:
            user = catalog.users.pop(catalog.user(call.variables["user"])["name"])
            catalog.tombstones.append(self._tombstone("user", user["name"], user["host"]))

    async def _grant(self, call: ApiRequest) -> None:
        entries = call.body_as(GrantList)["databases"]
        async with self._editing(call) as catalog:
            catalog.grant(catalog.user(call.variables["user"]), entries, self._service.new_id())

    async def _revoke(self, call: ApiRequest) -> None:
        name = call.variables["name"]
        async with self._editing(call) as catalog:
            user = catalog.user(call.variables["user"])
            if name not in catalog.grants(user):
                raise Fault(404, f"Database {name[:80]} cannot be found on the instance.")
            user["databases"] = [other for other in user["databases"] if other != name]
            revocation = self._tombstone("grant", user["name"], user["host"])
            catalog.tombstones.append({**revocation, "database": name})

    async def _root(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await authorized(db, call, tables.instance)
        return {"rootEnabled": bool(row["root_password"])}

    async def _enable_root(self, call: ApiRequest) -> JsonObject:
        # python-troveclient sends no body, and Gophercloud may send `null`.
        body = decode_body(call.request, call.raw) if call.raw not in {b"", b"null"} else {}
        password = validate(body, bodies.RootBody).get("password")
        password = password or self._service.env.random_bytes(18).hex()
        async with self._editing(call) as catalog:
            row = catalog.row
            row["root_password"] = _sealed(self._service, row["project_id"], password)
        return {"user": {"name": ROOT_USER, "password": password}}

    async def _disable_root(self, call: ApiRequest) -> None:
        async with self._editing(call) as catalog:
            if not catalog.row["was_root_enabled"]:
                raise Fault(404, "Root user has never been enabled on this instance.")
            catalog.row["root_password"] = ""


def _add_user(catalog: _Catalog, user: UserRow) -> None:
    if user["name"] in catalog.users:
        raise bad_request(f'A user with the name "{user["name"]}" already exists.')
    catalog.users[user["name"]] = user


async def _store(
    db: Connection, table: Table[Any], instance_id: str, old: dict[str, Any], new: dict[str, Any]
) -> None:
    of_instance = table.c.instance_id == instance_id
    for name in sorted(old.keys() | new.keys()):
        if old.get(name) != new.get(name):
            await rows.delete(db, table, of_instance, table.c.name == name)
            if name in new:
                await rows.insert(db, table, {**new[name], "instance_id": instance_id})


async def check_limits(db: Connection, row: InstanceRow) -> None:
    """Raise Fault 413 if an instance has too many users, databases or grants.

    The limits also bound the instance's history, which has a copy of these rows for each change.
    """
    catalog = await records.read_catalog(db, row)
    if max(len(catalog["users"]), len(catalog["databases"])) > ACCOUNTS_MAX:
        raise Fault(413, f"An instance can have at most {ACCOUNTS_MAX} users and databases each.")
    if sum(len(user["databases"]) for user in catalog["users"]) > GRANTS_MAX:
        raise Fault(413, f"The users of an instance can have at most {GRANTS_MAX} grants in total.")
