"""Buckets as websites: the configuration, pages, redirects and errors."""

from __future__ import annotations

import itertools
from typing import NamedTuple

import pytest
from botocore.exceptions import ClientError

from proxy.s3 import website
from proxy.s3.errors import S3Error
from proxy.s3.website import Redirect, Rule, Website, location
from proxy.s3.xml import parse
from tests.unit.proxy_s3.signer import Wire
from tests.unit.proxy_s3.site import CREDENTIALS, Answer, Site

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
COUNT = itertools.count(1)


class Web(NamedTuple):
    """A website with its own bucket."""

    site: Site
    name: str

    def get(self, path: str, *, method: str = "GET", host: str = "", **headers: str) -> Answer:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        host = host or f"{self.name}.s3-website.localhost:{self.site.port}"
        return self.site.send(Wire(method, path, {"host": host, **named}, b""))


@pytest.fixture(scope="module")
def host_site():
    site = Site()
    yield site
    site.stop()


@pytest.fixture(scope="module")
def client(host_site):
    return host_site.client()


@pytest.fixture
def web(host_site, client):
    """A public bucket with a page, a folder, and no error document."""
    name = f"web-{next(COUNT)}"
    client.create_bucket(Bucket=name)
    publish(host_site, name)
    for key in ("index.html", "docs/index.html", "docs/a.html"):
        client.put_object(Bucket=name, Key=key, Body=key.encode(), ContentType="text/html")
    configure(client, name)
    return Web(host_site, name)


def publish(site, name, acl=".r:*"):
    site.run(site.store.update_container(CREDENTIALS.account, name, {"swift:read": acl}))


def configure(client, name, **more):
    configuration = {"IndexDocument": {"Suffix": "index.html"}, **more}
    client.put_bucket_website(Bucket=name, WebsiteConfiguration=configuration)


def of_xml(inner: str) -> Website:
    body = f"<WebsiteConfiguration>{inner}</WebsiteConfiguration>".encode()
    return website.of_document(parse(body, "WebsiteConfiguration"))


def rule_xml(redirect: str, condition: str = "") -> str:
    rule = f"<RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule>"
    return f"{INDEX}<RoutingRules>{rule}</RoutingRules>"


# -- the configuration ---------------------------------------------------------------------------


def test_a_configuration_comes_back_as_it_was_set_until_it_is_deleted(s3, bucket):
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
    given = {
        "IndexDocument": {"Suffix": "index.html"},
        "ErrorDocument": {"Key": "errors/404.html"},
        "RoutingRules": rules,
    }
    everything = {"RedirectAllRequestsTo": {"HostName": "example.org", "Protocol": "https"}}
    for configuration in (given, everything):
        s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=configuration)
        answer = s3.get_bucket_website(Bucket=bucket)
        answer.pop("ResponseMetadata")
        assert answer == configuration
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
def test_a_configuration_that_is_not_as_documented_is_refused(inner, code, words):
    with pytest.raises(S3Error) as refused:
        of_xml(inner)
    assert refused.value.code == code
    assert words in refused.value.message


# -- pages ---------------------------------------------------------------------------------------


def test_folders_show_their_index_and_objects_themselves(web):
    for path, key in (("/", "index.html"), ("/docs/", "docs/index.html")):
        answer = web.get(path)
        assert (answer.status, answer.body) == (200, key.encode())
        assert answer.headers["content-type"] == "text/html"
    assert web.get("/docs/a.html?x=1").body == b"docs/a.html"
    head = web.get("/docs/a.html", method="HEAD")
    assert (head.status, head.headers["content-length"], head.body) == (200, "11", b"")


def test_a_folder_without_its_slash_leads_to_it(web):
    answer = web.get("/docs")
    assert (answer.status, answer.headers["location"]) == (302, "/docs/")


def test_the_host_may_name_the_region(web):
    for host in ("s3-website-us-east-1.localhost", "s3-website.us-east-1.s3.localhost"):
        assert web.get("/", host=f"{web.name}.{host}").status == 200


def test_browsers_may_ask_for_parts_and_for_what_is_new(web):
    etag = web.get("/").headers["etag"]
    assert web.get("/", If_None_Match=etag).status == 304
    assert web.get("/", Range="bytes=0-4").body == b"index"


def test_a_website_may_have_pages_whose_paths_are_swifts_elsewhere(web, client):
    """The front in front of both dialects goes by the host first."""
    from core.http.server import Request
    from proxy.router import is_swift

    host = f"{web.name}.s3-website.localhost".encode()
    assert not is_swift(Request("GET", "/v1/page.html", "", {b"host": host}))


def test_only_reading_is_possible(web):
    answer = web.get("/", method="DELETE")
    assert (answer.status, answer.headers["allow"]) == (405, "GET, HEAD")
    assert b"<li>Code: MethodNotAllowed</li>" in answer.body


def test_a_private_bucket_is_private_as_a_website(web, host_site):
    for acl in ("", "AUTH_other"):
        publish(host_site, web.name, acl)
        answer = web.get("/")
        assert (answer.status, answer.headers["x-amz-error-code"]) == (403, "AccessDenied")
        assert web.get("/docs").status == 403


def test_pages_of_other_sites_read_by_the_buckets_cors_rules(web, client):
    rule = {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}
    client.put_bucket_cors(Bucket=web.name, CORSConfiguration={"CORSRules": [rule]})
    asked = {"Origin": "http://a.org", "Access_Control_Request_Method": "GET"}
    assert web.get("/", method="OPTIONS", **asked).headers["access-control-allow-origin"] == "*"
    assert web.get("/", Origin="http://a.org").headers["access-control-allow-origin"] == "*"


# -- errors --------------------------------------------------------------------------------------


