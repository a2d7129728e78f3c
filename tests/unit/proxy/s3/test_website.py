"""Tests of S3 static websites: configuration, pages, redirects and errors."""

from __future__ import annotations

import itertools
from typing import NamedTuple

import pytest
from botocore.exceptions import ClientError

from proxy.s3.protocol import website
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.website import Redirect, Rule, Website, redirect_url
from proxy.s3.protocol.xml import parse
from tests.unit.proxy.s3.s3_harness import CREDENTIALS, HttpResponse, S3Harness
from tests.unit.proxy.s3.signer import RawRequest

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
COUNT = itertools.count(1)


class WebsiteClient(NamedTuple):
    """Client for a website that is served from its own bucket."""

    harness: S3Harness
    name: str

    def get(
        self, path: str, *, method: str = "GET", host: str = "", **headers: str
    ) -> HttpResponse:
        request_headers = {name.replace("_", "-"): value for name, value in headers.items()}
        host = host or f"{self.name}.s3-website.localhost:{self.harness.port}"
        return self.harness.send(RawRequest(method, path, {"host": host, **request_headers}, b""))


@pytest.fixture(scope="module")
def host_harness():
    harness = S3Harness()
    yield harness
    harness.stop()


@pytest.fixture(scope="module")
def client(host_harness):
    return host_harness.client()


@pytest.fixture
def web(host_harness, client):
    """Create a public website with an index page, a folder and no error document."""
    name = f"web-{next(COUNT)}"
    client.create_bucket(Bucket=name)
    publish(host_harness, name)
    for key in ("index.html", "docs/index.html", "docs/a.html"):
        client.put_object(Bucket=name, Key=key, Body=key.encode(), ContentType="text/html")
    configure(client, name)
    return WebsiteClient(host_harness, name)


def publish(harness, name, acl=".r:*"):
    harness.run(harness.store.update_container(CREDENTIALS.account, name, {"swift:read": acl}))


def configure(client, name, **more):
    configuration = {"IndexDocument": {"Suffix": "index.html"}, **more}
    client.put_bucket_website(Bucket=name, WebsiteConfiguration=configuration)


def parse_website(inner: str) -> Website:
    body = f"<WebsiteConfiguration>{inner}</WebsiteConfiguration>".encode()
    return website.parse_document(parse(body, "WebsiteConfiguration"))


def rule_xml(redirect: str, condition: str = "") -> str:
    rule = f"<RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule>"
    return f"{INDEX}<RoutingRules>{rule}</RoutingRules>"


# -- Configuration --------------------------------------------------------------------------------


def test_website_configuration_round_trips_and_can_be_deleted(s3, bucket):
    rules = [
        {
            "Condition": {"KeyPrefixEquals": "a&b/", "HttpErrorCodeReturnedEquals": "404"},
            "Redirect": {
                "HostName": "example.org",
                "Protocol": "https",
                "HttpRedirectCode": "302",
                "ReplaceKeyPrefixWith": "",
            },
        },
        {"Redirect": {"ReplaceKeyWith": "all.html"}},
    ]
    with_rules = {
        "IndexDocument": {"Suffix": "index.html"},
        "ErrorDocument": {"Key": "errors/404.html"},
        "RoutingRules": rules,
    }
    redirect_all = {"RedirectAllRequestsTo": {"HostName": "example.org", "Protocol": "https"}}
    for configuration in (with_rules, redirect_all):
        s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=configuration)
        response = s3.get_bucket_website(Bucket=bucket)
        response.pop("ResponseMetadata")
        assert response == configuration
    s3.delete_bucket_website(Bucket=bucket)
    with pytest.raises(ClientError, match="NoSuchWebsiteConfiguration"):
        s3.get_bucket_website(Bucket=bucket)


