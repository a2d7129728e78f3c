"""Compatibility tests for requests from well-known clients other than botocore.

Each test names the client.
"""

from __future__ import annotations

import http.client
from datetime import UTC, datetime

import pytest
from botocore.exceptions import ClientError

from proxy.s3.protocol.errors import S3Error
from proxy.s3.sigv4 import merge_query_headers
from tests.support.stalled_client import stall
from tests.unit.proxy.s3.signer import (
    HEADER,
    QUERY,
    SIGNED_CHUNKS,
    SIGNED_TRAILER,
    UNSIGNED,
    UNSIGNED_TRAILER,
    RawRequest,
    Signer,
)

UPGRADE = {
    "Connection": "Upgrade, HTTP2-Settings",
    "Upgrade": "h2c",
    "HTTP2-Settings": "AAEAAEAAAAIAAAABAAMAAABkAAQBAAAAAAUAAEAA",
}


def test_amz_headers_in_a_presigned_query_are_applied(harness, s3, bucket):
    """The JavaScript and Go SDKs move x-amz-* headers into presigned URLs.

    A checksum there is not that of the body.
    """
    query_headers = [
        ("x-amz-meta-owner", "me"),
        ("X-Amz-Tagging", "team=blue"),
        ("x-amz-checksum-crc32", "AAAAAA=="),
        ("x-amz-sdk-checksum-algorithm", "CRC32"),
    ]
    wire = harness.signer.sign(
        "PUT", f"/{bucket}/k", query_headers, {}, b"hello", mode=UNSIGNED, place=QUERY
    )
    assert harness.send(wire).status == 200
    assert s3.head_object(Bucket=bucket, Key="k")["Metadata"] == {"owner": "me"}
    tags = s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"]
    assert tags == [{"Key": "team", "Value": "blue"}]


def test_presigned_disposition_allows_macos_screenshot_names(harness, s3, bucket):
    """GitLab and Nextcloud put the file name into presigned URLs.

    Screenshot names on macOS have a narrow no-break space before AM and PM.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"png")
    name = 'attachment; filename="Shot 10.00.00\u202fPM.png"'
    query = [("response-content-disposition", name)]
    wire = harness.signer.sign("GET", f"/{bucket}/k", query, {}, mode=UNSIGNED, place=QUERY)
    response = harness.send(wire)
    assert response.status == 200
    disposition = (
        response.headers.get("Content-Disposition") or response.headers["content-disposition"]
    )
    assert disposition.encode("latin-1").decode() == name


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [
        ("x-amz-acl", "public", 400),
        ("x-amz-object-lock-event-hold", "ON", 501),
        ("x-amz-storage-class", "FAST", 400),
        ("x-amz-meta-a", "1\r\nx-evil: 1", 400),
        ("x-amz-meta-a\r\nx-evil", "1", 400),
        ("x-amz-meta-a b: c", "1", 400),
        ("x-amz-meta-\u00fc", "1", 400),
    ],
)
def test_invalid_headers_are_also_rejected_in_a_signed_query(harness, bucket, name, value, status):
    wire = harness.signer.sign(
        "PUT", f"/{bucket}/k", [(name, value)], {}, b"hello", mode=UNSIGNED, place=QUERY
    )
    assert harness.send(wire).status == status


def test_query_amz_parameters_are_merged_into_headers():
    """A real header takes precedence, and names are case-insensitive."""
    pairs = [("X-Amz-Meta-A", "query"), ("x-amz-meta-b", "query"), ("X-Amz-Date", "1"), ("y", "z")]
    merged = merge_query_headers({b"x-amz-meta-a": b"header"}, pairs)
    assert merged == {b"x-amz-meta-a": b"header", b"x-amz-meta-b": b"query"}
    with pytest.raises(S3Error, match="cannot be represented"):
        merge_query_headers({}, [("x-amz-meta-a", "a\0")])


def test_a_signed_header_may_come_on_two_lines(harness, s3, bucket):
    """The Go SDK does this for GetObjectAttributes.

    The values are signed joined by a comma without a space.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"hello")
    wire = harness.signer.sign(
        "GET",
        f"/{bucket}/k",
        [("attributes", "")],
        {"x-amz-object-attributes": "ETag,ObjectSize"},
    )
    connection = http.client.HTTPConnection("127.0.0.1", harness.port, timeout=20)
    connection.putrequest("GET", wire.target, skip_host=True, skip_accept_encoding=True)
    for name, value in wire.headers.items():
        for line in value.split(",") if name == "x-amz-object-attributes" else [value]:
            connection.putheader(name, line)
    connection.endheaders()
    response = connection.getresponse()
    body = response.read()
    connection.close()
    assert (response.status, b"<ObjectSize>5</ObjectSize>" in body) == (200, True)


