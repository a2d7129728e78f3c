"""Tests for object store routing, request IDs, metrics and access logging."""

from __future__ import annotations

import asyncio
import json
import re
from email.utils import formatdate

import pytest

from core.aws.authenticator import Login
from core.aws.caller import AccessKey
from core.errors import Bug, Corrupt
from core.http.server import Request, Response
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.real import RealEnv
from proxy.router import Router, is_swift
from proxy.s3.app import S3Api
from proxy.swift.app import SwiftApi
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

CANARY = "canary-7f3a"


def request(path: str, query: str = "", authorization: bytes | None = None) -> Request:
    headers = {} if authorization is None else {b"authorization": authorization}
    return Request("GET", path, query, headers)


@pytest.mark.parametrize(
    ("path", "query", "authorization", "swift"),
    [
        ("/v1/AUTH_a/c/o", "", None, True),
        ("/v1", "", None, True),
        ("/v1/", "", None, True),
        ("/auth/v1.0", "", None, True),
        ("/info", "", None, True),
        ("/healthcheck", "", None, True),
        ("/v1.0/AUTH_a/c/o", "", None, True),
        ("/v1x/o", "", None, False),
        ("/v12", "", None, False),
        ("/information", "", None, False),
        ("/", "", None, False),
        ("/bucket/v1/o", "", None, False),
        ("/v1/key", "", b"AWS4-HMAC-SHA256 Credential=x", False),
        ("/v1/key", "", b"AWS key:signature", False),
        ("/v1/key", "", b"Bearer x", True),
        ("/v1/key", "X-Amz-Signature=x", None, False),
        ("/v1/key", "X-Amz-Algorithm=AWS4-HMAC-SHA256&x=1", None, False),
        ("/v1/key", "AWSAccessKeyId=x&Signature=y", None, False),
        ("/v1/AUTH_a/c/o", "temp_url_sig=x&temp_url_expires=1", None, True),
        ("/auth", "format=json", None, True),
        ("/AUTH_a", "", None, False),
    ],
)
def test_each_request_is_routed_to_one_api(path, query, authorization, swift) -> None:
    """An S3 signature takes precedence, then Swift paths match, and the rest is S3."""
    assert is_swift(request(path, query, authorization)) is swift


def test_form_post_to_bucket_named_like_a_swift_path_goes_to_s3() -> None:
    """The signature is in the form, and Swift accepts no POST at those paths."""
    for path, swift in (("/info", False), ("/auth", False), ("/v1/AUTH_a/c", True)):
        assert is_swift(Request("POST", path, "", {})) is swift


class FakeApi:
    """A fake API handler that responds with its name."""

    def __init__(self, name: str, status: int) -> None:
        self.name = name
        self.status = status

    async def handle(self, request: Request) -> Response:
        return Response(self.status, [("X-Who", self.name), ("X-Id", request.context["id"])], b"")


def route_requests(*requests: Request) -> tuple[list[Response], Metrics]:
    metrics = Metrics()
    access = AccessLog()
    router = Router(
        RealEnv(),
        FakeApi("s3", 404),
        FakeApi("swift", 201),
        metrics=metrics,
        access=access,
    )

    async def work() -> list[Response]:
        result = [await router.handle(incoming) for incoming in requests]
        access.flush()
        return result

    return asyncio.run(work()), metrics


def test_requests_get_ids_and_are_counted_and_logged(capfdbinary) -> None:
    """Every ID is unique, and the log has each request's method, path and status."""
    responses, metrics = route_requests(
        request("/v1/a"), request("/bucket/key"), request("/bucket/key")
    )
    headers = [dict(response.headers) for response in responses]
    assert [response_headers["X-Who"] for response_headers in headers] == ["swift", "s3", "s3"]
    ids = [response_headers["X-Id"] for response_headers in headers]
    assert len(set(ids)) == 3
    assert all(re.fullmatch(r"tx[0-9a-f]{21}-[0-9a-f]{10}", request_id) for request_id in ids)
    lines = [json.loads(line) for line in capfdbinary.readouterr().err.splitlines()]
    assert [
        (line["request_id"], line["method"], line["path"], line["status"]) for line in lines
    ] == [
        (ids[0], "GET", "/v1/a", 201),
        (ids[1], "GET", "/bucket/key", 404),
        (ids[2], "GET", "/bucket/key", 404),
    ]
    text = asyncio.run(metrics.handle(Request("GET", "/metrics", "", {}))).body.decode()
    assert 'ringstack_request_seconds_count{api="s3",method="GET",status="4xx"} 2.0' in text
    assert 'ringstack_request_seconds_count{api="swift",method="GET",status="2xx"} 1.0' in text


def test_no_secret_reaches_the_log(capfdbinary) -> None:
    """Headers and query strings are never logged."""
    route_requests(
        request("/v1/a", f"temp_url_sig={CANARY}", f"Bearer {CANARY}".encode()),
        request("/b", f"X-Amz-Signature={CANARY}", f"AWS {CANARY}".encode()),
    )
    written = capfdbinary.readouterr().err.decode()
    assert written.count("\n") == 2
    assert CANARY not in written


class FailingAuthenticator(StaticAuthenticator):
    """An authenticator that raises an unexpected exception."""

    fault: Exception

    async def access_key(self, access: str) -> AccessKey | None:
        raise self.fault

    async def login(self, user: str, key: str, source: str) -> Login | None:
        raise self.fault


@pytest.mark.parametrize("fault", [ZeroDivisionError(), Corrupt("BadRecord"), Bug("Odd")])
def test_internal_error_returns_500_and_is_logged(caplog, capfdbinary, fault) -> None:
    """The client gets a response, and the log gets a traceback and an access entry."""
    env, metrics, access = RealEnv(), Metrics(), AccessLog()
    authenticator = FailingAuthenticator(
        env, RootCredentials("A", "S", "u", "k", "AUTH_a", b"k" * 32)
    )
    authenticator.fault = fault
    store = MemoryStore(env.wall_us, ())
    router = Router(
        env,
        S3Api(store, env, authenticator),
        SwiftApi(store, env, authenticator),
        metrics=metrics,
        access=access,
    )
    date = formatdate(usegmt=True).encode()
    signed = Request("GET", "/b/k", "", {b"authorization": b"AWS a:b", b"date": date})

    async def work() -> list[Response]:
        result = [await router.handle(incoming) for incoming in (signed, request("/auth/v1.0"))]
        access.flush()
        return result

    s3, swift = asyncio.run(work())
    assert (s3.status, swift.status) == (500, 500)
    assert b"<Code>InternalError</Code>" in s3.body
    assert caplog.text.count("Traceback") == 2
    assert signed.context["id"] in caplog.text
    assert capfdbinary.readouterr().err.count(b'"status":500,') == 2
