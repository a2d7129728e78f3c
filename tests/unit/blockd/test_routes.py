"""Tests of Block Storage API authorisation, microversions and error format."""

from __future__ import annotations

import pytest

from blockd.rules import RULES
from core.api.route import OWN, PUBLIC
from tests.support.services.block_harness import BlockStorageHarness

# Discovery needs no token.
PUBLIC_ROUTES = {("GET", "/"), ("GET", "/v3")}


def test_every_route_has_a_defined_policy_rule(harness: BlockStorageHarness) -> None:
    """Public routes must be listed explicitly in `PUBLIC_ROUTES`."""
    rule_names = {rule.name for rule in RULES}
    for route in harness.app.table.routes:
        if route.rule == PUBLIC:
            assert (route.method, route.path) in PUBLIC_ROUTES, route
        elif route.rule != OWN:
            assert route.rule in rule_names, route


def test_non_public_routes_return_401_without_token(harness: BlockStorageHarness) -> None:
    harness.settles = False
    for route in harness.app.table.routes:
        if route.rule == PUBLIC:
            continue
        path = route.path.removeprefix("/v3").replace("{", "").replace("}", "")
        assert harness.call(route.method, path, who=None).status == 401, route


def test_admin_routes_reject_ordinary_users(harness: BlockStorageHarness) -> None:
    """The status is 403, or 400 or 404 for an invalid body or missing resource."""
    harness.settles = False
    admin_rules = {rule.name for rule in RULES if rule.check == "rule:admin_api"}
    for route in harness.app.table.routes:
        if route.rule in admin_rules and "{project_id}" not in route.path:
            path = route.path.removeprefix("/v3").replace("{", "").replace("}", "")
            reply = harness.call(route.method, path, {})
            assert reply.status in {400, 403, 404}, (route, reply)


@pytest.mark.parametrize(
    ("version", "status"),
    [(None, 200), ("3.0", 200), ("latest", 200), ("3.72", 406), ("2.0", 406), ("x", 400)],
)
def test_microversion_negotiation(
    harness: BlockStorageHarness, version: str | None, status: int
) -> None:
    """Without a header the lowest version applies; an unsupported one gives 406."""
    reply = harness.call("GET", "/volumes", version=version)
    assert reply.status == status
    if status == 200:
        assert reply.headers["openstack-api-version"].startswith("volume 3.")


def test_discovery_lists_versions_without_a_token(harness: BlockStorageHarness) -> None:
    body = harness.call("GET", "/", who=None).body
    assert body["versions"][0]["min_version"] == "3.0"
    assert body["versions"][0]["version"] == "3.71"


@pytest.mark.parametrize("path", ["/consistencygroups", "/cgsnapshots/detail"])
def test_unimplemented_api_returns_501(harness: BlockStorageHarness, path: str) -> None:
    """An undocumented path or an empty name returns 404."""
    assert harness.call("GET", path).status == 501
    assert harness.call("GET", "/nothing").status == 404
    assert harness.call("GET", "/volumes/").status == 404
    assert harness.call("PUT", "/volumes").status == 405


@pytest.mark.parametrize("raw", [b"", b"[]", b"{", b'{"volume": 1}', b"\xff", b"[" * 100_000])
def test_malformed_bodies_return_400(harness: BlockStorageHarness, raw: bytes) -> None:
    reply = harness.call("POST", "/volumes", raw=raw)
    assert reply.status == 400
    assert reply.body["badRequest"]["message"]
