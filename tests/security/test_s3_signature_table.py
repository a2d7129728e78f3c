"""No S3 handler runs without a valid signature, for any location or payload mode.

The store records its calls, and none may reach it.

The tests reproduce CVE-2025-31489, CVE-2026-40344 and GHSA-hv4r-mvr4-25vw, where an unsigned
trailer skipped the header or query signature. They also reproduce SeaweedFS #2180, where streaming
uploads skipped it, and other forged "unsigned" requests.
"""

from __future__ import annotations

import pytest

from proxy.s3.protocol.route import BUCKET, OBJECT, OPERATIONS
from tests.model.memory_store import MemoryStore
from tests.unit.proxy.s3.s3_harness import POLICIES, S3Harness
from tests.unit.proxy.s3.signer import HEADER, MODES, NONE, QUERY, Signer

QUERIES = {
    "UploadPart": [("partNumber", "1"), ("uploadId", "0" * 32)],
    "UploadPartCopy": [("partNumber", "1"), ("uploadId", "0" * 32)],
    "ListParts": [("uploadId", "0" * 32)],
    "CompleteMultipartUpload": [("uploadId", "0" * 32)],
    "AbortMultipartUpload": [("uploadId", "0" * 32)],
    "ListObjectsV2": [("list-type", "2")],
}


class RecordingStore:
    """A store wrapper that records every call, so that tests can assert there are none."""

    def __init__(self, store):
        self.store = store
        self.calls = []

    def __getattr__(self, name):
        if not name.startswith("_") and name != "policies":
            self.calls.append(name)
        return getattr(self.store, name)


@pytest.fixture(scope="module")
def harness():
    store = RecordingStore(None)
    harness = S3Harness(store)
    store.store = MemoryStore(harness.env.wall_us, POLICIES)
    yield harness
    harness.stop()


def request_of(name):
    """Return the method, path, query and headers that select an operation."""
    operation = OPERATIONS[name]
    path = {"service": "/", BUCKET: "/bucket", OBJECT: "/bucket/key"}[operation.level]
    selector, _, header = operation.selector.partition(":")
    query = QUERIES.get(name) or ([(selector, "")] if selector else [])
    headers = {"x-amz-copy-source": "bucket/other"} if header else {}
    return operation.method, path, query, headers


@pytest.mark.parametrize("mode", MODES)
def test_anonymous_requests_change_nothing(harness, mode):
    """The only permitted store call is the lookup of the bucket's owner."""
    harness.store.calls.clear()
    signer = Signer(harness.host, secret="not the secret")
    for name in OPERATIONS:
        method, path, query, headers = request_of(name)
        wire = signer.sign(method, path, query, headers, b"<X/>", mode=mode, place=NONE)
        response = harness.send(wire)
        assert response.status in {403, 404, 405, 501}, (name, response.status)
    assert set(harness.store.calls) <= {"get_object"}
    harness.store.calls.clear()


@pytest.mark.parametrize("place", [HEADER, QUERY])
@pytest.mark.parametrize("mode", MODES)
def test_wrong_secret_is_403_at_every_handler(harness, place, mode):
    """Every signature location, payload mode and operation is tried."""
    signer = Signer(harness.host, secret="not the secret")
    for name in OPERATIONS:
        method, path, query, headers = request_of(name)
        wire = signer.sign(method, path, query, headers, b"<X/>", mode=mode, place=place)
        response = harness.send(wire)
        assert response.status == 403, (name, response.status)
        if method != "HEAD":
            assert response.code == "SignatureDoesNotMatch", (name, response.code)
    assert harness.store.calls == []


@pytest.mark.parametrize("place", [HEADER, QUERY])
@pytest.mark.parametrize("mode", MODES)
def test_unknown_key_is_403_at_every_handler(harness, place, mode):
    """The right secret is rejected with another access key."""
    signer = Signer(harness.host, access_key="AKIDOTHER00000000000")
    for name in OPERATIONS:
        method, path, query, headers = request_of(name)
        wire = signer.sign(method, path, query, headers, b"<X/>", mode=mode, place=place)
        assert harness.send(wire).status == 403, name
    assert harness.store.calls == []