def test_errors_are_pages_in_which_nothing_of_the_request_is_markup(web):
    answer = web.get("/%3Cscript%3E")
    assert (answer.status, answer.headers["content-type"]) == (404, "text/html; charset=utf-8")
    assert b"<h1>404 Not Found</h1>" in answer.body
    assert b"<li>Key: &lt;script&gt;</li>" in answer.body
    assert b"<script>" not in answer.body
    assert web.get("/missing", method="HEAD").body == b""


def test_a_website_without_a_bucket_or_a_configuration_says_so(web, client):
    client.create_bucket(Bucket="no-website")
    for name, code in (("nowhere", b"NoSuchBucket"), ("no-website", b"NoSuchWebsiteConfiguration")):
        answer = Web(web.site, name).get("/")
        assert answer.status == 404
        assert b"<li>Code: " + code in answer.body
        assert b"<li>BucketName: " + name.encode() in answer.body


def test_the_error_document_is_shown_with_the_status_of_the_error(web, client):
    configure(client, web.name, ErrorDocument={"Key": "error.html"})
    missing = web.get("/missing")
    assert missing.status == 404
    assert b"Retrieve a Custom Error Document</h3>" in missing.body
    assert b"<li>Key: error.html</li>" in missing.body
    client.put_object(Bucket=web.name, Key="error.html", Body=b"sorry", ContentType="text/html")
    for headers in ({}, {"Range": "bytes=1-2"}):
        answer = web.get("/missing", **headers)
        assert (answer.status, answer.body) == (404, b"sorry")
        assert answer.headers["x-amz-error-code"] == "NoSuchKey"


# -- redirects -----------------------------------------------------------------------------------


def test_an_object_may_stand_for_a_redirect(web, client):
    client.put_object(Bucket=web.name, Key="old", WebsiteRedirectLocation="/docs/a.html")
    answer = web.get("/old")
    assert (answer.status, answer.headers["location"]) == (301, "/docs/a.html")
    assert client.head_object(Bucket=web.name, Key="old")["WebsiteRedirectLocation"]


def test_a_copy_leads_nowhere_unless_it_is_told_to(s3, bucket):
    """As documented: the value is unique to each object."""
    s3.put_object(Bucket=bucket, Key="a", WebsiteRedirectLocation="https://example.org/")
    source = {"Bucket": bucket, "Key": "a"}
    s3.copy_object(Bucket=bucket, Key="b", CopySource=source)
    assert "WebsiteRedirectLocation" not in s3.head_object(Bucket=bucket, Key="b")
    s3.copy_object(Bucket=bucket, Key="a", CopySource=source, WebsiteRedirectLocation="/c")
    assert s3.head_object(Bucket=bucket, Key="a")["WebsiteRedirectLocation"] == "/c"


def test_a_multipart_object_may_stand_for_a_redirect(s3, bucket):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="m", WebsiteRedirectLocation="/c")
    named = {"Bucket": bucket, "Key": "m", "UploadId": upload["UploadId"]}
    etag = s3.upload_part(**named, PartNumber=1, Body=b"x")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**named, MultipartUpload=parts)
    assert s3.head_object(Bucket=bucket, Key="m")["WebsiteRedirectLocation"] == "/c"


@pytest.mark.parametrize("target", ["page.html", "javascript:alert(1)", "/" + "a" * 2048])
def test_a_redirect_must_be_a_path_or_a_web_address(s3, bucket, target):
    with pytest.raises(ClientError, match="InvalidRedirectLocation"):
        s3.put_object(Bucket=bucket, Key="k", WebsiteRedirectLocation=target)


def test_a_rule_may_redirect_before_the_object_is_looked_for_or_after_it_is_missed(web, client):
    moved = {
        "Condition": {"KeyPrefixEquals": "docs/"},
        "Redirect": {"ReplaceKeyPrefixWith": "documents/"},
    }
    missed = {
        "Condition": {"HttpErrorCodeReturnedEquals": "404"},
        "Redirect": {"HostName": "example.org", "Protocol": "https", "HttpRedirectCode": "307"},
    }
    configure(client, web.name, RoutingRules=[missed, moved])
    answer = web.get("/docs/a.html")
    host = f"http://{web.name}.s3-website.localhost:{web.site.port}"
    assert (answer.status, answer.headers["location"]) == (301, f"{host}/documents/a.html")
    answer = web.get("/missing%20page?x=1")
    assert (answer.status, answer.headers["location"]) == (
        307,
        "https://example.org/missing%20page?x=1",
    )
    assert web.get("/index.html").status == 200


def test_everything_may_be_redirected(web, client):
    everything = {"RedirectAllRequestsTo": {"HostName": "example.org"}}
    client.put_bucket_website(Bucket=web.name, WebsiteConfiguration=everything)
    answer = web.get("/a/b?c=d")
    assert (answer.status, answer.headers["location"]) == (301, "http://example.org/a/b?c=d")


def test_a_replacement_may_bring_a_query_and_what_it_replaces_is_escaped():
    """So are pictures resized on demand; a line break in a key stays within the URL."""
    resize = Redirect("api.example.org", "https", prefix="resize?key=")
    assert location(resize, "http://a", "200/ü\r\n.png", "x=1") == (
        "https://api.example.org/resize?key=200/%C3%BC%0D%0A.png"
    )


def test_the_first_rule_that_fits_decides():
    first, second = Rule(Redirect(key="a"), "x"), Rule(Redirect(key="b"))
    configured = Website("index.html", rules=(Rule(Redirect(key="c"), "x", 404), first, second))
    assert configured.rule_for("xy") is first
    assert configured.rule_for("y") is second
    assert configured.rule_for("y", 404) is None
