"""Basic authentication for the Prometheus API grants only the credential's rights."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

import authd.basic_auth
from authd.authentication import authenticator
from core.api.fault import Fault
from core.auth.identity import Identity
from core.errors import Unavailable
from core.http.server import Request
from tests.support.services.identity_harness import IdentityHarness


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path)
    yield harness
    harness.close()


def authenticate(harness: IdentityHarness, name: str, secret: str) -> Identity | int | None:
    """Authenticate with Basic credentials, and return the identity or error status."""
    by_token = partial(authenticator, harness.authority)("metric-storage", "/prometheus")
    encoded = base64.b64encode(f"{name}:{secret}".encode())
    headers = {b"authorization": b"Basic " + encoded}
    request = Request("GET", "/prometheus/api/v1/query", "", headers)
    try:
        identity: Identity | None = harness.run(
            authd.basic_auth.basic_authenticator(harness.authority, by_token)(request)
        )
    except Fault as fault:
        return fault.status
    return identity


def create_credential(harness: IdentityHarness, **more: Any) -> dict[str, Any]:
    """Create an application credential for the demo user."""
    user = harness.demo(
        "GET", "/v3/auth/tokens", headers={"X-Subject-Token": harness.token("demo")}
    )
    path = f"/v3/users/{user.body['token']['user']['id']}"
    body = {"application_credential": {"name": "one", "secret": "s3cret", **more}}
    reply = harness.demo("POST", f"{path}/application_credentials", body)
    assert reply.status == 201, reply
    return {**reply.body["application_credential"], "path": path}


def test_application_credential_authenticates_as_its_user(harness: IdentityHarness) -> None:
    created = create_credential(harness, roles=[{"name": "reader"}])
    identity = authenticate(harness, created["id"], "s3cret")
    assert isinstance(identity, Identity)
    assert identity.roles == ("reader",)
    assert authenticate(harness, created["id"], "other") == 401
    assert authenticate(harness, "nobody", "s3cret") == 401
    assert authenticate(harness, "demo", "") == 401


def test_access_key_with_access_rules_is_rejected(
    harness: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in S3, access rules apply only to token requests and would not be enforced here."""
    identity = Identity(user_id="u", project_id="p", roles=("member",))

    async def signer(*_: object) -> tuple[str, Identity]:
        return "s3cret", identity

    monkeypatch.setattr(authd.basic_auth, "get_signer", signer)
    assert authenticate(harness, "key", "s3cret") == identity
    assert authenticate(harness, "key", "other") == 401
    identity = msgspec.structs.replace(identity, access_limited=True)
    assert authenticate(harness, "key", "s3cret") == 401


def test_rate_limited_login_is_reported_as_unavailable(
    harness: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Prometheus retries after a 503, but drops its samples after a 401 or 429."""

    async def busy(*_: object) -> None:
        raise Fault(429, "Too many concurrent logins.")

    monkeypatch.setattr(authd.basic_auth, "application_credential", busy)
    with pytest.raises(Unavailable):
        authenticate(harness, "somebody", "s3cret")
