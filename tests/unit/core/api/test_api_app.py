"""Tests of the request handling that all control plane APIs share."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from core.api.app import ApiConventions, App, Authenticate
from core.api.fault import Fault, unauthorized
from core.api.route import OWN, Route, RouteTable
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request, Response
from core.real import RealEnv


async def no_token(request: Request) -> Identity | None:
    """Authenticate a request that has no token."""
    del request
    return None


async def invalid_token(request: Request) -> Identity | None:
    """Reject a request as if its token were invalid."""
    raise unauthorized()


def send_request(
    path: Path, *, authenticate: Authenticate = no_token, method: str = "GET", pages: bool = False
) -> Response:
    """Send one cross-origin request to an API with a single operation."""

    async def handler(call: object) -> None:
        raise Fault(401, "log in", headers=(("WWW-Authenticate", "Basic"),))

    app = App(
        RealEnv(),
        RouteTable([Route("GET", "/thing", OWN, handler)]),
        prefix="/service",
        policy=Policy((), path / "policy.yaml"),
        authenticate=authenticate,
        address="http://cloud:5000",
        conventions=ApiConventions(cross_origin=pages),
    )
    headers = {b"host": b"api.test:81", b"origin": b"https://elsewhere.test"}
    if method == "OPTIONS":
        headers[b"access-control-request-method"] = b"PUT"
        headers[b"access-control-request-headers"] = b"x-auth-token"
    request = Request(method, "/service/thing", "", headers)
    request.body.finish()
    return asyncio.run(app.handle(request))


@pytest.mark.parametrize("authenticate", [no_token, invalid_token])
def test_unauthenticated_response_names_the_identity_endpoint(
    tmp_path: Path, authenticate: Authenticate
) -> None:
    """RFC 9110 requires a challenge in a 401, and OpenStack clients read the URL from it."""
    response = send_request(tmp_path, authenticate=authenticate)
    assert response.status == 401
    assert (
        dict(response.headers)["WWW-Authenticate"] == 'Keystone uri="http://api.test:81/identity"'
    )


def test_cors_preflight_is_answered_only_where_enabled(tmp_path: Path) -> None:
    """Browsers send no token with a preflight request.

    Without CORS, OPTIONS is not an allowed method.
    """
    allowed = send_request(tmp_path, method="OPTIONS", pages=True)
    headers = dict(allowed.headers)
    assert allowed.status == 204
    assert headers["Access-Control-Allow-Origin"] == "*"
    assert "PUT" in headers["Access-Control-Allow-Methods"]
    assert headers["Access-Control-Allow-Headers"] == "x-auth-token"
    assert dict(send_request(tmp_path, pages=True).headers)["Access-Control-Allow-Origin"] == "*"
    refused = send_request(tmp_path, method="OPTIONS")
    assert refused.status == 405
    assert "Access-Control-Allow-Origin" not in dict(refused.headers)