@pytest.mark.parametrize(
    ("inner", "code", "words"),
    [
        ("", "InvalidArgument", "A value for IndexDocument Suffix must be provided"),
        (INDEX.replace("index", "a/index"), "InvalidArgument", "Suffix is not well formed"),
        (f"{INDEX}<Favicon/>", "MalformedXML", ""),
        (f"{INDEX}<ErrorDocument/>", "MalformedXML", ""),
        (f"{INDEX}<RoutingRules/>", "MalformedXML", ""),
        ("<RedirectAllRequestsTo/>", "MalformedXML", ""),
        (
            f"{INDEX}<RedirectAllRequestsTo><HostName>a</HostName></RedirectAllRequestsTo>",
            "InvalidArgument",
            "in conjunction",
        ),
        (rule_xml("", "<Condition/>"), "InvalidRequest", "Condition cannot be empty"),
        (rule_xml("<Protocol>ftp</Protocol>"), "InvalidRequest", "protocol can be http or https"),
        (rule_xml("<HttpRedirectCode>300</HttpRedirectCode>"), "InvalidRequest", "except 300"),
        (rule_xml("<HostName>a\r\nb</HostName>"), "InvalidRequest", "HostName"),
        (
            rule_xml("<ReplaceKeyWith>a</ReplaceKeyWith><ReplaceKeyPrefixWith/>"),
            "InvalidRequest",
            "not both",
        ),
        (
            rule_xml(
                "",
                "<Condition><HttpErrorCodeReturnedEquals>200</HttpErrorCodeReturnedEquals></Condition>",
            ),
            "InvalidRequest",
            "4XX or 5XX",
        ),
        (
            f"{INDEX}<RoutingRules>{'<RoutingRule><Redirect/></RoutingRule>' * 51}</RoutingRules>",
            "InvalidRequest",
            "limited to 50",
        ),
    ],
)
def test_invalid_website_configuration_is_rejected(inner, code, words):
    with pytest.raises(S3Error) as caught:
        parse_website(inner)
    assert caught.value.code == code
    assert words in caught.value.message


# -- Pages ----------------------------------------------------------------------------------------


def test_folders_serve_their_index_document(web):
    for path, key in (("/", "index.html"), ("/docs/", "docs/index.html")):
        response = web.get(path)
        assert (response.status, response.body) == (200, key.encode())
        assert response.headers["content-type"] == "text/html"
    assert web.get("/docs/a.html?x=1").body == b"docs/a.html"
    head = web.get("/docs/a.html", method="HEAD")
    assert (head.status, head.headers["content-length"], head.body) == (200, "11", b"")


def test_folder_without_trailing_slash_redirects(web):
    response = web.get("/docs")
    assert (response.status, response.headers["location"]) == (302, "/docs/")


def test_the_host_may_name_the_region(web):
    for host in ("s3-website-us-east-1.localhost", "s3-website.us-east-1.s3.localhost"):
        assert web.get("/", host=f"{web.name}.{host}").status == 200


def test_website_supports_range_and_conditional_requests(web):
    etag = web.get("/").headers["etag"]
    assert web.get("/", If_None_Match=etag).status == 304
    assert web.get("/", Range="bytes=0-4").body == b"index"


def test_website_paths_may_look_like_swift_paths(web, client):
    """The router for the S3 and Swift APIs checks the host before the path."""
    from core.http.server import Request
    from proxy.router import is_swift

    host = f"{web.name}.s3-website.localhost".encode()
    assert not is_swift(Request("GET", "/v1/page.html", "", {b"host": host}))


def test_website_allows_only_get_and_head(web):
    response = web.get("/", method="DELETE")
    assert (response.status, response.headers["allow"]) == (405, "GET, HEAD")
    assert b"<li>Code: MethodNotAllowed</li>" in response.body


def test_a_private_bucket_is_private_as_a_website(web, host_harness):
    for acl in ("", "AUTH_other"):
        publish(host_harness, web.name, acl)
        response = web.get("/")
        assert (response.status, response.headers["x-amz-error-code"]) == (403, "AccessDenied")
        assert web.get("/docs").status == 403


def test_website_applies_the_buckets_cors_rules(web, client):
    rule = {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}
    client.put_bucket_cors(Bucket=web.name, CORSConfiguration={"CORSRules": [rule]})
    preflight_headers = {"Origin": "http://a.org", "Access_Control_Request_Method": "GET"}
    assert (
        web.get("/", method="OPTIONS", **preflight_headers).headers["access-control-allow-origin"]
        == "*"
    )
    assert web.get("/", Origin="http://a.org").headers["access-control-allow-origin"] == "*"


# -- Errors ---------------------------------------------------------------------------------------


def test_error_pages_escape_request_data(web):
    response = web.get("/%3Cscript%3E")
    assert (response.status, response.headers["content-type"]) == (404, "text/html; charset=utf-8")
    assert b"<h1>404 Not Found</h1>" in response.body
    assert b"<li>Key: &lt;script&gt;</li>" in response.body
    assert b"<script>" not in response.body
    assert web.get("/missing", method="HEAD").body == b""


def test_missing_bucket_or_configuration_gives_a_404_page(web, client):
    client.create_bucket(Bucket="no-website")
    for name, code in (("nowhere", b"NoSuchBucket"), ("no-website", b"NoSuchWebsiteConfiguration")):
        response = WebsiteClient(web.harness, name).get("/")
        assert response.status == 404
        assert b"<li>Code: " + code in response.body
        assert b"<li>BucketName: " + name.encode() in response.body


