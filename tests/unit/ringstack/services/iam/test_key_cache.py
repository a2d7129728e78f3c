"""A change to a cached access key applies to the next request, in every API process."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from authd.credential.access_keys import cached_key_lookup
from core.auth.identity import Identity
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import OK, REVOCATION_RETENTION_US, EventsReply, KeyReply
from core.auth.key_cache import KeyCache
from core.auth.revocation import USER, Revocation, RevocationList
from core.errors import Unavailable
from tests.support.databases import ALL, open_database, recorded_statements
from tests.support.services.iam_harness import IamHarness, Key, document_of
from tests.support.services.identity_harness import open_service
from tests.unit.authd.conftest import database_url


class TwoProcesses:
    """An API process that makes changes, and a second one that looks up keys."""

    def __init__(self, directory: Path, url: str) -> None:
        self.harness = harness = IamHarness(directory, url)
        self.other = harness.run(
            open_service(
                harness.env,
                open_database(directory, url),
                harness.keyring,
                policy_file=harness.policy_file,
                federation_file=directory / "federation.yaml",
            )
        )
        self._lookup = cached_key_lookup(self.other)
        self._count = 0

    def lookup(self, key: Key) -> Any:
        return self.harness.run(self._lookup(key.access, key.token or ""))

    def name(self) -> str:
        self._count += 1
        return f"name{self._count}"

    def member(self) -> tuple[Key, dict[str, str]]:
        """Return the cached key of a new project member, and the IDs that it depends on."""
        harness = self.harness
        ids = {
            kind: harness.create(kind, name=self.name())["id"]
            for kind in ("user", "project", "role")
        }
        assert harness.admin("PUT", GRANT.format(**ids)).status == 204
        path = f"/v3/users/{ids['user']}/credentials/OS-EC2"
        created = harness.admin("POST", path, {"tenant_id": ids["project"]}).body["credential"]
        key = Key(created["access"], created["secret"])
        assert self.lookup(key) is self.lookup(key) is not None
        assert "Error" not in harness.aws("GetCallerIdentity", key)
        return key, {**ids, "access": key.access}


GRANT = "/v3/projects/{project}/users/{user}/roles/{role}"


@pytest.fixture(scope="module", params=ALL)
def pair(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[TwoProcesses]:
    processes = TwoProcesses(tmp_path_factory.mktemp("keys"), database_url(request))
    yield processes
    processes.harness.run(processes.other.database.close())
    processes.harness.close()


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "/v3/users/{user}/credentials/OS-EC2/{access}", None),
        ("DELETE", "/v3/users/{user}", None),
        ("PATCH", "/v3/users/{user}", {"user": {"enabled": False}}),
        ("DELETE", "/v3/projects/{project}", None),
        ("PATCH", "/v3/projects/{project}", {"project": {"enabled": False}}),
        ("DELETE", GRANT, None),
        ("DELETE", "/v3/roles/{role}", None),
    ],
)
def test_removed_access_applies_at_once(
    pair: TwoProcesses, method: str, path: str, body: Any
) -> None:
    key, ids = pair.member()
    assert pair.harness.admin(method, path.format(**ids), body).status < 300
    assert pair.lookup(key) is None
    assert pair.harness.aws("GetCallerIdentity", key)["Error"]["Code"] == "InvalidClientTokenId"


@pytest.mark.parametrize(
    "paths",
    [
        ["/v3/projects/{project}/users/{user}/roles/{new}"],
        ["/v3/projects/{project}/groups/{group}/roles/{new}", "/v3/groups/{group}/users/{user}"],
        ["/v3/groups/{group}/users/{user}", "/v3/projects/{project}/groups/{group}/roles/{new}"],
        ["/v3/roles/{role}/implies/{new}"],
    ],
)
def test_new_role_applies_at_once(pair: TwoProcesses, paths: list[str]) -> None:
    key, ids = pair.member()
    role, group = (pair.harness.create(kind, name=pair.name()) for kind in ("role", "group"))
    for path in paths:
        assert role["name"] not in pair.lookup(key).identity.roles
        reply = pair.harness.admin("PUT", path.format(**ids, new=role["id"], group=group["id"]))
        assert reply.status < 300
    assert role["name"] in pair.lookup(key).identity.roles


@pytest.mark.parametrize("kind", ["user", "project"])
def test_rename_applies_at_once(pair: TwoProcesses, kind: str) -> None:
    (key, ids), name = pair.member(), pair.name()
    assert (
        pair.harness.admin("PATCH", f"/v3/{kind}s/{ids[kind]}", {kind: {"name": name}}).status
        == 200
    )
    assert getattr(pair.lookup(key).identity, f"{kind}_name") == name


def test_iam_changes_apply_at_once(pair: TwoProcesses) -> None:
    harness, name = pair.harness, pair.name()
    key = harness.user(name, Action="s3:GetObject")
    assert "s3:GetObject" in pair.lookup(key).policies[0][0]
    assert harness.run(cached_key_lookup(pair.other, iam=False)(key.access, "")) is None
    harness.allow(name, Action="s3:PutObject")
    assert "s3:PutObject" in pair.lookup(key).policies[0][0]
    for status in ("Inactive", "Active"):
        harness.aws("UpdateAccessKey", UserName=name, AccessKeyId=key.access, Status=status)
        assert (pair.lookup(key) is None) == (status == "Inactive")


def test_role_session_ends_with_the_key_that_assumed_the_role(pair: TwoProcesses) -> None:
    harness, name = pair.harness, pair.name()
    key = harness.user(name, Action="sts:AssumeRole")
    principal = {"AWS": harness.aws("GetCallerIdentity", key)["Arn"]}
    trust = document_of(Action="sts:AssumeRole", Principal=principal)
    arn = harness.aws("CreateRole", RoleName=name, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    issued = harness.aws("AssumeRole", key, RoleArn=arn, RoleSessionName="work")["Credentials"]
    session = Key(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])
    assert pair.lookup(session) is not None
    assert pair.lookup(session._replace(token=None)) is None
    harness.aws("DeleteAccessKey", UserName=name, AccessKeyId=key.access)
    assert pair.lookup(session) is None


def test_cached_key_costs_one_query(pair: TwoProcesses) -> None:
    key, _ = pair.member()
    pair.lookup(key)
    with recorded_statements() as statements:
        pair.lookup(key)
    assert len([sql for sql, _ in statements if "FROM" in sql]) == 1


@pytest.mark.parametrize("cause", ["revocation during the lookup", "expiry"])
def test_key_is_looked_up_again(pair: TwoProcesses, cause: str) -> None:
    """The revocation's time precedes the lookup, as when its transaction commits late."""
    revoked, now_us = RevocationList(), 100
    keys = [KeyReply("secret", Identity(user_id="u", issued_us=100, expires_us=200)), None]

    async def lookup(access: str, token: str) -> KeyReply | None:
        if cause != "expiry":
            revoked.add(Revocation(1, USER, "u", 99))
        return keys.pop(0)

    cache = KeyCache(lambda: now_us, revoked, lookup)
    assert pair.harness.run(cache.get("KEY", "")) is not None
    now_us = 200 if cause == "expiry" else 101
    assert pair.harness.run(cache.get("KEY", "")) is None


