"""Project quotas: default limits, stored overrides, usage and the check. -1 means unlimited.

Usage is counted from rows, so it cannot drift. Call `Quota.check` in the write transaction that
consumes the quota: writers are serialized, so two requests cannot both take the last unit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, TypedDict

import sqlalchemy as sa

from core.errors import OverQuota
from core.sql import rows
from core.sql.connection import Connection
from core.sql.table import Id, Table, define_table

UNLIMITED = -1
DEFAULT_CLASS = "default"  # The quota class whose limits apply to every project.

Amounts = Mapping[str, int]  # By resource name.
Translate = Callable[[OverQuota], Exception]


class QuotaRow(TypedDict):
    """A project's limit for one resource."""

    project_id: Id
    resource: Id
    hard_limit: int


class LimitTable(NamedTuple):
    """The columns of a table of limits.

    Attributes:
        owner: The project ID, or the name of a quota class.
        resource: None if the service has only one resource.
        user: The column for per-user limits, which is empty for the whole project.
    """

    owner: sa.Column[str]
    resource: sa.Column[str] | None
    limit: sa.Column[int]
    user: sa.Column[str] | None = None

    def key(self, owner: str, user_id: str = "") -> dict[str, str]:
        """Return the column values that select the limits of an owner or of one of its users."""
        assert self.user is not None or not user_id, "the table has no per-user limits"
        return {self.owner.name: owner} | ({} if self.user is None else {self.user.name: user_id})


def quota_table(name: str, metadata: sa.MetaData) -> LimitTable:
    """Define the table for the limits of a service's projects."""
    table = define_table(name, metadata, QuotaRow)
    return LimitTable(table.c.project_id, table.c.resource, table.c.hard_limit)


def check_limits(
    limits: Amounts, used: Amounts, requested: Amounts, translate: Translate | None = None
) -> None:
    """Check requested amounts against limits. A resource without a limit is unlimited.

    Raises:
        OverQuota: Usage plus a requested amount exceeds a limit. If `translate` is given, its
            result for that error is raised instead.
    """
    exceeded = [
        OverQuota(name, amount, used.get(name, 0), limits[name])
        for name, amount in requested.items()
        if 0 <= limits.get(name, UNLIMITED) < used.get(name, 0) + amount
    ]
    if exceeded:
        error, *error.others = exceeded
        raise translate(error) if translate else error


