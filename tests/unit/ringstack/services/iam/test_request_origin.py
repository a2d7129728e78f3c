"""Tests of an IAM request's origin, and of which callers may declare it."""

from __future__ import annotations

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from core.auth.service_token import daemon_of
from core.errors import Unavailable
from core.http.client import Reply
from core.http.origin import ORIGIN, Origin
from core.http.server import Request
from core.rpc.service_server import CALLER, request_of
from core.rpc.service_wire import CallHead
from proxy.iam_relay import IamRelay, service_of
from tests.support.services.iam_harness import HOST, IamHarness

BODY = b"Action=GetCallerIdentity&Version=2011-06-15"
SCOPE = (
    b"AWS4-HMAC-SHA256 Credential=A/20261222/us-east-1/%s/aws4_request, "
    b"SignedHeaders=host, Signature=0"
)


def post_request(path: str = "/", body: bytes = BODY, **headers: bytes) -> Request:
    """Return a POST request with a complete body."""
    extra_headers = {name.replace("_", "-").encode(): value for name, value in headers.items()}
    request = Request("POST", path, "", {b"host": b"store.test", **extra_headers})
    request.peer = "192.0.2.7"
    request.body.length = len(body)
    request.body.feed(body)
    request.body.finish()
    return request


class FakeLink:
    """Fake link from the object store to STS, which can be down.

    It records the headers that it forwards.
    """

    def __init__(self, harness: IamHarness, *, up: bool = True) -> None:
        self.harness, self.up = harness, up
        self.headers: dict[str, str] = {}

    async def call(self, method: str, path: str, body: bytes, *, headers: dict[str, str]) -> Reply:
        if not self.up:
            raise Unavailable("NoAnswer", "the API cannot be reached")
        self.headers = headers
        request = request_of(CallHead(method, path, tuple(headers.items()), ""), body)
        response = await self.harness.apis[path.strip("/")].handle(request)
        assert isinstance(response.body, bytes)
        return Reply(response.status, dict(response.headers), response.body)


def test_object_store_relays_requests_signed_for_iam(harness: IamHarness) -> None:
    """The relay passes the client's host and address. No other requests are relayed."""
    link, signed = FakeLink(harness), AWSRequest("POST", "http://store.test/", {}, BODY)
    SigV4Auth(Credentials(*harness.root), "sts", "us-east-1").add_auth(signed)
    headers = {name.lower(): str(value).encode() for name, value in signed.headers.items()}
    request = post_request("/", BODY, **headers, x_ringstack_origin=b"https 10.0.0.1 evil /")
    assert service_of(request) == "sts"
    response = harness.run(IamRelay(link).handle(request))
    assert (response.status, b"<GetCallerIdentityResult>" in response.body) == (200, True)
    assert Origin.decoded(link.headers[ORIGIN]) == ("http", "192.0.2.7", "store.test", "/")
    assert service_of(post_request(authorization=SCOPE % b"s3")) == ""
    assert service_of(post_request("/bucket", authorization=SCOPE % b"iam")) == ""


def test_relay_returns_an_aws_error_when_the_api_is_down(harness: IamHarness) -> None:
    """The error is one that clients retry."""
    response = harness.run(
        IamRelay(FakeLink(harness, up=False)).handle(post_request(authorization=SCOPE % b"iam"))
    )
    assert response.status == 503
    assert b"<Code>ServiceUnavailable</Code>" in response.body


def test_only_internal_callers_may_set_the_origin_header(harness: IamHarness) -> None:
    """The header is ignored from other callers, so a signature for another host fails."""
    sent: list[Request] = []
    handle = harness.apis["sts"].handle

    async def keep(request: Request) -> object:
        sent.append(request)
        return await handle(request)

    harness.apis["sts"].handle = keep  # type: ignore[method-assign, assignment]
    harness.send("sts", BODY, harness.root)
    headers = {**sent[0].headers, b"host": b"other.test"}
    headers[ORIGIN.encode()] = Origin("http", "", HOST, "/sts/").encoded.encode()
    for caller, status in ((None, 403), (daemon_of(""), 200)):
        request = post_request("/sts/")
        request.headers = headers
        request.context[CALLER] = caller
        assert harness.run(handle(request)).status == status
