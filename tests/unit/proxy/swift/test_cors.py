"""Tests of cross-origin (CORS) and OPTIONS requests."""

from __future__ import annotations

import pytest

ORIGIN = {"Origin": "http://page.example"}


@pytest.fixture
def box(swift):
    headers = {
        "X-Container-Meta-Access-Control-Allow-Origin": "http://page.example http://b.example"
    }
    headers["X-Container-Meta-Access-Control-Max-Age"] = "60"
    headers["X-Container-Meta-Access-Control-Expose-Headers"] = "X-Special"
    swift("PUT", "c", headers=headers)
    swift("PUT", "c", "o", body=b"x", headers={"X-Object-Meta-A": "1"})
    return swift


def test_options_without_origin_lists_allowed_methods(box):
    response = box("OPTIONS", "c", "o", token=False)
    assert response.status == 200
    assert response.header("allow") == "GET, HEAD, PUT, POST, DELETE, COPY, OPTIONS"
    assert box("OPTIONS", token=False).status == 200


def test_preflight_requires_allowed_origin_and_method(box):
    preflight = {
        **ORIGIN,
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "x-auth-token",
    }
    response = box("OPTIONS", "c", "o", headers=preflight, token=False)
    assert response.status == 200
    assert response.header("access-control-allow-origin") == "http://page.example"
    assert "PUT" in response.header("access-control-allow-methods")
    assert response.header("access-control-allow-headers") == "x-auth-token"
    assert response.header("access-control-max-age") == "60"
    assert box("OPTIONS", "c", "o", headers=ORIGIN, token=False).status == 401
    assert (
        box("OPTIONS", "c", "o", headers={**preflight, "Origin": "http://evil"}, token=False).status
        == 401
    )
    assert (
        box(
            "OPTIONS",
            "c",
            "o",
            headers={**preflight, "Access-Control-Request-Method": "LICK"},
            token=False,
        ).status
        == 401
    )
    assert box("OPTIONS", "nope", "o", headers=preflight, token=False).status == 401


def test_responses_to_allowed_origin_have_cors_headers(box):
    response = box("GET", "c", "o", headers=ORIGIN)
    assert response.header("access-control-allow-origin") == "http://page.example"
    exposed = response.header("access-control-expose-headers").split(", ")
    assert {"etag", "x-object-meta-a", "x-special", "x-trans-id"} <= set(exposed)
    assert box("GET", "c", "nope", headers=ORIGIN).header("access-control-allow-origin")
    assert box("GET", "c", "o", headers=ORIGIN, token=False).header("access-control-allow-origin")
    evil = box("GET", "c", "o", headers={"Origin": "http://evil"})
    assert (evil.status, evil.header("access-control-allow-origin")) == (200, None)


def test_wildcard_allows_any_origin(box):
    box("POST", "c", headers={"X-Container-Meta-Access-Control-Allow-Origin": "*"})
    assert box("GET", "c", "o", headers=ORIGIN).header("access-control-allow-origin") == "*"
