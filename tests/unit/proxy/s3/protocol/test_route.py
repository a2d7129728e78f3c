"""Tests of S3 request routing and its consistency with the handlers and the docs."""

from __future__ import annotations

import botocore.session
import pytest

from proxy.s3.app import HANDLERS
from proxy.s3.protocol import route
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import BUCKET, OBJECT, OPERATIONS, Target, operation_of, target_of
from tests.unit.proxy.s3 import conformance

DOMAINS = ("localhost", "s3.localhost")


@pytest.mark.parametrize(
    ("host", "path", "bucket", "key"),
    [
        ("localhost", "/", "", ""),
        ("localhost", "/b", "b", ""),
        ("localhost", "/b/", "b", ""),
        ("localhost", "/b/k", "b", "k"),
        ("localhost", "/b/a/b/c/", "b", "a/b/c/"),
        ("localhost", "/b//", "b", "/"),
        ("localhost", "/b/../x", "b", "../x"),
        ("localhost", "/b/%2e%2e/x", "b", "../x"),
        ("localhost", "/b/a%2Fb", "b", "a/b"),
        ("localhost", "/b/a+b%20c", "b", "a+b c"),
        ("localhost", "/b/%C3%BC", "b", "ü"),
        ("localhost", "/b/\\x", "b", "\\x"),
        ("127.0.0.1", "/b/k", "b", "k"),
        ("storage.example.org", "/b/k", "b", "k"),
        ("b.localhost", "/k", "b", "k"),
        ("b.localhost", "/", "b", ""),
        ("b.s3.localhost", "/k/l", "b", "k/l"),
        ("b.with.dots.s3.localhost", "/k", "b.with.dots", "k"),
        ("s3.localhost", "/b/k", "b", "k"),
    ],
)
def test_a_request_names_its_bucket_by_path_or_by_host(host, path, bucket, key):
    """Both addressing styles work. Names are decoded once and never normalised."""
    assert target_of(path, host, DOMAINS) == Target(bucket, key)


@pytest.mark.parametrize(
    ("path", "code"),
    [
        ("/b/%", "InvalidURI"),
        ("/b/%zz", "InvalidURI"),
        ("/b/%ff", "InvalidURI"),
        ("/b/a%00b", "InvalidURI"),
        ("/%ff", "InvalidURI"),
        ("//k", "InvalidBucketName"),
        ("/b/" + "k" * 1025, "KeyTooLongError"),
        ("/b/" + "%C3%BC" * 513, "KeyTooLongError"),
    ],
)
def test_undecodable_and_oversized_names_are_rejected(path, code):
    """The cases are bad escapes, invalid UTF-8, NUL and keys over 1024 bytes."""
    with pytest.raises(S3Error) as caught:
        target_of(path, "localhost", DOMAINS)
    assert caught.value.code == code


def test_a_key_may_have_1024_bytes():
    """The limit counts UTF-8 bytes, not characters."""
    assert len(target_of("/b/" + "%C3%BC" * 512, "localhost", DOMAINS).key) == 512


def select(method, level, query="", headers=()):
    pairs = route.query_pairs(query)
    return operation_of(method, level, route.parameters(pairs), dict.fromkeys(headers, b""))


