"""Tests of password rules and lockout over HTTP, with a simulated clock."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from authd.identity import users
from core.auth.service_token import MACHINE_ID, ServiceIdentity, on_behalf
from core.settings.identity import IdentitySettings
from tests.support.services.identity_harness import (
    ADMIN_PROJECT,
    ANY_PASSWORD,
    IdentityHarness,
    Reply,
)

DAY_S = 86_400
HarnessFactory = Callable[..., IdentityHarness]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[HarnessFactory]:
    """Yield a factory for an identity harness with custom settings."""
    harnesses: list[IdentityHarness] = []

    def build(**chosen: Any) -> IdentityHarness:
        chosen.setdefault("password_regex", ANY_PASSWORD)
        harnesses.append(IdentityHarness(tmp_path, settings=IdentitySettings(**chosen)))
        return harnesses[0]

    yield build
    for harness in harnesses:
        harness.close()


def change_password(harness: IdentityHarness, user: dict[str, Any], old: str, new: str) -> Reply:
    """Change a password through the user's self-service API."""
    body = {"user": {"original_password": old, "password": new}}
    return harness.call("POST", f"/v3/users/{user['id']}/password", body)


def status_and_body(reply: Reply) -> tuple[int, bytes]:
    """Return the parts of a response that an untrusted client can observe."""
    return reply.status, reply.raw


def test_user_changes_own_password(make: HarnessFactory) -> None:
    """The change needs the old password, and invalidates it and existing tokens."""
    harness = make()
    user = harness.create("user", name="u", password="first")
    token = harness.login("u", "first").headers["x-subject-token"]
    assert change_password(harness, user, "wrong", "second").status == 401
    assert change_password(harness, user, "first", "second").status == 204
    assert harness.login("u", "first").status == 401
    assert harness.login("u", "second").status == 201
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 401
    unknown_user = {"id": "none"}
    assert status_and_body(change_password(harness, unknown_user, "a", "b")) == status_and_body(
        change_password(harness, user, "a", "b")
    )


def test_revocation_also_ends_logins_in_progress(make: HarnessFactory) -> None:
    """Password hashing is slow, so the user can be disabled during a login."""
    harness = make()
    user = harness.create("user", name="u", password="first")
    admin = harness.token("admin")
    for enabled in (True, False):  # The queued requests run in reverse order.
        change = {"user": {"enabled": enabled}}
        work = harness.acall("PATCH", f"/v3/users/{user['id']}", change, token=admin)
        harness.env.meanwhile.append(work)
    token = harness.login("u", "first").headers["x-subject-token"]
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 401
    token = harness.login("u", "first").headers["x-subject-token"]
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 200


def test_only_one_concurrent_password_change_succeeds(make: HarnessFactory) -> None:
    """The slower request's old password is no longer valid when it commits."""
    harness = make()
    user = harness.create("user", name="u", password="first")

    async def both() -> list[Reply]:
        path = f"/v3/users/{user['id']}/password"
        bodies = [{"original_password": "first", "password": new} for new in ("one", "other")]
        return await asyncio.gather(
            *(harness.acall("POST", path, {"user": user_body}) for user_body in bodies)
        )

    statuses = [reply.status for reply in harness.run(both())]
    assert sorted(statuses) == [204, 401]
    assert [harness.login("u", new).status for new in ("one", "other")] == [
        201 if status == 204 else 401 for status in statuses
    ]


def test_only_admin_can_change_locked_password(make: HarnessFactory) -> None:
    harness = make()
    user = harness.create("user", name="u", password="first", options={"lock_password": True})
    assert change_password(harness, user, "first", "second").status == 400
    path = f"/v3/users/{user['id']}"
    assert harness.admin("PATCH", path, {"user": {"password": "second"}}).status == 200
    assert harness.login("u", "second").status == 201