@dataclass(frozen=True)
class Quota:
    """The quotas of one service.

    Each source of limits overrides the one before it: `defaults`, the default class, the project,
    the user.

    Attributes:
        table: The overrides of projects and users.
        defaults: The built-in limits, or a function that queries them.
        usage: For each resource, the table whose rows count by `project_id`. Alternatively, a
            function of the connection, project ID and user ID that returns the usage.
        classes: The limits of quota classes.
        translate: Converts `OverQuota` to the error of an upstream API.
    """

    table: LimitTable
    defaults: Amounts | Callable[[Connection], Awaitable[Amounts]]
    usage: Mapping[str, sa.Table] | Callable[[Connection, str, str], Awaitable[Amounts]]
    classes: LimitTable | None = None
    translate: Translate | None = None

    async def get_defaults(self, db: Connection, class_name: str = DEFAULT_CLASS) -> dict[str, int]:
        """Return the limits of a quota class, by default those of projects without overrides."""
        limits = dict(await self.defaults(db) if callable(self.defaults) else self.defaults)
        if self.classes is not None:
            limits |= await self._read(db, self.classes, class_name)
        return limits

    async def get_limits(
        self, db: Connection, project_id: str, user_id: str = ""
    ) -> dict[str, int]:
        """Return the effective limits of a project, or of a user within it."""
        limits = await self.get_defaults(db)
        for scope in dict.fromkeys(("", user_id)):
            limits |= await self._read(db, self.table, project_id, scope)
        return limits

    async def set_limits(
        self, db: Connection, project_id: str, limits: Amounts, user_id: str = ""
    ) -> None:
        """Override some limits of a project, or of a user within it."""
        await _write(db, self.table, self.table.key(project_id, user_id), limits)

    async def set_class_limits(self, db: Connection, class_name: str, limits: Amounts) -> None:
        """Override some limits of a quota class."""
        assert self.classes is not None, "the service has no quota classes"
        await _write(db, self.classes, self.classes.key(class_name), limits)

    async def reset(self, db: Connection, project_id: str, user_id: str = "") -> bool:
        """Delete the overrides of a user, or of a project and its users; True if any existed."""
        owner = self.table.owner
        key = self.table.key(project_id, user_id) if user_id else {owner.name: project_id}
        return await rows.delete(db, owner.table, *_matching(owner.table, key)) > 0

    async def get_usage(
        self, db: Connection, project_id: str, user_id: str = "", names: Collection[str] = ()
    ) -> Amounts:
        """Return the usage of a project or user, for at least `names`, by default all resources."""
        if callable(self.usage):
            return await self.usage(db, project_id, user_id)
        key = {"project_id": project_id} | ({"user_id": user_id} if user_id else {})
        return {
            name: await rows.count(db, table, *_matching(table, key))
            for name, table in self.usage.items()
            if not names or name in names
        }

    async def check(
        self, db: Connection, project_id: str, requested: Amounts, user_id: str = ""
    ) -> None:
        """Raise like `check_limits` if increases exceed the project's limits, or the user's.

        An amount of zero or less always passes, even if the project is over its quota.
        """
        increases = {name: amount for name, amount in requested.items() if amount > 0}
        for scope, limits in await self._limits_by_scope(db, project_id, user_id):
            if limited := [name for name in increases if limits.get(name, UNLIMITED) >= 0]:
                used = await self.get_usage(db, project_id, scope, limited)
                check_limits(limits, used, increases, self.translate)

    async def check_amount(
        self, db: Connection, project_id: str, resource: str, requested: int, used: int = 0
    ) -> None:
        """Check a limit whose usage is not counted per project, such as the size of one volume."""
        limits = await self.get_limits(db, project_id)
        check_limits(limits, {resource: used}, {resource: requested}, self.translate)

    async def count_allowed(
        self, db: Connection, project_id: str, per_item: Amounts, count: int, user_id: str = ""
    ) -> int:
        """Return how many items, from 0 to `count`, fit the limits if each uses `per_item`."""
        for scope, limits in await self._limits_by_scope(db, project_id, user_id):
            used = await self.get_usage(db, project_id, scope, per_item)
            for name, amount in per_item.items():
                if limits[name] >= 0 and amount > 0:
                    count = min(count, (limits[name] - used[name]) // amount)
        return max(count, 0)

    async def _limits_by_scope(
        self, db: Connection, project_id: str, user_id: str
    ) -> list[tuple[str, Amounts]]:
        """Return `("", project limits)`, and `(user_id, user limits)` if the user has overrides."""
        limits = await self.get_limits(db, project_id)
        if user_id and (overrides := await self._read(db, self.table, project_id, user_id)):
            return [("", limits), (user_id, limits | overrides)]
        return [("", limits)]

    async def _read(
        self, db: Connection, table: LimitTable, owner: str, user_id: str = ""
    ) -> dict[str, int]:
        sql_table: Table[Any] = table.owner.table
        limit_rows = await rows.filter_by(db, sql_table, **table.key(owner, user_id))
        if table.resource is not None:
            return {row[table.resource.name]: row[table.limit.name] for row in limit_rows}
        names = await self.get_defaults(db)
        return {name: row[table.limit.name] for name in names for row in limit_rows}


async def _write(db: Connection, table: LimitTable, key: dict[str, str], limits: Amounts) -> None:
    sql_table = table.owner.table
    for resource, limit in limits.items():
        row_key = key if table.resource is None else key | {table.resource.name: resource}
        await rows.delete(db, sql_table, *_matching(sql_table, row_key))
        await db.execute(sa.insert(sql_table), {**row_key, table.limit.name: limit})


def _matching(table: sa.Table, key: Mapping[str, str]) -> list[rows.Condition]:
    return [table.c[name] == value for name, value in key.items()]
