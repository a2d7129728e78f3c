"""The link from services to the identity service: revocations, lookups and outages."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from authd import revocations
from authd.accounts import members, numbers
from authd.token.lookups import Lookups
from authd.token.revocation_feed import RevocationFeed
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import PrincipalName
from core.auth.keyring import Keyring
from core.auth.revocation import CREDENTIAL, USER
from core.errors import Refused, Unavailable
from core.sql.rows import Row
from tests.support.identity_harness import ADMIN_PASSWORD, ADMIN_PROJECT, IdentityHarness

KEY = b"k" * 32
ROOT = "ROOT" * 5
WITHIN_S = 1.0


class Line:
    """A harness's revocation server on a socket, and one service client connected to it."""

    def __init__(self, site: IdentityHarness) -> None:
        self.site = site
        self.address = f"unix:{site.directory}/apid.sock"
        self.followers: RevocationFeed | None = None
        keyring = Keyring(site.directory / "keys")
        keyring.load()
        self.link = IdentityLink(site.env, self.address, KEY, keyring)

    async def serve(self) -> None:
        self.followers = RevocationFeed(
            self.site.authority, KEY, Lookups(self.site.authority).handlers()
        )
        await self.followers.listen(self.address)

    def die(self) -> None:
        assert self.followers is not None
        self.followers.close()
        self.site.authority.database.commit_hooks.remove(self.followers._on_commit)

    async def revoke(self, kind: str, key: str) -> None:
        async with self.site.database.write() as db:
            await revocations.add(db, kind, key, self.site.env.wall_us())

    async def until_refused(self, token: str) -> None:
        async with asyncio.timeout(WITHIN_S):
            while True:
                try:
                    self.link.verify(token)
                except Refused:
                    return
                await asyncio.sleep(0.005)


@contextlib.asynccontextmanager
async def following(site: IdentityHarness) -> AsyncIterator[Line]:
    line = Line(site)
    await line.serve()
    line.link.start()
    assert await line.link.wait_synced(5)
    try:
        yield line
    finally:
        line.link.close()
        line.die()


def user_of(site: IdentityHarness, token: str) -> str:
    validated = site.admin("GET", "/v3/auth/tokens", headers={"X-Subject-Token": token})
    return str(validated.body["token"]["user"]["id"])


def test_revocation_is_pushed_to_followers(fresh: IdentityHarness) -> None:
    """It arrives within a second of its commit, and earlier ones are loaded at startup."""
    token, user_id = fresh.token("demo"), user_of(fresh, fresh.token("demo"))

    async def play() -> None:
        async with following(fresh) as line:
            assert line.link.verify(token).user_name == "demo"
            await line.revoke(USER, user_id)
            await line.until_refused(token)
        async with following(fresh) as line:
            with pytest.raises(Refused):
                line.link.verify(token)

    fresh.run(play())


def test_no_token_is_accepted_before_the_first_contact(fresh: IdentityHarness) -> None:
    """The token might have been revoked, so verification raises Unavailable."""
    token = fresh.token("demo")

    async def play() -> None:
        line = Line(fresh)
        line.link.start()
        assert not await line.link.wait_synced(0.05)
        with pytest.raises(Unavailable):
            line.link.verify(token)
        await line.serve()
        assert await line.link.wait_synced(5)
        assert line.link.verify(token).user_name == "demo"
        line.link.close()
        line.die()

    fresh.run(play())


def test_tokens_and_cached_keys_work_while_identity_is_down(fresh: IdentityHarness) -> None:
    """Revocations from the outage are applied after reconnecting."""
    token, user_id = fresh.token("demo"), user_of(fresh, fresh.token("demo"))

    async def play() -> None:
        async with following(fresh) as line:
            assert await line.link.access_key(ROOT) is not None
            line.die()
            fresh.env.advance(400)  # The cached key is now due for a refresh.
            assert line.link.verify(token).user_name == "demo"
            cached = await asyncio.wait_for(line.link.access_key(ROOT), 20)
            assert cached is not None
            assert cached.secret == "root-secret"
            await line.revoke(USER, user_id)
            await line.serve()
            await line.until_refused(token)

    fresh.run(play())