def test_lockout_is_indistinguishable_from_wrong_password(make: HarnessFactory) -> None:
    """Unknown users, wrong passwords and lockouts all get the same response.

    A lockout expires, or an administrator can lift it.
    """
    harness = make(lockout_failure_attempts=2, lockout_duration_s=60)
    user = harness.create("user", name="u", password="right")
    wrong = status_and_body(harness.login("u", "wrong"))
    assert harness.login("u", "right").status == 201
    for _ in range(2):
        assert status_and_body(harness.login("u", "wrong")) == wrong
    assert (
        status_and_body(harness.login("u", "right"))
        == wrong
        == status_and_body(harness.login("nobody", "x"))
    )
    assert change_password(harness, user, "right", "new").status == 401
    harness.env.advance(61)
    assert harness.login("u", "wrong").status == 401
    assert harness.login("u", "right").status == 201
    for _ in range(2):
        harness.login("u", "wrong")
    assert harness.login("u", "right").status == 401
    path = f"/v3/users/{user['id']}"
    assert harness.admin("PATCH", path, {"user": {"enabled": True}}).status == 200
    assert harness.login("u", "right").status == 201
    exempt = {"options": {"ignore_lockout_failure_attempts": True}}
    assert harness.admin("PATCH", path, {"user": exempt}).status == 200
    for _ in range(3):
        harness.login("u", "wrong")
    assert harness.login("u", "right").status == 201


def test_expired_password_can_only_be_changed(make: HarnessFactory) -> None:
    """Expiry is reported only to a client that supplies the correct password."""
    harness = make(password_expires_days=10)
    user = harness.create("user", name="u", password="first")
    assert user["password_expires_at"] is not None
    other = harness.create("user", name="v", password="p", options={"ignore_password_expiry": True})
    assert other["password_expires_at"] is None
    day = user["password_expires_at"]
    listed = harness.admin("GET", f"/v3/users?password_expires_at=lte:{day}").body["users"]
    assert user["id"] in {listed_user["id"] for listed_user in listed}
    assert harness.admin("GET", "/v3/users?password_expires_at=soon").status == 400
    harness.env.advance(11 * DAY_S)
    rejected = harness.login("u", "first")
    assert rejected.status == 401
    assert "expired" in rejected.body["error"]["message"]
    assert "expired" not in harness.login("u", "wrong").body["error"]["message"]
    assert harness.login("v", "p").status == 201
    assert change_password(harness, user, "first", "second").status == 204
    assert harness.login("u", "second").status == 201


def test_password_must_be_changed_on_first_use(make: HarnessFactory) -> None:
    """A password set by an administrator expires immediately, unless exempted."""
    harness = make(change_password_upon_first_use=True)
    user = harness.create("user", name="u", password="given")
    assert harness.login("u", "given").status == 401
    assert change_password(harness, user, "given", "chosen").status == 204
    assert harness.login("u", "chosen").status == 201
    exempt = {"ignore_change_password_upon_first_use": True}
    harness.create("user", name="v", password="given", options=exempt)
    assert harness.login("v", "given").status == 201


def test_recent_passwords_cannot_be_reused(make: HarnessFactory) -> None:
    """The last two passwords are rejected, but older ones are accepted."""
    harness = make(unique_last_password_count=2)
    user = harness.create("user", name="u", password="one")
    assert change_password(harness, user, "one", "one").status == 400
    assert change_password(harness, user, "one", "two").status == 204
    assert change_password(harness, user, "two", "one").status == 400
    assert change_password(harness, user, "two", "three").status == 204
    assert change_password(harness, user, "three", "one").status == 204


def test_password_cannot_change_before_minimum_age(make: HarnessFactory) -> None:
    """The minimum age does not apply to a password set by an administrator."""
    harness = make(minimum_password_age_days=2)
    user = harness.create("user", name="u", password="one")
    assert change_password(harness, user, "one", "two").status == 204
    assert change_password(harness, user, "two", "three").status == 400
    harness.env.advance(2 * DAY_S + 1)
    assert change_password(harness, user, "two", "three").status == 204


def test_default_rule_applies_only_to_new_passwords(make: HarnessFactory) -> None:
    harness = make(password_regex="")
    rejected = harness.admin("POST", "/v3/users", {"user": {"name": "u", "password": "a"}})
    assert rejected.status == 400
    assert "at least 8 characters" in rejected.body["error"]["message"]
    user = harness.create("user", name="u", password="12345678")
    path = f"/v3/users/{user['id']}"
    assert harness.admin("PATCH", path, {"user": {"password": "1234567"}}).status == 400
    assert change_password(harness, user, "12345678", "1234567").status == 400
    rules = harness.demo("GET", "/v3/domains/default/config/security_compliance").body["config"]
    assert "8" in rules["security_compliance"]["password_regex"]

    async def set_password_of_older_release() -> None:
        hashed, now_us = (
            await harness.authority.hasher.hash_now("a"),
            harness.authority.now_us() + 1,
        )
        async with harness.authority.database.write() as db:
            await users.set_password(db, user["id"], hashed, now_us=now_us, self_service=False)

    harness.run(set_password_of_older_release())
    assert harness.login("u", "a").status == 201


