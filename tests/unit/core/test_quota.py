"""Tests of the quota implementation and the quota routes that the services share."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypedDict

import pytest

from core.api.app import App
from core.api.call import ApiRequest
from core.api.route import OWN, Route, RouteTable
from core.auth.identity import Identity
from core.auth.policy import Policy, Rule
from core.errors import OverQuota
from core.http.server import Request
from core.real import RealEnv
from core.service.quota_routes import QuotaRoutes
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.quota import LimitTable, Quota, QuotaRow, check_limits, quota_table
from core.sql.table import Id, define_table, new_metadata
from tests.support.databases import open_database


class NoteRow(TypedDict):
    id: Id
    project_id: str
    user_id: str


class UserQuotaRow(QuotaRow):
    user_id: Id


class ClassRow(TypedDict):
    name: Id
    resource: Id
    hard_limit: int


METADATA = new_metadata()
NOTES = define_table("quota_test_note", METADATA, NoteRow)
QUOTA = Quota(quota_table("quota_test_limit", METADATA), {"notes": 1}, {"notes": NOTES})
USERS = define_table("quota_test_user_limit", METADATA, UserQuotaRow).c
CLASSES = define_table("quota_test_class", METADATA, ClassRow).c
LAYERED = Quota(
    LimitTable(USERS.project_id, USERS.resource, USERS.hard_limit, USERS.user_id),
    {"notes": 1},
    {"notes": NOTES},
    LimitTable(CLASSES.name, CLASSES.resource, CLASSES.hard_limit),
)


def run(directory: Path, scenario: Callable[[Database], Awaitable[None]]) -> None:
    """Run a scenario on a new database that has the test tables."""

    async def main() -> None:
        database = open_database(directory)
        try:
            async with database.write() as db:
                await db.run_sync(METADATA.create_all)
            await scenario(database)
        finally:
            await database.close()

    asyncio.run(main())


async def add_note(db: Connection, quota: Quota, note_id: str, user_id: str = "") -> None:
    await quota.check(db, "demo", {"notes": 1}, user_id)
    await rows.insert(db, NOTES, {"id": note_id, "project_id": "demo", "user_id": user_id})


def test_error_reports_every_exceeded_resource() -> None:
    limits = {"exact": 3, "unlimited": -1, "cores": 4, "ram": 0}
    requested = {"exact": 1, "unlimited": 9, "unknown": 9, "cores": 2, "ram": 1}
    with pytest.raises(OverQuota) as caught:
        check_limits(limits, {"exact": 2, "cores": 3}, requested)
    error = caught.value
    assert (error.resource, error.requested, error.used, error.limit) == ("cores", 2, 3, 4)
    assert [other.resource for other in error.others] == ["ram"]
    with pytest.raises(KeyError, match="cores"):
        check_limits(limits, {}, {"cores": 5}, lambda over: KeyError(over.resource))


def test_class_project_and_user_limits_override_in_order(tmp_path: Path) -> None:
    async def scenario(database: Database) -> None:
        async with database.write() as db:
            await LAYERED.set_class_limits(db, "default", {"notes": 5})
            await LAYERED.set_class_limits(db, "gold", {"notes": 50})
            await LAYERED.set_limits(db, "demo", {"notes": 3})
            await LAYERED.set_limits(db, "demo", {"notes": 1}, "ann")
            assert await LAYERED.get_limits(db, "other") == {"notes": 5}
            assert await LAYERED.get_limits(db, "demo", "bob") == {"notes": 3}
            await add_note(db, LAYERED, "1", "bob")
            await add_note(db, LAYERED, "2", "ann")
            with pytest.raises(OverQuota, match="1 of 1"):
                await add_note(db, LAYERED, "3", "ann")
            assert await LAYERED.count_allowed(db, "demo", {"notes": 1}, 9, "bob") == 1
            await LAYERED.set_limits(db, "demo", {"notes": 0})
            await LAYERED.check(db, "demo", {"notes": 0})  # No increase, although over quota.
            assert await LAYERED.reset(db, "demo")
            assert await LAYERED.get_limits(db, "demo", "ann") == {"notes": 5}
            assert not await LAYERED.reset(db, "demo")

    run(tmp_path, scenario)


def test_administrator_changes_limits_through_the_routes(tmp_path: Path) -> None:
    async def authenticate(request: Request) -> Identity:
        return Identity(user_id="ann", project_id="demo", roles=(request.header("role") or "",))

    async def scenario(database: Database) -> None:
        async def create(call: ApiRequest) -> None:
            async with database.write() as db:
                await add_note(db, QUOTA, call.variables["id"])

        routes = QuotaRoutes(database, QUOTA).routes("/quotas", "show", "update")
        rules = [Rule("show", "project_id:%(project_id)s"), Rule("update", "role:admin")]
        app = App(
            RealEnv(),
            RouteTable([*routes, Route("PUT", "/notes/{id}", OWN, create, 201)]),
            prefix="",
            policy=Policy(rules, tmp_path / "policy.yaml"),
            authenticate=authenticate,
            address="http://cloud",
        )

        async def send(method: str, path: str, role: bytes = b"member", **limits: int) -> Any:
            request = Request(method, path, "", {b"role": role})
            request.body.feed(json.dumps({"quota": limits}).encode())
            request.body.finish()
            response = await app.handle(request)
            return json.loads(response.body) if response.status == 200 else response.status

        assert [await send("PUT", f"/notes/{number}") for number in (1, 2)] == [201, 403]
        assert await send("PUT", "/quotas/demo", notes=-1) == 403
        assert await send("PUT", "/quotas/demo", b"admin", notes=-2) == 400
        assert await send("PUT", "/quotas/demo", b"admin", pages=1) == 400
        assert await send("PUT", "/quotas/demo", b"admin", notes=-1) == {"quota": {"notes": -1}}
        assert await send("PUT", "/notes/2") == 201
        assert await send("DELETE", "/quotas/demo", b"admin") == 204
        assert await send("GET", "/quotas/demo") == {"quota": {"notes": 1}, "usage": {"notes": 2}}
        assert await send("GET", "/quotas/other") == 403

    run(tmp_path, scenario)