@pytest.mark.parametrize("mode", [SIGNED_TRAILER, UNSIGNED_TRAILER])
def test_a_trailer_line_may_end_in_lf(harness, s3, bucket, mode):
    """The minio-go client sends an LF-terminated trailer and an empty line.

    Any trailer signature follows.
    """
    wire = harness.signer.sign("PUT", f"/{bucket}/k", [], {}, b"hello", mode=mode)
    head, name, rest = wire.body.partition(b"x-amz-checksum-crc32:")
    value, _, rest = rest.partition(b"\r\n")
    body = head + name + value + b"\n\r\n" + rest
    good = wire._replace(body=body, headers={**wire.headers, "content-length": str(len(body))})
    assert harness.send(good).status == 200
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"hello"
    if mode == SIGNED_TRAILER:
        unsigned = body[: body.index(b"x-amz-trailer-signature")]
        unsigned_headers = {**wire.headers, "content-length": str(len(unsigned))}
        assert harness.send(wire._replace(body=unsigned, headers=unsigned_headers)).code == (
            "SignatureDoesNotMatch"
        )


def test_plus_in_a_copy_source_is_a_space(harness, s3, bucket):
    """The s5cmd client encodes spaces this way, and deletes the source after a move."""
    for key in ("a b", "a+b"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    for written, expected in (("a+b", b"a b"), ("a%20b", b"a b"), ("a%2Bb", b"a+b")):
        source = {"x-amz-copy-source": f"{bucket}/{written}"}
        assert harness.call("PUT", f"/{bucket}/copy", headers=source).status == 200
        assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == expected


def test_put_with_an_http2_upgrade_offer_is_stored_completely(harness, s3, bucket):
    """Java's HTTP client and `curl --http2` send this offer.

    More requests may follow on the connection.
    """
    body = bytes(range(256)) * 1000
    for key in ("a", "b"):
        assert harness.call("PUT", f"/{bucket}/{key}", headers=UPGRADE, body=body).status == 200
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
    assert harness.call("GET", f"/{bucket}/a", headers=UPGRADE).body == body


def test_error_responses_report_the_bucket_region(harness, bucket):
    """Spark, `aws s3 cp` and Go's GetBucketRegion read the region from HEAD headers."""
    target = f"/{bucket}/k"
    for headers in (
        {},
        {"authorization": "AWS4-HMAC-SHA256 Credential=a/20260101/eu/s3/aws4_request"},
    ):
        connection = http.client.HTTPConnection("127.0.0.1", harness.port, timeout=20)
        connection.request("HEAD", target, headers=headers)
        response = connection.getresponse()
        assert response.status in {400, 403}
        assert response.getheader("x-amz-bucket-region") == "us-east-1"
        connection.close()


@pytest.mark.parametrize("region", ["", "auto"])
def test_a_signature_may_name_no_region(harness, s3, bucket, region):
    """Libcloud's MinIO driver leaves the region empty."""
    signer = Signer(harness.signer.host, region=region)
    for signature_location, mode in ((HEADER, SIGNED_CHUNKS), (QUERY, UNSIGNED)):
        wire = signer.sign(
            "PUT", f"/{bucket}/k", body=mode.encode(), mode=mode, place=signature_location
        )
        assert harness.send(wire).status == 200
        assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == mode.encode()


def test_completion_with_different_parts_is_not_a_retry(s3, bucket):
    """The second part list was never completed, so it must not report success."""
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    etags = [
        s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=n, Body=b"x" * n)["ETag"]
        for n in (1, 2)
    ]

    def complete(number: int):
        parts = [{"PartNumber": number, "ETag": etags[number - 1]}]
        return s3.complete_multipart_upload(
            Bucket=bucket, Key="k", UploadId=upload, MultipartUpload={"Parts": parts}
        )

    first = complete(1)
    assert complete(1)["ETag"] == first["ETag"]
    with pytest.raises(ClientError, match="NoSuchUpload"):
        complete(2)