@pytest.mark.parametrize("place", [HEADER, QUERY])
def test_signature_covers_every_part_of_the_request(harness, place):
    """Changing the method, path, query, host, a header or the payload hash gives 403."""
    wire = harness.signer.sign(
        "PUT", "/bucket/key", [("a", "b")], {"x-amz-meta-a": "b"}, b"body", place=place
    )
    headers = wire.headers
    changes = [
        wire._replace(method="DELETE"),
        wire._replace(target=wire.target.replace("/bucket/key", "/bucket/kez")),
        wire._replace(target=wire.target.replace("/bucket/key", "/bucket//key")),
        wire._replace(target=wire.target.replace("a=b", "a=c")),
        wire._replace(target=wire.target + "&c=d" if "?" in wire.target else wire.target + "?c=d"),
        wire._replace(headers={**headers, "host": "elsewhere"}),
        wire._replace(headers={**headers, "x-amz-meta-a": "c"}),
        wire._replace(headers={**headers, "x-amz-meta-b": "c"}),
        wire._replace(headers={**headers, "x-amz-copy-source": "bucket/secret"}),
        wire._replace(headers={**headers, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"}),
        wire._replace(
            headers={**headers, "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}
        ),
    ]
    for change in changes:
        response = harness.send(change)
        assert (response.status, change) == (403, change)
    assert harness.store.calls == []


def test_presigned_signature_is_not_valid_in_a_header(harness):
    query = harness.signer.sign("GET", "/bucket/key", place=QUERY)
    fields = dict(pair.split("=", 1) for pair in query.target.partition("?")[2].split("&"))
    from urllib.parse import unquote

    header = {
        "host": harness.host,
        "x-amz-date": fields["X-Amz-Date"],
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        "authorization": f"AWS4-HMAC-SHA256 Credential={unquote(fields['X-Amz-Credential'])}, "
        f"SignedHeaders=host, Signature={fields['X-Amz-Signature']}",
    }
    assert harness.send(query._replace(target="/bucket/key", headers=header)).status == 403
    assert harness.store.calls == []


@pytest.mark.parametrize(
    "signature", ["", "0" * 64, "x", "0" * 63, "é" * 32, "0" * 100_000, "' or 1=1", "%00"]
)
def test_forged_signatures_of_any_form_are_rejected(harness, signature):
    """Only the request's correct MAC is accepted (SeaweedFS #8878)."""
    for location in (HEADER, QUERY):
        wire = harness.signer.sign("GET", "/bucket/key", place=location)
        if location == HEADER:
            head = wire.headers["authorization"].partition("Signature=")[0]
            wire = wire._replace(
                headers={**wire.headers, "authorization": f"{head}Signature={signature}"[:60_000]}
            )
        else:
            from urllib.parse import quote

            head = wire.target.partition("X-Amz-Signature=")[0]
            wire = wire._replace(target=f"{head}X-Amz-Signature={quote(signature)}"[:16_000])
        assert harness.send(wire).status in {400, 403}
    assert harness.store.calls == []


def test_expired_presigned_url_is_rejected(harness):
    """One second past expiry is too late, and validity over a week is rejected too."""
    from datetime import UTC, datetime, timedelta

    signer = Signer(harness.host)
    signer.now = datetime.now(UTC) - timedelta(seconds=301)
    assert harness.send(signer.sign("GET", "/bucket/key", place=QUERY)).code == "AccessDenied"
    signer.expires = 604_801
    assert harness.send(signer.sign("GET", "/bucket/key", place=QUERY)).status == 400
    assert harness.store.calls == []


@pytest.mark.parametrize("minutes", [-16, 16])
def test_request_with_skewed_time_is_rejected(harness, minutes):
    """A recorded request cannot be replayed after 15 minutes."""
    from datetime import UTC, datetime, timedelta

    signer = Signer(harness.host)
    signer.now = datetime.now(UTC) + timedelta(minutes=minutes)
    response = harness.send(signer.sign("GET", "/bucket/key"))
    assert (response.status, response.code) == (403, "RequestTimeTooSkewed")
    assert harness.store.calls == []


def test_signature_for_another_region_or_service_is_rejected(harness):
    """The credential scope binds the derived key."""
    for region, service in (("eu-west-1", "s3"), ("us-east-1", "ec2")):
        signer = Signer(harness.host, region=region)
        signer.service = service
        for location in (HEADER, QUERY):
            response = harness.send(signer.sign("GET", "/bucket/key", place=location))
            assert response.status == 400
    assert harness.store.calls == []


@pytest.mark.parametrize(
    "authorization",
    [
        "AWS AKID:c2ln",
        "Basic YTpi",
        "Bearer x",
        "AWS4-ECDSA-P256-SHA256 Credential=a",
        "x",
        "AWS4-HMAC-SHA256",
    ],
)
def test_other_authorization_schemes_are_rejected(harness, authorization):
    """The cases are a forged SigV2 header, SigV4A and unknown schemes."""
    wire = harness.signer.sign("GET", "/bucket/key", place=NONE)
    wire = wire._replace(headers={**wire.headers, "authorization": authorization})
    assert harness.send(wire).status in {400, 403}
    assert harness.store.calls == []


def test_error_reveals_neither_secret_nor_correct_signature(harness):
    """Error documents quote the signed input, but never the expected signature."""
    good = harness.signer.sign("GET", "/bucket/key")
    right = good.headers["authorization"].partition("Signature=")[2]
    bad = good.headers["authorization"].replace(right, "0" * 64)
    response = harness.send(good._replace(headers={**good.headers, "authorization": bad}))
    assert response.status == 403
    assert right.encode() not in response.body
    assert harness.signer.secret.encode() not in response.body


def test_signature_v2_does_not_bypass_authentication(harness):
    """A wrong secret or key gives 403 at every handler, in the header or the query."""
    from botocore.auth import HmacV1Auth, HmacV1QueryAuth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    from tests.unit.proxy.s3.signer import ACCESS_KEY, SECRET_KEY, RawRequest

    for key, secret in ((ACCESS_KEY, "wrong"), ("AKIDOTHER00000000000", SECRET_KEY)):
        for kind in (HmacV1Auth, HmacV1QueryAuth):
            for name in OPERATIONS:
                method, path, query, headers = request_of(name)
                text = "&".join(f"{n}={v}" if v else n for n, v in query)
                url = f"http://{harness.host}{path}" + (f"?{text}" if text else "")
                request = AWSRequest(method=method, url=url, headers=headers)
                kind(Credentials(key, secret)).add_auth(request)
                target = request.url.removeprefix(f"http://{harness.host}")
                request_headers = {
                    "host": harness.host,
                    "content-length": "0",
                    **dict(request.headers.items()),
                }
                response = harness.send(RawRequest(method, target, request_headers, b""))
                assert response.status == 403, (name, kind, response.status)
    assert harness.store.calls == []
