"""Fuzz test: no request makes the identity service fail internally or hang."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, urlencode

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec import inspect

from core.api.route import Route
from core.api.validation import type_info
from tests.support.body_types import fields_of
from tests.support.services.identity_harness import ADMIN_PROJECT, IdentityHarness

LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.floats(allow_nan=False),
    st.sampled_from(["", "default", ADMIN_PROJECT, "public", "http://x", "2030-01-01T00:00:00Z"]),
    st.text(max_size=300),
)
VALUES = st.recursive(
    LEAVES,
    lambda inner: st.one_of(
        st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=6,
)
FILTERS = """
name limit marker user.id scope.project.id effective include_names include_subtree enabled \
parents_as_list subtree_as_ids
domain_id tags name__icontains password_expires_at type sort_key scope.system role.id
"""
NAMES = st.sampled_from(FILTERS.split())
SEGMENTS = st.one_of(
    st.sampled_from(["default", ADMIN_PROJECT, "none", "us-east-1", "ldap"]),
    st.text(min_size=1, max_size=80),
)


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdentityHarness]:
    """Yield one harness for all examples, so that each runs on the previous state."""
    harness = IdentityHarness(tmp_path_factory.mktemp("fuzz"))
    yield harness
    harness.close()


def bodies_for_type(body_type: inspect.Type) -> st.SearchStrategy[Any]:
    """Return a strategy for bodies with a type's attributes and arbitrary values."""
    fields = fields_of(body_type)
    if not fields:
        return VALUES
    attributes = {field.name: bodies_for_type(field.type) for field in fields}
    required = {field.name: attributes.pop(field.name) for field in fields if field.required}
    objects = st.fixed_dictionaries(required, optional=attributes)
    return st.one_of(objects, objects, VALUES)


def draw_path(data: st.DataObject, route: Route) -> str:
    """Return a route's path with random values for its variables."""
    return "/".join(
        quote(data.draw(SEGMENTS), safe="") if part.startswith("{") else part
        for part in route.path.split("/")
    )


@settings(max_examples=400, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.data())
def test_no_request_causes_internal_error(harness: IdentityHarness, data: st.DataObject) -> None:
    """Any administrator request gets a status below 500 and OpenStack's error format."""
    # OAuth 2.0 routes use their own error format (RFC 6749).
    routes = [route for route in harness.app.table.routes if "OS-OAUTH2" not in route.path]
    route = data.draw(st.sampled_from(routes))
    path = draw_path(data, route)
    query = urlencode(data.draw(st.dictionaries(NAMES, st.text(max_size=40), max_size=3)))
    bodies = bodies_for_type(type_info(route.body))
    body = json.dumps(data.draw(bodies)).encode() if route.body else None
    reply = harness.call(route.method, f"{path}?{query}", raw=body, token=harness.token("system"))
    if reply.status == 401:  # The example revoked its own token.
        harness._tokens.clear()
    assert reply.status < 500, (route.method, path, query, body, reply.raw)
    if reply.status >= 400:
        assert reply.body["error"]["code"] == reply.status