def test_a_key_that_xml_cannot_carry_can_be_uploaded_in_parts(s3, bucket):
    key = "a\x01b\uffff"
    upload = s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
    part = s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=1, Body=b"x")
    parts = [{"PartNumber": 1, "ETag": part["ETag"]}]
    s3.complete_multipart_upload(
        Bucket=bucket, Key=key, UploadId=upload, MultipartUpload={"Parts": parts}
    )
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"x"


def test_multiple_content_encodings_round_trip(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ContentEncoding="deflate, gzip")
    assert s3.head_object(Bucket=bucket, Key="k")["ContentEncoding"] == "deflate, gzip"


def test_uppercase_payload_hash_is_accepted(harness, bucket):
    plain = harness.signer.sign("PUT", f"/{bucket}/k", [], {}, b"hello")
    digest = plain.headers["x-amz-content-sha256"].upper()
    wire = harness.signer.sign("PUT", f"/{bucket}/k", [], {}, b"hello", mode=digest)
    good = wire._replace(body=b"hello", headers={**wire.headers, "content-length": "5"})
    assert harness.send(good).status == 200


def test_stalled_upload_gets_request_timeout(harness, bucket):
    """Both botocore and s3cmd retry a part after RequestTimeout, but not IncompleteBody."""
    wire = harness.signer.sign("PUT", f"/{bucket}/slow", [], {}, b"x" * 100)
    connection = http.client.HTTPConnection("127.0.0.1", harness.port, timeout=20)
    connection.putrequest(wire.method, wire.target, skip_host=True)
    for name, value in wire.headers.items():
        connection.putheader(name, value)
    connection.endheaders(b"half")
    harness.run(stall(harness.server))
    response = connection.getresponse()
    assert (response.status, b"<Code>RequestTimeout</Code>" in response.read()) == (400, True)
    connection.close()


OUT_OF_RANGE_DATE = "Mon, 01 Jan 2000 00:00:00 +99999999999999"


@pytest.mark.parametrize(
    ("query", "headers", "code"),
    [
        ("", {"Authorization": "AWS a:b", "Date": OUT_OF_RANGE_DATE}, "AccessDenied"),
        (
            "",
            {"Authorization": "AWS a:b", "Date": "Mon, 01 Jan 99999 00:00:00 GMT"},
            "AccessDenied",
        ),
        ("AWSAccessKeyId=%FF&Signature=x&Expires=9999999999", {}, "InvalidAccessKeyId"),
        ("X-Amz-Content-Sha256=%E2%82%AC&X-Amz-Credential=a", {}, "InvalidAccessKeyId"),
        ("X-Amz-Credential=%FF", {}, "InvalidAccessKeyId"),
    ],
)
def test_malformed_unauthenticated_input_gets_an_s3_error(harness, query, headers, code):
    """The inputs include out-of-range dates and bytes that are not valid text."""
    if query.startswith("X-Amz"):
        now = datetime.now(UTC)
        rest = (
            "&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-SignedHeaders=host&X-Amz-Expires=9"
            f"&X-Amz-Signature=x&X-Amz-Date={now:%Y%m%dT%H%M%SZ}"
        )
        query += f"/{now:%Y%m%d}/us-east-1/s3/aws4_request" + rest
    wire = RawRequest("GET", f"/?{query}", {"host": harness.host, **headers}, b"")
    assert harness.send(wire).code == code


def test_out_of_range_date_condition_is_ignored(harness, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert (
        harness.call("GET", f"/{bucket}/k", headers={"If-Modified-Since": OUT_OF_RANGE_DATE}).status
        == 200
    )


def test_range_may_end_at_the_maximum_64_bit_value(s3, bucket):
    """C++ clients use this value to mean the end of the object."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"hello")
    response = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes=2-{2**64 - 1}")
    assert (response["Body"].read(), response["ContentRange"]) == (b"llo", "bytes 2-4/5")