def test_access_keys_and_logins_are_looked_up(fresh: IdentityHarness) -> None:
    """Keys carry current roles, bad credentials return None, and revoked keys are refetched."""

    async def play() -> None:
        async with following(fresh) as line:
            key = await line.link.access_key(ROOT)
            assert key is not None
            assert "admin" in key.identity.roles
            assert await line.link.access_key("unknown") is None
            await line.revoke(CREDENTIAL, ROOT)
            async with asyncio.timeout(WITHIN_S):
                while not line.link.revoked.revoked(key.identity):
                    await asyncio.sleep(0.005)
            again = await line.link.access_key(ROOT)
            assert again is not None
            assert again.identity.issued_us > key.identity.issued_us
            reply = await line.link.login("admin:admin", ADMIN_PASSWORD)
            assert reply is not None
            assert line.link.verify(reply.token).project_name == "admin"
            for user, password in (
                ("admin:admin", "wrong"),
                ("nobody:admin", ADMIN_PASSWORD),
                ("admin:nobody", ADMIN_PASSWORD),
                ("", ""),
                (":", ""),
                ("service:admin", ADMIN_PASSWORD),
            ):
                assert await line.link.login(user, password) is None, user

    fresh.run(play())


def test_project_domain_and_account_number_are_looked_up(fresh: IdentityHarness) -> None:
    """ACLs and policies need them; an unknown project, which may yet be created, has none."""
    domain = fresh.make("domain", name="lab")["id"]
    project = fresh.make("project", name="work", domain_id=domain)["id"]

    async def play() -> None:
        async with following(fresh) as line:
            assert await line.link.domain_of("none") == ""
            assert await line.link.domain_of(ADMIN_PROJECT) == "default"
            assert await line.link.domain_of(domain) == domain
            assert await line.link.domain_of(project) == domain
            number = await line.link.account_number(project)
            async with fresh.database.read() as db:
                assert await numbers.get_project_id(db, number) == project
            assert await line.link.account_number("none") == ""

    fresh.run(play())


def test_policy_principals_are_resolved_to_ids(fresh: IdentityHarness) -> None:
    """This covers projects, users by name or ID, and IAM roles."""
    user_id = user_of(fresh, fresh.token("demo"))
    role: Row = {"kind": "role", "name": "backup", "path": "/nightly/", "tags": {}}

    async def play() -> None:
        async with fresh.database.write() as db:
            await members.create(db, fresh.authority, {**role, "project_id": ADMIN_PROJECT})
            role_id = (await members.get(db, ADMIN_PROJECT, "role", "backup"))["id"]
        expected_ids = {
            ("", ""): ADMIN_PROJECT,
            ("user", "demo"): user_id,
            ("user", user_id): user_id,
            ("role", "nightly/backup"): role_id,
        }
        unknown = [("user", "samm"), ("role", "demo"), ("role", "backup"), ("user", "x/demo")]
        principals = [
            *(
                PrincipalName("/".join(kind_and_name), ADMIN_PROJECT, *kind_and_name)
                for kind_and_name in (*expected_ids, *unknown)
            ),
            PrincipalName("none", "sam"),
        ]
        async with following(fresh) as line:
            resolved = await line.link.ids_of(tuple(principals))
        assert resolved == {
            "/".join(kind_and_name): (expected,) for kind_and_name, expected in expected_ids.items()
        }

    fresh.run(play())


def test_link_requires_the_installation_key(fresh: IdentityHarness, tmp_path: Path) -> None:
    del tmp_path

    async def play() -> None:
        async with following(fresh) as line:
            keyring = Keyring(fresh.directory / "keys")
            keyring.load()
            untrusted = IdentityLink(fresh.env, line.address, b"x" * 32, keyring)
            untrusted.start()
            assert not await untrusted.wait_synced(0.3)
            untrusted.close()

    fresh.run(play())