def test_the_error_document_is_shown_with_the_status_of_the_error(web, client):
    configure(client, web.name, ErrorDocument={"Key": "error.html"})
    missing = web.get("/missing")
    assert missing.status == 404
    assert b"Retrieve a Custom Error Document</h3>" in missing.body
    assert b"<li>Key: error.html</li>" in missing.body
    client.put_object(Bucket=web.name, Key="error.html", Body=b"sorry", ContentType="text/html")
    for headers in ({}, {"Range": "bytes=1-2"}):
        response = web.get("/missing", **headers)
        assert (response.status, response.body) == (404, b"sorry")
        assert response.headers["x-amz-error-code"] == "NoSuchKey"


# -- Redirects ------------------------------------------------------------------------------------


def test_object_can_define_a_website_redirect(web, client):
    client.put_object(Bucket=web.name, Key="old", WebsiteRedirectLocation="/docs/a.html")
    response = web.get("/old")
    assert (response.status, response.headers["location"]) == (301, "/docs/a.html")
    assert client.head_object(Bucket=web.name, Key="old")["WebsiteRedirectLocation"]


def test_copy_does_not_inherit_the_redirect_location(s3, bucket):
    """AWS documents that the value is unique to each object."""
    s3.put_object(Bucket=bucket, Key="a", WebsiteRedirectLocation="https://example.org/")
    source = {"Bucket": bucket, "Key": "a"}
    s3.copy_object(Bucket=bucket, Key="b", CopySource=source)
    assert "WebsiteRedirectLocation" not in s3.head_object(Bucket=bucket, Key="b")
    s3.copy_object(Bucket=bucket, Key="a", CopySource=source, WebsiteRedirectLocation="/c")
    assert s3.head_object(Bucket=bucket, Key="a")["WebsiteRedirectLocation"] == "/c"


def test_multipart_object_can_define_a_website_redirect(s3, bucket):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="m", WebsiteRedirectLocation="/c")
    upload_ref = {"Bucket": bucket, "Key": "m", "UploadId": upload["UploadId"]}
    etag = s3.upload_part(**upload_ref, PartNumber=1, Body=b"x")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**upload_ref, MultipartUpload=parts)
    assert s3.head_object(Bucket=bucket, Key="m")["WebsiteRedirectLocation"] == "/c"


@pytest.mark.parametrize("target", ["page.html", "javascript:alert(1)", "/" + "a" * 2048])
def test_a_redirect_must_be_a_path_or_a_web_address(s3, bucket, target):
    with pytest.raises(ClientError, match="InvalidRedirectLocation"):
        s3.put_object(Bucket=bucket, Key="k", WebsiteRedirectLocation=target)


def test_routing_rules_redirect_by_prefix_or_error_code(web, client):
    prefix_rule = {
        "Condition": {"KeyPrefixEquals": "docs/"},
        "Redirect": {"ReplaceKeyPrefixWith": "documents/"},
    }
    not_found_rule = {
        "Condition": {"HttpErrorCodeReturnedEquals": "404"},
        "Redirect": {"HostName": "example.org", "Protocol": "https", "HttpRedirectCode": "307"},
    }
    configure(client, web.name, RoutingRules=[not_found_rule, prefix_rule])
    response = web.get("/docs/a.html")
    host = f"http://{web.name}.s3-website.localhost:{web.harness.port}"
    assert (response.status, response.headers["location"]) == (301, f"{host}/documents/a.html")
    response = web.get("/missing%20page?x=1")
    assert (response.status, response.headers["location"]) == (
        307,
        "https://example.org/missing%20page?x=1",
    )
    assert web.get("/index.html").status == 200


def test_redirect_all_requests_to_another_host(web, client):
    redirect_all = {"RedirectAllRequestsTo": {"HostName": "example.org"}}
    client.put_bucket_website(Bucket=web.name, WebsiteConfiguration=redirect_all)
    response = web.get("/a/b?c=d")
    assert (response.status, response.headers["location"]) == (301, "http://example.org/a/b?c=d")


def test_redirect_prefix_may_add_a_query_and_key_is_escaped():
    """On-demand image resizing uses this. A line break in the key is percent-encoded."""
    resize = Redirect("api.example.org", "https", prefix="resize?key=")
    assert redirect_url(resize, "http://a", "200/ü\r\n.png", "x=1") == (
        "https://api.example.org/resize?key=200/%C3%BC%0D%0A.png"
    )


def test_first_matching_routing_rule_applies():
    first, second = Rule(Redirect(key="a"), "x"), Rule(Redirect(key="b"))
    configured = Website("index.html", rules=(Rule(Redirect(key="c"), "x", 404), first, second))
    assert configured.rule_for("xy") is first
    assert configured.rule_for("y") is second
    assert configured.rule_for("y", 404) is None
