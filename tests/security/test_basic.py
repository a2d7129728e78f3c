"""Who comes to Prometheus's API with a name and a secret has the rights of the two, and no more."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

import apid.basic_auth
from authd.authentication import authenticator
from core.api.fault import Fault
from core.auth.identity import Identity
from core.errors import Unavailable
from core.http.server import Request
from tests.support.identity_harness import IdentityHarness


@pytest.fixture
def site(tmp_path: Path) -> Iterator[IdentityHarness]:
    made = IdentityHarness(tmp_path)
    yield made
    made.close()


def come(site: IdentityHarness, name: str, secret: str) -> Identity | int | None:
    """Who somebody is taken for, or the status that refuses them."""
    by_token = partial(authenticator, site.authority)("metric-storage", "/prometheus")
    given = base64.b64encode(f"{name}:{secret}".encode())
    headers = {b"authorization": b"Basic " + given}
    request = Request("GET", "/prometheus/api/v1/query", "", headers)
    try:
        found: Identity | None = site.run(
            apid.basic_auth.basic_authenticator(site.authority, by_token)(request)
        )
    except Fault as fault:
        return fault.status
    return found


def credential(site: IdentityHarness, **more: Any) -> dict[str, Any]:
    """An application credential of the demo user."""
    user = site.demo("GET", "/v3/auth/tokens", headers={"X-Subject-Token": site.token("demo")})
    path = f"/v3/users/{user.body['token']['user']['id']}"
    body = {"application_credential": {"name": "one", "secret": "s3cret", **more}}
    reply = site.demo("POST", f"{path}/application_credentials", body)
    assert reply.status == 201, reply
    return {**reply.body["application_credential"], "path": path}


def test_an_application_credential_comes_as_its_user(site: IdentityHarness) -> None:
    made = credential(site, roles=[{"name": "reader"}])
    found = come(site, made["id"], "s3cret")
    assert isinstance(found, Identity)
    assert found.roles == ("reader",)
    assert come(site, made["id"], "other") == 401
    assert come(site, "nobody", "s3cret") == 401
    assert come(site, "demo", "") == 401


def test_an_access_key_that_access_rules_bind_opens_nothing(
    site: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As with S3: the rules are about requests with a token, and nobody would look at them here."""
    identity = Identity(user_id="u", project_id="p", roles=("member",))

    async def signer(*_: object) -> tuple[str, Identity]:
        return "s3cret", identity

    monkeypatch.setattr(apid.basic_auth, "signer_of", signer)
    assert come(site, "key", "s3cret") == identity
    assert come(site, "key", "other") == 401
    identity = msgspec.structs.replace(identity, access_limited=True)
    assert come(site, "key", "s3cret") == 401


def test_a_log_in_that_has_to_wait_loses_nothing(
    site: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A Prometheus sends again after a 503, and drops its samples after 401 and 429."""

    async def busy(*_: object) -> None:
        raise Fault(429, "Too many log-ins at once.")

    monkeypatch.setattr(apid.basic_auth, "application_credential", busy)
    with pytest.raises(Unavailable):
        come(site, "somebody", "s3cret")
