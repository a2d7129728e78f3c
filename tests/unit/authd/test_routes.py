"""Tests that every Identity API operation enforces authentication and policy."""

from __future__ import annotations

import pytest

from authd.rules import RULES
from core.api.route import OWN, PUBLIC
from tests.support.services.identity_harness import IdentityHarness

# Operations that need no token: discovery, login, and changing a password with the old one.
PUBLIC_ROUTES = {
    ("GET", "/"),
    ("GET", "/v3"),
    ("POST", "/v3/auth/tokens"),
    ("POST", "/v3/users/{user_id}/password"),
    ("GET", "/v3/OS-FEDERATION/identity_providers/{idp_id}/protocols/{protocol_id}/auth"),
    ("POST", "/v3/OS-FEDERATION/identity_providers/{idp_id}/protocols/{protocol_id}/auth"),
    ("POST", "/v3/OS-OAUTH2/token"),
}


def test_every_route_has_a_defined_policy_rule(harness: IdentityHarness) -> None:
    """Public routes must be listed explicitly in `PUBLIC_ROUTES`."""
    rule_names = {rule.name for rule in RULES}
    for route in harness.app.table.routes:
        if route.rule == PUBLIC:
            assert (route.method, route.path) in PUBLIC_ROUTES, route
        elif route.rule != OWN:
            assert route.rule in rule_names, route


def test_non_public_routes_return_401_without_valid_token(harness: IdentityHarness) -> None:
    for route in harness.app.table.routes:
        if route.rule == PUBLIC:
            continue
        path = route.path.replace("{", "").replace("}", "")
        assert harness.call(route.method, path).status == 401, route
        assert harness.call(route.method, path, token="gAAAA").status == 401, route


def test_unknown_path_is_404_and_unknown_method_is_405(harness: IdentityHarness) -> None:
    """The 405 response lists the allowed methods."""
    assert harness.admin("GET", "/v3/nothing").status == 404
    reply = harness.admin("PUT", "/v3/projects")
    assert reply.status == 405
    assert reply.headers["allow"] == "GET, HEAD, POST"


@pytest.mark.parametrize("raw", [b"", b"[]", b"{", b'{"project": 1}', b"\xff", b"[" * 100_000])
def test_malformed_bodies_return_400(harness: IdentityHarness, raw: bytes) -> None:
    assert harness.admin("POST", "/v3/projects", raw=raw).status == 400


@pytest.mark.parametrize("kind", ["projects", "users", "groups", "domains", "credentials"])
def test_missing_resource_is_404_only_for_authorized_callers(
    harness: IdentityHarness, kind: str
) -> None:
    """Other users get 403, as for an existing resource, so IDs cannot be probed."""
    for method in ("GET", "DELETE"):
        assert harness.admin(method, f"/v3/{kind}/none").status == 404
        if (method, kind) != ("DELETE", "groups"):  # Keystone makes the same exception.
            assert harness.demo(method, f"/v3/{kind}/none").status == 403


@pytest.mark.parametrize("path", ["/v3/OS-OAUTH1/consumers", "/v3/OS-SIMPLE-CERT/ca"])
def test_unimplemented_extension_returns_501(harness, path: str) -> None:
    """An undocumented path still returns 404."""
    assert harness.admin("GET", path).status == 501
    assert harness.admin("GET", "/v3/OS-OAUTH11").status == 404