@pytest.mark.parametrize("removed", ["role", "inference", "group"])
def test_role_from_a_domain_is_lost_at_once(pair: TwoProcesses, removed: str) -> None:
    """The key carries only a global role, and belongs to neither the domain nor its roles."""
    key, ids = pair.member()
    harness = pair.harness
    ids["domain"] = harness.create("domain", name=pair.name())["id"]
    ids["group"] = harness.create("group", name=pair.name(), domain_id=ids["domain"])["id"]
    for name in ("first", "second"):
        ids[name] = harness.create("role", name=pair.name(), domain_id="default")["id"]
    by_role = [
        "/v3/roles/{first}/implies/{second}",
        "/v3/roles/{second}/implies/{role}",
        "/v3/projects/{project}/users/{user}/roles/{first}",
    ]
    by_group = [
        "/v3/groups/{group}/users/{user}",
        "/v3/projects/{project}/groups/{group}/roles/{role}",
    ]
    for path in by_group if removed == "group" else by_role:
        assert harness.admin("PUT", path.format(**ids)).status < 300
    assert harness.admin("DELETE", GRANT.format(**ids)).status == 204
    disabled = {"domain": {"enabled": False}}
    assert harness.admin("PATCH", f"/v3/domains/{ids['domain']}", disabled).status == 200
    assert pair.lookup(key) is pair.lookup(key) is not None
    paths = {"role": "/v3/roles/{first}", "inference": by_role[0], "group": "/v3/domains/{domain}"}
    assert harness.admin("DELETE", paths[removed].format(**ids)).status == 204
    assert pair.lookup(key) is None


def test_revoked_key_stays_unusable_in_an_outage_after_its_event_is_purged() -> None:
    identity = Identity(user_id="u", user_name="u", user_domain_id="d", expires_us=10)
    revoked = RevocationList()
    lookup = mock.AsyncMock(side_effect=[KeyReply("secret", identity), Unavailable("Down", "down")])
    clock = mock.Mock(return_value=0)
    cache = KeyCache(clock, revoked, lookup)
    assert asyncio.run(cache.get("key", "", allow_stale=True)) is not None
    revoked.add(Revocation(1, USER, "u", 5))
    clock.return_value = 100
    revoked.purge_before(50)
    with pytest.raises(Unavailable):
        asyncio.run(cache.get("key", "", allow_stale=True))


@pytest.mark.parametrize("gap_us", [1, REVOCATION_RETENTION_US])
def test_keys_are_dropped_if_their_revocations_may_have_been_missed(gap_us: int) -> None:
    env = mock.Mock(wall_us=mock.Mock(return_value=0))
    with mock.patch("core.auth.identity_client.Link", return_value=mock.AsyncMock()) as link:
        client = IdentityLink(env, "", b"", mock.Mock())
    identity = Identity(user_id="u", user_name="u", user_domain_id="d", expires_us=1 << 60)

    def reply(message: msgspec.Struct) -> mock.Mock:
        return mock.Mock(status=OK, head=msgspec.msgpack.encode(message))

    def replies() -> Iterator[object]:
        yield reply(KeyReply("secret", identity))
        env.wall_us.return_value = gap_us
        yield reply(EventsReply((), True))
        yield EOFError

    link.return_value.request.side_effect = replies()
    asyncio.run(client._keys.refresh("key", ""))
    with pytest.raises(EOFError):
        asyncio.run(client._follow())
    assert (client._keys.unchanged("key", "") is None) == (gap_us == REVOCATION_RETENTION_US)