def test_weak_passwords_are_rejected_on_create_reset_and_change(make: HarnessFactory) -> None:
    """The error includes the configured description of the rule."""
    harness = make(
        password_regex=r"^(?=.*\d).{7,}$", password_regex_description="seven with a digit"
    )
    body = {"user": {"name": "u", "password": "short"}}
    rejected = harness.admin("POST", "/v3/users", body)
    assert rejected.status == 400
    assert "seven with a digit" in rejected.body["error"]["message"]
    user = harness.create("user", name="u", password="longer7")
    path = f"/v3/users/{user['id']}"
    assert harness.admin("PATCH", path, {"user": {"password": "weak"}}).status == 400
    assert change_password(harness, user, "longer7", "weak").status == 400


def test_inactive_users_are_disabled(make: HarnessFactory) -> None:
    """A login resets the inactivity period, and re-enabling restores access."""
    harness = make(disable_user_account_days_inactive=30)
    user = harness.create("user", name="u", password="p")
    harness.env.advance(20 * DAY_S)
    assert harness.login("u", "p").status == 201
    harness.env.advance(20 * DAY_S)
    assert harness.login("u", "p").status == 201
    harness.env.advance(31 * DAY_S)
    assert harness.login("u", "p").status == 401
    admin = IdentityHarness.login(harness, "admin", "admin-secret")
    assert admin.status == 401
    enable_body = {"user": {"enabled": True}}

    async def enable() -> None:
        from authd.identity import users

        async with harness.database.write() as db:
            row = await users.get(db, user["id"])
            await users.update(db, row, enable_body["user"], harness.authority.now_us())

    harness.run(enable())
    assert harness.login("u", "p").status == 201


def test_all_tokens_of_a_user_can_be_revoked(make: HarnessFactory) -> None:
    """Another ordinary user may not revoke them."""
    harness = make()
    user = harness.create("user", name="u", password="p")
    token = harness.login("u", "p").headers["x-subject-token"]
    path = f"/v3/users/{user['id']}/tokens"
    assert harness.demo("DELETE", path).status == 403
    assert harness.call("DELETE", path, token=token).status == 204
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 401


def test_user_lists_only_own_projects(make: HarnessFactory) -> None:
    harness = make()
    demo = harness.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    admin = harness.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    demo_projects = harness.demo("GET", f"/v3/users/{demo}/projects").body["projects"]
    assert [project["name"] for project in demo_projects] == ["demo"]
    assert harness.demo("GET", f"/v3/users/{admin}/projects").status == 403
    filtered = harness.admin("GET", f"/v3/users/{admin}/projects?name=admin").body["projects"]
    assert len(filtered) == 1


def test_domain_cannot_be_default_project(make: HarnessFactory) -> None:
    harness = make()
    body = {"user": {"name": "u", "default_project_id": "default"}}
    assert harness.admin("POST", "/v3/users", body).status == 400
    user = harness.create("user", name="u")
    body = {"user": {"default_project_id": "default"}}
    assert harness.admin("PATCH", f"/v3/users/{user['id']}", body).status == 400


def test_only_services_can_check_password_status(make: HarnessFactory) -> None:
    """A check does not count as a login, so it cannot cause a lockout.

    Users may not call it, even administrators.
    """
    harness = make(password_expires_days=1, lockout_failure_attempts=1)
    user = harness.create("user", name="u", password="p")
    service = ServiceIdentity(harness.env, harness.keyring)
    path = f"/v3/users/{user['id']}/password/check"

    def check(password: str) -> str:
        service_token = service.issue(on_behalf(ADMIN_PROJECT, MACHINE_ID, is_admin=True))
        reply = harness.call("POST", path, {"user": {"password": password}}, token=service_token)
        return str(reply.body["password"])

    assert [check("q"), check("q"), check("p")] == ["wrong", "wrong", "right"]
    assert harness.login("u", "p").status == 201
    assert harness.admin("POST", path, {"user": {"password": "p"}}).status == 403
    harness.admin("PATCH", f"/v3/users/{user['id']}", {"user": {"enabled": False}})
    assert check("p") == "disabled"
    harness.admin("PATCH", f"/v3/users/{user['id']}", {"user": {"enabled": True}})
    harness.env.advance(2 * DAY_S)
    assert [check("p"), check("q")] == ["expired", "wrong"]
