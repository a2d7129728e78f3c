"""CORS: the rules' document, preflights, and what answers tell the browser."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from core.auth.s3_signature import FOR_ORIGIN, Account, path_of, signed_url
from proxy.s3 import cors
from proxy.s3.cors import CorsRequest, Rule
from proxy.s3.errors import S3Error
from proxy.s3.xml import parse
from tests.unit.proxy_s3.signer import ACCESS_KEY, SECRET_KEY, Wire
from tests.unit.proxy_s3.site import Site

PAGE = "https://page.example.org"
VARY = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"
RULE = {"AllowedOrigins": [PAGE], "AllowedMethods": ["GET", "PUT"]}


@pytest.fixture(scope="module")
def open_site():
    """A site of its own."""
    site = Site()
    yield site
    site.stop()


@pytest.fixture(scope="module")
def client(open_site):
    return open_site.client()


@pytest.fixture
def shared(client, request):
    """A bucket whose rule lets one page read and write."""
    name = f"shared-{abs(hash(request.node.name))}"
    client.create_bucket(Bucket=name)
    client.put_bucket_cors(Bucket=name, CORSConfiguration={"CORSRules": [RULE]})
    return name


def ask(site, target, method="GET", origin=PAGE, names=""):
    """A preflight."""
    headers = {"Origin": origin, "Access-Control-Request-Method": method}
    if names:
        headers["Access-Control-Request-Headers"] = names
    return site.send(Wire("OPTIONS", target, headers, b""))


def of_xml(rules: str) -> tuple[Rule, ...]:
    body = f"<CORSConfiguration>{rules}</CORSConfiguration>".encode()
    return cors.of_document(parse(body, "CORSConfiguration"))


def rule_xml(more: str = "", origin: str = "*", method: str = "GET") -> str:
    fields = f"<AllowedOrigin>{origin}</AllowedOrigin><AllowedMethod>{method}</AllowedMethod>"
    return f"<CORSRule>{fields}{more}</CORSRule>"


# -- documents -----------------------------------------------------------------------------------


def test_rules_come_back_as_they_were_set_until_they_are_deleted(s3, bucket):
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
def test_a_document_that_is_not_as_documented_is_refused(rules, code, words):
    with pytest.raises(S3Error) as refused:
        of_xml(rules)
    assert refused.value.code == code
    assert words in refused.value.message


def test_rules_that_would_bloat_the_bucket_are_refused():
    rules = of_xml(rule_xml(origin="o" * 700) * 100)
    with pytest.raises(S3Error, match="32768 bytes"):
        cors.kept(rules)


# -- matching ------------------------------------------------------------------------------------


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
def test_a_star_in_an_origin_stands_for_any_text(pattern, origin, fits):
    assert Rule((pattern,), ("GET",)).fits(CorsRequest(origin, "GET")) is fits


def test_every_announced_header_must_be_allowed_whatever_its_case():
    rule = Rule(("*",), ("PUT",), headers=("Content-Type", "X-Amz-*"))
    assert rule.fits(CorsRequest(PAGE, "PUT", ("content-type", "x-amz-meta-a")))
    assert not rule.fits(CorsRequest(PAGE, "PUT", ("content-type", "x-token")))


def test_a_preflight_that_names_too_many_headers_is_not_compared_with_the_rules():
    rules = [Rule(("*",), ("PUT",), headers=("*",))]
    names = tuple(f"x-{number}" for number in range(101))
    assert cors.answer_headers(rules, CorsRequest(PAGE, "PUT", names[:100])) is not None
    assert cors.answer_headers(rules, CorsRequest(PAGE, "PUT", names)) is None


def test_the_first_rule_that_fits_decides():
    rules = [Rule((PAGE,), ("GET",), max_age_s=1), Rule(("*",), ("GET",), max_age_s=2)]
    told = dict(cors.answer_headers(rules, CorsRequest(PAGE, "GET")) or ())
    assert (told["Access-Control-Allow-Origin"], told["Access-Control-Max-Age"]) == (PAGE, "1")
    told = dict(cors.answer_headers(rules, CorsRequest("http://b", "GET")) or ())
    assert (told["Access-Control-Allow-Origin"], told["Access-Control-Max-Age"]) == ("*", "2")


# -- preflights ----------------------------------------------------------------------------------


def test_a_preflight_without_what_it_is_about_is_a_bad_request(open_site, shared):
    assert open_site.send(Wire("OPTIONS", f"/{shared}/k", {}, b"")).code == "BadRequest"
    answer = open_site.send(Wire("OPTIONS", f"/{shared}/k", {"Origin": PAGE}, b""))
    assert (answer.status, answer.code) == (400, "BadRequest")


def test_an_allowed_page_is_told_what_it_may_send(open_site, client, shared):
    rule = RULE | {"AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60}
    client.put_bucket_cors(Bucket=shared, CORSConfiguration={"CORSRules": [rule]})
    answer = ask(open_site, f"/{shared}/k", "PUT", names="Content-Type,x-amz-meta-A")
    assert (answer.status, answer.body) == (200, b"")
    told = {name: value for name, value in answer.headers.items() if "access-control" in name}
    assert told == {
        "access-control-allow-origin": PAGE,
        "access-control-allow-methods": "GET, PUT",
        "access-control-allow-headers": "content-type, x-amz-meta-a",
        "access-control-allow-credentials": "true",
        "access-control-expose-headers": "ETag",
        "access-control-max-age": "60",
    }
    assert answer.headers["vary"] == VARY


@pytest.mark.parametrize(
    "question",
    [
        {"origin": "https://evil.example.org"},
        {"method": "DELETE"},
        {"method": "PUT", "names": "x-amz-meta-a"},
    ],
)
def test_a_page_that_no_rule_allows_is_refused(open_site, shared, question):
    answer = ask(open_site, f"/{shared}/k", **question)
    assert (answer.status, answer.code) == (403, "AccessForbidden")
    assert "This CORS request is not allowed" in answer.field("Message")
    assert answer.field("Method") == question.get("method", "GET")
    assert answer.field("ResourceType") == "OBJECT"
    assert "access-control-allow-origin" not in answer.headers


def test_a_bucket_without_rules_and_one_that_does_not_exist_answer_alike(site, open_site, client):
    client.create_bucket(Bucket="closed")
    for asked, target in ((open_site, "/closed/k"), (site, "/nowhere/k")):
        answer = ask(asked, target)
        assert (answer.status, answer.code) == (403, "AccessForbidden")
        assert answer.field("Message") == "CORSResponse: CORS is not enabled for this bucket."
    assert ask(site, "/").field("Message") == "CORSResponse: Bucket not found"


# -- ordinary requests ---------------------------------------------------------------------------


def test_an_allowed_page_may_read_answers_and_errors(open_site, client, shared):
    client.put_object(Bucket=shared, Key="k", Body=b"x")
    for key, status in (("k", 200), ("missing", 404)):
        answer = open_site.call("GET", f"/{shared}/{key}", headers={"Origin": PAGE})
        assert answer.status == status
        assert answer.headers["access-control-allow-origin"] == PAGE
        assert answer.headers["vary"] == VARY
    unsigned = open_site.send(Wire("GET", f"/{shared}/k", {"Origin": PAGE}, b""))
    assert (unsigned.status, unsigned.headers["access-control-allow-origin"]) == (403, PAGE)


def test_a_request_of_another_page_is_answered_but_its_page_may_not_read_it(open_site, shared):
    headers = {"Origin": "https://evil.example.org"}
    answer = open_site.call("PUT", f"/{shared}/k", headers=headers, body=b"x")
    assert answer.status == 200
    assert "access-control-allow-origin" not in answer.headers
    assert answer.headers["vary"] == VARY


def test_browsers_keep_answers_for_who_signed(site, bucket):
    """A page in another bucket has the same origin, and could ask the cache."""
    answer = site.call("GET", f"/{bucket}", headers={"Sec-Fetch-Site": "same-origin"})
    assert answer.headers["vary"] == "Authorization"


def test_without_an_origin_nothing_is_said(open_site, shared):
    answer = open_site.call("GET", f"/{shared}", headers={})
    assert not {"vary", "access-control-allow-origin"} & set(answer.headers)


# -- signed URLs ---------------------------------------------------------------------------------


def test_a_page_of_any_site_may_use_a_url_that_was_signed_for_it(site, s3, bucket):
    """The browser asks first, then sends, and the page may read the ETag; other requests of pages learn nothing."""
    url = s3.generate_presigned_url("put_object", Params={"Bucket": bucket, "Key": "k"})
    target = url.partition(site.host)[2]
    page = {"Origin": "https://elsewhere.example.org"}
    asked = {**page, "Access-Control-Request-Method": "PUT"}
    named = {"Access-Control-Request-Headers": "content-type"}
    answer = site.send(Wire("OPTIONS", target, asked | named, b""))
    assert answer.status == 204
    assert answer.headers["access-control-allow-headers"] == "content-type"
    assert answer.headers["access-control-allow-origin"] == "*"
    sent = site.send(Wire("PUT", target, {**page, "Content-Length": "1"}, b"x"))
    assert (sent.status, sent.headers["access-control-expose-headers"]) == (200, "*")
    assert site.send(Wire("OPTIONS", f"/{bucket}/k", asked, b"")).status == 403
    assert (
        "access-control-allow-origin" not in site.call("GET", f"/{bucket}/k", headers=page).headers
    )


def test_rules_decide_who_may_use_a_signed_url(site, s3, bucket):
    """Whose bucket is meant is known from the key in the URL: no directory is needed."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [RULE]})
    url = s3.generate_presigned_url("put_object", Params={"Bucket": bucket, "Key": "k"})
    target = url.partition(site.host)[2]
    assert ask(site, target, "PUT").headers["access-control-allow-origin"] == PAGE
    assert ask(site, target, "PUT", "https://evil.example.org").status == 403


def test_the_console_uploads_whatever_the_rules_say(site, s3, bucket):
    """Its URLs are signed for the origin of its own pages; nobody can add that to another URL."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [RULE]})
    console = "https://console.example.org"

    def target_for(query):
        account = Account(ACCESS_KEY, SECRET_KEY, "us-east-1")
        url = signed_url(
            account,
            "PUT",
            f"http://{site.host}",
            path_of(bucket, "k"),
            query=query,
            life_s=60,
            now_us=site.env.wall_us(),
        )
        return url.partition(site.host)[2]

    target = target_for({FOR_ORIGIN: console})
    assert ask(site, target, "PUT", console, "content-type").status == 204
    headers = {"Origin": console, "Content-Length": "1"}
    sent = site.send(Wire("PUT", target, headers, b"x"))
    assert (sent.status, sent.headers["access-control-expose-headers"]) == (200, "*")
    assert ask(site, target, "PUT", "https://evil.example.org").status == 403
    forged = f"{target_for({})}&{FOR_ORIGIN}=https%3A%2F%2Fconsole.example.org"
    assert site.send(Wire("PUT", forged, headers, b"x")).code == "SignatureDoesNotMatch"
