"""Invalid lengths, types and ranges for every body attribute, on both databases."""

from __future__ import annotations

from typing import Any

import pytest

from core.api.route import Route
from core.api.validation import type_info
from tests.support.body_types import fields_of
from tests.support.services.identity_harness import ADMIN_PROJECT, IdentityHarness

OVER_LONG = "x" * 5000
# The required attributes that make a body valid apart from the one under test.
REQUIRED_ATTRIBUTES: dict[str, dict[str, Any]] = {
    "domain": {"name": "n"},
    "project": {"name": "n"},
    "user": {"name": "n"},
    "group": {"name": "n"},
    "role": {"name": "n"},
    "service": {"type": "t"},
    "policy": {"type": "t", "blob": "b"},
    "endpoint_group": {"name": "n", "filters": {}},
    "application_credential": {"name": "n"},
    "service_provider": {"auth_url": "http://x", "sp_url": "http://x"},
    "mapping": {"rules": []},
}


def attributes_of(route: Route) -> list[tuple[str, str]]:
    """Return (body key, attribute) pairs for a route's body type."""
    return [
        (outer.name, inner.name)
        for outer in fields_of(type_info(route.body))
        for inner in fields_of(outer.type)
    ]


@pytest.mark.parametrize("value", [OVER_LONG, [OVER_LONG], 2**70, "\0"])
def test_invalid_attributes_never_cause_internal_errors(
    harness: IdentityHarness, value: Any
) -> None:
    """A value that its column cannot store is rejected before it reaches the database."""
    user_id = harness.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    path_values = {"{user_id}": user_id, "{project_id}": ADMIN_PROJECT, "{domain_id}": "default"}
    for route in harness.app.table.routes:
        path = route.path
        for variable, name in path_values.items():
            path = path.replace(variable, name)
        path = path.replace("{", "").replace("}", "")
        for key, name in attributes_of(route):
            body = {key: {**REQUIRED_ATTRIBUTES.get(key, {}), name: value}}
            reply = harness.admin(route.method, path, body)
            assert reply.status < 500, (route.method, path, name, reply.raw)


@pytest.mark.parametrize("value", ["true", "false", "True", 1, 0, "yes", None, []])
def test_boolean_attributes_accept_only_booleans(harness: IdentityHarness, value: Any) -> None:
    """Strings and numbers that resemble booleans return 400."""
    for kind in ("domain", "project", "user", "service"):
        plural = f"/v3/{kind}s"
        body = {kind: {**REQUIRED_ATTRIBUTES[kind], "enabled": value}}
        assert harness.admin("POST", plural, body).status == 400, (kind, value)


@pytest.mark.parametrize(
    ("kind", "most"),
    [("domain", 64), ("project", 64), ("group", 64), ("user", 255), ("role", 255)],
)
def test_names_have_a_maximum_length(harness: IdentityHarness, kind: str, most: int) -> None:
    """The maximum is accepted, while a longer, empty or blank name returns 400."""
    harness.create(kind, name="n" * most)
    for name in ("n" * (most + 1), "", "   "):
        assert harness.admin("POST", f"/v3/{kind}s", {kind: {"name": name}}).status == 400
