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
from tests.support.identity_harness import ADMIN_PROJECT, ANY_PASSWORD, IdentityHarness, Reply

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
    for site in harnesses:
        site.close()


def change_password(site: IdentityHarness, user: dict[str, Any], old: str, new: str) -> Reply:
    """Change a password through the user's self-service API."""
    body = {"user": {"original_password": old, "password": new}}
    return site.call("POST", f"/v3/users/{user['id']}/password", body)


def status_and_body(reply: Reply) -> tuple[int, bytes]:
    """Return the parts of a response that an untrusted client can observe."""
    return reply.status, reply.raw


def test_user_changes_own_password(make: HarnessFactory) -> None:
    """The change needs the old password, and invalidates it and existing tokens."""
    site = make()
    user = site.make("user", name="u", password="first")
    token = site.login("u", "first").headers["x-subject-token"]
    assert change_password(site, user, "wrong", "second").status == 401
    assert change_password(site, user, "first", "second").status == 204
    assert site.login("u", "first").status == 401
    assert site.login("u", "second").status == 201
    assert site.call("GET", "/v3/auth/projects", token=token).status == 401
    unknown_user = {"id": "none"}
    assert status_and_body(change_password(site, unknown_user, "a", "b")) == status_and_body(
        change_password(site, user, "a", "b")
    )


def test_revocation_also_ends_logins_in_progress(make: HarnessFactory) -> None:
    """Password hashing is slow, so the user can be disabled during a login."""
    site = make()
    user = site.make("user", name="u", password="first")
    admin = site.token("admin")
    for enabled in (True, False):  # The queued requests run in reverse order.
        change = {"user": {"enabled": enabled}}
        work = site.acall("PATCH", f"/v3/users/{user['id']}", change, token=admin)
        site.env.meanwhile.append(work)
    token = site.login("u", "first").headers["x-subject-token"]
    assert site.call("GET", "/v3/auth/projects", token=token).status == 401
    token = site.login("u", "first").headers["x-subject-token"]
    assert site.call("GET", "/v3/auth/projects", token=token).status == 200


def test_only_one_concurrent_password_change_succeeds(make: HarnessFactory) -> None:
    """The slower request's old password is no longer valid when it commits."""
    site = make()
    user = site.make("user", name="u", password="first")

    async def both() -> list[Reply]:
        path = f"/v3/users/{user['id']}/password"
        bodies = [{"original_password": "first", "password": new} for new in ("one", "other")]
        return await asyncio.gather(
            *(site.acall("POST", path, {"user": user_body}) for user_body in bodies)
        )

    statuses = [reply.status for reply in site.run(both())]
    assert sorted(statuses) == [204, 401]
    assert [site.login("u", new).status for new in ("one", "other")] == [
        201 if status == 204 else 401 for status in statuses
    ]


def test_only_admin_can_change_locked_password(make: HarnessFactory) -> None:
    site = make()
    user = site.make("user", name="u", password="first", options={"lock_password": True})
    assert change_password(site, user, "first", "second").status == 400
    path = f"/v3/users/{user['id']}"
    assert site.admin("PATCH", path, {"user": {"password": "second"}}).status == 200
    assert site.login("u", "second").status == 201


def test_lockout_is_indistinguishable_from_wrong_password(make: HarnessFactory) -> None:
    """Unknown users, wrong passwords and lockouts all get the same response.

    A lockout expires, or an administrator can lift it.
    """
    site = make(lockout_failure_attempts=2, lockout_duration_s=60)
    user = site.make("user", name="u", password="right")
    wrong = status_and_body(site.login("u", "wrong"))
    assert site.login("u", "right").status == 201
    for _ in range(2):
        assert status_and_body(site.login("u", "wrong")) == wrong
    assert (
        status_and_body(site.login("u", "right"))
        == wrong
        == status_and_body(site.login("nobody", "x"))
    )
    assert change_password(site, user, "right", "new").status == 401
    site.env.advance(61)
    assert site.login("u", "wrong").status == 401
    assert site.login("u", "right").status == 201
    for _ in range(2):
        site.login("u", "wrong")
    assert site.login("u", "right").status == 401
    path = f"/v3/users/{user['id']}"
    assert site.admin("PATCH", path, {"user": {"enabled": True}}).status == 200
    assert site.login("u", "right").status == 201
    exempt = {"options": {"ignore_lockout_failure_attempts": True}}
    assert site.admin("PATCH", path, {"user": exempt}).status == 200
    for _ in range(3):
        site.login("u", "wrong")
    assert site.login("u", "right").status == 201


