"""The link from services to the identity service: revocations, lookups and outages."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest import mock

import pytest

from authd.accounts import members, numbers
from authd.token.key_reserve import KeyReserve
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import PrincipalName
from core.auth.keyring import Keyring
from core.auth.revocation import CREDENTIAL, USER
from core.errors import Refused, Unavailable
from core.sql.connection import database_unavailable
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.identity_harness import ADMIN_PASSWORD, ADMIN_PROJECT, IdentityHarness
from tests.unit.authd.feed_harness import PUSH_TIMEOUT_S, FeedHarness, connected_feed

ROOT_ACCESS_KEY = "ROOT" * 5


def get_user_id(harness: IdentityHarness, token: str) -> str:
    validated = harness.admin("GET", "/v3/auth/tokens", headers={"X-Subject-Token": token})
    return str(validated.body["token"]["user"]["id"])


def test_revocation_is_pushed_to_followers(private_harness: IdentityHarness) -> None:
    """It arrives after its commit, and earlier ones are loaded at startup."""
    token, user_id = (
        private_harness.token("demo"),
        get_user_id(private_harness, private_harness.token("demo")),
    )

    async def play() -> None:
        async with connected_feed(private_harness) as feed:
            assert feed.link.verify(token).user_name == "demo"
            await feed.revoke(USER, user_id)
            await feed.until_refused(token)
        async with connected_feed(private_harness) as feed:
            with pytest.raises(Refused):
                feed.link.verify(token)

    private_harness.run(play())


def test_no_token_is_accepted_before_the_first_contact(private_harness: IdentityHarness) -> None:
    """The token might have been revoked, so verification raises Unavailable."""
    token = private_harness.token("demo")

    async def play() -> None:
        feed = FeedHarness(private_harness)
        feed.link.start()
        assert not await feed.link.wait_synced(0.05)
        with pytest.raises(Unavailable):
            feed.link.verify(token)
        await feed.serve()
        assert await feed.link.wait_synced(5)
        assert feed.link.verify(token).user_name == "demo"
        feed.link.close()
        feed.die()

    private_harness.run(play())


def test_tokens_and_cached_keys_work_while_identity_is_down(
    private_harness: IdentityHarness, cost: CostLimit
) -> None:
    """Revocations from the outage are applied after reconnecting."""
    token, user_id = (
        private_harness.token("demo"),
        get_user_id(private_harness, private_harness.token("demo")),
    )

    async def play() -> None:
        async with connected_feed(private_harness) as feed:
            assert await feed.link.access_key(ROOT_ACCESS_KEY) is not None
            feed.die()
            private_harness.env.advance(400)  # The cached key is now due for a refresh.
            assert feed.link.verify(token).user_name == "demo"
            with cost.within(4):
                cached = await feed.link.access_key(ROOT_ACCESS_KEY)
            assert cached is not None
            # Only the first requests wait for the refresh.
            with cost.within(0.5):
                assert await feed.link.access_key(ROOT_ACCESS_KEY) == cached
            assert cached.secret == "root-secret"
            await feed.revoke(USER, user_id)
            await feed.serve()
            await feed.until_refused(token)

    private_harness.run(play())


def test_access_keys_and_logins_are_looked_up(private_harness: IdentityHarness) -> None:
    """Keys carry current roles, bad credentials return None, and revoked keys are refetched."""

    async def play() -> None:
        async with connected_feed(private_harness) as feed:
            key = await feed.link.access_key(ROOT_ACCESS_KEY)
            assert key is not None
            assert "admin" in key.identity.roles
            assert await feed.link.access_key("unknown") is None
            await feed.revoke(CREDENTIAL, ROOT_ACCESS_KEY)
            async with asyncio.timeout(PUSH_TIMEOUT_S):
                while not feed.link.revoked.revoked(key.identity):
                    await asyncio.sleep(0.005)
            refetched = await feed.link.access_key(ROOT_ACCESS_KEY)
            assert refetched is not None
            assert refetched.identity.issued_us > key.identity.issued_us
            reply = await feed.link.login("admin:admin", ADMIN_PASSWORD)
            assert reply is not None
            assert feed.link.verify(reply.token).project_name == "admin"
            for user, password in (
                ("admin:admin", "wrong"),
                ("nobody:admin", ADMIN_PASSWORD),
                ("admin:nobody", ADMIN_PASSWORD),
                ("", ""),
                (":", ""),
                ("service:admin", ADMIN_PASSWORD),
            ):
                assert await feed.link.login(user, password) is None, user

    private_harness.run(play())


def test_project_domain_and_account_number_are_looked_up(private_harness: IdentityHarness) -> None:
    """ACLs and policies need them; an unknown project, which may yet be created, has none."""
    domain = private_harness.create("domain", name="lab")["id"]
    project = private_harness.create("project", name="work", domain_id=domain)["id"]

    async def play() -> None:
        async with connected_feed(private_harness) as feed:
            assert await feed.link.domain_of("none") == ""
            assert await feed.link.domain_of(ADMIN_PROJECT) == "default"
            assert await feed.link.domain_of(domain) == domain
            assert await feed.link.domain_of(project) == domain
            number = await feed.link.account_number(project)
            async with private_harness.database.read() as db:
                assert await numbers.get_project_id(db, number) == project
            assert await feed.link.account_number("none") == ""

    private_harness.run(play())


def test_policy_principals_are_resolved_to_ids(private_harness: IdentityHarness) -> None:
    """This covers projects, users by name or ID, and IAM roles."""
    user_id = get_user_id(private_harness, private_harness.token("demo"))
    role = {"kind": "role", "name": "backup", "path": "/nightly/", "tags": {}}

    async def play() -> None:
        async with private_harness.database.write() as db:
            await members.create(
                db, private_harness.authority, {**role, "project_id": ADMIN_PROJECT}
            )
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
        async with connected_feed(private_harness) as feed:
            resolved = await feed.link.ids_of(tuple(principals))
        assert resolved == {
            "/".join(kind_and_name): (expected,) for kind_and_name, expected in expected_ids.items()
        }

    private_harness.run(play())


def test_link_requires_the_installation_key(
    private_harness: IdentityHarness, tmp_path: Path
) -> None:
    del tmp_path

    async def play() -> None:
        async with connected_feed(private_harness) as feed:
            keyring = Keyring(private_harness.directory / "keys")
            keyring.load()
            untrusted = IdentityLink(private_harness.env, feed.address, b"x" * 32, keyring)
            untrusted.start()
            assert not await untrusted.wait_synced(0.3)
            untrusted.close()

    private_harness.run(play())


def test_preloaded_key_outlasts_the_database_until_it_is_revoked(
    private_harness: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def play() -> None:
        reserve = KeyReserve(private_harness.authority)
        await reserve.preload(mock.AsyncMock())
        with monkeypatch.context() as patch:
            patch.setattr(
                private_harness.database, "read", mock.Mock(side_effect=database_unavailable())
            )
            key = await reserve.lookup(ROOT_ACCESS_KEY, "")
            assert key is not None
            assert key.secret == "root-secret"
            with pytest.raises(Unavailable):
                await reserve.lookup("unknown", "")
        await FeedHarness(private_harness).revoke(CREDENTIAL, ROOT_ACCESS_KEY)
        monkeypatch.setattr(
            private_harness.database, "read", mock.Mock(side_effect=database_unavailable())
        )
        with pytest.raises(Unavailable):
            await reserve.lookup(ROOT_ACCESS_KEY, "")

    private_harness.run(play())