@pytest.mark.parametrize(
    ("method", "level", "query", "headers", "name"),
    [
        ("GET", "service", "", (), "ListBuckets"),
        ("GET", BUCKET, "", (), "ListObjects"),
        ("GET", BUCKET, "prefix=a&delimiter=/", (), "ListObjects"),
        ("GET", BUCKET, "list-type=2&prefix=", (), "ListObjectsV2"),
        ("GET", BUCKET, "versions", (), "ListObjectVersions"),
        ("POST", BUCKET, "delete", (), "DeleteObjects"),
        ("GET", OBJECT, "", (), "GetObject"),
        ("GET", OBJECT, "x-id=GetObject&partNumber=1", (), "GetObject"),
        ("GET", OBJECT, "unknown=1", (), "GetObject"),
        ("PUT", OBJECT, "", (), "PutObject"),
        ("PUT", OBJECT, "", (b"x-amz-copy-source",), "CopyObject"),
        ("PUT", OBJECT, "partNumber=1&uploadId=x", (), "UploadPart"),
        ("PUT", OBJECT, "partNumber=1&uploadId=x", (b"x-amz-copy-source",), "UploadPartCopy"),
        ("POST", OBJECT, "uploads", (), "CreateMultipartUpload"),
        ("POST", OBJECT, "uploads=", (), "CreateMultipartUpload"),
        ("POST", OBJECT, "uploadId=x", (), "CompleteMultipartUpload"),
        ("DELETE", OBJECT, "uploadId=x", (), "AbortMultipartUpload"),
        ("GET", OBJECT, "uploadId=x", (), "ListParts"),
    ],
)
def test_method_level_and_query_select_the_operation(method, level, query, headers, name):
    assert select(method, level, query, headers) == name


@pytest.mark.parametrize(
    ("method", "level", "query", "headers", "code"),
    [
        ("PUT", OBJECT, "annotation", (), "NotImplemented"),
        ("PUT", OBJECT, "brandNewThing", (), "NotImplemented"),
        ("PUT", BUCKET, "brandNewThing", (), "NotImplemented"),
        ("GET", BUCKET, "brandNewThing=", (), "NotImplemented"),
        ("PUT", BUCKET, "accelerate", (), "NotImplemented"),
        ("GET", OBJECT, "torrent", (), "NotImplemented"),
        ("PUT", OBJECT, "tagging", (b"x-amz-copy-source",), "NotImplemented"),
        ("PUT", OBJECT, "partNumber=1", (), "InvalidArgument"),
        ("GET", BUCKET, "list-type=3", (), "InvalidArgument"),
        ("GET", BUCKET, "acl&policy", (), "InvalidArgument"),
        ("PATCH", OBJECT, "", (), "MethodNotAllowed"),
        ("POST", OBJECT, "", (), "MethodNotAllowed"),
        ("PUT", "service", "", (), "MethodNotAllowed"),
        ("GET", OBJECT, "a=%ff", (), "InvalidURI"),
        ("GET", OBJECT, "a=%00", (), "InvalidURI"),
    ],
)
def test_unsupported_requests_are_rejected_not_guessed(method, level, query, headers, code):
    """An unknown subresource gives 501, so that its body is never stored as an object."""
    with pytest.raises(S3Error) as caught:
        select(method, level, query, headers)
    assert caught.value.code == code


def test_exactly_the_implemented_operations_have_handlers():
    assert set(HANDLERS) == {name for name, operation in OPERATIONS.items() if operation.built}


def test_operation_selectors_are_unique():
    keys = [(o.method, o.level, o.selector) for o in OPERATIONS.values()]
    assert len(keys) == len(set(keys))


def test_routing_table_covers_the_aws_service_model():
    """Each operation is in the table, gives NotImplemented, or is explicitly excluded."""
    model = botocore.session.get_session().get_service_model("s3")
    deprecated = {
        "GetBucketLifecycle",
        "PutBucketLifecycle",
        "GetBucketNotification",
        "PutBucketNotification",
    }
    # These use other endpoints.
    other_endpoints = {"ListDirectoryBuckets", "WriteGetObjectResponse"}
    for name in set(model.operation_names) - set(OPERATIONS) - deprecated - other_endpoints:
        http = model.operation_model(name).http
        level = OBJECT if "{Key" in http["requestUri"] else BUCKET
        query = http["requestUri"].partition("?")[2]
        with pytest.raises(S3Error) as caught:
            select(http["method"], level, query)
        assert caught.value.code == "NotImplemented"
    assert set(OPERATIONS) - set(model.operation_names) == {"PostObject"}


def test_conformance_page_matches_the_routing_table():
    """Regenerate the page with `python -m tests.unit.proxy.s3.conformance`."""
    page = conformance.PAGE.read_text()
    assert conformance.regenerate_page(page) == page