def test_expired_password_can_only_be_changed(make: HarnessFactory) -> None:
    """Expiry is reported only to a client that supplies the correct password."""
    site = make(password_expires_days=10)
    user = site.make("user", name="u", password="first")
    assert user["password_expires_at"] is not None
    other = site.make("user", name="v", password="p", options={"ignore_password_expiry": True})
    assert other["password_expires_at"] is None
    day = user["password_expires_at"]
    listed = site.admin("GET", f"/v3/users?password_expires_at=lte:{day}").body["users"]
    assert user["id"] in {listed_user["id"] for listed_user in listed}
    assert site.admin("GET", "/v3/users?password_expires_at=soon").status == 400
    site.env.advance(11 * DAY_S)
    rejected = site.login("u", "first")
    assert rejected.status == 401
    assert "expired" in rejected.body["error"]["message"]
    assert "expired" not in site.login("u", "wrong").body["error"]["message"]
    assert site.login("v", "p").status == 201
    assert change_password(site, user, "first", "second").status == 204
    assert site.login("u", "second").status == 201


def test_password_must_be_changed_on_first_use(make: HarnessFactory) -> None:
    """A password set by an administrator expires immediately, unless exempted."""
    site = make(change_password_upon_first_use=True)
    user = site.make("user", name="u", password="given")
    assert site.login("u", "given").status == 401
    assert change_password(site, user, "given", "chosen").status == 204
    assert site.login("u", "chosen").status == 201
    exempt = {"ignore_change_password_upon_first_use": True}
    site.make("user", name="v", password="given", options=exempt)
    assert site.login("v", "given").status == 201


def test_recent_passwords_cannot_be_reused(make: HarnessFactory) -> None:
    """The last two passwords are rejected, but older ones are accepted."""
    site = make(unique_last_password_count=2)
    user = site.make("user", name="u", password="one")
    assert change_password(site, user, "one", "one").status == 400
    assert change_password(site, user, "one", "two").status == 204
    assert change_password(site, user, "two", "one").status == 400
    assert change_password(site, user, "two", "three").status == 204
    assert change_password(site, user, "three", "one").status == 204


def test_password_cannot_change_before_minimum_age(make: HarnessFactory) -> None:
    """The minimum age does not apply to a password set by an administrator."""
    site = make(minimum_password_age_days=2)
    user = site.make("user", name="u", password="one")
    assert change_password(site, user, "one", "two").status == 204
    assert change_password(site, user, "two", "three").status == 400
    site.env.advance(2 * DAY_S + 1)
    assert change_password(site, user, "two", "three").status == 204


def test_default_rule_applies_only_to_new_passwords(make: HarnessFactory) -> None:
    site = make(password_regex="")
    rejected = site.admin("POST", "/v3/users", {"user": {"name": "u", "password": "a"}})
    assert rejected.status == 400
    assert "at least 8 characters" in rejected.body["error"]["message"]
    user = site.make("user", name="u", password="12345678")
    path = f"/v3/users/{user['id']}"
    assert site.admin("PATCH", path, {"user": {"password": "1234567"}}).status == 400
    assert change_password(site, user, "12345678", "1234567").status == 400
    rules = site.demo("GET", "/v3/domains/default/config/security_compliance").body["config"]
    assert "8" in rules["security_compliance"]["password_regex"]

    async def set_password_of_older_release() -> None:
        hashed, now_us = await site.authority.hasher.hash_now("a"), site.authority.now_us() + 1
        async with site.authority.database.write() as db:
            await users.set_password(db, user["id"], hashed, now_us=now_us, self_service=False)

    site.run(set_password_of_older_release())
    assert site.login("u", "a").status == 201


