"""What every API of the control plane does with a request, whatever it is about."""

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


async def nobody(request: Request) -> Identity | None:
    """No token."""
    del request
    return None


async def stranger(request: Request) -> Identity | None:
    """A token that does not hold."""
    raise unauthorized()


def asked(
    path: Path, *, authenticate: Authenticate = nobody, method: str = "GET", pages: bool = False
) -> Response:
    """One request to an API with one operation, from a page of another site."""

    async def answer(call: object) -> None:
        raise Fault(401, "log in", headers=(("WWW-Authenticate", "Basic"),))

    app = App(
        RealEnv(),
        RouteTable([Route("GET", "/thing", OWN, answer)]),
        prefix="/service",
        policy=Policy((), path / "policy.yaml"),
        authenticate=authenticate,
        address="http://cloud:5000",
        dialect=ApiConventions(cross_origin=pages),
    )
    headers = {b"host": b"api.test:81", b"origin": b"https://elsewhere.test"}
    if method == "OPTIONS":
        headers[b"access-control-request-method"] = b"PUT"
        headers[b"access-control-request-headers"] = b"x-auth-token"
    request = Request(method, "/service/thing", "", headers)
    request.body.finish()
    return asyncio.run(app.handle(request))


@pytest.mark.parametrize("authenticate", [nobody, stranger])
def test_who_is_not_known_hears_where_to_log_in(tmp_path: Path, authenticate: Authenticate) -> None:
    """RFC 9110: a 401 says how; clients of OpenStack read the address from it."""
    answer = asked(tmp_path, authenticate=authenticate)
    assert answer.status == 401
    assert dict(answer.headers)["WWW-Authenticate"] == 'Keystone uri="http://api.test:81/identity"'


def test_pages_of_other_sites_ask_where_they_may(tmp_path: Path) -> None:
    """A preflight is answered without a token, as browsers send none with it; elsewhere it is no method of the API."""
    allowed = asked(tmp_path, method="OPTIONS", pages=True)
    told = dict(allowed.headers)
    assert allowed.status == 204
    assert told["Access-Control-Allow-Origin"] == "*"
    assert "PUT" in told["Access-Control-Allow-Methods"]
    assert told["Access-Control-Allow-Headers"] == "x-auth-token"
    assert dict(asked(tmp_path, pages=True).headers)["Access-Control-Allow-Origin"] == "*"
    refused = asked(tmp_path, method="OPTIONS")
    assert refused.status == 405
    assert "Access-Control-Allow-Origin" not in dict(refused.headers)
