"""Tests of S3 CORS: configuration, preflight requests and response headers."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from core.aws.s3_signature import FOR_ORIGIN, Account, path_of, signed_url
from proxy.s3.protocol import cors
from proxy.s3.protocol.cors import CorsRequest, Rule
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import parse
from tests.unit.proxy.s3.s3_harness import S3Harness
from tests.unit.proxy.s3.signer import ACCESS_KEY, SECRET_KEY, RawRequest

ORIGIN = "https://page.example.org"
VARY = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"
RULE = {"AllowedOrigins": [ORIGIN], "AllowedMethods": ["GET", "PUT"]}


@pytest.fixture(scope="module")
def open_harness():
    """Yield a separate S3 test server for this module."""
    harness = S3Harness()
    yield harness
    harness.stop()


@pytest.fixture(scope="module")
def client(open_harness):
    return open_harness.client()


@pytest.fixture
def shared(client, request):
    """Create a bucket whose CORS rule lets one origin read and write."""
    name = f"shared-{abs(hash(request.node.name))}"
    client.create_bucket(Bucket=name)
    client.put_bucket_cors(Bucket=name, CORSConfiguration={"CORSRules": [RULE]})
    return name


def preflight(harness, target, method="GET", origin=ORIGIN, names=""):
    """Send a CORS preflight request."""
    headers = {"Origin": origin, "Access-Control-Request-Method": method}
    if names:
        headers["Access-Control-Request-Headers"] = names
    return harness.send(RawRequest("OPTIONS", target, headers, b""))


def parse_rules(rules: str) -> tuple[Rule, ...]:
    body = f"<CORSConfiguration>{rules}</CORSConfiguration>".encode()
    return cors.parse_document(parse(body, "CORSConfiguration"))


def rule_xml(more: str = "", origin: str = "*", method: str = "GET") -> str:
    fields = f"<AllowedOrigin>{origin}</AllowedOrigin><AllowedMethod>{method}</AllowedMethod>"
    return f"<CORSRule>{fields}{more}</CORSRule>"


# -- Configuration documents ----------------------------------------------------------------------


def test_cors_rules_round_trip_and_can_be_deleted(s3, bucket):
    rules = [
        {
            "ID": "uploads <of> pages",
            "AllowedOrigins": ["https://*.example.org", "http://localhost:80"],
            "AllowedMethods": ["PUT", "POST"],
            "AllowedHeaders": ["x-AMZ-*", "content-type"],
            "ExposeHeaders": ["ETag"],
            "MaxAgeSeconds": 0,
        },
        {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]},
    ]
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": rules})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == rules
    s3.delete_bucket_cors(Bucket=bucket)
    with pytest.raises(ClientError, match="NoSuchCORSConfiguration"):
        s3.get_bucket_cors(Bucket=bucket)
    s3.delete_bucket_cors(Bucket=bucket)


@pytest.mark.parametrize(
    ("rules", "code", "words"),
    [
        ("", "MalformedXML", ""),
        ("<CORSRule/>", "MalformedXML", ""),
        ("<CORSRule><AllowedOrigin>*</AllowedOrigin></CORSRule>", "MalformedXML", ""),
        (rule_xml("<Allowed/>"), "MalformedXML", ""),
        (rule_xml("<MaxAgeSeconds>-1</MaxAgeSeconds>"), "MalformedXML", ""),
        (rule_xml("<MaxAgeSeconds>2147483648</MaxAgeSeconds>"), "MalformedXML", ""),
        (rule_xml("<MaxAgeSeconds>1</MaxAgeSeconds>" * 2), "MalformedXML", ""),
        (rule_xml(f"<ID>{'i' * 256}</ID>"), "InvalidArgument", "255"),
        (rule_xml(method="PATCH"), "InvalidRequest", "Unsupported method is PATCH"),
        (rule_xml(origin="*example*.com"), "InvalidRequest", '"*example*.com" can not have more'),
        (
            rule_xml("<AllowedHeader>*-*</AllowedHeader>"),
            "InvalidRequest",
            "more than one wildcard",
        ),
        (rule_xml("<ExposeHeader>x-*</ExposeHeader>"), "InvalidRequest", "wildcard"),
        (rule_xml("<ExposeHeader>a\r\nSet-Cookie: b</ExposeHeader>"), "InvalidRequest", "name"),
        (rule_xml() * 101, "InvalidRequest", "100 rules"),
    ],
)
def test_invalid_cors_document_is_rejected(rules, code, words):
    with pytest.raises(S3Error) as caught:
        parse_rules(rules)
    assert caught.value.code == code
    assert words in caught.value.message


def test_oversized_cors_rules_are_rejected():
    rules = parse_rules(rule_xml(origin="o" * 700) * 100)
    with pytest.raises(S3Error, match="32768 bytes"):
        cors.encode_rules(rules)


# -- Rule matching --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "origin", "fits"),
    [
        ("*", "null", True),
        ("http://*.example.org", "http://a.b.example.org", True),
        ("http://*.example.org", "http://example.org", False),
        ("start*end", "startend", True),
        ("start*tend", "startend", False),
        ("http://a.org", "http://a.org/", False),
        ("http://a.org", "http://a.org.evil.com", False),
    ],
)
def test_origin_wildcard_matches_any_text(pattern, origin, fits):
    assert Rule((pattern,), ("GET",)).allows_request(CorsRequest(origin, "GET")) is fits


def test_all_requested_headers_must_be_allowed_ignoring_case():
    rule = Rule(("*",), ("PUT",), headers=("Content-Type", "X-Amz-*"))
    assert rule.allows_request(CorsRequest(ORIGIN, "PUT", ("content-type", "x-amz-meta-a")))
    assert not rule.allows_request(CorsRequest(ORIGIN, "PUT", ("content-type", "x-token")))


def test_preflight_with_too_many_headers_matches_no_rule():
    rules = [Rule(("*",), ("PUT",), headers=("*",))]
    names = tuple(f"x-{number}" for number in range(101))
    assert cors.response_headers(rules, CorsRequest(ORIGIN, "PUT", names[:100])) is not None
    assert cors.response_headers(rules, CorsRequest(ORIGIN, "PUT", names)) is None


def test_first_matching_rule_applies():
    rules = [Rule((ORIGIN,), ("GET",), max_age_s=1), Rule(("*",), ("GET",), max_age_s=2)]
    headers = dict(cors.response_headers(rules, CorsRequest(ORIGIN, "GET")) or ())
    assert (headers["Access-Control-Allow-Origin"], headers["Access-Control-Max-Age"]) == (
        ORIGIN,
        "1",
    )
    headers = dict(cors.response_headers(rules, CorsRequest("http://b", "GET")) or ())
    assert (headers["Access-Control-Allow-Origin"], headers["Access-Control-Max-Age"]) == ("*", "2")


# -- Preflight requests ---------------------------------------------------------------------------


def test_preflight_without_origin_or_method_is_bad_request(open_harness, shared):
    assert open_harness.send(RawRequest("OPTIONS", f"/{shared}/k", {}, b"")).code == "BadRequest"
    response = open_harness.send(RawRequest("OPTIONS", f"/{shared}/k", {"Origin": ORIGIN}, b""))
    assert (response.status, response.code) == (400, "BadRequest")


def test_allowed_preflight_returns_the_cors_headers(open_harness, client, shared):
    rule = RULE | {"AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60}
    client.put_bucket_cors(Bucket=shared, CORSConfiguration={"CORSRules": [rule]})
    response = preflight(open_harness, f"/{shared}/k", "PUT", names="Content-Type,x-amz-meta-A")
    assert (response.status, response.body) == (200, b"")
    cors_headers = {
        name: value for name, value in response.headers.items() if "access-control" in name
    }
    assert cors_headers == {
        "access-control-allow-origin": ORIGIN,
        "access-control-allow-methods": "GET, PUT",
        "access-control-allow-headers": "content-type, x-amz-meta-a",
        "access-control-allow-credentials": "true",
        "access-control-expose-headers": "ETag",
        "access-control-max-age": "60",
    }
    assert response.headers["vary"] == VARY


@pytest.mark.parametrize(
    "question",
    [
        {"origin": "https://evil.example.org"},
        {"method": "DELETE"},
        {"method": "PUT", "names": "x-amz-meta-a"},
    ],
)
def test_preflight_without_a_matching_rule_is_rejected(open_harness, shared, question):
    response = preflight(open_harness, f"/{shared}/k", **question)
    assert (response.status, response.code) == (403, "AccessForbidden")
    assert "This CORS request is not allowed" in response.field("Message")
    assert response.field("Method") == question.get("method", "GET")
    assert response.field("ResourceType") == "OBJECT"
    assert "access-control-allow-origin" not in response.headers


def test_preflight_does_not_reveal_whether_a_bucket_exists(harness, open_harness, client):
    client.create_bucket(Bucket="closed")
    for server, target in ((open_harness, "/closed/k"), (harness, "/nowhere/k")):
        response = preflight(server, target)
        assert (response.status, response.code) == (403, "AccessForbidden")
        assert response.field("Message") == "CORSResponse: CORS is not enabled for this bucket."
    assert preflight(harness, "/").field("Message") == "CORSResponse: Bucket not found"


# -- Ordinary requests ----------------------------------------------------------------------------


def test_allowed_origin_can_read_responses_and_errors(open_harness, client, shared):
    client.put_object(Bucket=shared, Key="k", Body=b"x")
    for key, status in (("k", 200), ("missing", 404)):
        response = open_harness.call("GET", f"/{shared}/{key}", headers={"Origin": ORIGIN})
        assert response.status == status
        assert response.headers["access-control-allow-origin"] == ORIGIN
        assert response.headers["vary"] == VARY
    unsigned = open_harness.send(RawRequest("GET", f"/{shared}/k", {"Origin": ORIGIN}, b""))
    assert (unsigned.status, unsigned.headers["access-control-allow-origin"]) == (403, ORIGIN)


def test_other_origin_is_served_without_cors_headers(open_harness, shared):
    headers = {"Origin": "https://evil.example.org"}
    response = open_harness.call("PUT", f"/{shared}/k", headers=headers, body=b"x")
    assert response.status == 200
    assert "access-control-allow-origin" not in response.headers
    assert response.headers["vary"] == VARY


def test_browser_responses_vary_by_authorization(harness, bucket):
    """A page in another bucket has the same origin and could read the browser cache."""
    response = harness.call("GET", f"/{bucket}", headers={"Sec-Fetch-Site": "same-origin"})
    assert response.headers["vary"] == "Authorization"


def test_no_cors_headers_without_an_origin(open_harness, shared):
    response = open_harness.call("GET", f"/{shared}", headers={})
    assert not {"vary", "access-control-allow-origin"} & set(response.headers)


# -- Presigned URLs -------------------------------------------------------------------------------


def test_any_origin_may_use_a_presigned_url_by_default(harness, s3, bucket):
    """Preflight and upload succeed, and the ETag is exposed.

    Other cross-origin requests get no CORS headers.
    """
    url = s3.generate_presigned_url("put_object", Params={"Bucket": bucket, "Key": "k"})
    target = url.partition(harness.host)[2]
    origin_header = {"Origin": "https://elsewhere.example.org"}
    preflight_headers = {**origin_header, "Access-Control-Request-Method": "PUT"}
    requested_headers = {"Access-Control-Request-Headers": "content-type"}
    response = harness.send(
        RawRequest("OPTIONS", target, preflight_headers | requested_headers, b"")
    )
    assert response.status == 204
    assert response.headers["access-control-allow-headers"] == "content-type"
    assert response.headers["access-control-allow-origin"] == "*"
    sent = harness.send(RawRequest("PUT", target, {**origin_header, "Content-Length": "1"}, b"x"))
    assert (sent.status, sent.headers["access-control-expose-headers"]) == (200, "*")
    assert harness.send(RawRequest("OPTIONS", f"/{bucket}/k", preflight_headers, b"")).status == 403
    assert (
        "access-control-allow-origin"
        not in harness.call("GET", f"/{bucket}/k", headers=origin_header).headers
    )


def test_cors_rules_restrict_presigned_urls(harness, s3, bucket):
    """The access key in the URL identifies the bucket's owner without a directory."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [RULE]})
    url = s3.generate_presigned_url("put_object", Params={"Bucket": bucket, "Key": "k"})
    target = url.partition(harness.host)[2]
    assert preflight(harness, target, "PUT").headers["access-control-allow-origin"] == ORIGIN
    assert preflight(harness, target, "PUT", "https://evil.example.org").status == 403


def test_console_uploads_bypass_cors_rules(harness, s3, bucket):
    """Console URLs are signed for its origin, which cannot be added to another URL."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [RULE]})
    console = "https://console.example.org"

    def target_for(query):
        account = Account(ACCESS_KEY, SECRET_KEY, "us-east-1")
        url = signed_url(
            account,
            "PUT",
            f"http://{harness.host}",
            path_of(bucket, "k"),
            query=query,
            life_s=60,
            now_us=harness.env.wall_us(),
        )
        return url.partition(harness.host)[2]

    target = target_for({FOR_ORIGIN: console})
    assert preflight(harness, target, "PUT", console, "content-type").status == 204
    headers = {"Origin": console, "Content-Length": "1"}
    sent = harness.send(RawRequest("PUT", target, headers, b"x"))
    assert (sent.status, sent.headers["access-control-expose-headers"]) == (200, "*")
    assert preflight(harness, target, "PUT", "https://evil.example.org").status == 403
    forged = f"{target_for({})}&{FOR_ORIGIN}=https%3A%2F%2Fconsole.example.org"
    assert harness.send(RawRequest("PUT", forged, headers, b"x")).code == "SignatureDoesNotMatch"
