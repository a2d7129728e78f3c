"""Tests of federated login with keystoneauth and a real OpenID provider."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support.running_cloud import BIN, RunningCloud
from tests.support.servers.openid_provider import OpenIdProvider

pytestmark = pytest.mark.slow
RULES = [
    {
        "local": [{"user": {"name": "{0}", "email": "{1}"}}],
        "remote": [{"type": "sub"}, {"type": "email"}],
    },
    {
        "local": [{"groups": "{0}", "domain": {"name": "Default"}}],
        "remote": [{"type": "groups", "whitelist": ["staff", "guests"]}],
    },
]
LOGIN_SCRIPT = """
import json, sys
from keystoneauth1 import session
from keystoneauth1.identity import v3
arguments = json.loads(sys.argv[1])
auth = v3.OidcPassword(**arguments)
known = session.Session(auth=auth)
print(json.dumps({"token": known.get_token(), "project": known.get_project_id()}))
"""


@pytest.fixture(scope="session")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenIdProvider]:
    running = OpenIdProvider(tmp_path_factory.mktemp("openid"))
    yield running
    running.stop()


class Admin:
    """A client for identity requests as the cloud's administrator."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.url = cloud.env["OS_AUTH_URL"]
        domain = {"id": "default"}
        user = {"name": "admin", "domain": domain, "password": cloud.env["OS_PASSWORD"]}
        auth = {
            "identity": {"methods": ["password"], "password": {"user": user}},
            "scope": {"project": {"name": "admin", "domain": domain}},
        }
        reply = requests.post(f"{self.url}/auth/tokens", json={"auth": auth}, timeout=30)
        self.headers = {"X-Auth-Token": reply.headers["X-Subject-Token"]}

    def __call__(self, method: str, path: str, body: Any = None) -> Any:
        reply = requests.request(
            method, self.url + path, json=body, headers=self.headers, timeout=30
        )
        assert reply.status_code < 300, reply.text
        return reply.json() if reply.content else None


@pytest.fixture(scope="session")
def federated(cloud: RunningCloud, provider: OpenIdProvider) -> str:
    """Configure the cloud to trust the provider, and return the `demo` project ID.

    The mapped group `staff` is a member of that project.
    """
    (cloud.data / "federation.yaml").write_text(
        "providers:\n"
        "  corp:\n"
        f"    issuer: {provider.issuer}\n"
        "    client_id: ringstack\n"
        f"    client_secret: {provider.clients['ringstack']}\n"
    )
    admin = Admin(cloud)
    remote = {"enabled": True, "remote_ids": [provider.issuer]}
    admin("PUT", "/OS-FEDERATION/identity_providers/corp", {"identity_provider": remote})
    admin("PUT", "/OS-FEDERATION/mappings/corp", {"mapping": {"rules": RULES}})
    path = "/OS-FEDERATION/identity_providers/corp/protocols/openid"
    admin("PUT", path, {"protocol": {"mapping_id": "corp"}})
    group = admin("POST", "/groups", {"group": {"name": "staff"}})["group"]["id"]
    project = str(admin("GET", "/projects?name=demo")["projects"][0]["id"])
    role = admin("GET", "/roles?name=member")["roles"][0]["id"]
    admin("PUT", f"/projects/{project}/groups/{group}/roles/{role}")
    return project


def log_in_with_token(cloud: RunningCloud, token: str) -> requests.Response:
    url = f"{cloud.env['OS_AUTH_URL']}/OS-FEDERATION/identity_providers/corp/protocols/openid/auth"
    return requests.post(url, headers={"Authorization": f"Bearer {token}"}, timeout=30)


def test_keystoneauth_logs_in_through_the_provider(
    cloud: RunningCloud, provider: OpenIdProvider, federated: str
) -> None:
    """The mapped group gives a project token, which can access the project's account."""
    arguments = {
        "auth_url": cloud.env["OS_AUTH_URL"],
        "identity_provider": "corp",
        "protocol": "openid",
        "client_id": "ringstack",
        "client_secret": provider.clients["ringstack"],
        "discovery_endpoint": f"{provider.issuer}/.well-known/openid-configuration",
        "username": "alice",
        "password": "correct horse",
        "scope": "openid profile email groups",
        "project_name": "demo",
        "project_domain_id": "default",
    }
    process = subprocess.run(
        [sys.executable, "-c", LOGIN_SCRIPT, json.dumps(arguments)],
        capture_output=True,
        text=True,
        check=False,
        env={"PATH": str(BIN)},
    )
    assert process.returncode == 0, process.stderr[-1500:]
    result = json.loads(process.stdout)
    assert result["project"] == federated
    url = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/AUTH_{federated}"
    headers = {"X-Auth-Token": result["token"]}
    assert requests.get(url, headers=headers, timeout=30).status_code in {200, 204}


def test_repeated_login_maps_to_same_user(
    cloud: RunningCloud, provider: OpenIdProvider, federated: str
) -> None:
    """The token is unscoped and carries the mapped groups."""
    del federated
    token = provider.tokens()["access_token"]
    bodies = [log_in_with_token(cloud, token).json()["token"] for _ in range(2)]
    assert bodies[0]["user"]["id"] == bodies[1]["user"]["id"]
    assert bodies[0]["user"]["name"] == "alice"
    assert bodies[0]["methods"] == ["mapped"]
    federation = bodies[0]["user"]["OS-FEDERATION"]
    assert federation["identity_provider"]["id"] == "corp"
    assert len(federation["groups"]) == 1
    assert "project" not in bodies[0]


def test_token_for_another_audience_is_rejected(
    cloud: RunningCloud, provider: OpenIdProvider, federated: str
) -> None:
    """The operator of another site must not be able to impersonate its users here."""
    del federated
    token = provider.tokens("another-site")["access_token"]
    assert log_in_with_token(cloud, token).status_code == 401


def test_invalid_provider_tokens_are_rejected(
    cloud: RunningCloud, provider: OpenIdProvider, federated: str
) -> None:
    """Covers tampered, unsigned and malformed tokens."""
    del federated
    head, payload, signature = provider.tokens()["access_token"].split(".")
    alg_none_header = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0"
    for bad in (
        f"{head}.{payload}.",
        f"{head}.{payload}.{signature[:-4]}AAAA",
        f"{alg_none_header}.{payload}.",
        f"{alg_none_header}.{payload}.{signature}",
        "a.b.c",
        "opaque",
        "x" * 20_000,
    ):
        assert log_in_with_token(cloud, bad).status_code == 401, bad[:40]


def test_disabling_provider_revokes_its_tokens(
    cloud: RunningCloud, provider: OpenIdProvider, federated: str
) -> None:
    """New logins fail too. This test must run last, as the provider stays disabled."""
    del federated
    reply = log_in_with_token(cloud, provider.tokens()["access_token"])
    token = {"X-Auth-Token": reply.headers["X-Subject-Token"]}
    projects = f"{cloud.env['OS_AUTH_URL']}/auth/projects"
    names = [
        p["name"] for p in requests.get(projects, headers=token, timeout=30).json()["projects"]
    ]
    assert names == ["demo"]
    off = {"identity_provider": {"enabled": False}}
    Admin(cloud)("PATCH", "/OS-FEDERATION/identity_providers/corp", off)
    assert requests.get(projects, headers=token, timeout=30).status_code == 401
    assert log_in_with_token(cloud, provider.tokens()["access_token"]).status_code == 404


def test_key_files_are_private(cloud: RunningCloud) -> None:
    for path in Path(cloud.data / "keys").rglob("*"):
        assert path.stat().st_mode & 0o077 == 0, path