def test_weak_passwords_are_rejected_on_create_reset_and_change(make: HarnessFactory) -> None:
    """The error includes the configured description of the rule."""
    site = make(password_regex=r"^(?=.*\d).{7,}$", password_regex_description="seven with a digit")
    body = {"user": {"name": "u", "password": "short"}}
    rejected = site.admin("POST", "/v3/users", body)
    assert rejected.status == 400
    assert "seven with a digit" in rejected.body["error"]["message"]
    user = site.make("user", name="u", password="longer7")
    path = f"/v3/users/{user['id']}"
    assert site.admin("PATCH", path, {"user": {"password": "weak"}}).status == 400
    assert change_password(site, user, "longer7", "weak").status == 400


def test_inactive_users_are_disabled(make: HarnessFactory) -> None:
    """A login resets the inactivity period, and re-enabling restores access."""
    site = make(disable_user_account_days_inactive=30)
    user = site.make("user", name="u", password="p")
    site.env.advance(20 * DAY_S)
    assert site.login("u", "p").status == 201
    site.env.advance(20 * DAY_S)
    assert site.login("u", "p").status == 201
    site.env.advance(31 * DAY_S)
    assert site.login("u", "p").status == 401
    admin = IdentityHarness.login(site, "admin", "admin-secret")
    assert admin.status == 401
    enable_body = {"user": {"enabled": True}}

    async def enable() -> None:
        from authd.identity import users

        async with site.database.write() as db:
            row = await users.get(db, user["id"])
            await users.update(db, row, enable_body["user"], site.authority.now_us())

    site.run(enable())
    assert site.login("u", "p").status == 201


def test_all_tokens_of_a_user_can_be_revoked(make: HarnessFactory) -> None:
    """Another ordinary user may not revoke them."""
    site = make()
    user = site.make("user", name="u", password="p")
    token = site.login("u", "p").headers["x-subject-token"]
    path = f"/v3/users/{user['id']}/tokens"
    assert site.demo("DELETE", path).status == 403
    assert site.call("DELETE", path, token=token).status == 204
    assert site.call("GET", "/v3/auth/projects", token=token).status == 401


def test_user_lists_only_own_projects(make: HarnessFactory) -> None:
    site = make()
    demo = site.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    admin = site.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    demo_projects = site.demo("GET", f"/v3/users/{demo}/projects").body["projects"]
    assert [project["name"] for project in demo_projects] == ["demo"]
    assert site.demo("GET", f"/v3/users/{admin}/projects").status == 403
    filtered = site.admin("GET", f"/v3/users/{admin}/projects?name=admin").body["projects"]
    assert len(filtered) == 1


def test_domain_cannot_be_default_project(make: HarnessFactory) -> None:
    site = make()
    body = {"user": {"name": "u", "default_project_id": "default"}}
    assert site.admin("POST", "/v3/users", body).status == 400
    user = site.make("user", name="u")
    body = {"user": {"default_project_id": "default"}}
    assert site.admin("PATCH", f"/v3/users/{user['id']}", body).status == 400


def test_only_services_can_check_password_status(make: HarnessFactory) -> None:
    """A check does not count as a login, so it cannot cause a lockout.

    Users may not call it, even administrators.
    """
    site = make(password_expires_days=1, lockout_failure_attempts=1)
    user = site.make("user", name="u", password="p")
    service = ServiceIdentity(site.env, site.keyring)
    path = f"/v3/users/{user['id']}/password/check"

    def check(password: str) -> str:
        service_token = service.issue(on_behalf(ADMIN_PROJECT, MACHINE_ID, is_admin=True))
        reply = site.call("POST", path, {"user": {"password": password}}, token=service_token)
        return str(reply.body["password"])

    assert [check("q"), check("q"), check("p")] == ["wrong", "wrong", "right"]
    assert site.login("u", "p").status == 201
    assert site.admin("POST", path, {"user": {"password": "p"}}).status == 403
    site.admin("PATCH", f"/v3/users/{user['id']}", {"user": {"enabled": False}})
    assert check("p") == "disabled"
    site.admin("PATCH", f"/v3/users/{user['id']}", {"user": {"enabled": True}})
    site.env.advance(2 * DAY_S)
    assert [check("p"), check("q")] == ["expired", "wrong"]
