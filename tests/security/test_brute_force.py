"""Limits on guessing secrets, which must not lock out legitimate users."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from authd.identity.password import WORKERS, Hasher
from authd.login.fair_queue import WAITING_MAX, FairQueue
from authd.login.known_addresses import KnownAddresses, LoginSource, login_source_of
from authd.login.passcodes import FAILURES_BEFORE_WAIT, WAIT_US
from authd.login.totp import STEP_S, passcode
from core.api.fault import Fault
from core.real import RealEnv
from core.settings.identity import IdentitySettings
from tests.support.services.identity_harness import ANY_PASSWORD, IdentityHarness, Reply

SECRET = b"12345678901234567890"
RULES = {"multi_factor_auth_enabled": True, "multi_factor_auth_rules": [["password", "totp"]]}
WAIT_S = WAIT_US / 1e6


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path)
    yield harness
    harness.close()


class TotpUser:
    """A user with a TOTP credential, and helpers for logging in with it."""

    def __init__(
        self, harness: IdentityHarness, name: str = "careful", options: Any = RULES
    ) -> None:
        self.harness, self.name = harness, {"name": name, "domain": {"id": "default"}}
        self.id = harness.create("user", name=name, password="pw", options=options)["id"]
        blob = base64.b32encode(SECRET).decode()
        credential = {"user_id": self.id, "type": "totp", "blob": blob}
        assert harness.admin("POST", "/v3/credentials", {"credential": credential}).status == 201

    def code(self) -> str:
        return passcode(SECRET, self.harness.env.wall_us() // 1_000_000 // STEP_S)

    def wrong(self) -> str:
        """Return a passcode that stays invalid for many minutes."""
        now = self.harness.env.wall_us() // 1_000_000 // STEP_S
        valid_codes = {passcode(SECRET, now + number) for number in range(-2, 40)}
        return next(text for text in map(str, range(100_000, 1_000_000)) if text not in valid_codes)

    def enter(self, code: str, *methods: str, receipt: str = "") -> Reply:
        identity = {
            "methods": [*methods, "totp"],
            "password": {"user": {**self.name, "password": "pw"}},
            "totp": {"user": {**self.name, "passcode": code}},
        }
        headers = {"Openstack-Auth-Receipt": receipt} if receipt else {}
        body = {"auth": {"identity": identity}}
        return self.harness.call("POST", "/v3/auth/tokens", body, headers=headers)


def test_passcode_alone_does_not_authenticate(harness: IdentityHarness) -> None:
    """A passcode alone works only if a rule allows it, and attempts are still limited."""
    for name, options in (("two", RULES), ("none", {})):
        user = TotpUser(harness, name, options)
        reply = user.enter(user.code())
        assert reply.status == 401
        assert "openstack-auth-receipt" not in reply.headers
        assert user.enter(user.code(), "password").status == 201
    totp_only = TotpUser(harness, "alone", {**RULES, "multi_factor_auth_rules": [["totp"]]})
    assert totp_only.enter(totp_only.code()).status == 201
    harness.env.advance(STEP_S)
    for _ in range(FAILURES_BEFORE_WAIT):
        assert totp_only.enter(totp_only.wrong()).status == 401
    assert totp_only.enter(totp_only.code()).status == 401


@pytest.mark.parametrize("way", ["receipt", "together"])
def test_second_factor_attempts_are_limited(harness: IdentityHarness, way: str) -> None:
    """Five wrong codes block even a valid code for a time, with or without receipts."""
    user = TotpUser(harness)

    def log_in(code: str) -> int:
        if way == "together":
            return user.enter(code, "password").status
        receipt = harness.login("careful", "pw").headers["openstack-auth-receipt"]
        return user.enter(code, receipt=receipt).status

    for _ in range(FAILURES_BEFORE_WAIT - 1):
        assert log_in(user.wrong()) == 401
    assert log_in(user.code()) == 201
    for _ in range(FAILURES_BEFORE_WAIT):
        assert log_in(user.wrong()) == 401
    harness.env.advance(STEP_S)
    assert log_in(user.code()) == 401
    harness.env.advance(WAIT_S)
    assert log_in(user.wrong()) == 401
    harness.env.advance(WAIT_S + STEP_S)
    assert log_in(user.code()) == 401  # Each further wrong code doubles the wait.
    harness.env.advance(WAIT_S)
    assert log_in(user.code()) == 201


def test_attacker_without_password_cannot_lock_second_factor(harness: IdentityHarness) -> None:
    """Passcodes sent without the password are not checked and do not count."""
    user, other = TotpUser(harness), harness.login("demo", "demo-secret").headers["x-subject-token"]
    for _ in range(3 * FAILURES_BEFORE_WAIT):
        assert user.enter(user.wrong()).status == 401
        identity = {
            "methods": ["token", "totp"],
            "token": {"id": other},
            "totp": {"user": {**user.name, "passcode": user.wrong()}},
        }
        assert (
            harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}}).status == 401
        )
    assert user.enter(user.code(), "password").status == 201


def test_passcode_cannot_be_replayed_after_restart(
    harness: IdentityHarness, tmp_path: Path
) -> None:
    """A replayed code is rejected, but does not count as a guess."""
    user = TotpUser(harness)
    code = user.code()
    assert user.enter(code, "password").status == 201
    again = IdentityHarness(tmp_path)
    user.harness = again
    for _ in range(2 * FAILURES_BEFORE_WAIT):
        assert user.enter(code, "password").status == 401
    again.env.advance(STEP_S)
    assert user.enter(user.code(), "password").status == 201
    again.close()


def test_no_login_method_bypasses_second_factor(harness: IdentityHarness) -> None:
    """This covers Swift v1 authentication, application credentials and OAuth 2.0."""
    from authd.token.lookups import Lookups
    from core.auth.identity_wire import LoginCall

    user = TotpUser(harness)
    project = harness.create("project", name="p")["id"]
    member = harness.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    grant = f"/v3/projects/{project}/users/{user.id}/roles/{member}"
    assert harness.admin("PUT", grant).status == 204
    head = msgspec.msgpack.encode(LoginCall("p:careful", "pw"))
    with pytest.raises(Fault, match="requires authentication"):
        harness.run(Lookups(harness.authority).login(head))
    harness.env.advance(STEP_S)
    receipt = harness.login("careful", "pw").headers["openstack-auth-receipt"]
    identity = {"methods": ["totp"], "totp": {"user": {**user.name, "passcode": user.code()}}}
    auth = {"identity": identity, "scope": {"project": {"id": project}}}
    headers = {"Openstack-Auth-Receipt": receipt}
    token = harness.call("POST", "/v3/auth/tokens", {"auth": auth}, headers=headers)
    path = f"/v3/users/{user.id}/application_credentials"
    body = {"application_credential": {"name": "robot", "roles": [{"name": "reader"}]}}
    response = harness.call("POST", path, body, token=token.headers["x-subject-token"])
    credential = response.body["application_credential"]
    client_secrets = {name: credential[name] for name in ("id", "secret")}
    identity = {"methods": ["application_credential"], "application_credential": client_secrets}
    reply = harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert reply.status == 401
    assert "openstack-auth-receipt" not in reply.headers
    form = (
        f"grant_type=client_credentials&client_id={client_secrets['id']}&client_secret={client_secrets['secret']}"
    ).encode()
    kind = {"Content-Type": "application/x-www-form-urlencoded"}
    assert harness.call("POST", "/v3/OS-OAUTH2/token", raw=form, headers=kind).status == 401


def test_lockout_does_not_affect_known_addresses(tmp_path: Path) -> None:
    """The account is locked for other addresses, even with the right password.

    At a known address, only failures from that address count.
    """
    settings = IdentitySettings(
        lockout_failure_attempts=3, lockout_duration_s=60, password_regex=ANY_PASSWORD
    )
    harness = IdentityHarness(tmp_path, settings=settings)
    harness.create("user", name="u", password="right")

    def log_in(source: str, password: str) -> int:
        harness.peer = source
        return harness.login("u", password).status

    assert log_in("home", "right") == 201
    for _ in range(5):
        assert log_in("away", "wrong") == 401
    assert log_in("away", "right") == 401
    assert log_in("elsewhere", "right") == 401
    assert log_in("home", "wrong") == 401
    assert log_in("home", "right") == 201
    # The successful login did not unlock other addresses.
    assert log_in("away", "right") == 401
    for _ in range(3):
        assert log_in("home", "wrong") == 401
    assert log_in("home", "right") == 401
    harness.env.advance(61)
    assert log_in("away", "right") == 201
    harness.close()


# -- Fair queueing of logins ----------------------------------------------------------------------


class QueuedClients:
    """Clients that queue for one slot, which the test releases step by step.

    `served` lists their names in the order of service.
    """

    def __init__(self) -> None:
        self.turns = FairQueue(1)
        self.served: list[str] = []
        self.done = asyncio.Semaphore(0)
        self.tasks: list[asyncio.Task[None]] = []

    async def _visit(self, login_source: LoginSource, known_source: bool) -> None:
        async with self.turns.slot(login_source, known_source=known_source):
            self.served.append(login_source.name)
            await self.done.acquire()

    async def come(self, source: str, name: str, *, known_source: bool = False) -> None:
        self.tasks.append(asyncio.create_task(self._visit(LoginSource(source, name), known_source)))
        await asyncio.sleep(0)

    async def serve(self, count: int) -> None:
        for _ in range(count):
            self.done.release()
            for _ in range(5):
                await asyncio.sleep(0)


def test_ipv6_network_counts_as_one_source() -> None:
    """Only the /64 prefix counts. IPv4-mapped clients are distinguished individually."""
    for address, source in (
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("local", "local"),
    ):
        assert login_source_of(address, "ada") == LoginSource(source, "ada")


def test_a_flood_delays_others_by_one_turn() -> None:
    """The flood comes from one address, or targets one name from a shared address."""

    async def scenario() -> None:
        clients = QueuedClients()
        for _ in range(20):
            await clients.come("flood", "nobody")
        await clients.come("flood", "neighbour")
        await clients.come("home", "customer")
        await clients.serve(4)
        assert {"neighbour", "customer"} <= set(clients.served[:5])
        await clients.serve(30)
        assert len(clients.served) == 22

    asyncio.run(scenario())


def test_flooding_address_is_rejected_except_for_known_users() -> None:
    """The flood gets 429 immediately, regardless of the names.

    A user that has logged in from that address before is still served.
    """

    async def scenario() -> None:
        clients = QueuedClients()
        for number in range(WAITING_MAX + 1):
            await clients.come("flood", f"guess{number}")
        with pytest.raises(Fault) as caught:
            async with clients.turns.slot(LoginSource("flood", "one more"), known_source=False):
                pass
        assert (caught.value.status, caught.value.headers) == (429, (("Retry-After", "1"),))
        await clients.come("flood", "customer", known_source=True)
        await clients.come("home", "stranger")
        await clients.serve(3)
        assert {"customer", "stranger"} <= set(clients.served[:4])
        await clients.serve(100)

    asyncio.run(scenario())


@pytest.mark.parametrize("steps", range(6))
def test_cancelled_waiter_releases_its_slot(steps: int) -> None:
    """The client disconnects while waiting, when its turn comes, or later."""

    async def scenario() -> None:
        clients = QueuedClients()
        for name in ("first", "gone"):
            await clients.come("home", name)
        clients.done.release()
        for _ in range(steps):
            await asyncio.sleep(0)
        clients.tasks[1].cancel()
        await asyncio.wait(clients.tasks)
        await clients.come("home", "next")
        assert clients.served[-1] == "next"
        await clients.serve(1)

    asyncio.run(scenario())


def test_concurrent_identical_logins_share_one_verification() -> None:
    """Two hundred logins with one password all succeed. Each guess is verified separately."""

    async def scenario() -> None:
        env, login_source = RealEnv(WORKERS), LoginSource("home", "ada")
        hasher = Hasher(env, KnownAddresses())
        stored = await hasher.hash_now("right")
        clients = [hasher.verify("right", stored, login_source) for _ in range(200)]
        assert all(await asyncio.gather(*clients))
        assert hasher.verified == 1
        guesses = [hasher.verify(f"guess {n}", stored, login_source) for n in range(3)]
        assert not any(await asyncio.gather(*guesses))
        assert hasher.verified == 4

    asyncio.run(scenario())
